"""Steps of one worker that overlap each other, or its closing."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

from tensorhold import Optimizer, _steps, aio

pytestmark = pytest.mark.long

ONES = np.ones(4, np.float32)
SGD = Optimizer("sgd", {"lr": 1})


@pytest.fixture
def model(client, name, monkeypatch):
    monkeypatch.setattr(_steps, "QUICK_F32", 0)  # checked in a thread, as large gradients are
    return client.create_model(name, {"w": 0 * ONES, "v": 0 * ONES}, optimizer=SGD)


def test_steps_of_threads_take_turns(client, model):
    with client.join(model) as worker, ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda n: worker.step({"w": n * ONES}), range(1, 9)))
        assert worker.last_step == 8
    assert (client.pull(model)["w"] == -36).all()


def test_steps_of_tasks_take_turns_and_a_waiting_one_is_cancelled_alone(server, client, model):
    async def train() -> None:
        async with await aio.connect(server.address) as own, await own.join(model.name) as worker:
            steps = [asyncio.create_task(worker.step({"w": n * ONES}, None)) for n in (1, 10, 100)]
            await asyncio.sleep(0)
            steps.pop(1).cancel()
            await asyncio.gather(*steps)
            assert worker.last_step == 2

    asyncio.run(train())
    assert (client.pull(model)["w"] == -101).all()


@pytest.mark.parametrize("closed_after", ["Training/Heartbeat", "Training/JoinModel"])
def test_a_worker_that_is_closed_while_it_withdraws_a_step_keeps_no_rank(
    server, client, name, closed_after
):
    client.create_model(name, {"w": ONES}, optimizer=SGD, consistency="bsp", workers=2)

    async def train() -> None:
        async with await aio.connect(server.address) as own:
            worker = await own.join(name, 0)
            step = asyncio.create_task(worker.step({"w": ONES}, None))
            while worker._begun is None or not any(one.written for one in worker._begun._pushes):
                await asyncio.sleep(0)
            catalog = worker.cluster.catalog

            async def then_close(method, *more):
                answer = await catalog(method, *more)
                if method == closed_after:
                    await worker.close()
                return answer

            worker.cluster.catalog = then_close
            step.cancel()
            await asyncio.gather(step, return_exceptions=True)
            assert worker.closed
            assert worker.session.closed
            assert not worker._tenure.is_beating

    asyncio.run(train())


def test_gradients_that_no_bucket_takes_are_warned_of(client, model):
    with client.join(model) as worker:
        plan = worker.plan([[model["w"]], [model["v"]]])
        both = {"w": ONES, "v": ONES, "unused": None}
        worker.complete(worker.begin(plan), {0: both, 1: both})
        with pytest.warns(UserWarning, match="gradients of nope, v in"):
            worker.finish(worker.begin(plan), {**both, "nope": ONES})


def test_a_second_gradient_of_a_tensor_in_a_step_is_warned_of(client, model):
    with client.join(model) as worker:
        step = worker.begin(worker.plan([[model["w"]], [model["v"]]]))
        worker.send(step, 0, {"w": ONES})
        with pytest.warns(UserWarning, match="several gradients of w"):
            worker.complete(step, {0: {"w": 10 * ONES}})


def test_a_second_gradient_of_a_tensor_is_not_in_the_norm(client, name):
    clipped = Optimizer("sgd", {"lr": 1}, clip_norm=1)
    model = client.create_model(name, {"w": 0 * ONES}, optimizer=clipped)
    with client.join(model) as worker:
        step = worker.begin(worker.plan([[model["w"]]]))
        worker.send(step, 0, {"w": ONES})
        with pytest.warns(UserWarning, match="several gradients of w"):
            worker.finish(step, {"w": 10 * ONES})
    assert client.pull(model)["w"] == pytest.approx(-ONES / 2, rel=1e-5)


@pytest.mark.filterwarnings("ignore:.*several gradients of w")
@pytest.mark.parametrize("consistency", ["asp", "bsp"])
@pytest.mark.parametrize(
    ("buckets", "sent"),
    [
        ([["w", "tied"]], [(0, ONES)]),
        ([["w"], ["tied"]], [(0, ONES), (1, -ONES)]),
        ([["w"], ["tied"]], [(1, ONES)]),
        ([["w"]], [(0, ONES), (0, ONES)]),
        ([["w"]], [(-1, ONES)]),
    ],
)
def test_a_tensor_is_in_a_step_once(client, name, consistency, buckets, sent):
    model = client.create_model(
        name,
        {"w": 0 * ONES},
        aliases={"tied": "w"},
        optimizer=Optimizer("sgd", {"lr": 1}, clip_norm=1),
        consistency=consistency,
        workers=1,
    )
    with client.join(model) as worker:
        step = worker.begin(worker.plan([[model[one] for one in some] for some in buckets]))
        for bucket, gradient in sent:
            worker.send(step, bucket, {"w": gradient})
        worker.finish(step)
    assert client.pull(model)["w"] == pytest.approx(-ONES / 2, rel=1e-5)


def test_a_gradient_whose_bucket_was_sent_without_it_is_warned_of(client, model):
    with client.join(model) as worker:
        step = worker.begin(worker.plan([[model["w"], model["v"]]]))
        worker.send(step, 0, {"w": ONES})
        with pytest.warns(UserWarning, match="gradients of v in"):
            worker.finish(step, {"v": ONES})


def test_a_step_whose_number_another_has_taken_is_warned_of(client, model):
    with client.join(model) as worker:
        step = worker.begin(worker.plan([[model["w"]]]))
        worker.step({"w": ONES})
        with pytest.warns(UserWarning, match="another step"):
            worker.finish(step, {"w": 10 * ONES})
