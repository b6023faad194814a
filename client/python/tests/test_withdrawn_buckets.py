"""What becomes of the parts of a step that had left when it failed."""

from __future__ import annotations

import asyncio
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import torch
from conftest import until

from tensorhold import GradientCodec, InvalidError, Optimizer, TableSpec, Tensor, UnavailableError
from tensorhold._steps import StepCore
from tensorhold._two_phase import SecondPhase
from tensorhold._waits import training_status
from tensorhold.errors import error
from tensorhold.torch import RemoteOptimizer

SGD = Optimizer("sgd", {"lr": 1})
ONE = np.ones(1, np.float32)


@pytest.fixture
def ranks(client, name):
    client.create_model(name, {"v": [1], "u": [1]}, optimizer=SGD, consistency="bsp", workers=2)
    with client.join(name, 0, 2) as first, client.join(name, 1, 2) as second:
        yield first, second


def begin(worker, u: float) -> StepCore:
    step = worker.begin(worker.plan([[worker.model["u"]], [worker.model["v"]]]))
    worker.send(step, 0, {"u": u * ONE})
    return step


def waiting(worker) -> bool:
    status = worker._loop.run(training_status(worker.core.cluster, worker.model.id))
    return any(worker.rank in wait.waiting for shard in status.shards for wait in shard.waits)


def complete_both(ranks, second_step: StepCore) -> None:
    with ThreadPoolExecutor(1) as pool:
        other = pool.submit(ranks[1].complete, second_step, {1: {"v": 0 * ONE}})
        ranks[0].complete(begin(ranks[0], 2), {1: {"v": 2 * ONE}})
        other.result()


def test_a_refused_bucket_withdraws_those_that_wait(client, name, ranks, caplog):
    first, second = ranks
    step = begin(first, 1000)
    until(lambda: waiting(first))
    with pytest.raises(InvalidError, match="NONFINITE"):
        first.complete(step, {1: {"v": np.nan * ONE}})
    other = begin(second, 0)
    until(lambda: waiting(second) or client.pull(name)["u"].any())
    complete_both(ranks, other)
    assert client.pull(name) == {"u": -1, "v": -1}
    assert "earlier attempt" not in caplog.text


@pytest.mark.parametrize("skipped", [False, True])
def test_a_nan_during_backward_withdraws_the_buckets_that_wait(client, name, ranks, skipped):
    first, second = ranks
    u, v = (torch.zeros(1, requires_grad=True) for _ in "uv")
    optimizer = RemoteOptimizer([("v", v), ("u", u)], first, overlap=True, bucket_bytes=4)
    (1000 * u + torch.nan * v).backward()
    until(lambda: waiting(first))
    if skipped:
        optimizer.zero_grad()
    else:
        with pytest.raises(InvalidError, match="NONFINITE"):
            optimizer.step()
    other = begin(second, 0)
    until(lambda: waiting(second) or client.pull(name)["u"].any())
    complete_both(ranks, other)
    assert client.pull(name) == {"u": -1, "v": -1}


def test_a_bucket_that_is_made_just_before_it_is_withdrawn_is_told(client, name, ranks, caplog):
    first, second = ranks
    step = begin(first, 1000)
    until(lambda: waiting(first))
    first._loop.run(step.stop())  # the first half of a withdrawal
    other = begin(second, 0)
    until(lambda: client.pull(name)["u"].any())
    complete_both(ranks, other)
    if len(first.model.shards()) == 1:  # it has half of the step, and says so in the withdrawal
        assert "parts of it may be applied" in caplog.text
    else:
        assert "gradients of its earlier attempt" in caplog.text


def test_a_retry_clips_by_the_norm_of_gradients_that_values_have_replaced(client, name):
    client.create_model(
        name, {"u": [1], "v": [1]}, optimizer=Optimizer("sgd", {"lr": 1}, clip_norm=1)
    )
    gradients = {"u": 3 * ONE, "v": 4 * ONE}
    send = StepCore._send

    async def first_alone(step: StepCore, pushes) -> None:
        await send(step, pushes[:1])
        raise error("UNAVAILABLE", "no answer")

    with client.join(name) as worker:
        step = worker.begin(worker.plan([[worker.model["u"]], [worker.model["v"]]]), gradients)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(StepCore, "_send", first_alone)
            with pytest.raises(UnavailableError):
                worker.complete(step, {0: {"u": gradients["u"]}, 1: {"v": gradients["v"]}})
        worker.retry()
    assert [one.item() for one in client.pull(name).values()] == pytest.approx([-0.6, -0.8])


@pytest.mark.parametrize(("stale", "fresh", "sent"), [(1, np.inf, [1, 1]), (np.inf, 1, [2, 1])])
def test_an_overflow_is_sent_again_only_if_it_met_a_former_batch(client, name, stale, fresh, sent):
    clipped = Optimizer("sgd", {"lr": 1}, clip_norm=1)
    options = {"consistency": "bsp", "workers": 1, "allow_nonfinite": True}
    client.create_model(name, {"u": [1], "v": [1]}, optimizer=clipped, **options)
    answers = StepCore._answers

    async def one_stale(step: StepCore):
        given = await answers(step)
        given[0].sums.made_of ^= 1  # as if it had met another rank's former batch
        return given

    with client.join(name, 0, 1) as worker, pytest.MonkeyPatch.context() as patch:
        patch.setattr(StepCore, "_answers", one_stale)
        step = begin(worker, stale)
        until(lambda: step._pushes and step._pushes[0].answer)
        with pytest.raises(InvalidError, match="NONFINITE"):
            worker.complete(step, {1: {"v": fresh * ONE}})
    assert [*Counter((one.shard, one.header.part) for one in step._pushes).values()] == sent


def test_an_attempt_after_an_overflow_meets_no_former_batch(client, name):
    """Rank 1 has not come to its NONFINITE yet, and its finite part is still on the shard."""
    clipped = Optimizer("sgd", {"lr": 1}, clip_norm=100)
    options = {"consistency": "bsp", "workers": 2, "allow_nonfinite": True}
    client.create_model(name, {"u": [1], "v": [1]}, optimizer=clipped, **options)
    with client.join(name, 0, 2) as first, client.join(name, 1, 2) as second:
        slow = begin(second, 1)
        second.send(slow, 1, {"v": ONE})
        with pytest.raises(InvalidError, match="NONFINITE"):
            first.complete(begin(first, 1), {1: {"v": np.inf * ONE}})
        fast = begin(first, 2)
        until(lambda: waiting(first) or (fast._pushes and fast._pushes[0].answer))
        assert fast._pushes[0].answer is None
        with pytest.raises(InvalidError, match="NONFINITE"):
            second.complete(slow, {})
        with ThreadPoolExecutor(1) as pool:
            other = pool.submit(second.complete, begin(second, 4), {1: {"v": 0 * ONE}})
            first.complete(fast, {1: {"v": 0 * ONE}})
            other.result()
    assert client.pull(name)["u"].item() == -3


def test_nor_does_one_with_rows(client, name, monkeypatch):
    clipped = Optimizer("sgd", {"lr": 1}, clip_norm=100)
    options = {"consistency": "bsp", "workers": 2, "allow_nonfinite": True}
    model = client.create_model(name, {"t": TableSpec(1)}, optimizer=clipped, **options)
    keys, ones = np.arange(64), np.ones((64, 1), np.float32)
    before = client.pull_rows(model.table("t"), keys)
    run, may_go_on = SecondPhase.run, threading.Event()

    async def rank_1_is_slow(phase):
        if phase._pushes[0].header.rank == 1:
            await asyncio.to_thread(may_go_on.wait, 60)
        await run(phase)

    def overflow(worker, gradients):
        with pytest.raises(InvalidError, match="NONFINITE"):
            worker.step({}, {"t": (keys, gradients)})

    def is_answered() -> bool:
        step = first.core._begun
        return step is not None and any(push.answer for push in step._pushes)

    def waits_everywhere() -> bool:
        shards = first._loop.run(training_status(first.core.cluster, model.id)).shards
        return all(any(1 in wait.missing for wait in shard.waits) for shard in shards)

    monkeypatch.setattr(SecondPhase, "run", rank_1_is_slow)
    first, second = (client.join(name, rank, 2) for rank in (0, 1))
    with ThreadPoolExecutor(2) as pool, first, second:
        slow = pool.submit(overflow, second, ones)
        overflow(first, np.where(keys[:, None] == 0, np.inf, ones))
        fast = pool.submit(first.step, {}, {"t": (keys, 2 * ones)})
        until(lambda: is_answered() or waits_everywhere())
        met_former = is_answered()
        may_go_on.set()
        assert not met_former
        slow.result()
        second.step({}, {"t": (keys, 4 * ones)})
        fast.result()
    np.testing.assert_allclose(client.pull_rows(model.table("t"), keys), before - 3, rtol=1e-6)


def test_applied_blocks_of_an_unanswered_message_count(client, name, caplog):
    """Rank 0 sends both tensors in each message, and rank 1 only one of them in time."""
    shapes = dict.fromkeys("ab", Tensor((1 << 14,), block_elements=256))
    model = client.create_model(name, shapes, optimizer=SGD, consistency="bsp", workers=2)
    draw = np.random.default_rng(0).standard_normal
    former, later = ({key: draw(1 << 14, "f4") for key in "ab"} for _ in range(2))
    zeros = {key: np.zeros(1 << 14, "f4") for key in "ab"}
    with (
        client.join(name, 0) as first,
        client.join(name, 1) as second,
        ThreadPoolExecutor() as pool,
    ):
        first.encode_gradients(GradientCodec("bf16", error_feedback=True))
        late = second.begin(second.plan([[model["a"]], [model["b"]]]))
        second.send(late, 0, {"a": zeros["a"]})
        first.send(first.begin(first.plan([[model["a"], model["b"]]])), 0, former)
        until(lambda: client.pull(name)["a"].all())

        step = first.begin(first.plan([[model["a"], model["b"]]]))
        assert "parts of it may be applied" in caplog.text
        other = pool.submit(second.complete, late, {1: {"b": zeros["b"]}})
        first.finish(step, later)
        other.result()
        first.encode_gradients(GradientCodec("f32", error_feedback=True))  # sends the residuals
        other = pool.submit(second.step, zeros)
        first.step(zeros)
        other.result()
    weights = client.pull(name)
    np.testing.assert_allclose(-2 * weights["a"], former["a"], atol=1e-6)
    np.testing.assert_allclose(-2 * weights["b"], later["b"], atol=1e-6)
