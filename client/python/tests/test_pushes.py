"""Pushes of a session: in order, exactly once, and none lost without an error."""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
import threading
import time
from collections.abc import Iterator
from functools import partial
from typing import Any

import numpy as np
import pytest
from conftest import Server

import tensorhold
from tensorhold import aio
from tensorhold._blocks import messages
from tensorhold._calls import SocketCall
from tensorhold._loop import together
from tensorhold._pool import Pool
from tensorhold._push import PushStream
from tensorhold.session import SessionCore
from tensorhold.v1 import data_pb2

MIB = 1 << 18  # elements of f32


def test_the_push_that_was_made_last_wins(server, name):
    """Though the first one is larger than the window, so that its end has to wait."""
    with tensorhold.connect(server.address, in_flight=1 << 20) as client:
        model = client.create_model(name, {"w": (6 * MIB,)})
        with client.session() as session:
            for i in range(1, 4):
                session.push(model, {"w": np.full(6 * MIB, i, np.float32)})
                last = np.full(9, -i, np.float32)
                session.push(model, {"w": last}, index={"w": np.s_[6 * MIB - 9 :]}).result()
                assert client.pull_slice(model["w"], np.s_[-9:]).tolist() == last.tolist()


def test_programs_with_the_same_seed_have_sessions_of_their_own(client, name):
    """Each rank of a job calls seed_everything(0). The program's generator is left alone."""
    client.create_model(name, {"w": (3,)}, optimizer="sgd", consistency="bsp", workers=2)
    with contextlib.ExitStack() as workers:
        sessions = set()
        for rank in range(2):
            random.seed(0)
            before = random.getstate()
            worker = workers.enter_context(client.join(name, rank, 2))
            sessions.add(worker.core.joined.session)
            assert random.getstate() == before
        assert len(sessions) == 2


@pytest.mark.long
def test_an_array_is_the_callers_again_when_its_push_has_failed(spare_server, name):
    with tensorhold.connect(spare_server.address, deadline=60) as client:
        model = client.create_model(name, {"w": (16 * MIB,)})
    with tensorhold.connect(spare_server.address, deadline=60) as client:
        session = client.session()
        array = np.ones(16 * MIB, np.float32)
        client.core.cluster.deadline = 2
        with spare_server.paused():
            with pytest.raises(tensorhold.DeadlineError, match="may have been applied"):
                session.push(model, {"w": array}, "add").result()
            array[:] = 1000
        client.core.cluster.deadline = 60
        session.push(model, {"w": np.zeros(16 * MIB, np.float32)}, "add").result()  # comes behind
        assert set(np.unique(client.pull(model)["w"])) <= {0, 1}


@pytest.mark.long
def test_a_push_that_is_cancelled_gives_everything_back(spare_server, name):
    with tensorhold.connect(spare_server.address, deadline=60, in_flight=1 << 20) as client:
        model = client.create_model(name, {"w": (4 * MIB,)})
        with client.session() as session:
            array = np.ones(4 * MIB, np.float32)
            with spare_server.paused():
                pushes = [session.push(model, {"w": array}, "add") for _ in range(4)]
                assert all(push.cancel() and push.done() for push in pushes)
                array[:] = 1000
            for _ in range(3):
                session.push(model, {"w": np.full(4 * MIB, 10, np.float32)}, "add")
        assert set(np.unique(client.pull(model)["w"])) <= {30, 31, 32, 33, 34}


def test_a_call_that_has_ended_uses_no_memory_of_its_caller():
    """A peer that takes nothing: the sender is in the middle of the first message."""

    reading, read = threading.Event(), threading.Event()

    def request(send: Any) -> None:
        reading.set()
        try:
            send([[bytes(8 << 20)]])
        finally:
            read.set()

    async def call(address: str) -> None:
        one = SocketCall(Pool(), address, "Blocks/Push", data_pb2.PushResponse)
        await one.write(request)
        await asyncio.to_thread(reading.wait)
        assert not read.is_set()
        one.cancel()
        await asyncio.wait_for(one.ended(), 60)
        assert read.is_set()
        with pytest.raises(tensorhold.UnavailableError):
            await anext(one.headers())

    with socket.create_server(("127.0.0.1", 0)) as peer:
        asyncio.run(call(f"127.0.0.1:{peer.getsockname()[1]}"))


def test_what_is_done_together_ends_together():
    ended = []

    async def one(failure: Exception | None) -> None:
        try:
            if failure is not None:
                raise failure
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)
            ended.append(failure)

    async def both() -> None:
        with pytest.raises(LookupError):
            await together(one(None), one(LookupError()))
        assert len(ended) == 2

    asyncio.run(both())


def test_a_session_ends_when_its_pushes_have(client, name):
    model = client.create_model(name, {"w": (8 * MIB,)})
    with client.session() as session:
        for _ in range(3):
            session.push(model, {"w": np.ones(8 * MIB, np.float32)}, "add")
    assert (client.pull(model)["w"] == 3).all()


def test_a_client_that_ends_well_waits_for_its_sessions(server, client, name):
    model = client.create_model(name, {"w": (8 * MIB,)})
    with tensorhold.connect(server.address) as other:
        other.session().push(model, {"w": np.ones(8 * MIB, np.float32)}, "add")
    assert (client.pull(model)["w"] == 1).all()


def test_a_failure_that_nobody_has_asked_for_is_raised_at_the_end(client, name):
    model = client.create_model(name, {"w": (10,)})
    nan = {"w": np.full(10, np.nan, np.float32)}
    with pytest.raises(tensorhold.InvalidError, match="NaN"), client.session() as session:
        session.push(model, nan)
    with client.session() as session:
        assert session.push(model, nan).exception() is not None
    with pytest.raises(KeyError), client.session() as session:
        raise KeyError(session.push(model, nan))
    session = client.session()
    session.push(model, nan)
    session.abandon()
    session.close()


def test_sessions_and_workers_that_are_closed_are_forgotten(client, name):
    model = client.create_model(name, {"w": (10,)}, optimizer="sgd")

    async def tasks() -> int:
        return len(asyncio.all_tasks())

    def use() -> int:
        with client.session() as session, client.join(name) as worker:
            session.push(model, {"w": np.ones(10, np.float32)})
            worker.step({"w": np.ones(10, np.float32)})
        kept = [*client._sessions, *client.core._sessions, *client.core._workers]
        return client._loop.run(tasks()) + len(kept)

    first = use()
    assert any(use() <= first for _ in range(5))  # tasks of other clients come and go


@pytest.fixture(scope="module")
def three_servers() -> Iterator[list[Server]]:
    """Replicas of one shard, all of which know its leader."""
    first = Server("--shards", "1")
    servers = [first, *(Server("--join", first.address) for _ in range(2))]
    try:
        first.start()
        starting = [threading.Thread(target=one.start) for one in servers[1:]]
        for one in starting:
            one.start()
        for one in starting:
            one.join()
        for one in servers:
            with tensorhold.connect(one.address, deadline=60) as client:
                client.core.cluster.seeds = [one.address]
                limit = time.monotonic() + 120
                while not led(client, one.address):
                    assert time.monotonic() < limit
                    time.sleep(0.1)
        yield servers
    finally:
        for one in servers:
            one.stop()


def led(client: tensorhold.Client, address: str) -> bool:
    """Whether a server follows a leader of the shard, or is it, with two more."""
    from tensorhold.v1 import cluster_pb2

    def ask(method: str, request: Any, answer: Any) -> Any:
        return client._loop.run(
            client.core.cluster.transport.unary(address, method, request, answer, 60)
        )

    known = ask("Cluster/GetClusterMap", cluster_pb2.GetClusterMapRequest(), cluster_pb2.ClusterMap)
    status = ask(
        "Cluster/GetServerStatus", cluster_pb2.GetServerStatusRequest(), cluster_pb2.ServerStatus
    )
    members = [len(replica.members) for replica in status.replicas]
    return bool(known.shards[0].leader) and members == [3]


@pytest.mark.long
def test_a_leader_that_hangs_is_left(three_servers, name):
    addresses = ",".join(one.address for one in three_servers)
    ones = {"w": np.ones(1000, np.float32)}
    with tensorhold.connect(addresses, deadline=60) as client, client.session() as session:
        model = client.create_model(name, {"w": (1000,), "t": tensorhold.TableSpec(4)})
        table = model.table("t")
        session.push(model, ones, "add").result()
        client.push_rows(table, [1], np.ones((1, 4), np.float32))
        client.pull_rows(table, [1])
        known = client.cluster_map()
        leader = next(one.address for one in known.servers if one.id == known.shards[0].leader)
        with next(one for one in three_servers if one.address == leader).paused():
            pushed = session.push(model, ones, "add")
            rows = client._loop.start(client.core.pull_rows(table, [1]))
            assert client.pull(model)["w"][0] in (1, 2)
            assert rows.result().tolist() == [[1, 1, 1, 1]]
            pushed.result()
            assert client.pull(model)["w"][0] == 2
            client.create_model(name + "-2", {"w": (3,)})


def test_a_column_of_a_large_tensor_is_cut_by_the_blocks_that_it_touches(client, name):
    """Servers refuse a message whose blocks take more than 96 MiB with their optimizer state."""
    model = client.create_model(name, {"w": (256, MIB)}, optimizer="adam")
    session = client._loop.run(client.core.own_session())
    parts = session.parts(model, {"w": np.ones(256, np.float32)}, {"w": np.s_[:, 0]}, None)
    counts = [len(one.blocks) for one in messages(parts, model.shard_count)]
    assert sum(counts) == 256
    assert 3 * max(counts) < 96


@pytest.mark.parametrize("of_worker", [False, True])
def test_an_implicit_session_that_shards_have_forgotten_is_replaced(client, name, of_worker):
    model = client.create_model(name, {"w": (4,)}, optimizer="sgd")
    ones = {"w": np.ones(4, np.float32)}

    async def pushes() -> None:
        connecting = aio.connect(client.core.cluster.seeds)
        async with await connecting as own, await own.join(model) as worker:
            push = worker.change if of_worker else partial(own.push, model)
            await push(ones, "add")
            session = await (worker._tenure.aside() if of_worker else own.own_session())
            async with SessionCore(own.cluster, session.id, 1 << 20) as same:
                same.numbers = session.numbers  # its end is told to the same shards
            with pytest.raises(tensorhold.SessionExpiredError):
                await push(ones, "add")
            await push(ones, "add")

    asyncio.run(pushes())
    assert client.pull(model)["w"][0] == 2


def test_a_session_that_was_closed_is_over(client, name):
    """The shards hear of it, so that they need not remember it."""
    model = client.create_model(name, {"w": (4,)})
    ones = np.ones(4, np.float32)
    with client.session() as session:
        session.push(model, {"w": ones}, "add").result()
    client.push(model, {"w": ones}, "add")

    async def push_again() -> None:
        async with SessionCore(client.core.cluster, session.id, 1 << 20) as same:
            await same.push(model, "add", same.parts(model, {"w": ones}, {}, None))

    with pytest.raises(tensorhold.SessionExpiredError, match="was ended"):
        client._loop.run(push_again())
    assert client.pull(model)["w"].tolist() == [2, 2, 2, 2]


@pytest.mark.parametrize(("window", "largest"), [(1 << 20, 1 << 20), (64 << 20, 4 << 20)])
@pytest.mark.long
def test_messages_fit_the_window(server, name, monkeypatch, window, largest):
    sent, push = [], PushStream.push

    def counted(stream, one):
        sent.append(one.nbytes)
        push(stream, one)

    monkeypatch.setattr(PushStream, "push", counted)
    with tensorhold.connect(server.address, in_flight=window) as client:
        values = np.arange(8 << 20, dtype=np.float32)
        client.create_model(name, {"w": values})
        np.testing.assert_array_equal(client.pull(name)["w"], values)
    assert max(sent) == largest


@pytest.mark.parametrize(
    "out", [np.zeros(3, np.float32), np.frombuffer(bytes(16), np.float32)], ids=["small", "const"]
)
def test_nothing_is_pushed_if_its_result_can_not_be_received(client, name, out):
    client.create_model(name, {"w": [4]})
    with pytest.raises(tensorhold.InvalidError, match="out of w"):
        client.push_pull(name, {"w": np.ones(4, np.float32)}, out={"w": out})
    assert (client.pull(name)["w"] == 0).all()
