"""Steps in buckets: plans that outlive their workers, and steps that are not finished."""

from __future__ import annotations

import contextlib

import numpy as np
import pytest
from conftest import until
from test_huge_models import create
from test_training import together

import tensorhold
from tensorhold import Optimizer, Quorum
from tensorhold.v1 import types_pb2

pytestmark = pytest.mark.long

SGD = Optimizer("sgd", {"lr": 1})
ONES = np.ones(4, np.float32)


@pytest.mark.parametrize(
    "options", [{"staleness_aware_rate": True}, {"quorum": Quorum(1, drop_late=True)}]
)
def test_gradients_are_fresh_under_the_plan_of_a_former_worker(client, name, options):
    client.create_model(name, {"w": (4,)}, optimizer=SGD, **options)
    plan = None
    for _ in range(3):
        with client.join(name, 0) as worker:
            plan = plan or worker.plan([[worker.model["w"]]])
            client.pull(worker.model)
            worker.finish(worker.begin(plan), {"w": ONES})
    assert client.pull(name)["w"][0] == -3


@pytest.mark.parametrize("options", [{}, {"consistency": "bsp", "workers": 1}])
@pytest.mark.parametrize("first", [0, 1])
def test_only_one_of_two_steps_with_a_number_sends(client, name, options, first):
    client.create_model(name, {"a": (4,), "b": (4,)}, optimizer=SGD, **options)
    with client.join(name, 0) as worker:
        plan = worker.plan([[worker.model["a"]], [worker.model["b"]]])
        steps = [worker.begin(plan), worker.begin(plan)]
        counted, other = steps[first], steps[1 - first]
        worker.send(counted, 0, {"a": ONES})
        with pytest.raises(tensorhold.InvalidError, match="begun twice"):
            worker.send(other, 1, {"b": 100 * ONES})
        with pytest.raises(tensorhold.InvalidError, match="begun twice"):
            worker.finish(other)
        worker.complete(counted, {1: {"b": ONES}})
        assert worker.last_step == 1
    assert [one[0] for one in client.pull(name).values()] == [-1, -1]


@pytest.mark.parametrize("clip_norm", [0, 1e6])  # which holds buckets back
def test_step_that_is_replaced_with_gradients_is_refused_for_good(client, name, clip_norm):
    optimizer = Optimizer("sgd", {"lr": 1}, clip_norm=clip_norm)
    client.create_model(name, {"a": (2,), "b": (2,)}, optimizer=optimizer)
    with client.join(name, 0, gradients=tensorhold.GradientCodec("topk", fraction=0.5)) as worker:
        plan = worker.plan([[worker.model["a"]], [worker.model["b"]]])
        worker.step({"a": np.array([5, 3], "f4")})
        gradient = {"a": np.array([1, 0], "f4")}
        replaced = worker.begin(plan)
        worker.send(replaced, 0, gradient)
        until(lambda: clip_norm or replaced.progress > 1)  # the bucket is answered
        successor = worker.begin(plan)
        with pytest.raises(tensorhold.InvalidError, match="given up"):
            worker.finish(replaced)
        worker.finish(successor, gradient)
        for _ in range(2):
            worker.step({"a": np.zeros(2, "f4")})
    assert client.pull(name)["a"].tolist() == [-6, -3]


def test_step_that_is_replaced_with_rows_is_refused_too(client, name):
    client.create_model(name, {"t": tensorhold.TableSpec(4)}, optimizer=SGD)
    with client.join(name, 0) as worker:
        replaced = worker.begin(worker.plan([]))
        replaced.add_rows({"t": ([1], ONES[None])})
        worker.begin(worker.plan([]))
        with pytest.raises(tensorhold.InvalidError, match="given up"):
            worker.finish(replaced)


@pytest.mark.parametrize("later", ["a", "aa", "b"])
@pytest.mark.parametrize(
    ("consistency", "clip_norm", "dtype"),
    [("asp", 0, np.float32), ("bsp", 0, np.float16), ("bsp", 1e6, np.uint16)],
)
def test_step_whose_number_is_made_only_warns(client, name, later, consistency, clip_norm, dtype):
    optimizer = Optimizer("sgd", {"lr": 1}, clip_norm=clip_norm)
    shapes = {"a": (2, 2), "b": (2, 2)}
    client.create_model(name, shapes, optimizer=optimizer, consistency=consistency, workers=1)
    targets = {"a": np.full(4, 9, dtype)}
    with client.join(name, 0) as worker:
        void = worker.begin(worker.plan([[worker.model["a"]]]), targets)
        for tensor in later:
            worker.step({tensor: ONES.reshape(2, 2)})
        with pytest.warns(UserWarning, match="was replaced by another step"):
            worker.finish(void, {"a": 100 * ONES.reshape(2, 2)})
        assert worker.last_step == len(later)
    made = client.pull(name)["a"].reshape(-1)
    assert (made == -later.count("a")).all()
    expected = made.view(np.uint32) >> 16 if dtype is np.uint16 else made
    np.testing.assert_array_equal(targets["a"], expected)


def test_replaced_step_leaves_no_residual(client, name):
    client.create_model(name, {"w": (4,)}, optimizer=SGD, consistency="bsp", workers=1)
    with client.join(name, 0, gradients=tensorhold.GradientCodec("topk", fraction=0.5)) as worker:
        replaced = worker.begin(worker.plan([[worker.model["w"]]]))
        worker.step({"w": 0 * ONES})
        with pytest.warns(UserWarning, match="was replaced"):
            worker.finish(replaced, {"w": ONES})
        worker.step({"w": 0 * ONES})
    assert not client.pull(name)["w"].any()


@pytest.mark.parametrize("steps_since", [1, 2])
def test_replaced_step_takes_nothing_from_the_one_under_way(client, name, steps_since):
    parameters = {"a": (4,), "b": (4,), "rows": tensorhold.TableSpec(4, "zeros")}
    model = client.create_model(name, parameters, optimizer=SGD, consistency="bsp", workers=1)
    gradient, zeros = np.array([8, 4, 2, 1], np.float32), {"a": 0 * ONES, "b": 0 * ONES}
    with client.join(name, 0, gradients=tensorhold.GradientCodec("topk", fraction=0.25)) as worker:
        plan = worker.plan([[worker.model["a"]], [worker.model["b"]]])
        replaced = worker.begin(plan)
        for _ in range(steps_since):
            worker.step(zeros)
        present = worker.begin(plan)
        worker.send(present, 0, {"a": gradient})
        worker.core.keep_rows(worker.model.table("rows"), [7], ONES[None])  # as embeddings do
        with contextlib.suppress(tensorhold.StepError):
            worker.finish(replaced)
        worker.finish(present)
        for _ in range(3):
            worker.step(zeros)
    assert (client.pull(name)["a"] == -gradient).all()
    assert (client.pull_rows(model.table("rows"), [7]) == -1).all()


def test_plan_of_another_model_is_refused(client, name):
    client.create_model(name, {"w": (4,)}, optimizer=SGD)
    client.versions(name).seal("start")
    with client.join(name, 0) as worker:
        plan = worker.plan([[worker.model["w"]]])
    client.roll_back(name, "start", f"{name}-aside")
    with client.join(name, 0) as worker, pytest.raises(tensorhold.InvalidError, match="plan"):
        worker.begin(plan)


def test_tensor_of_another_model_is_refused_in_a_plan(client, name):
    client.create_model(name, {"w": (4,)}, optimizer=SGD)
    other = client.create_model(f"{name}-other", {"w": (4,)}, optimizer=SGD)
    with client.join(name, 0) as worker, pytest.raises(tensorhold.UnknownNameError, match="other"):
        worker.plan([[other["w"]]])


def test_step_that_was_given_up_is_begun_anew(client, name):
    client.create_model(name, {"a": (4,), "b": (4,)}, optimizer=SGD, consistency="bsp", workers=2)
    with client.join(name, 0) as worker, client.join(name, 1) as other:
        step = worker.begin(worker.plan([[worker.model["a"]], [worker.model["b"]]]))
        worker.send(step, 0, {"a": ONES})
        with pytest.raises(tensorhold.InvalidError, match="NaN"):
            worker.complete(step, {1: {"b": np.nan * ONES}})
        with pytest.raises(tensorhold.InvalidError, match="given up"):
            worker.complete(step, {1: {"b": ONES}})
        with pytest.raises(tensorhold.InvalidError, match="given up"):
            worker.finish(step)
        together(lambda rank: (worker, other)[rank].step({"a": ONES, "b": ONES}), 2)
    assert [one[0] for one in client.pull(name).values()] == [-1, -1]


def test_step_that_was_made_unnoticed_is_logged(client, name, caplog):
    client.create_model(name, {"w": (4,)}, optimizer=SGD, consistency="bsp", workers=2)
    with client.join(name, 0) as worker, client.join(name, 1) as other:
        plan = worker.plan([[worker.model["w"]]])
        worker.send(worker.begin(plan), 0, {"w": ONES})
        other.step({"w": ONES})
        assert worker.last_step == 0
        assert worker.begin(plan).number == 2
    assert "step 1 was not finished here, but is made" in caplog.text


def test_a_step_that_others_completed_counts_after_they_have_gone_on(client, name):
    client.create_model(
        name,
        {"a": (4,), "b": (4,)},
        optimizer=tensorhold.Optimizer("sgd", {"lr": 1}, clip_norm=100),
        consistency="bsp",
        workers=2,
        on_straggler="proceed",
        straggler_timeout=2,
    )
    ones = dict.fromkeys("ab", np.ones(4, np.float32))
    with client.join(name, 0) as slow, client.join(name, 1) as fast:
        step = slow.begin(slow.plan([[slow.model[one]] for one in ones]))
        for bucket, one in enumerate(ones):
            slow.send(step, bucket, {one: 3 * ones[one]})
        fast.step(ones)
        fast.step(ones)  # shards keep the factors of the latest step only
        slow.finish(step)
        assert slow.last_step == 1
    assert all((one == -3).all() for one in client.pull(name).values())


def test_rows_after_the_first_bucket_of_an_asynchronous_step_are_refused(client, name):
    client.create_model(name, {"a": (4,), "b": (4,), "t": tensorhold.TableSpec(4)}, optimizer=SGD)
    with client.join(name, 0) as worker:
        step = worker.begin(worker.plan([[worker.model["a"]], [worker.model["b"]]]))
        worker.send(step, 0, {"a": ONES})
        with pytest.raises(tensorhold.InvalidError, match="before its first bucket"):
            step.add_rows({"t": ([1], ONES[None])})
        worker.complete(step, {1: {"b": ONES}})
    with client.join(name, 0) as worker:
        assert worker.last_step == 1


def test_rank_that_finds_no_batch_for_a_step_it_began_has_finished(client, name):
    options = {"workers": 2, "on_straggler": "fail", "straggler_timeout": 10}
    client.create_model(name, {"w": (4,)}, optimizer=SGD, consistency="bsp", **options)
    with client.join(name, 0) as longer:
        with client.join(name, 1) as worker:
            worker.begin(worker.plan([[worker.model["w"]]]))
        assert longer.step_and_pull({"w": ONES})["w"][0] == -1


def test_step_is_made_if_only_an_attachment_has_lamb(server, client, name):
    spec = types_pb2.ModelSpec(name=name, consistency="BSP", workers=1)
    spec.optimizer.kind = "lamb"
    spec.parameters.append(tensorhold.Tensor((4,), optimizer=SGD).to_proto("w"))
    spec.parameters.add(name="config.json", dtype="U8", dims=[2], attachment=True)
    create(server, spec)
    with client.join(name, 0) as worker:
        worker.step({"w": ONES})
    assert client.pull(name)["w"][0] == -1


def test_kept_rows_go_with_a_step_that_was_given_those_of_another_table(client, name):
    tables = {"w": (4,), "kept": tensorhold.TableSpec(4), "given": tensorhold.TableSpec(4)}
    model = client.create_model(name, tables, optimizer=SGD, consistency="bsp", workers=1)
    with client.join(name, 0) as worker:
        worker.core.keep_rows(model.table("kept"), [1], ONES[None])
        step = worker.begin(worker.plan([[worker.model["w"]]]))
        step.add_rows({"given": ([1], ONES[None])})
        worker.finish(step)
    assert [client.pull_rows(one, [1])[0, 0] for one in model.tables.values()] == [-1, -1]


@pytest.mark.parametrize("seed", range(3))
def test_error_feedback_delivers_the_first_gradient_of_each_block_once(client, name, seed):
    random = np.random.default_rng(seed)
    client.create_model(name, {"a": (4,), "b": (4,)}, optimizer=SGD)
    sums = {"a": 0 * ONES, "b": 0 * ONES}
    with client.join(name, 0) as worker:
        worker.encode_gradients(tensorhold.GradientCodec("topk", fraction=0.25))
        for _ in range(10):
            counting = {}
            for key in random.choice(["a", "b"], random.integers(2)):  # an attempt that breaks off
                plan = worker.plan([[worker.model[key]], list(worker.model.values())])
                counting[key] = random.integers(1, 99, 4).astype("f4")
                before = client.pull(name)[key]
                worker.send(worker.begin(plan), 0, counting)
                until(lambda: (client.pull(name)[key] != before).any())  # noqa: B023
            whole = {key: random.integers(1, 99, 4).astype("f4") for key in sums}
            worker.step(whole)
            for key, gradient in (whole | counting).items():
                sums[key] -= gradient
        worker.encode_gradients(tensorhold.GradientCodec("f32", error_feedback=True))
        worker.step(dict.fromkeys(sums, 0 * ONES))
    np.testing.assert_equal(client.pull(name), sums)


def test_plan_without_buckets_makes_an_empty_step(client, name):
    client.create_model(name, {"w": (4,)}, optimizer=SGD)
    with client.join(name, 0) as worker:
        worker.finish(worker.begin(worker.plan([])))
        assert worker.last_step == 1


def test_error_feedback_repeats_nothing_of_a_step_with_invalid_options(client, name):
    client.create_model(name, {"w": tensorhold.Tensor((4096,), block_elements=256)}, optimizer=SGD)
    with client.join(name, 0) as worker:
        worker.encode_gradients(tensorhold.GradientCodec("bf16", error_feedback=True))
        with pytest.raises(tensorhold.InvalidError):
            worker.step({"w": np.full(4096, 100, "f4")}, hyper={"": {"lr": -1}})
        assert set(worker.step_and_pull({"w": np.ones(4096, "f4")})["w"]) == {-1}


def test_texts_of_rows_are_kept(client, name):
    tables = {"rows": tensorhold.TableSpec(1, texts=True)}
    model = client.create_model(name, tables, optimizer="sgd", consistency="bsp", workers=1)
    with client.join(model, 0, 1) as worker:
        step = worker.begin(worker.plan([]))
        step.add_rows({"rows": (["ann"], np.ones((1, 1), np.float32))})
        worker.finish(step)
    assert client.pull_texts(model.table("rows"), ["ann"]) == ["ann"]


@pytest.mark.parametrize("codec", ["f32", "bf16"])
def test_an_array_can_be_used_again_once_it_is_sent(client, name, codec):
    held_back = tensorhold.Optimizer("sgd", {"lr": 1}, clip_norm=100)
    model = client.create_model(name, {"a": (4,), "b": (4,)}, optimizer=held_back)
    with client.join(model, gradients=codec) as worker:
        step, array = worker.begin(worker.plan([[model["a"]], [model["b"]]])), np.zeros(4, "f4")
        for bucket, key in enumerate("ab"):
            array += 1
            worker.send(step, bucket, {key: array})
        worker.finish(step)
    assert {key: one[0] for key, one in client.pull(name).items()} == {"a": -1, "b": -2}


def test_a_step_that_is_given_up_after_a_part_is_logged(client, name, caplog):
    model = client.create_model(name, {"a": ONES.shape, "b": ONES.shape}, optimizer="sgd")
    with client.join(model) as worker:
        worker.send(worker.begin(worker.plan([[model["a"]], [model["b"]]])), 0, {"a": ONES})
        until(lambda: client.pull(name)["a"].any())
        worker.step({"a": ONES, "b": ONES})
    assert "was given up, and parts of it may be applied" in caplog.text
