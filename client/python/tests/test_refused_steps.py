"""`step()` of a RemoteOptimizer or a worker after a step that was refused."""

from __future__ import annotations

import asyncio

import numpy as np
import pytest
import torch
from test_training import together

import tensorhold
from tensorhold import Optimizer, TableSpec, Tensor
from tensorhold._waits import training_status, waits
from tensorhold.torch import DiLoCo, RemoteEmbedding, RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long

FAILING = {"consistency": "bsp", "workers": 2, "on_straggler": "fail", "straggler_timeout": 3}
PLAIN = {
    "optimizer": Optimizer("sgd", {"lr": 1}),
    "tables": {"rows": TableSpec(4, initializer="zeros")},
}


@pytest.fixture
def net(client, name):
    module = torch.nn.ParameterDict({"w": torch.zeros(4)})
    create_from_module(client, name, module, **PLAIN, **FAILING)
    return module


@pytest.mark.parametrize(("cleared", "moved"), [(False, -1), (True, 0)])
def test_rows_are_sent_again_as_long_as_the_dense_gradients(client, name, cleared, moved):
    net = torch.nn.ParameterDict({"w": torch.zeros(4)})
    table = create_from_module(client, name, net, consistency="bsp", workers=1, **PLAIN).table(
        "rows"
    )
    with client.join(name, 0) as worker:
        optimizer = RemoteOptimizer(net, worker)
        words = RemoteEmbedding(client, table, worker=worker)
        (words(torch.tensor([7])).sum() + torch.nan * net["w"].sum()).backward()
        with pytest.raises(tensorhold.TensorholdError, match="NONFINITE"):
            optimizer.step()
        net["w"].grad.nan_to_num_(1)
        if cleared:
            net.zero_grad()
        optimizer.step()
    assert (client.pull(name, ["w"])["w"] == moved).all()
    assert (client.pull_rows(table, [7]) == moved).all()


@pytest.mark.parametrize("anew", [False, True])
def test_a_worker_sends_the_rows_of_a_failed_step_again_once(client, name, net, anew):
    table = client.model(name).table("rows")
    with client.join(name, 0) as worker, client.join(name, 1) as other:
        words = RemoteEmbedding(client, table, worker=worker)
        words(torch.tensor([7])).sum().backward()
        with pytest.raises(tensorhold.TensorholdError, match="STEP_FAILED"):
            worker.step({})
        if anew:
            words(torch.tensor([7])).sum().backward()
        for _ in range(2):
            together(lambda rank: (other if rank else worker).step({}), 2)
    assert (client.pull_rows(table, [7]) == -0.5).all()


@pytest.mark.parametrize("way", ["finish", "complete", "aio"])
def test_each_way_to_step_keeps_the_rows_of_a_refused_one(client, name, way):
    net = torch.nn.ParameterDict({"w": torch.zeros(4)})
    model = create_from_module(client, name, net, consistency="bsp", workers=1, **PLAIN)
    with client.join(name, 0) as worker:

        def step(hyper):
            if way == "aio":
                worker._loop.run(worker.core.step({"w": None}, None, hyper=hyper))
                return
            begun = worker.begin(worker.plan([[worker.model["w"]]]), hyper=hyper)
            worker.finish(begun) if way == "finish" else worker.complete(begun, {})

        RemoteEmbedding(client, model.table("rows"), worker=worker)([7]).sum().backward()
        with pytest.raises(tensorhold.TensorholdError, match="OPTIMIZER_INVALID"):
            step({"": {"lr": -1}})
        step(None)
        step(None)
    assert (client.pull_rows(model.table("rows"), [7]) == -1).all()


def test_the_outer_step_after_a_refused_one_has_the_rows_of_both_rounds(client, name):
    net = torch.nn.ParameterDict({"w": torch.zeros(4)})
    model = create_from_module(client, name, net, consistency="bsp", workers=1, **PLAIN)
    with client.join(name, 0) as worker:
        diloco = DiLoCo(net, torch.optim.SGD(net.parameters(), lr=1), worker, every=1)
        words = RemoteEmbedding(client, model.table("rows"), worker=worker)
        (words([7]).sum() + torch.nan * net["w"].sum()).backward()
        with pytest.raises(tensorhold.TensorholdError, match="NONFINITE"):
            diloco.step()
        net["w"].data.zero_()
        for _ in range(2):
            diloco.zero_grad()
            words([8]).sum().backward()
            diloco.step()
    assert client.pull_rows(model.table("rows"), [7, 8])[:, 0].tolist() == [-1, -2]


def test_rows_of_a_refused_step_that_another_step_has_taken_along_count_once(client, name):
    net = torch.nn.ParameterDict({"w": torch.zeros(4)})
    model = create_from_module(client, name, net, consistency="bsp", workers=1, **PLAIN)
    with client.join(name, 0) as worker:
        optimizer = RemoteOptimizer(net, worker)
        words = RemoteEmbedding(client, model.table("rows"), worker=worker)
        (words([7]).sum() + torch.nan * net["w"].sum()).backward()
        with pytest.raises(tensorhold.TensorholdError, match="NONFINITE"):
            optimizer.step()
        worker.step({})
        net["w"].grad.nan_to_num_(1)
        optimizer.step()
    assert (client.pull_rows(model.table("rows"), [7]) == -1).all()


def test_rows_that_were_refused_themselves_hold_up_no_later_step(client, name):
    net = torch.nn.ParameterDict({"w": torch.zeros(4)})
    model = create_from_module(client, name, net, consistency="bsp", workers=1, **PLAIN)
    with client.join(name, 0) as worker:
        words = RemoteEmbedding(client, model.table("rows"), worker=worker)
        (torch.nan * words([7])).sum().backward()
        with pytest.raises(tensorhold.TensorholdError, match="NONFINITE"):
            worker.step({})
        worker.step({})
    assert not client.pull_rows(model.table("rows"), [7]).any()


@pytest.mark.parametrize("way", ["worker", "optimizer"])
def test_a_rank_whose_last_batch_overflows_on_another_has_finished(client, name, way):
    nets = [torch.nn.ParameterDict({"w": torch.zeros(4)}) for _ in range(2)]
    clipped = Optimizer("sgd", {"lr": 1}, clip_norm=10)
    create_from_module(client, name, nets[0], optimizer=clipped, allow_nonfinite=True, **FAILING)

    def train(rank):
        with client.join(name, rank) as worker:
            optimizer = RemoteOptimizer(nets[rank], worker) if way == "optimizer" else None

            def step(value):
                gradient = nets[rank]["w"].grad = torch.full((4,), value)
                optimizer.step() if optimizer else worker.step({"w": gradient.numpy()})

            with pytest.raises(tensorhold.TensorholdError, match="NONFINITE"):
                step(1.0 if rank else torch.inf)
            if rank == 0:
                step(1.0)

    together(train, 2)
    assert (client.pull(name)["w"] == -1).all()


def test_a_rank_whose_own_rows_are_refused_is_missing(client, name, net):
    ones = {"w": np.ones(4, np.float32)}
    with client.join(name, 0) as other:
        with client.join(name, 1) as worker:
            words = RemoteEmbedding(client, worker.model.table("rows"), worker=worker)
            (torch.nan * words([7])).sum().backward()
            step = worker.begin(worker.plan([[worker.model["w"]]]))
            worker.send(step, 0, ones)
            with pytest.raises(tensorhold.TensorholdError, match="NONFINITE"):
                worker.finish(step)
        with pytest.raises(tensorhold.StepError, match="STEP_FAILED"):
            other.step(ones)


def test_a_step_whose_gradients_have_left_with_overlap_warns(client, name):
    net = torch.nn.ParameterDict({"w": torch.zeros(4)})  # with tables, none leave before step()
    create_from_module(client, name, net, optimizer=PLAIN["optimizer"], **FAILING)
    with client.join(name, 0) as worker, client.join(name, 1):
        optimizer = RemoteOptimizer(net, worker, overlap=True)
        net["w"].sum().backward()
        with pytest.raises(tensorhold.TensorholdError, match="STEP_FAILED"):
            optimizer.step()
        with pytest.raises(UserWarning, match="run forward and backward again"):
            optimizer.step()


def test_a_join_with_an_unknown_codec_takes_no_rank(client, name, net):
    with client.join(name, 0):
        with pytest.raises(tensorhold.InvalidError, match="q8"):
            client.join(name, gradients="q8")
        with client.join(name) as other:
            assert other.rank == 1


def test_rows_of_two_tables_may_be_added_to_a_step_one_after_another(client, name):
    tables = {table: TableSpec(4, initializer="zeros") for table in "ab"}
    model = client.create_model(name, tables, optimizer=PLAIN["optimizer"])
    with client.join(model) as worker:
        step = worker.begin(worker.plan([[]]))
        for table in tables:
            step.add_rows({table: ([7], torch.ones(1, 4).numpy())})
        worker.finish(step)
    for table in tables:
        assert (client.pull_rows(model.table(table), [7]) == -1).all()


@pytest.mark.parametrize("rows_first", [False, True])
def test_a_step_with_rows_of_only_some_tables_is_made_whole(client, name, rows_first):
    specs = {"w": (4,), **{table: TableSpec(4, initializer="zeros") for table in "ab"}}
    model = client.create_model(
        name, specs, optimizer=PLAIN["optimizer"], consistency="bsp", workers=2
    )

    def make(rank):
        worker, table = workers[rank], "ab"[rank]
        step = worker.begin(worker.plan([[worker.model["w"]]]))
        rows = {table: ([7], np.ones((1, 4), np.float32))}
        if rows_first:
            step.add_rows(rows)
        worker.send(step, 0, {"w": np.ones(4, np.float32)})
        if not rows_first:
            step.add_rows(rows)
        worker.finish(step)

    with client.join(name, 0) as worker, client.join(name, 1) as other:
        workers = worker, other
        together(make, 2)
    with client.join(name, 0) as worker:
        assert worker.last_step == 1
    for table in "ab":
        assert (client.pull_rows(model.table(table), [7]) == -0.5).all()


@pytest.mark.parametrize("consistency", ["asp", "bsp"])
def test_further_rows_of_a_table_are_refused_and_not_dropped(client, name, consistency):
    specs = {"w": (4,), "t": TableSpec(1, initializer="zeros")}
    model = client.create_model(
        name, specs, optimizer=PLAIN["optimizer"], consistency=consistency, workers=1
    )
    ones = np.ones((20, 1), np.float32)
    with client.join(name, 0) as worker:
        step = worker.begin(worker.plan([[worker.model["w"]]]))
        for _ in range(2):
            step.add_rows({"t": (np.arange(20), ones)})
        with pytest.raises(tensorhold.InvalidError, match="has other rows of t already"):
            step.add_rows({"t": (np.arange(20, 40), ones)})
        worker.finish(step, {"w": np.ones(4, np.float32)})
    assert (
        client.pull_rows(model.table("t"), np.arange(40)).ravel().tolist() == [-1] * 20 + [0] * 20
    )


def test_no_shard_keeps_the_gradients_of_a_step_that_another_has_refused(client, name):
    sizes = {"first": 4, "rest": 4096}
    tensors = {key: Tensor((size,), block_elements=256) for key, size in sizes.items()}
    client.create_model(name, tensors, optimizer=PLAIN["optimizer"], consistency="bsp", workers=2)

    def begin(worker, rate, gradient, buckets):
        plan = worker.plan([[worker.model[key]] for key in sizes])
        step = worker.begin(plan, hyper={"": {"lr": rate}})
        for bucket, key in enumerate(list(sizes)[:buckets]):
            worker.send(step, bucket, {key: np.full(sizes[key], gradient, np.float32)})
        return step

    with client.join(name, 0) as worker, client.join(name, 1) as other:
        begin(other, 2, 100, buckets=1)
        with pytest.raises(tensorhold.InvalidError, match="different hyper-parameters"):
            worker.finish(begin(worker, 1, 100, buckets=2))
        step = begin(other, 1, 1, buckets=2)
        client.pull(name)  # lets the other rank come first
        worker.finish(begin(worker, 1, 1, buckets=2))
        other.finish(step)
    assert all((values == -1).all() for values in client.pull(name).values())


def test_a_cancelled_step_that_was_made_leaves_its_worker_finished(server, client, name):
    ones = {"w": np.ones(1, np.float32)}
    client.create_model(name, ones, optimizer="sgd", consistency="ssp", workers=2, staleness=1)

    async def train() -> None:
        async with await tensorhold.aio.connect(server.address) as own:
            ahead, behind = [await own.join(name, rank) for rank in range(2)]
            await ahead.step(ones, None)
            held = asyncio.create_task(ahead.step(ones, None))
            while not waits(await training_status(own.cluster, ahead.model.id)):
                assert not held.done()
            held.cancel()
            await asyncio.wait([held])
            assert ahead.last_step == 2
            await ahead.close()
            for _ in range(5):
                await asyncio.wait_for(behind.step(ones, None), 30)

    asyncio.run(train())


def test_ssp_waits_for_a_rank_that_has_yet_to_join_although_it_may_proceed(server, client, name):
    rules = {"consistency": "ssp", "staleness": 1, "workers": 2, "on_straggler": "proceed"}
    model = client.create_model(name, {"w": (4,)}, optimizer=PLAIN["optimizer"], **rules)

    async def work(own: tensorhold.aio.Client, rank: int) -> None:
        worker = await own.join(name, rank)
        while worker.last_step < 10:
            await worker.step({"w": np.ones(4, np.float32)}, None)
        await worker.close()

    async def train() -> None:
        async with await tensorhold.aio.connect(server.address) as own:
            early = asyncio.create_task(work(own, 0))
            while not waits(await training_status(own.cluster, model.id)):
                assert not early.done()
            await asyncio.gather(early, work(own, 1))

    asyncio.run(train())
    assert (client.pull(name)["w"] == -20).all()


def test_no_bucket_is_sent_after_a_refusal(client, name):
    sgd = PLAIN["optimizer"]
    client.create_model(name, {"a": [2], "b": [2]}, optimizer=sgd, **FAILING)
    ones = {"a": np.ones(2, "f4"), "b": np.ones(2, "f4")}
    with client.join(name, 0) as worker, client.join(name, 1) as other:
        step = worker.begin(worker.plan([[worker.model["a"]], [worker.model["b"]]]))
        worker.send(step, 0, {"a": 100 * ones["a"]})
        with pytest.raises(tensorhold.TensorholdError, match="OPTIMIZER_INVALID"):
            other.step(ones, hyper={"": {"lr": 2}})
        worker.send(step, 1, {"b": 100 * ones["b"]})
        with pytest.raises(tensorhold.TensorholdError, match="STEP_FAILED"):
            other.step(ones)
        with pytest.raises(tensorhold.TensorholdError, match="OPTIMIZER_INVALID"):
            worker.finish(step)
        together(lambda rank: (other if rank else worker).step(ones), 2)
    assert [one.tolist() for one in client.pull(name).values()] == [[-1, -1]] * 2


def test_a_send_that_is_repeated_adds_to_the_residual_once(client, name, monkeypatch):
    async def cut_short(work):
        work()
        raise InterruptedError

    gradients = {"w": np.ones(1 << 15, "f4")}
    model = client.create_model(name, {"w": [1 << 15]}, optimizer=PLAIN["optimizer"])
    with client.join(name, 0, gradients=tensorhold.GradientCodec("topk")) as worker:
        step = worker.begin(worker.plan([[model["w"]]]))
        with monkeypatch.context() as patch:
            patch.setattr("tensorhold._steps.in_thread", cut_short)
            with pytest.raises(InterruptedError):
                worker.send(step, 0, gradients)
        worker.complete(step, {0: gradients})
    assert client.pull(name)["w"].min() == -1


def test_step_that_names_a_tensor_of_integers_changes_nothing(client, name):
    floats = {f"w{i}": np.ones(4, np.float32) for i in range(8)}
    tensors = {**floats, "count": np.zeros(1, np.int64)}
    client.create_model(name, tensors, optimizer="sgd")
    with client.join(name, 0) as worker:
        with pytest.raises(tensorhold.InvalidError, match="count is"):
            worker.step({**floats, "count": None})
        assert all((client.pull(name)[one] == 1).all() for one in floats)
        worker.step(floats)


def test_block_that_is_applied_of_a_failed_message_keeps_its_remainder(client, name):
    """With one message, no answer but the refusal tells the worker of the step."""
    sgd = Optimizer("sgd", {"lr": 1})
    shapes = {"a": [256], "b": [256]}
    while len((model := client.create_model(name, shapes, optimizer=sgd, **FAILING)).shards()) > 1:
        client.delete_model(name)
    first, second = np.random.default_rng(1).standard_normal((2, 256), np.float32)
    zeros = np.zeros(256, np.float32)
    codec = tensorhold.GradientCodec("sign1", True)
    with client.join(name, 0, gradients=codec) as worker, client.join(name, 1) as late:
        step = late.begin(late.plan([[model["a"]], [model["b"]]]))
        late.send(step, 0, {"a": zeros})
        with pytest.raises(tensorhold.StepError, match="STEP_FAILED"):
            worker.step({"a": first, "b": first})
        rest = (
            lambda: worker.step({"a": second, "b": second}),
            lambda: late.complete(step, {1: {"b": zeros}}),
        )
        together(lambda rank: rest[rank](), 2)
        worker.encode_gradients(tensorhold.GradientCodec("f32", True))  # sends the residual
        nothing = {"a": zeros, "b": zeros}
        together(lambda rank: (worker, late)[rank].step(nothing), 2)

    values = client.pull(name)
    np.testing.assert_allclose(-2 * values["a"], first, atol=1e-5)
    np.testing.assert_allclose(-2 * values["b"], second, atol=1e-5)
