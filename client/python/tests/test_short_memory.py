"""A server whose memory holds a part of what its workers send."""

from __future__ import annotations

import asyncio
import contextlib
import math
import re
import urllib.request

import numpy as np
import pytest
from conftest import Server, until
from placement import shard_of
from test_joining_midway import in_background
from test_training import together
from test_unlike_ranks import assert_one_is_told

import tensorhold
from tensorhold import Optimizer, TableSpec
from tensorhold._waits import training_status

pytestmark = pytest.mark.long

RANKS, STEPS = 3, 4


@pytest.mark.parametrize("clip_norm", [None, 1e9])
def test_ranks_step_though_their_gradients_do_not_fit(short_server, clip_norm):
    """The server drops some gradients, and asks for them again, also after it has measured them."""
    name, tensors = f"clip-{clip_norm}", {f"t{i}": (1 << 18,) for i in range(8)}
    rule = Optimizer("sgd", {"lr": 1}, clip_norm=clip_norm)
    with tensorhold.connect(short_server.address, deadline=60) as client:
        client.create_model(name, tensors, optimizer=rule, consistency="bsp", workers=RANKS)

        def work(rank: int) -> None:
            gradients = {
                one: np.full(shape, 1 + rank, np.float32) for one, shape in tensors.items()
            }
            with (
                tensorhold.connect(short_server.address, deadline=60) as own,
                own.join(name, rank) as worker,
            ):
                for _ in range(STEPS):
                    worker.step(gradients)

        together(work, RANKS)
        assert all((one == -2 * STEPS).all() for one in client.pull(name).values())


def test_ranks_are_told_of_other_tensors_that_do_not_fit(short_server, name):
    values = np.ones(12 << 20, np.float32)  # no shard's part fits
    with tensorhold.connect(short_server.address, deadline=60) as client:
        shapes = dict.fromkeys("xy", values.shape)
        client.create_model(name, shapes, optimizer="sgd", consistency="bsp", workers=2)
        assert_one_is_told(client, name, lambda i: client.join(name, i).step({"xy"[i]: values}))


def test_only_gradients_that_the_server_asks_for_are_sent_again(short_server):
    """Its memory holds an eighth of them."""
    ranks, tensors = 8, {f"t{i}": (1 << 18,) for i in range(8)}
    gradients = {one: np.ones(shape, np.float32) for one, shape in tensors.items()}
    with contextlib.ExitStack() as closing:
        clients = [
            closing.enter_context(tensorhold.connect(short_server.address, deadline=60))
            for _ in range(ranks)
        ]
        clients[0].create_model(
            "many", tensors, optimizer=Optimizer("sgd", {"lr": 1}), consistency="bsp", workers=ranks
        )
        workers = [closing.enter_context(one.join("many", i)) for i, one in enumerate(clients)]
        before = received(short_server)
        together(lambda rank: workers[rank].step(gradients), ranks)
        sent = received(short_server) - before
        assert all((one == -1).all() for one in clients[0].pull("many").values())
    assert sent < 2.5 * ranks * sum(one.nbytes for one in gradients.values())


def received(server: Server) -> float:
    """Bytes that were pushed to a server since its start."""
    with urllib.request.urlopen(f"http://{server.http_address}/metrics") as answer:
        metrics = answer.read().decode()
    return float(re.search(r"^tensorhold_push_bytes_total\S* (\S+)$", metrics, re.MULTILINE)[1])


def test_a_retried_step_is_made_with_those_of_other_ranks(short_server):
    """The server has to see which of their gradients come first."""
    tensors = {f"t{i}": (1 << 19,) for i in range(12)}
    gradients = {one: np.ones(shape, np.float32) for one, shape in tensors.items()}
    with tensorhold.connect(short_server.address, deadline=60) as client:
        client.create_model(
            "retried", tensors, optimizer=Optimizer("sgd", {"lr": 1}), consistency="bsp", workers=2,
            on_straggler="proceed", straggler_timeout=30,
        )  # fmt: skip
        with client.join("retried", 0) as zero, client.join("retried", 1) as one:
            client.core.cluster.deadline = 1
            with short_server.paused(), pytest.raises(tensorhold.DeadlineError):
                one.step(gradients)
            client.core.cluster.deadline = 60
            together(lambda rank: one.retry() if rank else zero.step(gradients), 2)
        assert all((one == -1).all() for one in client.pull("retried").values())


def test_punctual_ranks_whose_gradients_were_dropped_are_no_stragglers(short_server):
    """Rank 3 is late, and the memory holds the first gradients of the others only in part."""
    tensors = {f"t{i}": (1 << 18,) for i in range(16)}
    with tensorhold.connect(short_server.address, deadline=60) as client:
        client.create_model(
            "punctual", tensors, optimizer=Optimizer("sgd", {"lr": 1}), consistency="bsp",
            workers=4, on_straggler="proceed", straggler_timeout=3,
        )  # fmt: skip
        with contextlib.ExitStack() as closing:
            workers = [closing.enter_context(client.join("punctual", rank)) for rank in range(4)]
            each = [dict.fromkeys(tensors, np.full(1 << 18, one, np.float32)) for one in (1, 2, 6)]
            together(lambda rank: workers[rank].step(each[rank]), 3)
        assert all((one == -3).all() for one in client.pull("punctual").values())


def test_measured_gradients_that_were_dropped_are_sent_again_for_a_restarted_rank(short_server):
    """Those of rank 0 are gone, and it still waits for the norms of its last ones."""
    tensors = {f"t{i}": (1 << 18,) for i in range(32)}
    rule = Optimizer("sgd", {"lr": 1}, clip_norm=math.sqrt(32 << 18))

    def send(worker: tensorhold.Worker, value: float, count: int):
        step = worker.begin(worker.plan([[worker.model[one]] for one in tensors]))
        for bucket, one in enumerate(list(tensors)[:count]):
            worker.send(step, bucket, {one: np.full(1 << 18, value, np.float32)})
        return step

    with tensorhold.connect(short_server.address, deadline=60) as client:
        client.create_model(
            "again", tensors, optimizer=rule, consistency="bsp", workers=2, on_straggler="fail"
        )
        with client.join("again", 0) as zero:
            killed = client.join("again", 1)
            first, part = send(zero, 1, 32), send(killed, 100, 20)
            killed._loop.run(asyncio.wait(part._sends))
            killed.abandon()
            with client.join("again", 1) as one:
                steps = [(zero, first), (one, send(one, 3, 32))]
                together(lambda rank: steps[rank][0].finish(steps[rank][1]), 2)
        assert all(np.allclose(one, -1) for one in client.pull("again").values())


def test_a_step_goes_on_without_a_rank_whose_next_one_does_not_fit(short_server):
    """Only its dropped gradients say that the rank has given up the step that fills the memory."""
    gradients = dict.fromkeys((f"t{i}" for i in range(64)), np.ones(1 << 18, np.float32))
    with tensorhold.connect(short_server.address, deadline=60) as client:
        model = client.create_model(
            "gone-on", dict.fromkeys(gradients, (1 << 18,)), optimizer=Optimizer("sgd", {"lr": 1}),
            consistency="bsp", workers=2,
        )  # fmt: skip
        first, *rest = sorted(model.values(), key=shard_of)
        zero = client.join("gone-on", 0)
        client.join("gone-on", 1).close()
        step, before = zero.begin(zero.plan([[first], rest])), received(short_server)
        zero.send(step, 0, {first.name: gradients[first.name]})
        until(lambda: step.taken)  # the lowest shard has made a part of it without rank 1
        one = client.join("gone-on", 1)
        zero.send(step, 1, {tensor.name: gradients[tensor.name] for tensor in rest})
        until(lambda: received(short_server) >= before + (64 << 20))  # far more than fits
        with pytest.raises(tensorhold.StepError, match="STEP_CLOSED"):
            one.step(gradients)
        finished = in_background(lambda: (zero.finish(step), zero.step(gradients)))
        for thread in (finished, in_background(lambda: one.step(gradients))):
            thread.join(300)
            assert not thread.is_alive()
        assert all((values == -2).all() for values in client.pull("gone-on").values())


def test_no_memory_is_kept_for_gradients_of_a_step_that_was_given_up(short_server):
    """They never come again, and each would hold up the others while it is expected."""
    gradients = dict.fromkeys((f"t{i}" for i in range(12)), np.ones(1 << 18, np.float32))
    with tensorhold.connect(short_server.address, deadline=300) as client:
        model = client.create_model(
            "given-up", dict.fromkeys(gradients, (1 << 18,)), optimizer=Optimizer("sgd", {"lr": 1}),
            consistency="bsp", workers=2,
        )  # fmt: skip
        _idle = client.join("given-up", 0)
        one = client.join("given-up", 1)
        plan = one.plan([list(model.values())])
        step, before = one.begin(plan), received(short_server)
        one.send(step, 0, gradients)
        until(lambda: received(short_server) >= before + (12 << 20))
        until(lambda: waiting_steps(client, model) == {1})
        one._loop.run(step.stop())
        one.core.last_step = 1  # as after STEP_CLOSED, which withdraws nothing
        one.send(one.core.begin(plan, None), 0, gradients)
        until(lambda: waiting_steps(client, model) == {2})
        client.delete_model("given-up")


def waiting_steps(client: tensorhold.Client, model: tensorhold.Model) -> set[int]:
    """The steps of which the server has gradients, or has dropped some that it wants again."""
    status = client._loop.run(training_status(client.core.cluster, model.id))
    return {wait.step for shard in status.shards for wait in shard.waits}


def test_the_last_message_of_a_long_step_is_read_while_all_others_wait(short_server):
    """Another rank, which sends in the opposite order, begins with it."""
    messages, gradient = 1030, np.ones(1, np.float32)
    with tensorhold.connect(short_server.address, deadline=60) as client:
        model = client.create_model(
            "long", {f"t{i}": (1,) for i in range(5 * messages)},
            optimizer=Optimizer("sgd", {"lr": 1}), consistency="bsp", workers=2,
        )  # fmt: skip
        tensors = [one for one in model.values() if shard_of(one) == 0][:messages]
        assert len(tensors) == messages
        for rank, order in enumerate((tensors, tensors[::-1])):
            worker = client.join("long", rank)
            step = worker.begin(worker.plan([[one] for one in order]))
            for bucket, one in enumerate(order[: 1 if rank else None]):
                worker.send(step, bucket, {one.name: gradient})
        until(lambda: step.taken)
        last = tensors[-1].name
        assert client.pull("long", [last])[last] == -1
        client.delete_model("long")


@pytest.fixture(scope="module")
def short_server():
    server = Server("--training.bsp-buffer", "8MiB").start()
    yield server
    server.stop()


def test_a_checkpointed_model_may_be_larger_than_the_memory_for_its_changes():
    """The server makes checkpoints by itself, as often as it needs room."""
    server = Server("--memory.budget", "128MiB").start()
    rows, tensors = 300_000, {f"t{i}": (1 << 20,) for i in range(16)}
    with contextlib.ExitStack() as ending:
        ending.callback(server.stop)
        client = ending.enter_context(tensorhold.connect(server.address, deadline=60))
        model = client.create_model(
            "large", {**tensors, "rows": TableSpec(32)}, durability="checkpointed",
            optimizer=Optimizer("sgd", {"lr": 1}),
        )  # fmt: skip
        table = model.table("rows")
        for first in range(0, rows, 10_000):
            ones = np.ones((10_000, 32), np.float32)
            client.push_rows(table, range(first, first + 10_000), ones, "gradient")
        client.push(model, {one: np.ones(shape, np.float32) for one, shape in tensors.items()})
        assert (client.pull_rows(table, range(rows)) == -1).all()
        assert all((one == 1).all() for one in client.pull("large").values())


def test_a_step_that_lacks_a_rank_does_not_blame_the_buffer(short_server):
    """Shards have a barrier for each durability, and both know of dropped gradients."""
    options = {"optimizer": "sgd", "consistency": "bsp"}
    with tensorhold.connect(short_server.address) as client:
        small = {f"t{i}": np.ones(1, np.float32) for i in range(32)}
        client.create_model("in-memory", small, workers=1, durability="checkpointed", **options)
        with client.join("in-memory", 0) as worker:
            worker.step(small)
        large = {"w": np.ones(4 << 20, np.float32)}
        model = client.create_model("lacks-a-rank", large, workers=2, **options)

        def waits():
            status = client._loop.run(training_status(client.core.cluster, model.id))
            return [wait for shard in status.shards for wait in shard.waits]

        with client.join(model, 0) as first, client.join(model, 1) as late:
            step = first.begin(first.plan([[model["w"]]]))
            first.send(step, 0, large)
            until(lambda: any(wait.age_ms > 1000 for wait in waits()))
            assert not any(wait.for_memory for wait in waits())
            together(lambda rank: late.step(large) if rank else first.complete(step, {}), 2)
