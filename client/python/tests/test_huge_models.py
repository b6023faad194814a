"""Models that are very large in some way, written or only declared, stop nobody else."""

from __future__ import annotations

import json
import re
import socket
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import numpy as np
import pytest
from conftest import Server, until

import tensorhold
from tensorhold.v1 import catalog_pb2, types_pb2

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


def create(server: Server, spec: types_pb2.ModelSpec) -> None:
    with grpc.insecure_channel(server.address, [("grpc.max_receive_message_length", -1)]) as to:
        request = catalog_pb2.CreateModelRequest(spec=spec).SerializeToString()
        to.unary_unary("/tensorhold.v1.Catalog/CreateModel")(request, timeout=120)


def get(server: Server, path: str) -> bytes:
    with urllib.request.urlopen(f"http://{server.http_address}/{path}", timeout=120) as answer:
        return bytes(answer.read())


def test_commit_compares_more_blocks_than_the_heap_holds(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setenv("TENSORHOLD_HEAP", "72m")
        server = Server("--shards=1", "--memory.budget=32MiB")
    try:
        with tensorhold.connect(server.start().address, deadline=120) as client:
            spec = tensorhold.Tensor([1_500_000, 256], block_elements=256)
            model = client.create_model("m", {"w": spec})
            client.versions(model).seal("v")
            client.push(model, {"w": np.ones((1, 256), "f4")}, index={"w": np.s_[9000:9001, :]})
        commit = urllib.request.Request(
            f"http://{server.http_address}/api/models/m/commit/main",
            b'{"key": "header", "value": {"summary": "empty"}}',
            {"Content-Type": "application/x-ndjson"},
        )
        with pytest.raises(urllib.error.HTTPError) as refused:
            urllib.request.urlopen(commit, timeout=120)
        assert b"seal it first" in refused.value.read()
    finally:
        server.stop()


def test_files_list_no_more_tensors_than_a_model_can_have(server: Server, name: str) -> None:
    files = [types_pb2.UploadedFile(name="f", tensors=["x"] * 300_000)]
    with pytest.raises(grpc.RpcError, match="tensors that the files of a model list"):
        create(server, types_pb2.ModelSpec(name=name, files=files))


def test_page_of_a_model_has_nothing_that_is_unchecked(
    server: Server, client: tensorhold.Client, name: str
) -> None:
    text = "\x01" * 100_000
    spec = types_pb2.ModelSpec(name=name, files=[types_pb2.UploadedFile(tensors=[text])])
    spec.optimizer.schedule.kind = text
    create(server, spec)
    assert len(get(server, f"console/model?model={name}")) < 1000
    client.delete_model(name)


def test_etag_of_blocks_that_were_never_written_is_that_of_zeros(
    server: Server, client: tensorhold.Client, name: str
) -> None:
    """A download checks each block against the checksum that the ETag was made of."""
    values = np.zeros(40 * 256 + 7, "f4")
    model = client.create_model(name, {"w": tensorhold.Tensor(values.shape, block_elements=256)})
    values[300:600] = 1
    client.push(model, {"w": values[300:600]}, index={"w": np.s_[300:600]})
    assert get(server, f"{name}/resolve/main/model.safetensors").endswith(values.tobytes())
    client.delete_model(name)


@pytest.mark.parametrize(
    ("tensors", "method", "path"),
    [(1, "GET", ""), (1024, "GET", ""), pytest.param(1, "POST", "/paths-info/main", id="paths")],
)
def test_lookup_ends_when_its_client_has_gone(
    server: Server, client: tensorhold.Client, name: str, tensors: int, method: str, path: str
) -> None:
    def pulls() -> int:
        counts = re.findall(rb'_count\{method="[^"]*Pull[^"]*"\} (\d+)', get(server, "metrics"))
        return sum(map(int, counts))

    shape = [(1 << 21) // tensors, 1 << 20]  # 512 batches of checksums in all
    client.create_model(name, {f"w{i}": shape for i in range(tensors)})
    before = pulls()
    host, port = server.http_address.split(":")
    with socket.create_connection((host, int(port))) as asking:
        head = f"{method} /api/models/{name}{path} HTTP/1.1\r\nHost: {host}\r\nContent-Length: 0"
        asking.send(f"{head}\r\n\r\n".encode())
        until(lambda: pulls() > before)
    seen = [-1, pulls()]
    while seen[-2] != seen[-1]:  # a command's start takes longer than a batch
        server.command("ls")
        seen.append(pulls())
    assert seen[-1] - before < 256
    client.delete_model(name)


def test_sharing_is_measured_of_many_versions_of_many_tables(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with monkeypatch.context() as patch:
        patch.setenv("TENSORHOLD_HEAP", "72m")
        server = Server("--shards=1", "--memory.budget=32MiB")
    try:
        with tensorhold.connect(server.start().address, deadline=120) as client:
            client.create_model("m", {f"t{i}": tensorhold.TableSpec(1) for i in range(4000)})
            versions = client.versions("m")
            for i in range(100):
                versions.seal(f"v{i}")
        assert json.loads(server.command("du", "--json"))["stored"] == 0
    finally:
        server.stop()


def test_versions_that_are_looked_up_again_take_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first request is redirected before the checksums are allocated."""
    with monkeypatch.context() as patch:
        patch.setenv("TENSORHOLD_HEAP", "72m")
        server = Server("--shards=1", "--memory.budget=32MiB")

    def first_bytes(version: int) -> int:
        url = f"http://{server.http_address}/m/resolve/v{version}/model.safetensors"
        request = urllib.request.Request(url, headers={"Range": "bytes=0-7"})
        try:
            with urllib.request.urlopen(request, timeout=400) as answer:
                return int(answer.status)
        except urllib.error.HTTPError as refusal:
            return refusal.code

    try:
        with tensorhold.connect(server.start().address, deadline=120) as client:
            client.create_model("m", {"w": tensorhold.Tensor([400_000, 256], block_elements=256)})
            for i in range(8):
                client.versions("m").seal(f"v{i}")
        with ThreadPoolExecutor(8) as threads:
            assert set(threads.map(first_bytes, range(8))) - {503} == {206}
    finally:
        server.stop()


def test_reports_of_one_connection_do_not_hold_up_those_of_another(
    server: Server, client: tensorhold.Client, name: str
) -> None:
    client.create_model(name, {f"w{i}": (1,) for i in range(50_000)})
    method, own = "/tensorhold.v1.Versions/MeasureSharing", [("grpc.use_local_subchannel_pool", 1)]
    with (
        grpc.insecure_channel(server.address, own) as many,
        grpc.insecure_channel(server.address, own) as other,
    ):
        calls = [many.unary_unary(method).future(b"") for _ in range(900)]
        until(lambda: sum(one.done() for one in calls) > 40)
        other.unary_unary(method)(b"", timeout=120)
        assert sum(one.done() for one in calls) < 600
    client.delete_model(name)
