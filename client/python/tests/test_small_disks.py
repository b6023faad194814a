"""Servers on disks that really fill up. Mounting those takes root."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from typing import BinaryIO

import numpy as np
import pytest
from conftest import Server, until
from failing import KINDS, FileFaults, library

import tensorhold
from tensorhold.v1 import types_pb2
from tensorhold.versions import AsyncVersions

pytestmark = pytest.mark.long

MIB = 1 << 20
ROW = np.ones((1, MIB // 4), np.float32)
Start = Callable[..., Server]


@pytest.fixture
def start() -> Iterator[Start]:
    """Starts a server, with a disk of so many MiB at a folder of its data directory."""

    def one(*flags: str, mebibytes: int = 0, folder: str = "", inodes: int = 100_000) -> Server:
        server = Server("--memory.budget=64MiB", "--disk.reserve=48MiB", *flags)
        running.callback(server.stop)
        if mebibytes:
            disk = server.folder / "data" / folder
            disk.mkdir(parents=True)
            options = f"size={mebibytes}m,nr_inodes={inodes},mode=700"
            mount = ["mount", "-t", "tmpfs", "-o", options, "none", str(disk)]
            if subprocess.run(mount, check=False).returncode:
                pytest.skip("no disk can be mounted")
            running.callback(subprocess.run, ["umount", "-l", disk], check=True)
        return server.start()

    with contextlib.ExitStack() as running:
        yield one


def free(server: Server) -> int:
    return shutil.disk_usage(server.folder / "data").free // MIB


def push_mebibytes(client: tensorhold.Client, count: int, rows: int) -> None:
    """Adds to the rows of a new model in turn."""
    model = client.create_model("m", {"w": [rows, ROW.size]})
    for row in range(count):
        client.push(model, {"w": ROW}, "add", index={"w": np.s_[row % rows : row % rows + 1, :]})


def test_overwritten_blocks_do_not_keep_a_disk_full(start: Start) -> None:
    server = start("--shards=1", mebibytes=190)
    with tensorhold.connect(server.address, deadline=120) as client:
        model = client.create_model("m", {"w": [40, ROW.size]})

        def is_taken(row: int) -> bool:
            try:
                client.push(model, {"w": ROW}, "add", index={"w": np.s_[row : row + 1, :]})
            except tensorhold.LimitError:
                return False
            return True

        for row in [*range(40)] * 4:
            until(partial(is_taken, row))
        assert (client.pull(model)["w"] == 4).all()


def test_small_pushes_to_many_blocks_stop_at_the_reserve(start: Start) -> None:
    server = start("--disk.reserve=256MiB", mebibytes=400)
    with tensorhold.connect(server.address, deadline=120) as client:
        model = client.create_model("m", {"w": [2400, ROW.size]}, optimizer="adam")
        with pytest.raises(tensorhold.LimitError, match="DISK_FULL"):
            client.push(model, {"w": np.ones(2400, "f4")}, "add", index={"w": np.s_[:, 0]})
        client.delete_model("m")
    until(lambda: free(server) > 300)
    assert "No space left" not in (server.folder / "log").read_text()


def test_checkpointed_pushes_are_refused_while_their_checkpoint_still_fits(start: Start) -> None:
    server = start("--shards=1", "--memory.budget=1GiB", "--disk.reserve=128MiB", mebibytes=300)
    with tensorhold.connect(server.address, deadline=120) as client:
        model = client.create_model("m", {"w": [400, ROW.size]}, durability="checkpointed")
        taken = 0

        def is_refused() -> bool:
            nonlocal taken
            row = min(taken, 99)  # 100 MiB, and twice that is more than the reserve leaves
            try:
                client.push(model, {"w": ROW}, index={"w": np.s_[row : row + 1, :]})
            except tensorhold.LimitError:
                return True
            taken = row + 1
            return False

        until(is_refused)
        assert taken > 40
        client.checkpoint(model)
        server.kill()
        server.start()
        assert (client.pull_slice(model["w"], np.s_[:taken, :]) == 1).all()


def test_follower_whose_disk_has_filled_comes_back_after_a_deletion(start: Start) -> None:
    timeouts = ("--raft.election-timeout-min=1500", "--raft.election-timeout-max=3000")
    first = start("--shards=1", *timeouts)
    start("--join", first.address, *timeouts)
    small = start("--join", first.address, *timeouts, mebibytes=150)
    first.command("status", "--wait")
    with tensorhold.connect(first.address, deadline=120) as client:
        push_mebibytes(client, 200, 200)
        until(lambda: "can't be written" in (small.folder / "log").read_text())
        client.delete_model("m")
    until(lambda: free(small) > 100)  # the last file of payloads stays: 32 MiB
    first.command("status", "--wait")


def test_replica_that_has_filled_its_disk_is_deleted_when_it_moves(start: Start) -> None:
    timeouts = ("--raft.election-timeout-min=1500", "--raft.election-timeout-max=3000")
    first = start("--shards=1", *timeouts)
    start("--join", first.address, *timeouts)
    small = start("--join", first.address, *timeouts, mebibytes=150)
    first.command("status", "--wait")
    with tensorhold.connect(first.address, deadline=120) as client:
        for number in range(2):  # a copy of random values is no smaller
            values = np.random.default_rng(number).random(20 * MIB, np.float32)
            client.create_model(f"m{number}", {"w": values})
        until(lambda: "can't be written" in (small.folder / "log").read_text())
        (full,) = [one.id for one in client.cluster_map().servers if one.address == small.address]
    start("--join", first.address, *timeouts)
    first.command("drain-server", full)
    until(lambda: free(small) > 130)


def test_follower_whose_flush_does_not_fit_comes_back_after_a_deletion(start: Start) -> None:
    timeouts = ("--raft.election-timeout-min=1500", "--raft.election-timeout-max=3000")
    flags = (*timeouts, "--raft.keep-log-bytes=0B", "--raft.flush-log-bytes=8MiB")
    first = start("--shards=1", *flags)
    start("--join", first.address, *flags)
    small = start("--join", first.address, *flags, mebibytes=400)
    first.command("status", "--wait")
    data = small.folder / "data"

    def fills(file: BinaryIO) -> bool:
        return file.write(bytes(max(0, free(small) - 20) * MIB)) == 0

    def has_purged() -> bool:
        logs = [one.name for one in list(data.glob("raft/*/payloads/*-*"))]
        return len(logs) <= 2 and not any(one.startswith("spare") for one in logs)

    with tensorhold.connect(first.address, deadline=120) as client:
        client.create_model("old", {"w": np.ones(24 * MIB, np.float32)})
        client.create_model("new", {"w": [4 * MIB]}, optimizer="adam")
        until(lambda: small.stored_mebibytes() >= 88)
        with (data / "of-another-program").open("ab", 0) as other:
            until(lambda: fills(other) and has_purged())
            fills(other)
        client.push("new", {"w": np.ones(4 * MIB, np.float32)}, "gradient")
        until(lambda: "flush of shard 0 failed" in (small.folder / "log").read_text())
        client.delete_model("old")
    until(lambda: "shard 0 is repaired" in (small.folder / "log").read_text())
    assert 40 < small.stored_mebibytes() < 64


@pytest.mark.skipif(not shutil.which("cc"), reason="no C compiler")
def test_failed_log_takes_deletions_far_below_the_reserve(start: Start) -> None:
    server = start("--shards=1")
    data, faults = server.folder / "data", FileFaults(server.folder / "faults")

    with tensorhold.connect(server.address, deadline=120) as client:
        client.create_model("m", {"w": np.random.default_rng(1).random(4 * MIB, np.float32)})
        server.command("status", "--checksums")  # flushes
        assert server.stored_mebibytes() >= 16
        server.kill()
        server._environment |= {
            "LD_PRELOAD": str(library(server.folder / "files.so", "files.c")),
            "LAB_FILES": str(data),
            "LAB_FAULT": str(server.folder / "faults"),
        }
        server.start("--shards=1", "--disk.reserve=1000000GiB")
        client.pull("m")
        faults.arm("write raft/N/current/log_inprogress_N", 1, KINDS["full"])
        client.delete_model("m")
    until(lambda: server.stored_mebibytes() == 0)
    assert "can't be written" in (server.folder / "log").read_text()


def noise(mebibytes: int, seed: int = 1) -> dict[str, np.ndarray]:
    return {"w": np.random.default_rng(seed).random(mebibytes * MIB // 4, np.float32)}


def fill(server: Server, left: int) -> None:
    """Has another program take all but so many MiB, also what the server gives up for that."""
    server.command("status", "--checksums")  # flushes
    with (server.folder / "data" / "of-another-program").open("ab", 0) as other:

        def stays_full() -> bool:
            other.write(bytes(max(0, free(server) - left) * MIB))
            refuses = "disk is full" in server.run(("status",)).stdout
            spares = list(server.folder.glob("data/raft/*/payloads/spare*"))
            return refuses and not spares and free(server) <= left

        until(stays_full)


def test_deleted_model_frees_unread_versions_before_its_fork_has_space(start: Start) -> None:
    server = start("--shards=1", "--disk.reserve=128MiB", mebibytes=2400)
    with tensorhold.connect(server.address, deadline=120) as client:
        model = client.create_model("m", noise(20))
        for number in range(12):
            client.push(model, noise(20, number), "assign")
            client.versions(model).seal(f"v{number}")
        client.versions(model).fork("v3", "fork")
        fill(server, 75)  # space to rewrite what stays, but not for a copy beside half the reserve
        client.delete_model("m", flatten=True)
        until(lambda: "free the blocks of the deleted model" in (server.folder / "log").read_text())
        assert (client.pull("fork")["w"] == noise(20, 3)["w"]).all()


def test_flatten_that_lacks_space_lets_a_smaller_one_free_it(start: Start) -> None:
    server = start("--shards=1", "--disk.reserve=128MiB", mebibytes=2400)
    with tensorhold.connect(server.address, deadline=120) as client:
        client.versions(client.create_model("a", noise(20))).seal("v")
        client.versions("a").fork("v", "fork")
        model = client.create_model("b", {**noise(200), "small": np.ones(10, "f4")})
        client.versions(model).seal("v")
        client.change_model("b", "v", "b-old", {"w": None})
        fill(server, 75)  # space to rewrite what stays, but not for a copy beside half the reserve
        client.delete_model("a", flatten=True)
        client.delete_model("b-old", flatten=True)
        until(lambda: "of the deleted model a " in (server.folder / "log").read_text())
        assert (client.pull("b")["small"] == 1).all()


def test_flatten_that_does_not_fit_leaves_space_for_pushes(start: Start) -> None:
    server = start("--shards=1", "--disk.reserve=128MiB", mebibytes=400)
    with tensorhold.connect(server.address, deadline=120) as client:
        other = client.create_model("other", {"w": [10]})
        client.versions(client.create_model("base", noise(16))).seal("v")
        for number in range(30):
            client.versions("base").fork("v", f"fork{number}")
        client.delete_model("base", flatten=True)
        until(lambda: flatten_waits(server))
        server.run(("status", "--checksums"))  # flushes
        assert free(server) > 128
        until(lambda: "disk is full" not in server.run(("status",)).stdout)
        client.push(other, {"w": np.ones(10, "f4")})


def leave(server: Server, mebibytes: int) -> None:
    """Has the other program of `fill` give back space, or take it, until so many MiB are free."""
    with (server.folder / "data" / "of-another-program").open("ab", 0) as other:
        size = other.tell() + (free(server) - mebibytes) * MIB
        other.truncate(size)
        os.posix_fallocate(other.fileno(), 0, size)


def flatten_waits(server: Server) -> bool:
    return "yet: forks can't take over" in (server.folder / "log").read_text()


def test_flatten_leaves_the_space_of_checkpointed_pushes(start: Start) -> None:
    server = start("--shards=1", "--memory.budget=512MiB", "--disk.reserve=64MiB", mebibytes=2400)
    with tensorhold.connect(server.address, deadline=120) as client:
        client.versions(client.create_model("base", noise(40))).seal("v")
        client.versions("base").fork("v", "fork")
        shapes = {"w": noise(40)["w"].shape}
        model = client.create_model("m", shapes, durability="checkpointed")
        fill(server, 50)
        leave(server, 180)  # the checkpoint needs 80, and a copy 40
        until(lambda: "disk is full" not in server.run(("status",)).stdout)
        client.push(model, noise(40), "add")
        client.delete_model("base", flatten=True)
        until(lambda: flatten_waits(server))
        assert "disk is full" not in server.run(("status",)).stdout


def test_flatten_that_cannot_end_does_not_use_the_reserve(start: Start) -> None:
    server = start("--shards=1", "--disk.reserve=128MiB", mebibytes=2400)
    with tensorhold.connect(server.address, deadline=120) as client:
        client.versions(client.create_model("base", noise(16))).seal("v")
        for number in range(5):
            client.versions("base").fork("v", f"fork{number}")
        fill(server, 120)
        before = free(server)
        client.delete_model("base", flatten=True)
        until(lambda: flatten_waits(server))
        assert "done on all shards: flatten" not in (server.folder / "log").read_text()
        assert free(server) > before - 16


@pytest.mark.parametrize("sealed", [False, True])
def test_flatten_needs_no_space_for_what_the_fork_has_written(start: Start, sealed: bool) -> None:
    server = start("--shards=1", "--disk.reserve=128MiB", mebibytes=2400)
    with tensorhold.connect(server.address, deadline=120) as client:
        client.versions(client.create_model("base", noise(20))).seal("v")
        fork = client.versions("base").fork("v", "fork")
        if sealed:  # that version reads the base
            client.versions(fork).seal("first")
        client.push(fork, noise(20, 2), "assign")
        fill(server, 75)
        client.delete_model("base", flatten=True)
        log = server.folder / "log"
        until(lambda: flatten_waits(server) or "all shards: flatten" in log.read_text())
        assert flatten_waits(server) == sealed


async def fork_with_adam(versions: AsyncVersions) -> None:
    """As Java's `forkLoading` may."""
    request = await versions._fork_request(await versions.get("v"))
    request.base.weights_only = True
    request.spec.name, request.spec.optimizer.kind = "fork", "adam"
    await versions._cluster.catalog("Catalog/CreateModel", request, types_pb2.Model)


@pytest.mark.parametrize("grows_by", ["evicted rows", "optimizer state"])
def test_flatten_counts_rows_as_the_fork_gets_them(start: Start, grows_by: str) -> None:
    """A copy takes 96 MiB, of which the parent's table shows a third or nothing."""
    server = start("--shards=1", "--disk.reserve=128MiB", mebibytes=2400)
    evicts = grows_by == "evicted rows"
    keys = np.arange(6144 if evicts else 2048)
    with tensorhold.connect(server.address, deadline=120) as client:
        table = client.create_model("base", {"t": tensorhold.TableSpec(4096)}).table("t")
        client.push_rows(table, keys, np.ones((len(keys), 4096), "f4"), "assign")
        client.versions("base").seal("v")
        if evicts:
            client.versions("base").fork("v", "fork")
            client.evict_rows(table, keys)
        else:
            client._loop.run(fork_with_adam(client.versions("base").core))
        fill(server, 120)  # the database is rewritten
    server.kill()
    server.start()  # without the rows in its memory
    with tensorhold.connect(server.address, deadline=120) as client:
        leave(server, 120)
        until(lambda: "disk is full" in server.run(("status",)).stdout)
        client.delete_model("base", flatten=True)
        log = server.folder / "log"
        until(lambda: flatten_waits(server) or "all shards: flatten" in log.read_text())
        server.run(("status", "--checksums"))  # flushes
        assert (flatten_waits(server), free(server) > 100) == (True, True)


def test_databases_take_no_space_of_a_disk_for_logs(start: Start) -> None:
    """Neither a rewrite nor a copy."""
    first = start("--shards=1", mebibytes=300, folder="raft")
    with tensorhold.connect(first.address, deadline=120) as client:
        push_mebibytes(client, 600, 300)
    assert "the disk is full" not in (first.folder / "log").read_text()
    start("--join", first.address)
    second = start("--join", first.address, mebibytes=300, folder="raft")
    first.command("status", "--wait")
    until(lambda: second.stored_mebibytes() >= 300)


def test_disk_without_inodes_is_full_and_serves_reads(start: Start) -> None:
    server = start("--shards=1", mebibytes=1000, inodes=300)
    with tensorhold.connect(server.address, deadline=10) as client:
        client.create_model("m", noise(8))
        client.create_model("read", noise(1))
        others = server.folder / "data" / "of-another-program"
        others.mkdir()
        for number in range(os.statvfs(others).f_favail):
            (others / str(number)).touch()
        pushes = (client.push("m", noise(8, seed), "assign") for seed in range(100))
        with pytest.raises(tensorhold.TensorholdError, match=r"DISK_FULL|takes new files"):
            list(pushes)  # until the log needs a new file
        assert (client.pull("read")["w"] == noise(1)["w"]).all()
        assert "disk is full" in server.run(("status",)).stdout
        assert "It may lack inodes" in (server.folder / "log").read_text()
        shutil.rmtree(others)
        until(lambda: server.run(("status",)).returncode == 0)
    with tensorhold.connect(server.address, deadline=120) as client:
        client.push("m", noise(8, 100), "assign")
        assert (client.pull("m")["w"] == noise(8, 100)["w"]).all()


def test_full_disk_keeps_no_entries_for_followers(start: Start) -> None:
    server = start("--shards=1", "--raft.keep-entries=1000", mebibytes=250)
    with tensorhold.connect(server.address) as client:
        with contextlib.suppress(tensorhold.TensorholdError):
            push_mebibytes(client, 300, 1)
        until(lambda: free(server) > 100)


def test_disk_of_the_databases_alone_counts_as_full(start: Start) -> None:
    server = start("--shards=1", mebibytes=32, folder="shards")
    assert "disk is full" in server.run(("status",)).stdout


def test_deletion_frees_a_disk_on_which_a_compaction_has_failed(start: Start) -> None:
    flags = ("--shards=1", "--raft.flush-log-bytes=7MiB", "--memory.budget=128MiB")
    server = start(*flags, "--disk.reserve=32MiB", mebibytes=420)
    with tensorhold.connect(server.address, deadline=15) as client:
        model = client.create_model("m", {"t": tensorhold.TableSpec(8)})
        with contextlib.suppress(tensorhold.TensorholdError):
            for value in (1, 2):
                for keys in np.split(np.arange(1_500_000), 15):
                    client.push_rows(model.table("t"), keys, np.full((len(keys), 8), value, "f4"))
                if value == 1:
                    client.versions(model).seal("v")
        with contextlib.suppress(AssertionError):  # the sizes of flushes vary, and it may fit
            until(lambda: "COMPACTION of the database" in (server.folder / "log").read_text())
        client.delete_model("m")
    until(lambda: free(server) > 200)


@pytest.mark.parametrize(
    "leftover", ["shards/003/db/999999.sst", "shards/003/staging/flush-0.sst", "spare"]
)
def test_server_starts_after_a_kill_has_left_a_file_that_fills_the_disk(
    start: Start, leftover: str
) -> None:
    server = start(mebibytes=120)
    with tensorhold.connect(server.address) as client:
        client.create_model("m", {"w": np.ones(MIB, np.float32)})
        server.kill()
        file = server.folder / "data" / leftover
        if leftover == "spare":
            file = next(server.folder.glob("data/raft/*/payloads")) / f"spare-{0:016x}"
        with file.open("wb", 0) as unfinished, pytest.raises(OSError, match="No space"):
            unfinished.writelines(bytes(MIB) for _ in range(120))
        server.start()
        assert (client.pull("m")["w"] == 1).all()


def test_compaction_that_does_not_fit_is_not_repeated_with_each_flush(start: Start) -> None:
    server = start("--shards=1", "--memory.budget=32MiB", "--disk.reserve=24MiB", mebibytes=240)
    random, log = np.random.default_rng(1), server.folder / "log"
    with tensorhold.connect(server.address) as client:
        table = client.create_model("m", {"t": tensorhold.TableSpec(1024)}).table("t")

        def is_taken() -> bool:
            try:
                client.push_rows(table, random.integers(0, 1 << 62, 256), ROW.reshape(256, -1))
            except tensorhold.LimitError:
                return False
            return True

        for _ in range(150):
            until(is_taken)
    assert 1 <= log.read_text().count("COMPACTION of the database") <= 2


def test_disk_of_the_databases_without_inodes_counts_as_full(start: Start) -> None:
    """The log is on another disk, and never fails."""
    server = start("--shards=1", mebibytes=400, folder="shards", inodes=100)
    other = server.folder / "data" / "shards" / "other"
    with tensorhold.connect(server.address, deadline=120) as client:
        model = client.create_model("m", {"w": [4]})
        other.mkdir()
        with contextlib.suppress(OSError):
            for number in range(100):
                (other / str(number)).touch()
        client.create_model("deleted", {"w": [4]})
        client.delete_model("deleted")  # a flush follows

        def is_refused() -> bool:
            try:
                client.push(model, {"w": np.ones(4, "f4")}, "add")
            except tensorhold.LimitError:
                return True
            return False

        until(is_refused)
        shutil.rmtree(other)
        until(lambda: not is_refused())
