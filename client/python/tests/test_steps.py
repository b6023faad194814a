"""Steps that do not go as planned: slow, late, interrupted and refused ones."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import threading
import time
from collections.abc import Iterator
from typing import Any

import numpy as np
import pytest
import torch
from conftest import until
from test_training import backward, data, difference, network, together

import tensorhold
from tensorhold import GradientCodec, Optimizer, gradients
from tensorhold._two_phase import trust_ratio
from tensorhold.torch import RemoteOptimizer, create_from_module, pull_state_dict

pytestmark = pytest.mark.long

MIB = 1 << 18  # elements of f32
LARGE = 1 << 19  # elements that the event loop does not wait for
SGD = Optimizer("sgd", {"lr": 1})


def gradient(value: float, elements: int = 1000) -> dict[str, Any]:
    return {"w": np.full(elements, value, np.float32)}


def waits(worker: tensorhold.Worker) -> bool:
    """Whether a step of its model waits for a rank."""
    shards = worker._loop.run(worker.core._steps())
    return any(shard.waits for shard in shards)


def test_ranks_of_different_pace_make_steps_larger_than_their_windows(server, client, name):
    names = [f"w{i}" for i in range(4)]
    client.create_model(
        name, dict.fromkeys(names, (3 * MIB,)), optimizer=SGD, consistency="bsp", workers=2
    )
    gradients = {one: np.ones(3 * MIB, np.float32) for one in names}

    def work(rank: int) -> None:
        with (
            tensorhold.connect(server.address, deadline=60, in_flight=1 << 20) as own,
            own.join(name, rank, 2) as worker,
        ):
            step = worker.begin(worker.plan([[worker.model[one]] for one in names]))
            for bucket, one in enumerate(names):
                worker.send(step, bucket, {one: gradients[one]})
                if rank == 1:  # it has the next one only when this one is through
                    worker._loop.run(asyncio.wait(step._sends))
            worker.finish(step)

    together(work, 2)
    assert all((one == -1).all() for one in client.pull(name).values())


@pytest.fixture
def interruptible() -> Iterator[None]:
    """SIGINT raises KeyboardInterrupt, also in a shell's background job, where it is ignored."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


@pytest.mark.parametrize("raised", [KeyboardInterrupt, TimeoutError])
def test_an_interrupted_step_gives_way_to_the_next(interruptible, client, name, raised):
    def handler(*_: object) -> None:
        raise raised

    signal.signal(signal.SIGINT, handler)
    client.create_model(name, {"w": (1000,)}, optimizer=SGD, consistency="bsp", workers=2)
    zero, one = client.join(name, 0, 2), client.join(name, 1, 2)

    def interrupt() -> None:
        while not waits(one):
            pass
        os.kill(os.getpid(), signal.SIGINT)

    threading.Thread(target=interrupt).start()
    former = zero.core.session
    with pytest.raises(raised):
        zero.step(gradient(1))
    assert former.closed  # the other rank can't make a step with its gradient any more
    assert zero.unfinished is None
    workers = zero, one
    together(lambda rank: workers[rank].step(gradient(10 * (rank + 1))), 2)
    together(lambda rank: workers[rank].step(gradient(100 * (rank + 1))), 2)
    assert [worker.last_step for worker in workers] == [2, 2]
    assert (client.pull(name)["w"] == -165).all()


def test_a_step_that_is_cancelled_is_withdrawn(server, client, name):
    client.create_model(name, {"w": (1000,)}, optimizer=SGD, consistency="bsp", workers=2)

    async def until(waiting: bool) -> None:
        async def poll() -> None:
            while await asyncio.to_thread(waits, one) != waiting:
                pass

        await asyncio.wait_for(poll(), 10)

    async def work() -> int:
        async with await tensorhold.aio.connect(server.address) as own:
            zero = await own.join(name, 0, 2)
            late = asyncio.ensure_future(zero.step(gradient(100), None))
            await until(waiting=True)
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(late, 0)
            await until(waiting=False)  # the other rank can't make a step with it any more
            steps = asyncio.to_thread(one.step, gradient(4)), zero.step(gradient(2), None)
            await asyncio.wait_for(asyncio.gather(*steps), 20)
            return int(zero.last_step)

    with client.join(name, 1, 2) as one:
        assert asyncio.run(work()) == 1
    assert (client.pull(name)["w"] == -3).all()


def test_a_worker_goes_on_when_its_join_was_interrupted(client, name):
    """The catalog has given its rank to a new session, and the answer did not reach it."""
    client.create_model(name, {"w": (1000,)}, optimizer=SGD, consistency="bsp", workers=1)
    worker = client.join(name, 0, 1, lease=1)
    step = worker.begin(worker.plan([[worker.model["w"]]]))
    worker.send(step, 0, gradient(1))
    worker._loop.run(asyncio.wait(step._sends))  # the shard has made it, and the worker never asks
    cluster = worker.core.cluster
    ask = cluster.catalog

    async def lose_the_answer(method: str, *rest: Any) -> Any:
        answer = await ask(method, *rest)
        if method == "Training/JoinModel":
            cluster.catalog = ask
            await asyncio.sleep(0.5)  # the former session's heartbeat is refused meanwhile
            raise tensorhold.UnavailableError("UNAVAILABLE", "interrupted")
        return answer

    cluster.catalog = lose_the_answer
    with pytest.raises(tensorhold.UnavailableError, match="interrupted"):
        worker.step(gradient(1))
    worker.step(gradient(10))
    assert worker.core._tenure.is_beating
    assert (client.pull(name)["w"] == -11).all()


@pytest.mark.parametrize("races", [False, True])
def test_an_interrupted_worker_does_not_take_its_rank_back(client, name, monkeypatch, races):
    async def answered_before_the_successor_came() -> None:
        pass

    client.create_model(name, {"w": (1000,)}, optimizer=SGD, consistency="bsp", workers=1)
    first = client.join(name, 0, 1)
    first.send(first.begin(first.plan([[first.model["w"]]])), 0, gradient(1))  # never finished
    until(lambda: first.core._begun.taken)
    if races:
        monkeypatch.setattr(first.core._tenure, "_ask", answered_before_the_successor_came)
    with client.join(name, 0, 1) as second:
        with pytest.raises(tensorhold.SessionExpiredError):
            first.step(gradient(1))
        second.step(gradient(1))


@pytest.mark.parametrize("overlap", [False, True])
def test_a_backward_pass_that_was_interrupted_is_given_up(client, name, overlap):
    class Interrupt(torch.autograd.Function):
        @staticmethod
        def forward(_: Any, x: torch.Tensor) -> torch.Tensor:
            return x.clone()

        @staticmethod
        def backward(_: Any, __: torch.Tensor) -> torch.Tensor:
            raise KeyboardInterrupt

    net, stored = network(), network(2)
    create_from_module(client, name, net, optimizer=SGD, consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net, worker, bucket_bytes=1, overlap=overlap)
        hook = net[2].register_forward_pre_hook(lambda _, x: Interrupt.apply(x[0]))
        with pytest.raises(KeyboardInterrupt):
            backward(net, *data(0))
        hook.remove()
        for seed in (1, 2):
            remote.zero_grad()
            backward(net, *data(seed))
            remote.step()
        assert worker.last_step == 2
    pull_state_dict(client, name, stored)
    assert difference(net, stored) == 0


LEASE = 1


@pytest.fixture
def slow_encoder(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first block takes three times a worker's lease to encode."""
    encode = gradients.encode

    def slowly(*args: Any) -> Any:
        monkeypatch.setattr(gradients, "encode", encode)
        time.sleep(3 * LEASE)
        return encode(*args)

    monkeypatch.setattr(gradients, "encode", slowly)


def test_a_worker_keeps_its_rank_while_it_encodes(slow_encoder, client, name):
    client.create_model(name, {"w": (LARGE,)}, optimizer=SGD, consistency="bsp", workers=1)
    with client.join(name, 0, 1, lease=LEASE, gradients="bf16") as worker:
        worker.step(gradient(1, LARGE))
    assert (client.pull(name)["w"] == -1).all()


@pytest.mark.parametrize("overlap", [False, True])
def test_a_module_keeps_its_rank_while_its_gradients_are_encoded(
    slow_encoder, client, name, overlap
):
    net, stored = network(), network(2)
    torch.optim.SGD(net.parameters())  # imports libraries, which stops all threads for a second
    create_from_module(client, name, net, optimizer=SGD, consistency="bsp", workers=1)
    with client.join(name, 0, 1, lease=LEASE, gradients="bf16") as worker:
        remote = RemoteOptimizer(net, worker, overlap=overlap)
        backward(net, *data(0))
        remote.step()
    pull_state_dict(client, name, stored)
    assert difference(net, stored) == 0


def test_an_event_loop_goes_on_while_a_gradient_is_encoded(monkeypatch, server, client, name):
    client.create_model(name, {"w": (LARGE,)}, optimizer=SGD, consistency="bsp", workers=1)
    began, went_on = threading.Event(), threading.Event()
    encode = gradients.encode

    def wait_for_the_loop(*args: Any) -> Any:
        began.set()
        assert went_on.wait(5)
        return encode(*args)

    monkeypatch.setattr(gradients, "encode", wait_for_the_loop)

    async def go_on() -> None:
        while not began.is_set():
            await asyncio.sleep(0.001)
        went_on.set()

    async def work() -> None:
        async with await tensorhold.aio.connect(server.address) as own:
            worker = await own.join(name, 0, 1)
            worker.encoder.use(GradientCodec("bf16"))
            await asyncio.gather(worker.step(gradient(1, LARGE), None), go_on())
            began.clear()
            went_on.clear()
            step = await worker.start(worker.plan([[worker.model["w"]]]), None)
            step.send(0, gradient(1, LARGE))
            await asyncio.gather(worker.finish(step), go_on())

    asyncio.run(work())
    assert (client.pull(name)["w"] == -2).all()


def test_a_worker_keeps_its_rank_while_its_program_blocks_the_event_loop(server, client, name):
    client.create_model(name, {"w": (1000,)}, optimizer=SGD, consistency="bsp", workers=1)

    async def work() -> None:
        async with (
            await tensorhold.aio.connect(server.address) as own,
            await own.join(name, 0, 1, lease=LEASE) as worker,
        ):
            time.sleep(3 * LEASE)  # as a gradient is computed
            await worker.step(gradient(1), None)

    asyncio.run(work())
    assert (client.pull(name)["w"] == -1).all()


def test_a_worker_keeps_its_rank_while_shards_are_slow_to_answer_its_join(
    monkeypatch, client, name
):
    client.create_model(name, {"w": (1000,)}, optimizer=SGD, consistency="bsp", workers=1)
    cluster = client.core.cluster
    ask = cluster.shard_leader

    async def ask_late(*args: Any) -> Any:
        answer = await ask(*args)
        await asyncio.sleep(3 * LEASE)  # as while a shard has no leader
        return answer

    monkeypatch.setattr(cluster, "shard_leader", ask_late)
    with client.join(name, 0, 1, lease=LEASE) as worker:
        worker.step(gradient(1))


def test_a_program_that_ends_its_event_loop_gives_up_its_rank(server, client, name):
    client.create_model(name, {"w": (1000,)}, optimizer=SGD, consistency="bsp", workers=1)

    async def work() -> None:
        await (await tensorhold.aio.connect(server.address)).join(name, 0, 1, lease=LEASE)

    asyncio.run(work())  # and never closes them
    with pytest.raises(tensorhold.ExistsError):
        client.join(name, 0, 1, take_over=False)
    while True:
        with contextlib.suppress(tensorhold.ExistsError):
            client.join(name, 0, 1, take_over=False).close()
            break


def test_a_bad_gradient_is_refused_before_any_bucket_is_sent(client, name):
    sizes = {"a": (1000,), "b": (LARGE,)}
    client.create_model(name, sizes, optimizer=SGD, consistency="bsp", workers=1)
    with client.join(name, 0, 1, gradients="bf16") as worker:
        plan = worker.plan([[worker.model["a"]], [worker.model["b"]]])
        good = {0: {"a": np.ones(1000, np.float32)}, 1: {"b": np.ones(LARGE, np.float32)}}
        bad = {**good, 1: {"b": np.full(LARGE, np.nan, np.float32)}}
        with pytest.raises(tensorhold.InvalidError, match="NaN"):
            worker.complete(worker.begin(plan), bad)
        assert not client.pull(name)["a"].any()
        worker.complete(worker.begin(plan), good)
    assert all((one == -1).all() for one in client.pull(name).values())


def test_a_rank_that_was_late_counts_again(client, name):
    client.create_model(
        name, {"w": (1000,)}, optimizer=SGD, consistency="bsp", workers=2,
        on_straggler="proceed", straggler_timeout=2,
    )  # fmt: skip
    workers = client.join(name, 0, 2), client.join(name, 1, 2)
    workers[0].step(gradient(1))
    with pytest.raises(tensorhold.StepError) as late:
        workers[1].step(gradient(1))
    assert late.value.reason == "STEP_CLOSED"
    for _ in range(2):
        together(lambda rank: workers[rank].step(gradient(10 * (rank + 1))), 2)
    assert [worker.last_step for worker in workers] == [3, 3]
    assert (client.pull(name)["w"] == -31).all()


def test_a_gradient_may_change_before_its_step_is_retried(spare_server, name):
    with tensorhold.connect(spare_server.address, deadline=60) as hasty:
        hasty.create_model(name, {"w": (1000,)}, optimizer=SGD, consistency="bsp", workers=1)
        worker = hasty.join(name, 0, 1)
        mine = gradient(2)
        hasty.core.cluster.deadline = 1
        with spare_server.paused(), pytest.raises(tensorhold.DeadlineError):
            worker.step(mine)
        mine["w"][:] = 1000
        with pytest.raises(tensorhold.InvalidError, match="retry it first"):
            worker.step(mine)
        hasty.core.cluster.deadline = 60
        worker.retry()
        assert (hasty.pull(name)["w"] == -2).all()


@pytest.mark.parametrize("first", ["texts", "withdrawal"])
def test_a_step_is_retried_that_got_no_answer_before_it_began(spare_server, name, first):
    with tensorhold.connect(spare_server.address, deadline=60) as hasty:
        words = tensorhold.TableSpec(1, texts=first == "texts")
        model = hasty.create_model(name, {"w": (1000,), "words": words}, optimizer=SGD)
        worker = hasty.join(name, 0)
        if first == "withdrawal":
            worker._loop.run(worker.begin(worker.plan([[]])).run())
        mine, row = gradient(2), np.ones((1, 1), np.float32)
        hasty.core.cluster.deadline = 0.5
        with spare_server.paused(), pytest.raises(tensorhold.UnavailableError):
            worker.step(mine, {"words": (["cat"], row)})
        mine["w"][:] = row[:] = 1000
        hasty.core.cluster.deadline = 60
        worker.retry()
        worker.retry()
        assert (hasty.pull(name, ["w"])["w"] == -2).all()
        assert hasty.pull_rows(model.table("words"), ["cat"]) == -1


def test_a_step_that_was_refused_is_not_retried_silently(client, name):
    client.create_model(name, {"w": (1000,)}, optimizer=SGD)
    with client.join(name) as worker:
        with pytest.raises(tensorhold.InvalidError):
            worker.step(gradient(1), hyper={"": {"lr": -1}})
        with pytest.warns(UserWarning, match="nothing to retry"):
            worker.retry()


@pytest.mark.parametrize(
    ("codec", "spike"), [("f16", 7e4), ("q8_0", 1e7), ("q4_0", 6e5), ("topk", 3e38)]
)
def test_error_feedback_forgets_what_is_beyond_the_codec(client, name, codec, spike):
    client.create_model(name, {"w": (64,)}, optimizer="sgd", consistency="bsp", workers=1)
    form = GradientCodec(codec, error_feedback=True, fraction=0.5 if codec == "topk" else 1.0)
    with client.join(name, 0, 1, gradients=form) as worker:
        large = gradient(0.01, 64)
        large["w"][5] = spike
        for _ in range(2):
            with contextlib.suppress(tensorhold.InvalidError):
                worker.step(large)
        residual = worker.core.encoder.residual(worker.model["w"])
        assert np.isfinite(residual).all()
        made = worker.last_step
        worker.step(gradient(0.01, 64))
        assert worker.last_step == made + 1


def test_a_step_that_is_sent_again_counts_once_whatever_encoding_leaves_out(client, name):
    client.create_model(name, {"w": (1000,)}, optimizer=SGD, consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        worker.encode_gradients(GradientCodec("topk", fraction=0.1))
        for _ in range(3):
            with pytest.raises(tensorhold.InvalidError, match="OPTIMIZER_INVALID"):
                worker.step(gradient(1), hyper={"": {"lr": -1}})
        worker.step(gradient(1))
        left = worker.core.encoder.residual(worker.model["w"])
        assert (left - client.pull(name)["w"] == 1).all()


def test_a_trust_ratio_is_a_number():
    assert trust_ratio(4, 1) == 2
    assert trust_ratio(0.3, 0.1) == float(np.float32(np.sqrt(0.3 / 0.1)))
    assert [trust_ratio(*squares) for squares in ((0, 1), (1, 0), (1, 1e-90), (1e300, 1e-300))] == [
        1, 1, 1, 1,
    ]  # fmt: skip


def test_lamb_goes_on_when_a_tensors_updates_vanish(client, name):
    weights = {one: np.full((8, 8), 10, np.float32) for one in "ab"}
    lamb = Optimizer("lamb", {"lr": 1e-3, "weight_decay": 0, "beta1": 0.1, "beta2": 0.1})
    client.create_model(name, weights, optimizer=lamb, consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        for step in range(60):
            values = {one: np.full((8, 8), 1e-3, np.float32) for one in "ab"}
            values["b"] *= step < 2
            worker.step(values)
    assert all(np.isfinite(one).all() for one in client.pull(name).values())
