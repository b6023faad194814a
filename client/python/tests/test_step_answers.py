"""Steps whose answers arrive damaged, late, or after their worker was closed."""

from __future__ import annotations

import asyncio
import gc
import itertools
from types import SimpleNamespace

import numpy as np
import pytest

from tensorhold import Optimizer, _push, _waits
from tensorhold.errors import error
from tensorhold.v1 import training_pb2

SGD = Optimizer("sgd", {"lr": 1.0})


def weights(value: float) -> dict[str, np.ndarray]:
    return {"w": np.full(3, value, np.float32)}


def damage_next_answer(monkeypatch) -> None:
    fill_block = _push.fill_block

    def damaged_once(block, target, fill) -> None:
        monkeypatch.setattr(_push, "fill_block", fill_block)
        fill(target)
        target[0] ^= 1
        raise error("CHECKSUM", "a block arrived damaged")

    monkeypatch.setattr(_push, "fill_block", damaged_once)


def test_damaged_answer_is_asked_for_again_and_each_gradient_counts_once(client, name, monkeypatch):
    model = client.create_model(name, weights(0), optimizer=SGD)
    damage_next_answer(monkeypatch)
    with client.join(model, lease=600) as worker:
        assert worker.step_and_pull(weights(-1))["w"].tolist() == [1, 1, 1]
        assert worker.step_and_pull(weights(-10))["w"].tolist() == [11, 11, 11]


@pytest.mark.parametrize("shift", [0, 1, 2])
@pytest.mark.parametrize("call", ["step_and_pull", "push_pull"])
def test_answer_may_be_received_into_what_was_sent(client, name, monkeypatch, call, shift):
    model = client.create_model(name, weights(100), optimizer=SGD)
    memory = np.ones(5, np.float32)
    sent, out = {"w": memory[1:4]}, {"w": memory[shift : shift + 3]}
    damage_next_answer(monkeypatch)
    if call == "push_pull":
        client.push_pull(model, sent, "gradient", out=out)
    else:
        with client.join(model, lease=600) as worker:
            worker.step_and_pull(sent, out=out)
    assert out["w"].tolist() == client.pull(model)["w"].tolist() == [99, 99, 99]


def test_step_waits_on_however_close_to_its_next_deadline_it_is_looked_at(monkeypatch):
    async def rank_1_is_missing(*_: object) -> training_pb2.TrainingStatus:
        wait = training_pb2.StepWait(step=1, waiting=[0], missing=[1])
        return training_pb2.TrainingStatus(shards=[training_pb2.ShardSteps(waits=[wait])])

    async def extensions(deadline: int) -> list[float]:
        waits = _waits.StepWaits(SimpleNamespace(deadline=deadline), 1, "model", 0)
        return [await waits.more(0) for _ in range(10)]

    monkeypatch.setattr(_waits, "training_status", rank_1_is_missing)
    monkeypatch.setattr(_waits, "time", SimpleNamespace(monotonic=itertools.count().__next__))
    for deadline in 4, 5:
        assert all(asyncio.run(extensions(deadline)))


def test_shard_of_a_waiting_step_may_miss_one_poll(monkeypatch):
    wait = training_pb2.StepWait(step=1, waiting=[0], missing=[1])
    waiting = [training_pb2.ShardSteps(waits=[wait])]
    polls = iter([waiting, [], waiting, [], []])

    async def status(*_: object) -> training_pb2.TrainingStatus:
        return training_pb2.TrainingStatus(shards=next(polls))

    async def extensions() -> list[float]:
        waits = _waits.StepWaits(SimpleNamespace(deadline=1), 1, "model", 0)
        return [await waits.more(0) for _ in range(5)]

    monkeypatch.setattr(_waits, "training_status", status)
    monkeypatch.setattr(_waits, "time", SimpleNamespace(monotonic=itertools.count().__next__))
    assert asyncio.run(extensions()) == [1, 1, 1, 1, 0]


def test_shard_that_answers_pushes_needs_no_poll(monkeypatch):
    async def too_busy(*_: object) -> training_pb2.TrainingStatus:
        return training_pb2.TrainingStatus()

    def at(seconds: int) -> None:
        monkeypatch.setattr(_waits, "time", SimpleNamespace(monotonic=lambda: seconds))

    async def ask() -> None:
        waits = _waits.StepWaits(SimpleNamespace(deadline=30), 1, "model", 0)
        at(20)
        waits.progressed(0)
        at(30)
        assert [await waits.more(0), await waits.more(1)] == [20, 0]
        at(50)
        assert await waits.more(0) == 0

    monkeypatch.setattr(_waits, "training_status", too_busy)
    asyncio.run(ask())


@pytest.mark.long
def test_step_of_an_abandoned_worker_logs_no_traceback(client, name, caplog):
    gc.collect()  # what other tests have left
    caplog.clear()
    model = client.create_model(name, weights(0), optimizer=SGD, consistency="bsp", workers=2)
    worker = client.join(model, 0, 2, lease=600)
    step = worker.begin(worker.plan([[model["w"]]]))
    worker.send(step, 0, weights(1))
    worker.abandon()
    client.pull(model)  # the step's tasks have ended, and the loop has gone on
    step = worker.core._begun = None  # as at the end of the program
    gc.collect()
    assert "never retrieved" not in caplog.text
