"""Signal handlers, other threads and hooks of a module that use the client during a step."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import inspect
import signal
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
from conftest import until
from small_network import BSP, assert_stored, momentum, network, train

import tensorhold
from tensorhold import _push
from tensorhold._catalog import Catalog
from tensorhold._loop import LoopThread, Started
from tensorhold._steps import StepCore
from tensorhold._waits import training_status
from tensorhold.errors import error
from tensorhold.torch import (
    DiLoCo,
    RemoteEmbedding,
    RemoteOptimizer,
    _buffers,
    _edits,
    create_from_module,
    pull_state_dict,
)
from tensorhold.torch._exchange import Exchange

pytestmark = pytest.mark.long

HANG_SECONDS = 20


@pytest.fixture
def interrupt(monkeypatch):
    """Runs a handler after the next call of a function, as a signal would."""

    def after(owner, function, handler):
        original = getattr(owner, function)

        def interrupted(*arguments):
            monkeypatch.setattr(owner, function, original)
            result = original(*arguments)
            handler()
            return result

        monkeypatch.setattr(owner, function, interrupted)

    return after


@pytest.mark.parametrize(
    ("owner", "function"), [(_edits, "same"), (_edits, "copy"), (_buffers, "to_stored")]
)
def test_a_handler_seals_during_a_step(client, name, interrupt, owner, function):
    net, expected = network(), network()
    train(expected, momentum(expected))
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    seal = client.versions(name).seal
    with client.join(name, 0, 1) as worker, ThreadPoolExecutor() as pool:
        optimizer = RemoteOptimizer(net, worker)
        interrupt(owner, function, lambda: pool.submit(seal, "one").result(HANG_SECONDS))
        train(net, optimizer)
    assert pull_state_dict(client, name, version="one")["1.num_batches_tracked"] == 1
    assert_stored(client, name, expected, 1e-5)


def test_values_that_a_step_writes_are_no_edits(client, name, interrupt):
    net, seen = network(), []
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        interrupt(_edits, "copy", lambda: seen.append(worker.core.edits.changes()))
        train(net, optimizer)
    assert seen == [{}]


def test_buffers_of_an_interrupted_step_are_stored(client, name, interrupt):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        interrupt(_buffers, "to_stored", sys.exit)
        with pytest.raises(SystemExit):
            train(net, optimizer)
    assert_stored(client, name, net)


def test_a_slow_seal_leaves_later_buffers(client, name, monkeypatch):
    net, waiting, stepped = network(), threading.Event(), threading.Event()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)

    async def slowly():
        waiting.set()
        await asyncio.to_thread(stepped.wait, HANG_SECONDS)

    with client.join(name, 0, 1) as worker, ThreadPoolExecutor() as pool:
        optimizer = RemoteOptimizer(net, worker)
        monkeypatch.setattr(worker.core, "_require_rank", slowly)
        net(torch.eye(4))
        sealing = pool.submit(client.versions(name).seal, "one")
        assert waiting.wait(HANG_SECONDS)
        net(torch.eye(4)).sum().backward()
        optimizer.step()
        stepped.set()
        sealing.result()
    assert_stored(client, name, net)


def test_a_hook_of_the_state_dict_calls_the_client(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        train(net, RemoteOptimizer(net, worker))
        with net.register_state_dict_pre_hook(lambda *_: pull_state_dict(client, name)):
            client.versions(name).seal("one")
    torch.testing.assert_close(pull_state_dict(client, name, version="one"), dict(net.state_dict()))


@pytest.mark.parametrize("closes", [False, True])
def test_an_exit_during_an_outer_step_makes_no_second_one(client, name, interrupt, closes):
    net = network()
    create_from_module(client, name, net, optimizer=tensorhold.Optimizer("sgd", {"lr": 0.5}), **BSP)

    def handler():
        if closes:
            worker.close()
        sys.exit()

    with client.join(name, 0, 1) as worker:
        outer = DiLoCo(net, momentum(net), worker, 1)
        interrupt(outer, "_receive", handler)
        with pytest.raises(SystemExit):
            train(net, outer)
    assert worker.last_step == 1
    assert_stored(client, name, net)


def test_the_loop_serves_a_handler_that_has_interrupted_a_wait():
    thread, go, called = LoopThread.shared(), asyncio.Event(), threading.Event()
    awaited = thread.start(go.wait())
    awaited.add_done_callback(lambda _: called.set())
    with awaited._condition:  # as inside of `result`
        thread.loop.call_soon_threadsafe(go.set)
        thread.start(asyncio.sleep(0)).result(HANG_SECONDS)
    assert awaited.result(HANG_SECONDS)
    assert called.wait(HANG_SECONDS)


@pytest.mark.parametrize("queued", [False, True])
@pytest.mark.parametrize("call", ["run", "start"])
def test_a_call_that_is_interrupted_on_its_way_to_the_loop_has_ended(monkeypatch, queued, call):
    thread, work = LoopThread("interrupted"), asyncio.sleep(60)

    def interrupt(*callback) -> None:
        monkeypatch.undo()
        if queued:
            thread.loop.call_soon_threadsafe(*callback)
        raise KeyboardInterrupt

    monkeypatch.setattr(thread.loop, "call_soon_threadsafe", interrupt)
    with pytest.raises(KeyboardInterrupt):
        getattr(thread, call)(work)
    assert inspect.getcoroutinestate(work) == inspect.CORO_CLOSED
    thread._exit()


@contextlib.contextmanager
def ctrl_c_when(condition):
    """Expects the block to be interrupted, once another thread has seen the condition."""

    def press():
        until(condition)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    with ThreadPoolExecutor() as pool, pytest.raises(KeyboardInterrupt):  # noqa: PT012
        pool.submit(press)
        yield


def hold_blocks(patch) -> list[object]:
    """Keeps pushes of blocks from being sent; the list gets their streams."""
    held, take = [], _push.PushStream._next
    patch.setattr(
        _push.PushStream,
        "_next",
        lambda one: take(one) if one._method == _push.PUSH_ROWS else held.append(one) or [],
    )
    return held


def test_a_repeated_outer_step_leaves_later_rows_to_the_next(client, name, monkeypatch):
    net = torch.nn.ParameterList([torch.zeros(1)])
    sgd, tables = tensorhold.Optimizer("sgd", {"lr": 1}), {"t": tensorhold.TableSpec(1)}
    table = create_from_module(client, name, net, optimizer=sgd, tables=tables, **BSP).table("t")
    with client.join(name, 0, 1) as worker:
        words = RemoteEmbedding(client, table, worker=worker)
        outer = DiLoCo(net, torch.optim.SGD(net.parameters(), 1), worker, 1)

        def step():
            outer.zero_grad()
            (net[0] + words([7])).sum().backward()
            outer.step()

        with monkeypatch.context() as patch:
            hold_blocks(patch)
            with ctrl_c_when(lambda: client.pull_rows(table, [7]).any()):
                step()
        step()
    assert client.pull(name)["0"] == client.pull_rows(table, [7]) == -2


def test_an_interrupted_close_says_what_may_be_lost(client, name, monkeypatch, caplog):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    worker = client.join(name, 0, 1)
    train(net, RemoteOptimizer(net, worker))
    net.load_state_dict(network().state_dict())
    held = hold_blocks(monkeypatch)
    with ctrl_c_when(lambda: held):
        worker.close()
    assert "closing a worker was interrupted" in caplog.text


@pytest.mark.parametrize("of_module", [False, True])
def test_a_creation_that_fails_to_publish_frees_the_name(client, name, monkeypatch, of_module):
    def create():
        if of_module:
            return create_from_module(client, name, network(), exist_ok=True)
        return client.create_model(name, {"w": torch.ones(1).numpy()}, exist_ok=True)

    async def unanswered(*_):
        raise error("DEADLINE_EXCEEDED", "no answer")

    with monkeypatch.context() as patch:
        patch.setattr(Catalog, "publish", unanswered)
        with pytest.raises(tensorhold.DeadlineError):
            create()
    until(lambda: client.model(name, loading=True).id not in client.core.cluster.leases)
    assert create().id == client.model(name).id


def test_a_retry_of_a_step_that_had_not_begun_can_be_interrupted(client, name, monkeypatch):
    sgd, ones = tensorhold.Optimizer("sgd", {"lr": 1}), {"w": torch.ones(1).numpy()}
    client.create_model(name, {"w": [1]}, optimizer=sgd, consistency="bsp", workers=2)

    async def unanswered(*_):
        raise error("DEADLINE_EXCEEDED", "no answer")

    def waits():
        status = client._loop.run(training_status(client.core.cluster, first.model.id))
        return any(shard.waits for shard in status.shards)

    with client.join(name, 0) as first, client.join(name, 1) as second:
        with monkeypatch.context() as patch:
            patch.setattr(first.core, "_keep_texts", unanswered)
            with pytest.raises(tensorhold.DeadlineError):
                first.step(ones)
        with ctrl_c_when(waits):
            first.retry()
        second.step(ones)
        first.retry()
        assert first.last_step == 1
    assert client.pull(name)["w"] == -1


@pytest.fixture
def ctrl_c_after_a_bucket(monkeypatch):
    """Interrupts the main thread when a first bucket is applied, before the second leaves."""
    encode, handled = StepCore._encode, threading.Event()

    def handler(*_):
        handled.set()
        raise KeyboardInterrupt

    async def interrupting(step, bucket, flat):
        if bucket == 1 and not handled.is_set():
            await asyncio.wait(step._sends)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
            await asyncio.to_thread(handled.wait)
        await encode(step, bucket, flat)

    monkeypatch.setattr(StepCore, "_encode", interrupting)
    former = signal.signal(signal.SIGUSR1, handler)
    yield
    signal.signal(signal.SIGUSR1, former)


@pytest.mark.usefixtures("ctrl_c_after_a_bucket")
@pytest.mark.parametrize(("consistency", "ranks"), [("bsp", 1), ("asp", 1), ("bsp", 2)])
def test_a_step_is_completed_once_a_part_of_it_is_applied(client, name, consistency, ranks):
    net = torch.nn.ParameterList([torch.zeros(1) for _ in range(64)])
    sgd = torch.optim.SGD(net.parameters(), 1)
    create_from_module(client, name, net, optimizer=sgd, consistency=consistency, workers=ranks)
    with ThreadPoolExecutor() as pool, contextlib.ExitStack() as joined:
        worker, *others = (joined.enter_context(client.join(name, i, ranks)) for i in range(ranks))
        optimizer = RemoteOptimizer(net, worker, bucket_bytes=4)
        for other in others:
            pool.submit(other.step, {key: torch.ones(1).numpy() for key in net.state_dict()})
        sum(net).backward()
        with pytest.raises(KeyboardInterrupt):
            optimizer.step()
        assert worker.last_step == 1
        assert {(one.item(), one.grad) for one in net} == {(-1, None)}
        client.versions(name).seal("after")
    assert {one.item() for one in pull_state_dict(client, name, version="after").values()} == {-1}


@pytest.mark.parametrize("loads", [False, True])
def test_weights_are_put_back_after_a_step_that_the_module_has_missed(
    client, name, interrupt, monkeypatch, loads
):
    def ctrl_c():
        raise KeyboardInterrupt

    monkeypatch.setattr(Exchange, "has_values_after", lambda *_: False)  # answers were lost
    net = torch.nn.ParameterList([torch.zeros(2)])
    create_from_module(client, name, net, optimizer=torch.optim.SGD(net.parameters(), 1), **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        net[0].sum().backward()
        interrupt(tensorhold.Worker, "complete", ctrl_c)
        with pytest.raises(KeyboardInterrupt):
            optimizer.step()
        if loads:
            net.load_state_dict({"0": torch.tensor([0.0, 7.0])})
    assert client.pull(name)["0"].tolist() == ([0, 7] if loads else [-1, -1])


def test_a_half_made_step_is_told_when_it_is_interrupted_and_after_a_load(
    client, name, interrupt, monkeypatch, caplog
):
    def ctrl_c():
        raise KeyboardInterrupt

    net = torch.nn.ParameterList([torch.zeros(1), torch.zeros(1)])
    create_from_module(client, name, net, optimizer=torch.optim.SGD(net.parameters(), 1), **BSP)
    with client.join(name, 0, 1) as worker:
        step = worker.begin(worker.plan([[worker.model["0"]], [worker.model["1"]]]))
        worker.send(step, 0, {"0": torch.ones(1).numpy()})
        until(lambda: client.pull(name)["0"] == -1)
        monkeypatch.setattr(step, "_applied_pushes", lambda: iter(()))  # no answer has come yet
        interrupt(LoopThread, "run", ctrl_c)
        with pytest.raises(KeyboardInterrupt):
            worker._run(asyncio.sleep(0))
        assert "and parts of it may be applied" in caplog.text
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, bucket_bytes=4)
        net.load_state_dict({"0": torch.ones(1), "1": torch.ones(1)})
        optimizer.load_state_dict(torch.optim.SGD(net.parameters(), 1).state_dict())
        sum(net).backward()
        optimizer.step()
    assert "may have left out step 1" in caplog.text


def test_ctrl_c_finds_no_moment_to_leak_the_turn_of_a_worker(client, name):
    client.create_model(name, {"w": (1,)}, optimizer="sgd")
    called = []
    with client.join(name, 0) as worker:
        turn = worker._turn()
        sys.setprofile(lambda _, event, __: called.append(event))
        with turn:
            pass
        sys.setprofile(None)
    assert "call" not in called


def test_a_rank_finishes_whose_last_step_was_interrupted_when_it_was_made(client, name):
    ones = {"w": torch.ones(1).numpy()}
    client.create_model(name, ones, optimizer="sgd", consistency="bsp", workers=1)
    result = Started.result

    def interrupted(future):
        patch.undo()
        result(future)
        raise KeyboardInterrupt

    with client.join(name, 0) as worker, pytest.MonkeyPatch.context() as patch:
        patch.setattr(Started, "result", interrupted)
        with pytest.raises(KeyboardInterrupt):
            worker.step(ones)
    assert (worker.last_step, worker.core._departure.has_finished) == (1, True)


def test_an_embedding_runs_no_python_in_which_ctrl_c_would_be_lost_or_changed(client, name):
    """A condition's `wait` can make a RuntimeError of it; a weak reference's callback drops it."""
    model = client.create_model(name, {"t": tensorhold.TableSpec(1)}, optimizer="sgd")
    words, risky = RemoteEmbedding(client, model.table("t")), set()
    words(torch.tensor([0])).sum().backward()  # opens its session
    words.flush()

    def watch(frame, event, _):
        if frame.f_code is threading.Condition.wait.__code__:
            risky.add("wait")
        elif frame.f_code.co_name == "remove" and frame.f_code.co_filename == weakref.__file__:
            risky.add("callback")

    gc.collect()  # what other tests have left has callbacks, too
    sys.setprofile(watch)
    try:
        words(torch.tensor([1])).sum().backward()
    finally:
        sys.setprofile(None)
    assert not risky
