"""Servers with small heaps, whose databases fail or lag behind their logs."""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import numpy as np
import pytest
from conftest import Server, until
from test_damaged_neighbours import restart_on_bad_disk

import tensorhold

pytestmark = pytest.mark.long

SHARDS = 16
ENTRIES = (64 << 20) // 8 // 256 // SHARDS
"""That the log of one shard may have, with a heap of 64 MiB."""
FLAGS = "--raft.election-timeout-min=1500", "--raft.election-timeout-max=3000"
ONE = {"w": np.ones(1, np.float32)}
Start = Callable[..., Server]


@pytest.fixture
def start(monkeypatch: pytest.MonkeyPatch) -> Iterator[Start]:
    def one(*flags: str) -> Server:
        with monkeypatch.context() as small:
            small.setenv("TENSORHOLD_HEAP", "64m")
            server = Server(*FLAGS, *flags)
        running.callback(server.stop)
        return server.start()

    with contextlib.ExitStack() as running:
        yield one


def shard_of(server: Server, shard: int) -> Path:
    return server.folder / "data/shards" / f"{shard:03}"


def applied(server: Server, shard: int) -> list[int]:
    """The indexes that the replicas of a shard have come to, in order."""
    shards = json.loads(server.run(("status", "--json")).stdout)["shards"]
    return sorted(shards[shard]["applied"].values())


def leader_of(client: tensorhold.Client, shard: int) -> str:
    known = client.cluster_map()
    return next(one.address for one in known.servers if one.id == known.shards[shard].leader)


@contextlib.contextmanager
def failing_flushes(server: Server) -> Iterator[None]:
    folders = [shard_of(server, shard) / "staging" for shard in range(SHARDS)]
    for folder in folders:
        shutil.rmtree(folder)
        folder.touch()
    yield
    for folder in folders:
        folder.unlink()


def test_a_lone_server_refuses_pushes_before_its_heap_is_full(start: Start) -> None:
    server = start(f"--shards={SHARDS}")
    with tensorhold.connect(server.address, deadline=5) as client:
        model = client.create_model("m", {"w": [1]})
        made = 0
        with failing_flushes(server):
            with pytest.raises(tensorhold.TensorholdError, match="can't be flushed"):  # noqa: PT012
                while made < 2 * ENTRIES:
                    client.push(model, ONE, "add")
                    made += 1
            assert made > ENTRIES
            until(lambda: "can't be flushed" in server.run(("status",)).stdout)
            assert server.run(("status",)).returncode == 1
        server.command("status", "--wait")
        client.push(model, ONE, "add")
        assert client.pull(model)["w"] == made + 1


def test_a_leader_gives_way_and_takes_no_more_entries_until_it_can_flush(start: Start) -> None:
    first = start(f"--shards={SHARDS}")
    servers = [first, start("--join", first.address), start("--join", first.address)]
    first.command("status", "--wait")
    with tensorhold.connect(first.address, deadline=60) as client:
        model = client.create_model("m", ONE)
        shard = model.shards()[0]
        (failing,) = [one for one in servers if one.address == leader_of(client, shard)]

        with failing_flushes(failing):
            for _ in range(3 * ENTRIES + 200):
                client.push(model, ONE, "add")
            assert applied(first, shard)[0] < 3 * ENTRIES + 100 < applied(first, shard)[-1]
        first.command("status", "--wait")
        until(lambda: len(set(applied(first, shard))) == 1)
        assert client.pull(model)["w"] == 3 * ENTRIES + 201


def follower_among(client: tensorhold.Client, servers: list[Server], shard: int) -> Server:
    return next(one for one in reversed(servers) if one.address != leader_of(client, shard))


def test_a_follower_whose_reads_hang_takes_no_more_entries(start: Start) -> None:
    first = start(f"--shards={SHARDS}")
    servers = [first, start("--join", first.address), start("--join", first.address)]
    first.command("status", "--wait")
    with tensorhold.connect(first.address, deadline=60) as client:
        rare = np.full(1, 1234.567, np.float32)
        model = client.create_model("m", {"w": rare})
        shard = model.shards()[0]
        until(lambda: len(set(applied(first, shard))) == 1)  # a flush has only what is applied
        first.command("status", "--checksums")  # flushes
        slow = follower_among(client, servers, shard)
        files = shard_of(slow, shard).glob("db/*.sst")
        (file,) = [one for one in files if rare.tobytes() in one.read_bytes()]
        restart_on_bad_disk(slow, BAD_FILE=file, BAD_OFFSET=0, BAD_WHILE=slow.folder / "hangs")
        first.command("status", "--wait")
        (slow.folder / "hangs").touch()
        for _ in range(3 * ENTRIES + 800):
            client.push(model, ONE, "add")
        opened = slow.folder.glob("data/raft/*/current/log_inprogress_*")
        assert 2 * ENTRIES < max(int(one.name.split("_")[-1]) for one in opened) < 3 * ENTRIES + 100
        (slow.folder / "hangs").unlink()
        first.command("status", "--wait")
        until(lambda: len(set(applied(first, shard))) == 1)


def test_a_follower_replays_more_than_its_heap_holds(start: Start) -> None:
    flags = "--raft.payloads=inside", "--raft.flush-log-bytes=1GiB"
    first = start("--shards=1", *flags)
    servers = [first, *(start("--join", first.address, *flags) for _ in range(2))]
    first.command("status", "--wait")
    with tensorhold.connect(first.address, deadline=60) as client:
        values = {"w": np.ones(1 << 16, np.float32)}
        model = client.create_model("m", values)
        for _ in range(400):
            client.push(model, values, "add")
        until(lambda: len(set(applied(first, 0))) == 1)
        follower = follower_among(client, servers, 0)
        follower.kill()
        follower.start()
        first.command("status", "--wait")
        first.command("status", "--checksums")


def test_the_open_segments_of_all_shards_fit_the_heap(start: Start) -> None:
    server = start(f"--shards={SHARDS}", "--raft.payloads=inside")
    with tensorhold.connect(server.address, deadline=20) as client:
        values = {f"w{one}": np.ones(1 << 14, np.float32) for one in range(4 * SHARDS)}
        model = client.create_model("m", values)
        for _ in range(30):
            client.push(model, values, "add")
        assert (client.pull(model)["w0"] == 31).all()


def test_a_missing_file_is_recognised_on_a_german_host(
    start: Start, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    compiled = ["localedef", "-i", "de_DE", "-f", "UTF-8", str(tmp_path / "de_DE.UTF-8")]
    if not shutil.which("localedef") or subprocess.run(compiled, check=False).returncode:
        pytest.skip("no German locale can be made")
    with monkeypatch.context() as german:
        german.setenv("LOCPATH", str(tmp_path))
        german.setenv("LC_ALL", "de_DE.UTF-8")
        server = start("--shards=1")
    server.kill()
    for manifest in shard_of(server, 0).glob("db/MANIFEST*"):
        manifest.unlink()
    with contextlib.suppress(RuntimeError):  # an only replica can't be repaired
        server.start()
    assert "No such file or directory" in (server.folder / "log").read_text()
