"""Logs lose entries that a replica has applied, or has in the rows of a flush."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from conftest import Server, until
from test_damaged_neighbours import restart_on_bad_disk
from test_failing_flushes import FLAGS, leader_of

import tensorhold

pytestmark = pytest.mark.long

KEYS = np.arange(200)
Start = Callable[..., Server]


@pytest.fixture
def start() -> Iterator[Start]:
    def one(*flags: str, powered: bool = False) -> Server:
        server = Server(*FLAGS, *flags, powered=powered)
        running.callback(server.stop)
        return server.start()

    with contextlib.ExitStack() as running:
        yield one


def add(client: tensorhold.Client, value: float, times: int) -> None:
    table = client.model("m").table("t")
    for _ in range(times):
        client.push_rows(table, KEYS, np.full((len(KEYS), 16), value, np.float32), "add")


def value_of(client: tensorhold.Client, version: str | None = None) -> float:
    (value,) = np.unique(client.pull_rows(client.model("m").table("t"), KEYS, version))
    return float(value)


@contextlib.contextmanager
def flushing(server: Server) -> Iterator[None]:
    """A flush has begun and not read its rows. Afterwards it has ended, and the server is dead."""
    gate, database = server.folder / "gate", server.folder / "data/shards/000/db"
    before = set(database.glob("*.sst"))
    gate.touch()
    with ThreadPoolExecutor() as pool:
        pool.submit(server.run, ("status", "--checksums"))
        until(gate.read_text)
        yield
        gate.unlink()
        until(lambda: set(database.glob("*.sst")) - before)
    server.kill()


@pytest.mark.parametrize("emptied", [False, True])
def test_an_only_replica_goes_on_behind_them(start: Start, emptied: bool) -> None:
    server = start("--shards=1")
    restart_on_bad_disk(server, BAD_GATE=server.folder / "gate")
    with tensorhold.connect(server.address, deadline=60) as client:
        client.create_model("m", {"t": tensorhold.TableSpec(16)})
        add(client, 1, 3)
        (log,) = (one.parent for one in server.folder.glob("data/raft/*/payloads"))
        with flushing(server):
            add(client, 100, 5)
            shutil.copytree(log, server.folder / "shorter")
            add(client, 1000, 40)
    shutil.rmtree(log)
    shutil.move(server.folder / "shorter", log)
    if emptied:
        for segment in log.glob("current/log_*"):
            segment.unlink()
        (log / "EMPTIED").touch()

    with tensorhold.connect(server.start().address, deadline=60) as client:
        before = value_of(client)
        add(client, 1, 10)
        client.versions("m").seal("v")
        server.kill()
        server.start()
        assert value_of(client) == value_of(client, "v") == before + 10


@pytest.mark.parametrize("flushed", [False, True])
def test_a_replica_is_repaired_if_the_others_have_lost_them(start: Start, flushed: bool) -> None:
    first = start("--shards=1", "--raft.fsync=never")
    restart_on_bad_disk(first, BAD_GATE=first.folder / "gate")
    others = [start("--join", first.address, "--raft.fsync=never", powered=True) for _ in range(2)]
    if not others[0]._synced.exists():
        pytest.skip("no files in memory, so no loss of power")
    first.command("status", "--wait")
    addresses = [one.address for one in (*others, first)]
    with tensorhold.connect(addresses, deadline=90) as client, contextlib.ExitStack() as away:
        client.create_model("m", {"t": tensorhold.TableSpec(16)})
        add(client, 1, 3)
        lead(client, first)
        client.versions("m").seal("synced")
        with flushing(first) if flushed else contextlib.nullcontext():
            add(client, 1000, 30)
            if flushed:  # the others must not flush or sync these entries
                lose_power(others)
        if not flushed:
            away.enter_context(first.paused())
            lose_power(others)
        with ThreadPoolExecutor() as pool:
            list(pool.map(Server.start, others))
        left = value_of(client)
        assert left < 20_000
        add(client, 1, 10)

        away.close()
        if flushed:
            first.start()
        until(lambda: "shard 0 is repaired" in (first.folder / "log").read_text())
        first.command("status", "--wait")
        lead(client, first)
        assert value_of(client) == left + 10


def lose_power(servers: list[Server]) -> None:
    for server in servers:
        server.kill()


def lead(client: tensorhold.Client, server: Server) -> None:
    ids = {one.address: one.id for one in client.cluster_map().servers}
    while (leader := leader_of(client, 0)) != server.address:
        server.run(("move-leaders", ids[leader], "--to", ids[server.address]))
