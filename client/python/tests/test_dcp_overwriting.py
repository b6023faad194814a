"""A save with `overwrite=True` leaves a whole checkpoint under its name, wherever it ends."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable, Iterator

import pytest
import torch
import torch.distributed.checkpoint as dcp
from conftest import Server
from ranks import run
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.tensor import Shard, distribute_tensor

import tensorhold
from tensorhold._cluster import Cluster
from tensorhold.torch import StoreReader, StoreWriter, delete_checkpoint

pytestmark = pytest.mark.long

CHANGES = {f"Catalog/{verb}Model" for verb in ("Create", "Publish", "Rename", "Delete")}


def save(client, name, step, writer=StoreWriter):
    state = {"w": torch.full((4,), float(step)), "step": step}
    dcp.save(state, storage_writer=writer(client, name, overwrite=True))


def saved_step(client, name):
    state = {"w": torch.zeros(4), "step": None}
    dcp.load(state, storage_reader=StoreReader(client, name))
    assert state["w"].tolist() == [state["step"]] * 4
    return state["step"]


def suffixes(client, name):
    return [one.name.removeprefix(name) for one in client.list_models(name, loading=True)]


@contextlib.contextmanager
def killed_after(changes: int) -> Iterator[Callable[[], bool]]:
    """Only so many changes of the catalog reach the server; yields whether more were tried."""
    call, tried = Cluster.catalog, 0

    async def catalog(self, method, *args, **kwargs):
        nonlocal tried
        tried += method in CHANGES
        if tried > changes:
            raise RuntimeError("killed")
        return await call(self, method, *args, **kwargs)

    with pytest.MonkeyPatch.context() as patch, contextlib.suppress(dcp.CheckpointException):
        patch.setattr(Cluster, "catalog", catalog)
        yield lambda: tried > changes


def test_a_refused_save_leaves_the_old_checkpoint(client, name):
    save(client, name, 1)
    with pytest.raises(dcp.CheckpointException, match="NONFINITE"):
        save(client, name, torch.nan)
    assert saved_step(client, name) == 1
    assert suffixes(client, name) == ["", ".objects"]


@pytest.mark.parametrize("then", ["saved", "killed again", "deleted"])
def test_a_killed_save_leaves_the_old_checkpoint_or_the_new(client, name, then):
    found = []
    for changes in itertools.count():
        save(client, name, 1)
        assert suffixes(client, name) == ["", ".objects"]
        with killed_after(changes) as killed:
            save(client, name, 2)
        found.append(saved_step(client, name))
        if not killed():
            break
        if then == "deleted":
            delete_checkpoint(client, name)
            assert suffixes(client, name) == []
        for _ in range(4 if then == "killed again" else 0):  # each clears away a little more
            with killed_after(1):
                save(client, name, 3)
            assert saved_step(client, name) == found[-1]
    assert found == sorted(found)
    assert (found[0], found[-2]) == (1, 2)


def test_a_writer_saves_again_when_its_checkpoint_was_deleted(client, name):
    writer = StoreWriter(client, name, overwrite=True)
    for step in range(1, 5):
        if step == 3:
            delete_checkpoint(client, name)
        dcp.save({"w": torch.full((4,), float(step)), "step": step}, storage_writer=writer)
        assert saved_step(client, name) == step


def test_of_overlapping_saves_the_later_one_stays(client, name):
    class Late(StoreWriter):
        def finish(self, metadata, results):
            assert saved_step(client, name) == 1
            save(client, name, 3)
            super().finish(metadata, results)

    save(client, name, 1)
    with pytest.raises(dcp.CheckpointException, match="STALE"):
        save(client, name, 2, Late)
    assert saved_step(client, name) == 3
    assert suffixes(client, name) == ["", ".objects"]


def test_a_replaced_checkpoint_stays_as_long_as_it_has_forks(client, name, caplog):
    save(client, name, 1)
    versions = client.versions(name)
    versions.fork(versions.seal("v"), f"fork of {name}")
    save(client, name, 2)
    assert "is not deleted" in caplog.text
    assert (saved_step(client, name), client.pull(f"fork of {name}")["w"][0]) == (2, 1)
    client.delete_model(f"fork of {name}")
    save(client, name, 3)
    assert suffixes(client, name) == ["", ".objects"]


def overwrite_together(rank: int, ranks: int, address: str, name: str) -> None:
    mesh = init_device_mesh("cpu", (ranks,))
    with tensorhold.connect(address) as client:

        def save_shards(step, **more):
            shards = distribute_tensor(torch.full((4,), float(step)), mesh, [Shard(0)])
            writer = StoreWriter(client, name, overwrite=True)
            dcp.save({"w": shards, "step": step, **more}, storage_writer=writer)

        save_shards(1)
        with pytest.raises(dcp.CheckpointException, match="nothing is pickled"):
            save_shards(2, **{f"of {rank}": object() if rank else 0})
        assert saved_step(client, name) == 1
        save_shards(3)
        assert saved_step(client, name) == 3
        assert suffixes(client, name) == ["", ".objects"]

        kept = StoreWriter(client, name + "-new")
        state = {"w": torch.ones(4), "step": 1}
        with pytest.raises(dcp.CheckpointException, match="nothing is pickled"):
            dcp.save(state | {f"of {rank}": object() if rank else 0}, storage_writer=kept)
        with pytest.raises(dcp.CheckpointException, match="or call delete_checkpoint"):
            dcp.save(state, storage_writer=StoreWriter(client, name + "-new"))
        dcp.save(state, storage_writer=kept)
        assert saved_step(client, name + "-new") == 1

        class Late(StoreReader):
            def read_metadata(self, *args, **kwargs):
                early = None if rank else super().read_metadata()
                save_shards(4)
                return early or super().read_metadata()

        with pytest.raises(dcp.CheckpointException, match="load it again"):
            dcp.load({"w": torch.zeros(4)}, storage_reader=Late(client, name))


def test_several_ranks_replace_a_checkpoint_and_never_load_two(server, name, tmp_path):
    run(overwrite_together, 2, tmp_path / "two", server.address, name)


def test_a_name_that_is_too_long_for_a_suffix_is_deleted_first(client, name):
    name = name.ljust(500, "x")
    save(client, name, 1)
    with pytest.warns(UserWarning, match="is deleted before the new one is written"):
        save(client, name, 2)
    assert saved_step(client, name) == 2


def test_a_grant_of_only_the_two_names_still_overwrites():
    server = Server().start()
    try:
        server.command("access", "init")
        grants = "--manage=last", "--manage=last.objects"
        token = server.command("access", "token", "create", "saver", *grants)
        with tensorhold.connect(server.address, token=token) as client:
            save(client, "last", 1)
            with pytest.warns(UserWarning, match="is deleted before the new one is written"):
                save(client, "last", 2)
            assert saved_step(client, "last") == 2
    finally:
        server.stop()
