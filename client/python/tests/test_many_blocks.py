"""Tensors with very many blocks, written or only declared, stop nobody else."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pytest
from conftest import Server, until

import tensorhold

pytestmark = pytest.mark.long

SIDE = 1 << 24  # a square of f32 has a PiB


def test_sharing_is_measured_of_more_blocks_than_the_heap_holds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    blocks = 400_000
    with monkeypatch.context() as patch:
        patch.setenv("TENSORHOLD_HEAP", "72m")
        server = Server("--shards=1", "--memory.budget=32MiB")
    try:
        with tensorhold.connect(server.start().address, deadline=120) as client:
            spec = tensorhold.Tensor([blocks // 100, 25_600], "u8", block_elements=256)
            model = client.create_model("m", {"w": spec})
            for row in range(0, blocks // 100, 100):
                index = {"w": np.s_[row : row + 100, :]}
                client.push(model, {"w": np.ones((100, 25_600), "u1")}, "assign", index=index)
        stored = json.loads(server.command("du", "--json"))["stored"]
        assert stored % blocks == 0
        assert 256 < stored // blocks < 512
    finally:
        server.stop()


def test_flatten_takes_only_the_blocks_that_were_written(
    server: Server, client: tensorhold.Client, name: str
) -> None:
    base = client.create_model(name, {"w": [SIDE, SIDE]})
    places = [np.s_[row : row + 1, :600_000] for row in (0, 1, SIDE // 2, SIDE - 1)]
    ones = np.ones((1, 600_000), "f4")
    for place in places:
        client.push(base, {"w": ones}, "assign", index={"w": place})
    client.versions(base).seal("v")
    fork = client.versions(base).fork("v", f"{name} fork")
    client.delete_model(name, flatten=True)
    until(lambda: name not in server.command("status"))  # which names the work that is left
    for place in places:
        assert np.array_equal(client.pull_slice(fork["w"], place), ones)
    client.delete_model(fork.name)


def test_backup_names_a_model_that_it_can_not_list(
    server: Server, client: tensorhold.Client, name: str, tmp_path: Path
) -> None:
    client.create_model(name, {"w": [SIDE, SIDE]})
    said = server.refusal("checkpoint", name, str(tmp_path))
    assert f'the tensors of model "{name}" are too large' in said
    assert not client.versions(name).list()
    client.delete_model(name)
