"""What is given to a step or a push counts once, or is refused and changes nothing."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from conftest import until
from test_training import together

import tensorhold
from tensorhold import Optimizer, TableSpec, Tensor
from tensorhold._push import PushStream
from tensorhold._push_check import TWO_THREADS_BYTES
from tensorhold.errors import error

pytestmark = pytest.mark.long

SGD = Optimizer("sgd", {"lr": 1})
FROZEN = Optimizer("none")
ONES = np.ones(8192, np.float32)
SPREAD = Tensor(ONES.shape, block_elements=256)
KEYS, ROWS = np.arange(64), np.ones((64, 2), np.float32)
ALONE = {
    "asp": {},
    "ssp": {"consistency": "ssp", "staleness": 1, "workers": 1},
    "bsp": {"consistency": "bsp", "workers": 1},
}


def test_a_gradient_under_another_name_of_its_tensor_is_applied(client, name):
    client.create_model(name, {"w": SPREAD}, optimizer=SGD, aliases={"head": "w"})
    with client.join(name) as worker:
        worker.step({"head": ONES})
        assert (client.pull(name)["w"] == -1).all()
        got = worker.step_and_pull({"head": ONES, "w": None}, out={"w": 0 * ONES})
        assert (got["w"] == -2).all()
        assert (got["head"] == -2).all()
        step = worker.begin(worker.plan([[worker.model["head"]]]))
        worker.finish(step, {"head": ONES})
        with pytest.raises(tensorhold.InvalidError, match="head and w are one tensor"):
            worker.step({"head": ONES, "w": ONES})
    assert (client.pull(name)["w"] == -3).all()


@pytest.mark.parametrize("layout", ["transposed", "columns", "strided"])
def test_a_step_fills_arrays_that_are_not_contiguous(client, name, layout):
    def array():
        if layout == "transposed":
            return np.ones((3, 2), np.float32).T
        wide = np.ones((2, 6), np.float32)
        return wide[:, :3] if layout == "columns" else wide[:, ::2]

    client.create_model(name, {"w": (2, 3), "other": (2, 3)}, optimizer=SGD, aliases={"head": "w"})
    gradient = np.arange(6, dtype=np.float32).reshape(2, 3)
    out = {"w": array(), "head": array(), "other": array()}
    with client.join(name) as worker:
        assert worker.step_and_pull({"w": gradient}, out)["w"] is out["w"]
    assert (out["w"] == -gradient).all()
    assert (out["head"] == -gradient).all()
    assert (out["other"] == 1).all()


def test_a_step_into_a_read_only_array_is_refused_before_it_is_made(client, name):
    client.create_model(name, {"w": SPREAD, "other": SPREAD}, optimizer=SGD)
    fixed = np.frombuffer(ONES.tobytes(), np.float32)
    with client.join(name) as worker:
        with pytest.raises(tensorhold.InvalidError, match="read-only"):
            worker.step_and_pull({"w": ONES}, {"w": fixed})
        assert (worker.step_and_pull({"w": ONES}, {"other": fixed})["w"] == -1).all()


def test_push_pull_fills_each_name_of_a_tensor(client, name):
    client.create_model(name, {"w": SPREAD}, aliases={"head": "w"})
    got = client.push_pull(name, {"head": ONES, "w": ONES}, "assign", out={"head": 0 * ONES})
    assert {key: float(values.min()) for key, values in got.items()} == {"w": 1, "head": 1}


@pytest.mark.parametrize("consistency", ALONE)
@pytest.mark.parametrize("fault", ["shape", "frozen table", "frozen tensor"])
def test_a_step_with_a_bad_gradient_leaves_nothing(client, name, consistency, fault):
    parameters = {
        "w": SPREAD,
        "fixed": Tensor((4,), optimizer=FROZEN),
        "a": TableSpec(2),
        "b": TableSpec(2),
        "frozen": TableSpec(2, optimizer=FROZEN),
    }
    model = client.create_model(name, parameters, optimizer=SGD, **ALONE[consistency])
    dense, rows = {
        "shape": ({}, {"b": (KEYS, ROWS[1:])}),
        "frozen table": ({}, {"frozen": (KEYS, ROWS)}),
        "frozen tensor": ({"fixed": ONES[:4]}, {}),
    }[fault]
    with client.join(name) as worker:
        with pytest.raises(tensorhold.InvalidError):
            worker.step({"w": 5 * ONES, **dense}, {"a": (KEYS, 5 * ROWS), **rows})
        worker.step({"w": ONES}, {"a": (KEYS, ROWS)})
    assert (client.pull(model)["w"] == -1).all()
    assert (client.pull_rows(model.table("a"), KEYS) == -1).all()


@pytest.mark.parametrize("codec", [None, "f16", "q8_0"])
def test_a_push_to_several_shards_with_a_nan_changes_nothing(client, name, codec):
    client.create_model(name, {"w": SPREAD})
    bad = ONES.copy()
    bad[-1] = np.nan
    with pytest.raises(tensorhold.InvalidError, match="NONFINITE"):
        client.push(name, {"w": bad}, "add", codec=codec)
    assert not client.pull(name)["w"].any()


@pytest.mark.parametrize("threads", [True, False])
def test_a_large_push_with_a_nan_in_any_block_changes_nothing(client, name, monkeypatch, threads):
    values = np.ones((TWO_THREADS_BYTES // 2**20 + 1, 2**18), np.float32)
    client.create_model(name, {"w": values.shape})
    start = threading.Thread.start

    def start_others(thread):
        if thread.name == "tensorhold-check":
            raise RuntimeError("can't create new thread at interpreter shutdown")
        start(thread)

    if not threads:
        monkeypatch.setattr(threading.Thread, "start", start_others)
    for block, part in enumerate(values):
        part[7] = np.nan
        with pytest.raises(tensorhold.InvalidError, match=f"value 7 .* block {block} of w"):
            client.push(name, {"w": values}, "add")
        part[7] = 1
    client.push(name, {"w": values}, "add")
    assert (client.pull(name)["w"] == 1).all()


def test_gradients_to_several_shards_of_a_tensor_without_optimizer_change_nothing(client, name):
    client.create_model(name, {"w": SPREAD, "fixed": Tensor((4,), optimizer=FROZEN)}, optimizer=SGD)
    with pytest.raises(tensorhold.InvalidError, match="OPTIMIZER_INVALID"):
        client.push(name, {"w": ONES, "fixed": ONES[:4]}, "gradient")
    assert not client.pull(name)["w"].any()


def test_rows_for_several_shards_with_a_nan_change_nothing(client, name):
    table = client.create_model(name, {"a": TableSpec(2)}).table("a")
    bad = ROWS.copy()
    bad[-1] = np.inf
    with pytest.raises(tensorhold.InvalidError, match="NONFINITE"):
        client.push_rows(table, KEYS, bad, "add")
    assert not client.pull_rows(table, KEYS).any()


def test_ranks_with_other_buckets_and_other_rates_change_nothing(client, name):
    names = "abcdefghijklmnop"
    client.create_model(
        name, dict.fromkeys(names, (4,)), optimizer=SGD, consistency="bsp", workers=2
    )
    workers = [client.join(name, rank, 2) for rank in range(2)]
    gradients = dict.fromkeys(names, ONES[:4])

    def refused(rank: int) -> None:
        worker = workers[rank]
        all_tensors = list(worker.model.values())
        buckets = [[one] for one in all_tensors] if rank else [all_tensors]
        if rank:
            until(lambda: any(one.waits for one in worker._loop.run(worker.core._steps())))
        step = worker.begin(worker.plan(buckets), hyper={"": {"lr": 1 + rank}})
        with pytest.raises(tensorhold.InvalidError, match="OPTIMIZER_INVALID"):
            worker.complete(step, dict.fromkeys(range(len(buckets)), gradients))

    together(refused, 2)
    together(lambda rank: workers[rank].step(dict.fromkeys(names, 0 * ONES[:4])), 2)
    assert not any(values.any() for values in client.pull(name).values())


@pytest.mark.parametrize("consistency", ALONE)
def test_a_bucket_that_is_not_sent_has_no_gradients(client, name, consistency):
    model = client.create_model(
        name, {"a": SPREAD, "b": SPREAD}, optimizer=SGD, **ALONE[consistency]
    )
    with client.join(name) as worker:
        step = worker.begin(worker.plan([[model["a"]], [model["b"]]]))
        worker.send(step, 0, {"a": ONES})
        worker.finish(step)
    with client.join(name) as worker:
        assert worker.last_step == 1
    assert {key: set(values) for key, values in client.pull(name).items()} == {"a": {-1}, "b": {0}}


@pytest.mark.parametrize(
    ("codec", "spike"), [("f16", 7e4), ("q8_0", -1e7), ("q4_0", 6e5), ("bf16", 3.4e38)]
)
def test_a_gradient_beyond_the_range_of_its_codec_changes_nothing(client, name, codec, spike):
    client.create_model(name, {"w": SPREAD}, optimizer=SGD)
    large = 8 * ONES
    large[5] = spike
    with client.join(name, gradients=codec) as worker:
        with pytest.raises(tensorhold.InvalidError, match="NONFINITE"):
            worker.step({"w": large})
        worker.step({"w": ONES})
    assert np.allclose(client.pull(name)["w"], -1, atol=0.01)


def test_a_gradient_that_its_residual_takes_beyond_the_range_changes_nothing(client, name):
    client.create_model(name, {"w": SPREAD}, optimizer=SGD)
    large = 0 * ONES
    large[5] = 65515  # f16 leaves out 11, and ends at 65520
    with client.join(name, gradients=tensorhold.GradientCodec("f16", True)) as worker:
        worker.step({"w": large})
        with pytest.raises(tensorhold.InvalidError, match="NONFINITE"):
            worker.step({"w": large + 1})
        worker.step({"w": -large})
    assert not client.pull(name)["w"][6:].any()


def test_a_step_whose_norm_is_not_finite_leaves_no_gradient(client, name):
    clipped = Optimizer("sgd", {"lr": 1}, clip_norm=1e6)
    client.create_model(
        name, {"w": SPREAD}, optimizer=clipped, consistency="bsp", workers=2, allow_nonfinite=True
    )

    def refused(rank: int) -> None:
        with pytest.raises(tensorhold.InvalidError, match="NONFINITE"):
            (fast, slow)[rank].step({"w": (np.inf, 100)[rank] * ONES})

    def waits() -> bool:
        shards = slow._loop.run(slow.core._steps())
        return any(0 in wait.waiting for shard in shards for wait in shard.waits)

    def again(rank: int) -> None:
        if rank:
            until(lambda: fast.last_step == 1 or waits())
        if not fast.last_step:
            (fast, slow)[rank].step({"w": (1, 3)[rank] * ONES})

    with client.join(name, 0) as fast, client.join(name, 1) as slow:
        together(refused, 2)
        together(again, 2)
    assert (client.pull(name)["w"] == -2).all()


def waits_at_shard(worker: tensorhold.Worker) -> bool:
    shards = worker._loop.run(worker.core._steps())
    waits = (wait for shard in shards for wait in shard.waits)
    return any(worker.rank in wait.waiting and wait.missing for wait in waits)


def sent(worker: tensorhold.Worker, gradient: np.ndarray | None):
    """A step that is not finished; one without a gradient is skipped."""
    step = worker.begin(worker.plan([[worker.model["w"]]]))
    if gradient is None:
        step.skip()
    worker.send(step, 0, {"w": gradient})
    return step


@pytest.mark.parametrize("first", [(np.nan, 100), (100, np.inf)])
def test_the_step_after_a_norm_that_is_not_finite_waits_for_a_slower_rank(client, name, first):
    clipped = Optimizer("sgd", {"lr": 1}, clip_norm=1e6)
    client.create_model(
        name, {"w": SPREAD}, optimizer=clipped, consistency="bsp", workers=2, allow_nonfinite=True
    )
    gradients = np.full((2, ONES.size), 100, np.float32)
    gradients[:, 0] = first
    with (
        ThreadPoolExecutor(1) as thread,
        client.join(name, 0) as fast,
        client.join(name, 1) as slow,
    ):
        step = sent(slow, gradients[1])
        with pytest.raises(tensorhold.InvalidError, match="NONFINITE"):
            fast.step({"w": gradients[0]})
        again = thread.submit(fast.step, {"w": ONES})
        until(lambda: again.done() or waits_at_shard(fast))
        assert not again.done()
        with pytest.raises(tensorhold.InvalidError, match="NONFINITE"):
            slow.finish(step)
        slow.step({"w": 3 * ONES})
        again.result()
    assert (client.pull(name)["w"] == -2).all()


def test_a_rank_that_brings_its_factors_last_learns_of_a_skip(client, name):
    clipped = Optimizer("sgd", {"lr": 1}, clip_norm=1)
    client.create_model(name, {"w": SPREAD}, optimizer=clipped, consistency="bsp", workers=2)
    with client.join(name, 0) as fast, client.join(name, 1) as slow:
        for gradient in None, ONES:
            step = sent(slow, ONES)
            fast.finish(sent(fast, gradient))
            slow.finish(step)
            assert step.skipped == (gradient is None)


def test_a_skipped_step_leaves_no_residual(client, name):
    client.create_model(name, {"w": (2,)}, optimizer=SGD, consistency="bsp", workers=2)
    half = tensorhold.GradientCodec("topk", fraction=0.5, error_feedback=True)
    zeros = np.zeros(2, np.float32)
    with client.join(name, 0) as other, client.join(name, 1, gradients=half) as worker:
        for own, others in ([4, 2], zeros), ([50, 100], None), ([0, 0], zeros):
            step = sent(worker, np.float32(own))
            other.finish(sent(other, others))
            worker.finish(step)
    assert client.pull(name)["w"].tolist() == [-2, -1]


def test_only_a_bsp_step_can_be_skipped(client, name):
    client.create_model(name, {"w": SPREAD}, optimizer=SGD)
    with client.join(name) as worker, pytest.raises(tensorhold.InvalidError, match="skip is for"):
        worker.finish(sent(worker, None))


def test_the_step_after_a_lost_answer_and_a_refused_resend_counts(client, name, monkeypatch):
    model = client.create_model(name, {"w": (1,)}, optimizer=SGD)
    failures = [error("UNAVAILABLE", "the answer is lost"), error("LIMIT", "refused")]

    def take(*_):
        raise failures.pop(0)

    with client.join(name) as worker:
        with monkeypatch.context() as patch:
            patch.setattr(PushStream, "_take", take)
            with pytest.raises(tensorhold.TensorholdError, match="refused"):
                worker.step({"w": ONES[:1]})
        worker.step({"w": 10 * ONES[:1]})
    assert client.pull(model)["w"] == -11


@pytest.mark.parametrize("codec", ["f16", "q8_0"])
@pytest.mark.parametrize("bad", [np.nan, -np.inf, 1e30, -1e30])
def test_a_bad_value_anywhere_in_a_large_gradient_is_refused(client, name, codec, bad):
    size = (1 << 19) + 5
    client.create_model(name, {"w": Tensor((size,))}, optimizer=SGD)
    with client.join(name, gradients=codec) as worker:
        for at in 0, (1 << 17) - 1, 1 << 17, size - 1:
            gradient = np.ones(size, np.float32)
            gradient[at] = bad
            with pytest.raises(tensorhold.InvalidError, match=f"value {at} of the gradient of w"):
                worker.step({"w": gradient})
    assert not client.pull(name)["w"].any()


def test_a_push_with_a_nan_through_the_handle_of_a_load_changes_nothing(client, name):
    values = np.ones(1 << 21, np.float32)
    values[0] = np.nan
    loading = client.create_model(name, {"w": values.shape}, loading=True)
    client.publish(loading)
    with pytest.raises(tensorhold.InvalidError, match="NaN"):
        client.push(loading, {"w": values}, "add")
    assert not client.pull(name)["w"].any()
