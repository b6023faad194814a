"""A rank joins, or is started again, while another one is in the middle of a step."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable

import numpy as np
import pytest
from conftest import Server, until
from placement import names_by_shard

import tensorhold
from tensorhold import Optimizer, _two_phase
from tensorhold._steps import StepCore
from tensorhold._waits import training_status
from tensorhold.v1.training_pb2 import ShardSteps
from tensorhold.worker import Worker

pytestmark = pytest.mark.long

FIRST, REST = [f"t{i}" for i in range(4)], [f"t{i}" for i in range(4, 8)]
SHAPES = dict.fromkeys(FIRST + REST, (1000,))


def filled(value: float, names: list[str]) -> dict[str, np.ndarray]:
    return {name: np.full(1000, value, np.float32) for name in names}


def begin(worker: Worker, value: float) -> StepCore:
    """Begins a step, and sends half of its gradients."""
    step = worker.begin(
        worker.plan([[worker.model[one] for one in some] for some in (FIRST, REST)])
    )
    worker.send(step, 0, filled(value, FIRST))
    return step


def in_background(work: Callable[[], object]) -> threading.Thread:
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    return thread


def test_a_new_leader_takes_no_scale_of_the_gradients_before_it(request):
    own = Server("--shards=1").start()
    request.addfinalizer(own.stop)

    def send(worker, value):
        step = worker.begin(worker.plan([[worker.model["t0"]]]))
        worker.send(step, 0, filled(value, ["t0"]))
        return step

    with tensorhold.connect(own.address, deadline=60) as client:
        optimizer = Optimizer("sgd", {"lr": 1}, clip_norm=1)
        client.create_model("m", {"t0": [1000]}, optimizer=optimizer, consistency="bsp", workers=2)
        first, second = (client.join("m", rank, lease=120) for rank in (0, 1))
        step, _ = send(first, 0.001), send(second, 0.001)
        until(lambda: any(push.answer for push in step._pushes))
        own.kill()
        second.abandon()
        own.start()
        with first, client.join("m", 1) as second:
            other = send(second, 1000)
            first.finish(step)
            second.finish(other)
        assert np.linalg.norm(client.pull("m")["t0"]) == pytest.approx(1, abs=1e-3)


def by_shard(model: tensorhold.Model) -> tuple[list[str], list[str]]:
    """The tensors of a model's lowest shard, and the others."""
    lowest, *_ = names_by_shard(model)
    return lowest, [name for name in model if name not in lowest]


def norm(client: tensorhold.Client, name: str) -> float:
    return float(np.linalg.norm(np.concatenate(list(client.pull(name).values()))))


def test_a_shard_without_gradients_does_not_decide_the_scale(client, name):
    optimizer = Optimizer("sgd", {"lr": 1}, clip_norm=1)
    shapes = {f"t{i}": (1000,) for i in range(24)}
    model = client.create_model(name, shapes, optimizer=optimizer, consistency="bsp", workers=2)
    _, trained = by_shard(model)
    with client.join(name, 0) as first:
        killed = client.join(name, 1)
        step = first.begin(first.plan([[model[one] for one in trained]]))
        first.send(step, 0, filled(1e-4, trained))
        lost = killed.begin(killed.plan([[model[one] for one in trained], []]))
        killed.send(lost, 0, filled(1e-4, trained))  # its empty message is in the last bucket
        until(
            lambda: sum(push.answer is not None for push in step._pushes) == len(lost._pushes) > 0
        )
        killed.abandon()
        with client.join(name, 1) as second:
            other = second.begin(second.plan([[model[one] for one in trained]]))
            second.send(other, 0, filled(1e3, trained))
            first.finish(step)
            second.finish(other)
    assert norm(client, name) == pytest.approx(1, abs=1e-3)


def test_a_step_waits_for_the_sums_of_a_slow_successor(client, name, monkeypatch):
    monkeypatch.setattr(_two_phase, "JOINING_SECONDS", 0.05)
    optimizer = Optimizer("sgd", {"lr": 1}, clip_norm=1)
    shapes = {f"t{i}": (1000,) for i in range(24)}
    model = client.create_model(name, shapes, optimizer=optimizer, consistency="bsp", workers=2)
    lowest, rest = by_shard(model)

    def begin_with_lowest(worker: Worker) -> StepCore:
        step = worker.begin(worker.plan([[model[one] for one in some] for some in (lowest, rest)]))
        worker.send(step, 0, filled(1e-4, lowest))
        return step

    with client.join(name, 0) as first:
        killed = client.join(name, 1)
        step = begin_with_lowest(first)
        first.send(step, 1, filled(1e-4, rest))
        killed.send(begin_with_lowest(killed), 1, filled(1e-4, rest))
        until(lambda: len(step._pushes) > 1 and all(push.answer for push in step._pushes))
        killed.abandon()
        with client.join(name, 1) as second:
            other = begin_with_lowest(second)
            until(lambda: any(push.answer for push in other._pushes))
            finished = in_background(lambda: first.finish(step))
            finished.join(1)  # it would have taken the sums for final by now
            second.complete(other, {1: filled(1e3, rest)})
            finished.join(60)
    assert norm(client, name) == pytest.approx(1, abs=1e-3)


@pytest.mark.parametrize("killed", [False, True])
def test_a_step_is_clipped_as_what_it_is_made_of(server, client, name, killed):
    """The norms that one rank knows are those of a gradient that another one has replaced."""
    optimizer = Optimizer("sgd", {"lr": 1}, clip_norm=1)
    client.create_model(name, SHAPES, optimizer=optimizer, consistency="bsp", workers=2)
    with tensorhold.connect(server.address, deadline=60) as late:
        one = client.join(name, 0, 2)
        first = late.join(name, 1, 2)
        if killed:
            begin(first, 1e-4)
        else:
            first.close()
        step = begin(one, 1e-4)
        until(lambda: step.taken)  # shards have answered with norms
        first.abandon()
        other = late.join(name, 1, 2)
        joined = in_background(lambda: other.step({**filled(1e3, FIRST), **filled(1e-4, REST)}))
        joined.join(0.2)  # it has sent its gradients, or not: the norm is right in any case
        one.complete(step, {1: filled(1e-4, REST)})
        joined.join(60)
        assert not joined.is_alive()
    update = np.concatenate(list(client.pull(name).values())).astype(np.float64)
    assert np.linalg.norm(update) < 1.001


def test_ranks_go_on_after_a_step_that_some_shards_made_without_one(server, client, name):
    client.create_model(name, SHAPES, optimizer="sgd", consistency="bsp", workers=2)
    with tensorhold.connect(server.address, deadline=60) as late:
        one = client.join(name, 0, 2)
        late.join(name, 1, 2).close()
        step = begin(one, 1)
        until(lambda: step.taken)  # some shards have made it
        other = late.join(name, 1, 2)

        def work() -> None:
            while other.last_step < 3:
                with contextlib.suppress(tensorhold.StepError):
                    other.step(filled(1, FIRST + REST))

        joined = in_background(work)
        joined.join(0.2)  # its first step is refused where that one is made
        finished = in_background(lambda: one.complete(step, {1: filled(1, REST)}))
        finished.join(60)
        assert not finished.is_alive()
        while one.last_step < 3:
            one.step(filled(1, FIRST + REST))
        joined.join(60)
        assert not joined.is_alive()


def test_a_rank_joins_in_the_middle_of_a_step_larger_than_its_window(server, client, name):
    """What it sends next fills its window, and ranks wait for the rest of it."""
    gradients = {f"t{i}": np.ones(1 << 16, np.float32) for i in range(64)}
    model = client.create_model(
        name,
        dict.fromkeys(gradients, (1 << 16,)),
        optimizer=Optimizer("sgd", {"lr": 1}),
        consistency="bsp",
        workers=2,
    )
    first = names_by_shard(model)[0][0]
    rest = {tensor: one for tensor, one in gradients.items() if tensor != first}
    with tensorhold.connect(server.address, deadline=60, in_flight=1 << 20) as late:
        zero = client.join(name, 0, 2)
        late.join(name, 1, 2).close()
        step = zero.begin(zero.plan([[model[first]], [model[tensor] for tensor in rest]]))
        zero.send(step, 0, {first: gradients[first]})
        until(lambda: step.taken)  # the lowest shard has made a part of it
        one = late.join(name, 1, 2)
        with pytest.raises(tensorhold.StepError, match="STEP_CLOSED"):
            one.step(gradients)
        joined = in_background(lambda: one.step(gradients))
        finished = in_background(lambda: (zero.complete(step, {1: rest}), zero.step(gradients)))
        for thread in (finished, joined):
            thread.join(300)
            assert not thread.is_alive()
    assert all((values == -2).all() for values in client.pull(name).values())


def test_a_late_rank_repeats_the_steps_that_a_shard_has_lost(client, name, monkeypatch):
    """The other shards have kept theirs, and are far ahead."""

    async def after_a_loss() -> list[ShardSteps]:
        return [ShardSteps(shard=0, closed_step=2), ShardSteps(shard=1, closed_step=20)]

    client.create_model(
        name, SHAPES, optimizer="sgd", consistency="bsp", workers=2, durability="checkpointed",
        on_straggler="proceed", straggler_timeout=0.1,
    )  # fmt: skip
    with client.join(name, 0) as zero, client.join(name, 1) as late:
        for _ in range(2):
            zero.step(filled(1, FIRST + REST))
        monkeypatch.setattr(late.core, "_steps", after_a_loss)
        with pytest.raises(tensorhold.StepError, match="STEP_CLOSED"):
            late.step(filled(1, FIRST + REST))
        assert late.last_step == 2


def test_a_job_that_was_killed_begins_again_with_all_ranks(client, name):
    """Its ranks come one after another, and have all the time that the policy gives them."""
    model = client.create_model(
        name,
        {"w": (9,)},
        optimizer=Optimizer("sgd", {"lr": 1}),
        consistency="bsp",
        workers=2,
        on_straggler="proceed",
        straggler_timeout=60,
    )
    for rank in range(2):
        client.join(name, rank, 2, lease=1).abandon()

    def live() -> int:
        return len(client._loop.run(training_status(client.core.cluster, model.id)).sessions)

    until(lambda: not live())
    one = client.join(name, 0, 2)
    early = in_background(lambda: one.step({"w": np.full(9, 1, np.float32)}))
    early.join(2)
    client.join(name, 1, 2).step({"w": np.full(9, 3, np.float32)})
    early.join(60)
    assert (client.pull(name)["w"] == -2).all()


def answered(step: StepCore) -> bool:
    return bool(step._pushes) and all(one.answer is not None for one in step._pushes)


def test_a_restarted_rank_is_clipped_though_its_first_messages_are_the_same(client, name):
    shapes = {"unused": tensorhold.Tensor((16384,), block_elements=256), "w": (1,)}
    optimizer = Optimizer("sgd", {"lr": 1}, clip_norm=1)
    model = client.create_model(name, shapes, optimizer=optimizer, consistency="bsp", workers=2)

    def send(worker: Worker, value: float) -> StepCore:
        step = worker.begin(worker.plan([[model["unused"]], [model["w"]]]))
        worker.send(step, 0, {"unused": None})
        worker.send(step, 1, {"w": np.full(1, value, np.float32)})
        return step

    with client.join(name, 0) as one:
        killed = client.join(name, 1)
        step, _ = send(one, 0.1), send(killed, 0.1)
        until(lambda: answered(step))
        killed.abandon()
        with client.join(name, 1) as other:
            again = send(other, 1000)
            until(lambda: answered(again))
            one.finish(step)
            other.finish(again)
    assert client.pull(name)["w"] == pytest.approx(-1)


def test_no_bucket_of_a_refused_step_meets_the_next_attempt(client, name):
    model = client.create_model(name, SHAPES, optimizer="sgd", consistency="bsp", workers=2)
    buckets = [[model[one] for one in some] for some in (FIRST[:1], FIRST[1:] + REST)]
    ones, half = filled(1, FIRST + REST), {"": {"lr": 0.5}}
    with client.join(name, 0) as fast, client.join(name, 1) as slow:
        own, late = (
            one.begin(one.plan(buckets), hyper={"": {"lr": 1 + one.rank}}) for one in (fast, slow)
        )
        for worker, step, bucket in (slow, late, 0), (slow, late, 1), (fast, own, 0):
            worker.send(step, bucket, ones)
        until(lambda: all(one.done() for one in own._sends + late._sends))
        with pytest.raises(tensorhold.InvalidError):
            fast.finish(own)
        again = in_background(lambda: fast.step(ones, hyper=half))
        with pytest.raises(tensorhold.InvalidError, match="lr"):
            slow.finish(late)
        slow.step(ones, hyper=half)
        again.join()
    assert all((one == -0.5).all() for one in client.pull(name).values())
