"""Ranks that are not alike: some lack gradients, wait for others, leave early or come late."""

from __future__ import annotations

import copy
import time
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from typing import Any

import numpy as np
import pytest
import torch
from conftest import until
from placement import names_by_shard
from test_steps import waits
from test_training import together

import tensorhold
from tensorhold import GradientCodec, Optimizer, Tensor, _waits
from tensorhold._steps import StepCore
from tensorhold._waits import training_status
from tensorhold.torch import RemoteOptimizer, create_from_module, pull_state_dict
from tensorhold.v1.training_pb2 import TrainingStatus

pytestmark = pytest.mark.long

ONE = np.linspace(-1, 1, 512, dtype=np.float32)
SHAPES = {one: Tensor((512,), block_elements=256) for one in "abc"}
SGD = Optimizer("sgd", {"lr": 1})
MOMENTUM = Optimizer("sgd", {"lr": 0.1, "momentum": 0.9, "weight_decay": 0.1})


@pytest.mark.parametrize(
    ("optimizer", "options"),
    [
        (MOMENTUM, {}),
        (Optimizer("adamw", {"lr": 0.1, "weight_decay": 0.1}, clip_norm=1.0), {}),
        (Optimizer("lamb", {"lr": 0.1}, clip_norm=1.0), {}),
        (Optimizer("lamb", {"lr": 0.1}), {"durability": "checkpointed"}),
    ],
    ids=["sgd", "adamw clipped", "lamb clipped", "lamb checkpointed"],
)
def test_a_gradient_that_some_ranks_lack_is_zeros_and_one_that_all_lack_no_step(
    client, name, optimizer, options
):
    def trained(model: str, steps: list[list[dict[str, Any]]]) -> tuple[Any, Any]:
        client.create_model(
            model, SHAPES, optimizer=optimizer, consistency="bsp", workers=2, **options
        )
        workers = [client.join(model, rank, 2) for rank in (0, 1)]
        together(lambda rank: workers[rank].step(dict.fromkeys("abc", ONE * (rank + 1))), 2)
        first = client.pull(model)
        for step in steps:
            together(lambda rank, step=step: workers[rank].step(step[rank]), 2)
        return first, client.pull(model)

    step = [{"a": ONE, "b": ONE, "c": None}, {"a": -2 * ONE, "b": None, "c": None}]
    first, got = trained(name, [step] * 2)
    zeros = [{"a": ONE, "b": ONE}, {"a": -2 * ONE, "b": 0 * ONE}]
    _, expected = trained(f"{name}-zeros", [zeros] * 2)
    assert (got["c"] == first["c"]).all()
    assert (first["c"] != 0).any()
    for one in "ab":
        assert (got[one] == expected[one]).all()
        assert (got[one] != first[one]).any()


@pytest.mark.parametrize(
    "options", [{"consistency": "asp"}, {"consistency": "ssp", "staleness": 2, "workers": 1}]
)
def test_a_worker_by_itself_makes_no_step_of_a_tensor_without_gradient(client, name, options):
    client.create_model(name, SHAPES, optimizer=MOMENTUM, **options)
    with client.join(name, 0, 1) as worker:
        worker.step(dict.fromkeys("abc", ONE))
        first = client.pull(name)
        updated = worker.step_and_pull({"a": ONE, "b": None})
    now = client.pull(name)
    assert (now["b"] == first["b"]).all()
    assert (updated["b"] == first["b"]).all()
    assert (updated["a"] == now["a"]).all()
    assert (now["a"] != first["a"]).any()


def test_a_head_that_some_batches_do_not_use_steps_as_with_torch_optim(client, name):
    torch.manual_seed(1)
    net = torch.nn.ModuleDict({one: torch.nn.Linear(4, 1) for one in "ab"})
    hyper = {"lr": 0.1, "weight_decay": 0.1}
    used = [(1, 1), (0, 0), (1, 0), (0, 0)]
    """By step, whether each rank's batch uses head b."""

    def backward(module: torch.nn.ModuleDict, step: int, rank: int) -> None:
        x = torch.full((2, 4), rank + 1.0)
        out = module["a"](x) + (module["b"](x) if used[step][rank] else 0)
        out.square().mean().backward()

    create_from_module(
        client, name, net, optimizer=Optimizer("adamw", hyper), consistency="bsp", workers=2
    )

    def work(rank: int) -> None:
        mine = copy.deepcopy(net)
        with client.join(name, rank, 2) as worker:
            optimizer = RemoteOptimizer(mine, worker)
            for step in range(len(used)):
                optimizer.zero_grad()
                backward(mine, step, rank)
                optimizer.step()

    together(work, 2)
    expected = copy.deepcopy(net)
    optimizer = torch.optim.AdamW(expected.parameters(), **hyper)
    for step in range(len(used)):
        optimizer.zero_grad()
        for rank in (0, 1):
            backward(expected, step, rank)
        for parameter in expected.parameters():
            if parameter.grad is not None:
                parameter.grad /= 2
        optimizer.step()
    stored = pull_state_dict(client, name)
    for key, value in expected.state_dict().items():
        torch.testing.assert_close(stored[key], value, atol=1e-6, rtol=0)


def test_what_a_codec_left_out_waits_for_the_next_gradient(client, name):
    client.create_model(name, SHAPES, optimizer=MOMENTUM, consistency="bsp", workers=1)
    form = GradientCodec("q4_0", error_feedback=True)
    with client.join(name, 0, 1, gradients=form) as worker:
        worker.step(dict.fromkeys("abc", ONE))
        first, kept = client.pull(name), worker.core.encoder.residual(worker.model["b"]).copy()
        worker.step({"a": ONE, "b": None})
        assert (client.pull(name)["b"] == first["b"]).all()
        assert (worker.core.encoder.residual(worker.model["b"]) == kept).all()
    assert kept.any()


def test_ranks_that_name_other_tensors_are_told_what_to_send(client, name):
    client.create_model(name, SHAPES, optimizer=MOMENTUM, consistency="bsp", workers=2)
    workers = [client.join(name, rank, 2) for rank in (0, 1)]

    def work(rank: int) -> None:
        if rank == 0:
            workers[0].step({"a": ONE, "b": ONE})
            return
        while not waits(workers[1]):
            pass
        with pytest.raises(tensorhold.InvalidError, match="None"):
            workers[1].step({"a": ONE})
        workers[1].step({"a": ONE, "b": None})

    together(work, 2)


def step(worker: tensorhold.Worker, value: float) -> None:
    worker.step({"w": np.full(4, value, np.float32)})


@pytest.mark.parametrize("consistency", ["bsp", "ssp"])
def test_waiting_for_a_rank_is_no_missing_answer(server, client, name, consistency, caplog):
    options = {"consistency": consistency, "staleness": int(consistency == "ssp"), "workers": 2}
    client.create_model(name, {"w": (4,)}, optimizer=SGD, **options)

    def work(rank: int) -> None:
        if rank == 0:
            with tensorhold.connect(server.address, deadline=60) as hasty:
                worker = hasty.join(name, 0, 2)
                hasty.core.cluster.deadline = 0.5
                step(worker, 1)
                step(worker, 1)
        else:
            while caplog.text.count("waits for rank 1 (no live session)") < 3:
                time.sleep(0.1)
            with client.join(name, 1, 2) as worker:
                step(worker, 1)
                step(worker, 1)

    together(work, 2)
    assert (client.pull(name)["w"] == (-2 if consistency == "bsp" else -4)).all()


def test_a_missing_rank_is_logged_before_the_deadline(server, client, name, caplog):
    client.create_model(name, {"w": (4,)}, optimizer=SGD, consistency="bsp", workers=2)

    def work(rank: int) -> None:
        with tensorhold.connect(server.address, deadline=3600) as patient:
            while rank == 1 and "step 1 waits for rank 1 (no live session)" not in caplog.text:
                time.sleep(0.1)
            with patient.join(name, rank, 2) as worker:
                step(worker, 1)

    together(work, 2)
    assert (client.pull(name)["w"] == -1).all()


def test_a_step_that_advances_outlasts_the_deadline(monkeypatch, client, name):
    """Also if its pushes are on their way whenever the servers are asked whom it waits for."""

    async def all_on_their_way(*args: Any) -> TrainingStatus:
        status = await training_status(*args)
        for shard in status.shards:
            del shard.waits[:]
        return status

    names = [f"t{i}" for i in range(10)]
    model = client.create_model(
        name, dict.fromkeys(names, (4,)), optimizer=SGD, consistency="bsp", workers=2
    )
    workers = [client.join(name, rank, 2) for rank in (0, 1)]
    monkeypatch.setattr(_waits, "training_status", all_on_their_way)
    monkeypatch.setattr(client.core.cluster, "deadline", 1.5)

    def work(rank: int) -> None:
        worker = workers[rank]
        made = worker.begin(worker.plan([[model[one]] for one in names]))
        for bucket, one in enumerate(names):
            worker.send(made, bucket, {one: ONE[:4]})
            time.sleep(0.6 * rank)
        worker.finish(made)

    together(work, 2)


@pytest.mark.parametrize("policy", ["wait", "proceed", "fail"])
def test_ranks_leave_and_come_while_others_go_on(client, name, policy):
    client.create_model(
        name, {"w": (4,)}, optimizer=SGD, consistency="bsp", workers=2, on_straggler=policy
    )
    zero = client.join(name, 0, 2)
    for first in (1, 4):  # steps 1 and 4 are made by both ranks, the others by rank 0 alone
        with client.join(name, 1, 2) as one:
            assert one.last_step == first - 1
            together(lambda rank, one=one: step((zero, one)[rank], 2 * rank), 2)
        step(zero, 10)
        step(zero, 10)
    assert (client.pull(name)["w"] == -42).all()
    zero.close()
    ranks = [client.join(name, rank, 2) for rank in (0, 1)]  # the next job is of both again
    together(lambda rank: step(ranks[rank], 2 * rank), 2)
    assert (client.pull(name)["w"] == -43).all()


def test_a_rank_that_others_left_behind_begins_beside_them(client, name):
    options = {"consistency": "ssp", "staleness": 1, "workers": 2}
    client.create_model(name, {"w": (4,)}, optimizer=SGD, **options)
    zero = client.join(name, 0, 2)
    with client.join(name, 1, 2) as one:
        together(lambda rank: step((zero, one)[rank], 1), 2)
    for _ in range(4):
        step(zero, 1)
    with client.join(name, 1, 2) as one:
        assert one.last_step == 5
        together(lambda rank: step((zero, one)[rank], 1), 2)


def test_a_killed_rank_is_passed_over_when_its_lease_is_over(client, name):
    client.create_model(
        name, {"w": (4,)}, optimizer=SGD, consistency="bsp", workers=2, on_straggler="proceed"
    )
    zero, one = client.join(name, 0, 2), client.join(name, 1, 2, lease=1)
    together(lambda rank: step((zero, one)[rank], 1), 2)
    one.abandon()
    for _ in range(3):
        step(zero, 1)
    assert (client.pull(name)["w"] == -4).all()


def test_a_worker_that_ends_by_an_exception_is_missing(client, name):
    client.create_model(
        name, {"w": (4,)}, optimizer=SGD, consistency="bsp", workers=2,
        on_straggler="fail", straggler_timeout=2,
    )  # fmt: skip
    zero = client.join(name, 0, 2)

    def fail() -> None:
        with client.join(name, 1, 2) as one:
            together(lambda rank: step((zero, one)[rank], 1), 2)
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()
    with pytest.raises(tensorhold.StepError, match="rank 1"):
        step(zero, 1)


def test_a_worker_that_is_closed_after_a_failed_step_is_missing(client, name):
    client.create_model(
        name, {"w": (4,)}, optimizer=SGD, consistency="bsp", workers=2,
        on_straggler="fail", straggler_timeout=2,
    )  # fmt: skip
    zero, one = (client.join(name, rank, 2) for rank in range(2))
    with pytest.raises(tensorhold.StepError, match="rank 0"):
        step(one, 1)
    one.close()
    with pytest.raises(tensorhold.StepError, match="rank 1"):
        step(zero, 1)
    assert not client.pull(name)["w"].any()


def of_one_shard(model: tensorhold.Model) -> list[str]:
    """The tensors of one block on the shard that has most."""
    return max(names_by_shard(model), key=len)


def test_ranks_that_send_their_tensors_in_different_orders_make_steps(client, name):
    elements = 1 << 19
    spec = {str(i): Tensor((elements,), block_elements=elements) for i in range(90)}
    model = client.create_model(name, spec, optimizer=SGD, consistency="bsp", workers=2)
    some = of_one_shard(model)[:6]
    gradients = {one: np.ones(elements, np.float32) for one in some}

    def step(rank: int) -> None:
        with client.join(name, rank, 2) as worker:
            order = some if rank == 0 else some[::-1]
            plan = worker.plan([[model[one]] for one in order])
            buckets = {i: {one: gradients[one]} for i, one in enumerate(order)}
            worker.complete(worker.begin(plan), buckets)

    together(step, 2)
    assert all((array == -1).all() for array in client.pull(name, some).values())


def test_a_rank_is_told_that_others_leave_out_its_tensor_also_when_the_step_is_made(client, name):
    spec = {str(i): Tensor((8,)) for i in range(32)}
    model = client.create_model(name, spec, optimizer=SGD, consistency="bsp", workers=2)
    first, later = of_one_shard(model)[:2]
    ranks = [client.join(name, rank, 2) for rank in (0, 1)]
    one = np.ones(8, np.float32)
    step = ranks[0].begin(ranks[0].plan([[model[first]], [model[later]]]))
    ranks[0].send(step, 0, {first: one})
    before = client.pull(name)
    alone = ranks[1].begin(ranks[1].plan([[model[first]]]))
    ranks[1].send(alone, 0, {first: one})
    until(lambda: (client.pull(name)[first] != before[first]).all())
    ranks[0].send(step, 1, {later: one})
    with pytest.raises(tensorhold.InvalidError, match="different blocks or tables in step 1"):
        ranks[0].finish(step)
    for rank in ranks:
        rank.abandon()


def test_ranks_are_told_of_other_tensors_behind_a_common_one_that_is_applied(client, name):
    spec = {str(i): Tensor((8,)) for i in range(200)}
    model = client.create_model(name, spec, optimizer=SGD, consistency="bsp", workers=2)
    trunk, *heads = of_one_shard(model)
    one = np.ones(8, np.float32)

    def work(rank: int) -> None:
        worker = client.join(name, rank, 2)
        step = worker.begin(worker.plan([[model[trunk]], [model[heads[rank]]]]))
        worker.send(step, 0, {trunk: one})
        until(lambda: client.pull(name)[trunk].any())
        worker.complete(step, {1: {heads[rank]: one}})

    assert_one_is_told(client, name, work)


def assert_one_is_told(client, name, work):
    """Runs two ranks, of which the other may go on waiting."""
    with ThreadPoolExecutor() as pool:
        done, _ = wait([pool.submit(work, rank) for rank in (0, 1)], 40, FIRST_COMPLETED)
        client.delete_model(name)
    assert done
    assert "different blocks or tables in step 1" in str(done.pop().exception())


def test_a_rank_whose_step_failed_before_it_left_is_missing(client, name):
    """However it was to be sent, and whatever kept it back."""
    client.create_model(
        name, {"w": (4,)}, optimizer=SGD, consistency="bsp", workers=5,
        on_straggler="fail", straggler_timeout=1,
    )  # fmt: skip
    zero, *others = (client.join(name, rank, 5) for rank in range(5))
    bad = {"w": np.full(4, np.nan, np.float32)}

    def begun(worker: tensorhold.Worker) -> StepCore:
        return worker.begin(worker.plan([[worker.model["w"]]]))

    ways: list[Callable[[tensorhold.Worker], object]] = [
        lambda worker: worker.complete(begun(worker), {0: bad}),
        lambda worker: worker.send(begun(worker), 0, bad),
        lambda worker: worker.finish(begun(worker), bad),
        lambda worker: worker.step_and_pull({"v": bad["w"]}),
    ]
    for worker, way in zip(others, ways, strict=True):
        with pytest.raises((tensorhold.InvalidError, KeyError)):
            way(worker)
        worker.close()
    with pytest.raises(tensorhold.StepError) as failure:
        step(zero, 1)
    assert all(f"rank {rank}" in str(failure.value) for rank in range(1, 5))


def test_weights_are_averaged_over_the_ranks_that_send_some(client, name):
    parameters = {"w": 0 * ONE, "rows": tensorhold.TableSpec(512, "zeros")}
    optimizer = Optimizer("average", {"weight": 1})
    model = client.create_model(name, parameters, optimizer=optimizer, consistency="bsp", workers=2)
    sent = [
        ({"w": ONE}, {"rows": ([1, 2], np.stack([ONE, ONE]))}),
        ({"w": None}, {"rows": ([2, 2], np.stack([ONE, 3 * ONE]))}),
    ]
    with client.join(name, 0) as first, client.join(name, 1) as second:
        together(lambda rank: (first, second)[rank].step(*sent[rank]), 2)
    np.testing.assert_array_equal(client.pull(name)["w"], ONE)
    np.testing.assert_allclose(client.pull_rows(model.table("rows"), [1, 2]), [ONE, 2 * ONE], 1e-6)


@pytest.mark.parametrize("relative", [True, False])
def test_a_rank_that_comes_late_keeps_no_edit_twice(client, name, relative, recwarn):
    first = torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.Linear(2, 1))
    nets = [first, copy.deepcopy(first)]
    halved = first[0].weight.detach() / 2
    create_from_module(client, name, first, optimizer=SGD, consistency="bsp", workers=2)

    def work(rank: int) -> None:
        net = nets[rank]
        with client.join(name, rank, 2) as worker:
            until(lambda: rank == 0 or waits(worker))
            optimizer = RemoteOptimizer(net, worker)
            with torch.no_grad():
                net[0].weight.copy_(net[0].weight / 2 if relative else halved)
            net[0].requires_grad_(False)
            net(torch.eye(2)).sum().backward()
            optimizer.step()

    together(work, 2)
    torch.testing.assert_close([net[0].weight for net in nets], [halved, halved])
    assert any("after it had taken over" in str(one.message) for one in recwarn) == relative


def test_a_rank_is_told_of_its_tensor_that_waits_when_the_step_is_made(client, name):
    spec = {str(i): Tensor((8,)) for i in range(200)}
    model = client.create_model(name, spec, optimizer=SGD, consistency="bsp", workers=2)
    first, extra, last = of_one_shard(model)[:3]
    ones = dict.fromkeys((first, extra, last), np.ones(8, np.float32))
    plain, other = (client.join(name, rank, 2) for rank in (0, 1))
    short = plain.begin(plain.plan([[model[first]], [model[last]]]))
    longer = other.begin(other.plan([[model[one]] for one in ones]))
    plain.send(short, 0, ones)
    other.send(longer, 0, ones)
    until(lambda: client.pull(name, [first])[first].any())
    other.send(longer, 1, ones)
    other.send(longer, 2, ones)
    plain.send(short, 1, ones)
    with ThreadPoolExecutor() as pool:
        done, _ = wait([pool.submit(other.finish, longer)], 40)
        client.delete_model(name)
    assert "different blocks or tables in step 1" in str(done.pop().exception())
