"""Workers that name no rank, are one of many, or pull by the name of their model."""

from __future__ import annotations

import asyncio
import inspect
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

from tensorhold import Optimizer, StepError, TableSpec, aio, connect, session

SGD = Optimizer("sgd", {"lr": 1})
ONES = {"w": np.ones(2, np.float32)}


def test_a_restarted_worker_without_a_rank_gets_the_missing_one(client, name, monkeypatch):
    client.create_model(name, {"w": [2]}, optimizer=SGD, consistency="bsp", workers=2)
    finished = client.join(name, label="finished")
    with monkeypatch.context() as other_process:
        other_process.setattr(session, "process_mark", lambda: 1)
        lost = client.join(name, label="lost")
    finished.close()
    with pytest.raises(KeyboardInterrupt), lost:
        raise KeyboardInterrupt
    with client.join(name, label="finished") as next_epoch:
        assert next_epoch.rank == 0
    with client.join(name, label="restarted") as restarted:
        assert restarted.rank == 1


@pytest.mark.long
def test_a_restarted_job_without_ranks_waits_for_no_third_of_a_lease(server, name, monkeypatch):
    with connect(server.address, deadline=10) as client:
        client.create_model(name, {"w": [2]}, optimizer=SGD, consistency="bsp", workers=2)
        finished, lost = (client.join(name, rank, label="former") for rank in range(2))
        finished.close()
        with pytest.raises(KeyboardInterrupt), lost:
            raise KeyboardInterrupt
        monkeypatch.setattr(session, "process_mark", lambda: 1)
        first = client.join(name, label="first", lease=300)
        monkeypatch.setattr(session, "process_mark", lambda: 2)
        assert (first.rank, client.join(name, label="second").rank) == (1, 0)


@pytest.mark.long
@pytest.mark.parametrize("closed", ["worker", "client"])
def test_a_crash_that_closes_in_another_task_leaves_its_rank_missing(
    server, client, name, closed, caplog
):
    async def crash() -> None:
        async with await aio.connect(server.address) as other:
            ending = {"worker": await other.join(name, 1), "client": other}[closed]
            assert inspect.iscoroutinefunction(ending.close)
            try:
                raise MemoryError
            finally:
                await asyncio.shield(ending.close())

    client.create_model(name, {"w": [2]}, optimizer=SGD, consistency="bsp", workers=2)
    with pytest.raises(MemoryError):
        asyncio.run(crash())
    assert "closed while an exception is raised" in caplog.text


def test_a_generator_that_leaves_its_rank_missing_says_so(client, name, caplog):
    def train():
        with client.join(name, 0):
            yield

    client.create_model(name, {"w": [2]}, optimizer=SGD, consistency="bsp", workers=2)
    steps = train()
    next(steps)
    steps.close()
    assert "generator that was not run to its end: it has not finished" in caplog.text


@pytest.mark.long
@pytest.mark.parametrize("closed", ["worker", "client"])
@pytest.mark.parametrize("handler", ["finally", "except"])
def test_a_rank_that_is_closed_in_a_crash_is_missing(server, client, name, closed, handler, caplog):
    model = client.create_model(
        name, {"w": [2]}, optimizer=SGD, consistency="bsp", workers=2, on_straggler="fail",
        straggler_timeout=3,
    )  # fmt: skip
    with connect(server.address) as other, client.join(model, 0) as worker:
        ending = {"worker": other.join(model, 1), "client": other}[closed]

        def crash() -> None:
            try:
                raise MemoryError
            finally:
                ending.close()

        if handler == "finally":
            with pytest.raises(MemoryError):
                crash()
            with pytest.raises(StepError, match="lacks rank 1"):
                worker.step(ONES)
            assert "closed while an exception is raised" in caplog.text
        else:
            try:
                next(iter(()))
            except StopIteration:
                ending.close()
            worker.step(ONES)
            assert "is missing" not in caplog.text


def test_restarted_workers_without_ranks_take_none_from_each_other(client, name):
    client.create_model(name, {"w": [2]}, optimizer=SGD, consistency="bsp", workers=8)
    for lost in [client.join(name) for _ in range(8)]:
        with pytest.raises(KeyboardInterrupt), lost:
            raise KeyboardInterrupt
    with ThreadPoolExecutor(8) as pool:
        workers = list(pool.map(client.join, [name] * 8))
    assert sorted(one.rank for one in workers) == list(range(8))
    for one in workers:
        one.close()


@pytest.mark.parametrize(("rows", "shards"), [(512, 0), (1700, 1)])  # more than BSP's slices hold
def test_rows_of_an_ssp_step_are_not_limited_as_those_of_a_mean(client, name, rows, shards):
    spec = TableSpec(4096, shards=shards)
    table = client.create_model(
        name, {"t": spec}, optimizer=SGD, consistency="ssp", staleness=2, workers=128
    ).table("t")
    keys = np.arange(rows)
    with client.join(name, 0) as worker:
        worker.step({}, {"t": (keys, np.ones((rows, 4096), np.float32))})
    assert (client.pull_rows(table, keys) == -1).all()


def test_a_worker_is_told_once_that_its_pulls_by_name_do_not_count(client, name, caplog):
    client.create_model(name, {"w": [2]}, optimizer=SGD, staleness_aware_rate=True)
    with client.join(name, 0) as worker:
        for warnings in (0, 1, 1):
            client.pull(name)
            worker.step(ONES)
            assert caplog.text.count("not pulled through worker.model") == warnings
