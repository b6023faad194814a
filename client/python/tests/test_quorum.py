"""Rounds of whoever is there."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import threading
from concurrent.futures import ThreadPoolExecutor, wait

import numpy as np
import pytest
import torch
from conftest import Server
from test_training import together
from torch import nn

import tensorhold
from tensorhold import Optimizer, Quorum
from tensorhold._session import SessionCore
from tensorhold._waits import training_status, waits
from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module, pull_state_dict
from tensorhold.v1 import types_pb2

pytestmark = pytest.mark.long

SGD = Optimizer("sgd", {"lr": 1.0})
DAY = 86_400


def step(worker: tensorhold.Worker, x: float, y: float) -> list[float]:
    """Sends a gradient; how far the values that come back have moved from zero."""
    return list(-worker.step_and_pull({"w": np.array([x, y], np.float32)})["w"])


@pytest.mark.parametrize(
    ("merge", "moved"), [("mean", [0.8, 0.2]), ("direction", [0.970143, 0.242536])]
)
def test_a_round_merges_gradients_of_weights_four_and_one(client, name, merge, moved):
    quorum = Quorum(2, merge=merge)
    client.create_model(name, {"w": (2,)}, optimizer=SGD, quorum=quorum, straggler_timeout=DAY)
    with client.join(name) as a, client.join(name) as b, ThreadPoolExecutor() as threads:
        a.set_work(4, 4)
        b.set_work(4, 2)
        first = threads.submit(step, a, 1, 0)
        assert step(b, 0, 1) == first.result() == pytest.approx(moved, abs=1e-6)


def test_a_late_worker_goes_on_and_counts_in_the_next_round(client, name):
    model = client.create_model(name, {"w": (2,)}, optimizer=SGD, quorum=2, straggler_timeout=DAY)
    assert model.consistency == "quorum"
    with client.join(name) as a, client.join(name) as b, client.join(name) as late:
        client.pull(late.model)
        with ThreadPoolExecutor() as threads:
            assert list(threads.map(step, (a, b), (1, 1), (1, 1))) == [[1, 1], [1, 1]]
            assert step(late, 0, 1) == [1, 1]
            share = 2**-0.5 / (2 + 2**-0.5)
            for moved in threads.map(step, (a, b), (1, 1), (0, 0)):
                assert moved == pytest.approx([2 - share, 1 + share])


def test_diloco_weights_workers_by_their_samples_and_begins_with_the_stored_values(client, name):
    stored = nn.Linear(2, 1, bias=False)
    nn.init.zeros_(stored.weight)
    create_from_module(client, name, stored, optimizer=SGD, quorum=2, straggler_timeout=DAY)

    def train(worker: tensorhold.Worker, x: list[float], samples: int) -> None:
        net = nn.Linear(2, 1, bias=False)
        with worker:
            outer = DiLoCo(net, torch.optim.SGD(net.parameters(), lr=1), worker, every=2)
            assert not net.weight.any()
            for _ in range(5):  # the last one is sent when the worker is closed
                outer.zero_grad()
                net(torch.tensor(x)).backward()
                outer.step(samples=samples)

    workers = client.join(name), client.join(name)
    with ThreadPoolExecutor() as threads:
        list(threads.map(train, workers, ([1.0, 0], [0, 1.0]), (2, 1)))
    assert client.pull(name)["weight"][0] == pytest.approx([-5 * 0.8, -5 * 0.2])


def test_a_remote_optimizer_alone_makes_the_steps_of_torch_optim(client, name):
    ours, theirs = nn.Linear(4, 2), nn.Linear(4, 2)
    theirs.load_state_dict(ours.state_dict())
    local = torch.optim.Adam(theirs.parameters(), lr=0.01)
    create_from_module(client, name, ours, optimizer=Optimizer("adam", {"lr": 0.01}), quorum=3)
    with client.join(name) as worker:
        remote = RemoteOptimizer(ours, worker)
        for net, optimizer in [(ours, remote), (theirs, local)] * 5:
            optimizer.zero_grad()
            net(torch.ones(4)).square().sum().backward()
            optimizer.step()
        assert torch.allclose(
            remote.state[ours.bias]["exp_avg"], local.state[theirs.bias]["exp_avg"]
        )
    assert torch.allclose(ours.weight, theirs.weight, atol=1e-6)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"quorum": 0}, "size=0 allowed=from 1"),
        ({"quorum": Quorum(2, weighting="x")}, "allowed=throughput, samples, equal"),
        ({"quorum": 2, "consistency": "bsp", "workers": 2}, "value=BSP allowed=QUORUM"),
    ],
)
def test_a_wrong_quorum_is_refused(client, name, options, text):
    with pytest.raises(tensorhold.InvalidError, match=text):
        client.create_model(name, {"w": (2,)}, optimizer=SGD, **options)


def line() -> nn.Linear:
    """A weight that begins at zero."""
    net = nn.Linear(1, 1, bias=False)
    nn.init.zeros_(net.weight)
    return net


def diloco(net: nn.Module, worker: tensorhold.Worker, every: int) -> DiLoCo:
    return DiLoCo(net, torch.optim.SGD(net.parameters(), lr=1), worker, every)


def lower(outer: DiLoCo, by: float = 1) -> None:
    """An inner step that lowers every weight."""
    for one in outer.param_groups[0]["params"]:
        one.grad = torch.full_like(one, by)
    outer.step()


@pytest.mark.parametrize("withdrawn", [True, False])
@pytest.mark.parametrize("goes_on", [True, False])
def test_diloco_counts_an_interrupted_outer_step_once(
    client, name, goes_on, withdrawn, monkeypatch
):
    if not withdrawn:  # as if no server answered in time
        monkeypatch.setattr("tensorhold.session.WITHDRAW_SECONDS", 0)
    net = line()
    create_from_module(client, name, net, optimizer=SGD, quorum=2, straggler_timeout=DAY)
    with client.join(name) as worker:
        outer = diloco(net, worker, 1)

        async def interrupt_when_it_waits() -> None:
            while not waits(await training_status(worker.core.cluster, worker.model.id)):
                await asyncio.sleep(0.01)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

        with client.join(name):
            worker._loop.start(interrupt_when_it_waits())
            with pytest.raises(KeyboardInterrupt):
                lower(outer)
        while not client.pull(name)["weight"].any():  # the round closes without the other
            pass
        if goes_on:
            lower(outer)
        else:
            outer.sync()
        net.weight.detach().sub_(10)  # sent when the worker leaves
    assert client.pull(name)["weight"].item() == (-12 if goes_on else -11)


def test_diloco_that_was_left_out_of_a_step_goes_on_with_the_stored_values(client, name):
    nets = line(), line()
    options = {"consistency": "bsp", "workers": 2, "on_straggler": "proceed"}
    create_from_module(client, name, nets[0], optimizer=SGD, straggler_timeout=0.05, **options)
    with client.join(name) as a, client.join(name) as b:
        early, late = diloco(nets[0], a, 1), diloco(nets[1], b, 1)
        lower(early)
        with pytest.raises(tensorhold.StepError):
            lower(late, 5)
        assert nets[1].weight.item() == -1


def test_diloco_does_not_send_the_rounding_of_a_half_precision_module(client, name):
    net = line()
    create_from_module(client, name, net, optimizer=Optimizer("sgd", {"lr": 2**-4}), quorum=1)
    client.push(name, {"weight": np.array([[256]], np.float32)})
    with client.join(name) as worker:
        outer = diloco(net.bfloat16(), worker, 1)
        for _ in range(4):  # each is a sixteenth of what the module can tell apart
            lower(outer)
    assert client.pull(name)["weight"].item() == 256 - 4 / 16


def test_dilocos_of_two_parts_of_a_module_send_each_step_once(client, name):
    net = nn.Sequential(line(), line())
    create_from_module(client, name, net, optimizer=SGD, quorum=1)
    with client.join(name) as worker:
        diloco(net[0], worker, 2)  # the next one takes its place
        parts = diloco(net[0], worker, 2), diloco(net[1], worker, 2)
        for outer in parts * 3:
            lower(outer)
        client.versions(name).seal("v1")  # sends what the store does not train
    assert [one.item() for one in client.pull(name).values()] == [-3, -3]


def test_diloco_ends_the_failed_step_of_one_part_before_that_of_another(client, name):
    net = nn.Sequential(line(), line())
    options = {"consistency": "bsp", "workers": 2, "on_straggler": "fail"}
    create_from_module(client, name, net, optimizer=SGD, straggler_timeout=0.05, **options)
    with client.join(name) as worker:
        first, second = diloco(net[0], worker, 1), diloco(net[1], worker, 1)
        with pytest.raises(tensorhold.StepError):
            lower(first)
        client.join(name).close()
        net[1].weight.detach().sub_(1)
        while worker.last_step < 2:
            with contextlib.suppress(tensorhold.StepError):  # until the other rank counts as gone
                second.sync()
        first.sync()
    assert [one.item() for one in client.pull(name).values()] == [-1, -1]


@pytest.mark.parametrize(
    "options",
    [
        {"quorum": Quorum(1, drop_late=True)},
        {"staleness_aware_rate": True},
        {"delay_compensation": 1.0, "delay_steps": 2},
    ],
    ids=lambda options: next(iter(options)),
)
def test_the_step_after_a_loaded_state_is_not_late(client, name, options):
    ours, theirs = line(), line()
    local = torch.optim.Adam(theirs.parameters(), lr=0.1)
    theirs.weight.grad = torch.ones(1, 1)
    local.step()
    adam = Optimizer("adam", {"lr": 0.1})
    create_from_module(client, name, ours, optimizer=adam, **options)
    with client.join(name) as worker:
        remote = RemoteOptimizer(ours, worker)
        ours.load_state_dict(theirs.state_dict())
        remote.load_state_dict(local.state_dict())
        ours.weight.grad = torch.ones(1, 1)
        remote.step()
    assert ours.weight.item() == pytest.approx(-0.2)


def test_buffers_are_those_of_the_lowest_live_rank(client, name):
    net = line()
    net.register_buffer("seen", torch.zeros(1))
    create_from_module(client, name, net, optimizer=SGD, quorum=1)
    with client.join(name) as lower_rank, client.join(name) as worker:
        outer = diloco(net, worker, 1)
        net.seen += 1
        lower(outer)
        assert pull_state_dict(client, name)["seen"].item() == 0
        lower_rank.close()
    assert client.pull(name)["seen"].item() == 1


def test_a_plain_gradient_after_diloco_has_its_own_weight(client, name):
    net = line()
    create_from_module(client, name, net, optimizer=SGD, quorum=2, straggler_timeout=DAY)
    with client.join(name) as a, ThreadPoolExecutor() as threads:
        diloco(net, a, 1).step(samples=3)
        with client.join(name) as b:
            first = threads.submit(a.step, {"weight": np.ones((1, 1), np.float32)})
            b.step({"weight": np.zeros((1, 1), np.float32)})
            first.result()
    assert client.pull(name)["weight"].item() == -0.5


def test_values_that_were_pulled_into_the_module_are_not_late(client, name):
    net = line()
    create_from_module(client, name, net, optimizer=SGD, quorum=Quorum(1, drop_late=True))
    with client.join(name) as worker, client.join(name) as other:
        remote = RemoteOptimizer(net, worker)
        other.step({"weight": np.ones((1, 1), np.float32)})
        pull_state_dict(client, name, into=net)
        net.weight.grad = torch.ones(1, 1)
        remote.step()
    assert net.weight.item() == -2


def test_diloco_is_not_late_after_a_pull_into_its_module(client, name):
    net = line()
    create_from_module(client, name, net, optimizer=SGD, quorum=Quorum(1, drop_late=True))
    with client.join(name) as worker, client.join(name) as other:
        outer = diloco(net, worker, 1)
        other.step({"weight": np.ones((1, 1), np.float32)})
        pull_state_dict(client, name, into=net)
        lower(outer)
    assert net.weight.item() == -2


def test_inner_steps_that_a_pull_has_undone_have_no_weight(client, name):
    net = line()
    create_from_module(client, name, net, optimizer=SGD, quorum=2, straggler_timeout=DAY)
    with client.join(name) as worker, client.join(name) as other, ThreadPoolExecutor() as threads:
        outer = diloco(net, worker, 2)
        lower(outer)
        pull_state_dict(client, name, into=net)
        first = threads.submit(other.step, {"weight": np.zeros((1, 1), np.float32)})
        lower(outer)
        first.result()
    assert net.weight.item() == -0.5


def test_workers_that_join_with_one_handle_have_their_own_pulls(client, name):
    model = client.create_model(name, {"w": (2,)}, optimizer=SGD, quorum=Quorum(1, drop_late=True))
    with client.join(model) as early, client.join(model) as late:
        client.pull(late.model)
        step(early, 1, 0)
        assert step(late, 0, 1) == [1, 0]


def test_a_plan_of_another_handles_parameters_has_the_pulls_of_its_worker(client, name):
    model = client.create_model(name, {"w": (2,)}, optimizer=SGD, quorum=Quorum(1, drop_late=True))
    client.pull(model)
    values = {"w": np.zeros(2, np.float32)}
    with client.join(name) as worker:
        plan = worker.plan([[model["w"]]])
        for _ in range(3):
            worker.finish(worker.begin(plan, values), {"w": np.ones(2, np.float32)})
    assert list(values["w"]) == [-3, -3]


@pytest.mark.filterwarnings("ignore:a state is loaded")
@pytest.mark.parametrize("loaded", [False, True])
def test_a_stored_state_keeps_the_steps_made_meanwhile(client, name, loaded, monkeypatch):
    net = line()
    adam = Optimizer("adam", {"lr": 1.0, "beta1": 0, "beta2": 0})
    create_from_module(client, name, net, optimizer=adam, quorum=1)
    ones = {"weight": np.ones((1, 1), np.float32)}
    send = SessionCore.send
    with client.join(name) as worker, client.join(name) as other:

        async def restore_after_a_step(session, model, pushes, **options):
            if any(one.header.operation == types_pb2.RESTORE for one in pushes):
                await other.core.step(ones, None)
            return await send(session, model, pushes, **options)

        other.step(ones)
        remote = RemoteOptimizer(net, worker)
        monkeypatch.setattr(SessionCore, "send", restore_after_a_step)
        if loaded:
            state = remote.state_dict()
            state["state"][0].update(step=torch.tensor(9.0), exp_avg=torch.full((1, 1), 7.0))
            remote.load_state_dict(state)
        else:
            remote.state[net.weight]["exp_avg"].fill_(7)
        stored = remote.state_dict()["state"][0]
    assert client.pull(name)["weight"].item() == pytest.approx(-2)
    assert (stored["exp_avg"].item(), stored["step"].item()) == (7, 9 if loaded else 2)


def test_a_changed_momentum_keeps_the_open_round(client, name):
    net = line()
    sgd = Optimizer("sgd", {"lr": 1.0, "momentum": 0.5})
    create_from_module(client, name, net, optimizer=sgd, quorum=2, straggler_timeout=DAY)
    with client.join(name) as worker, ThreadPoolExecutor() as threads:
        remote = RemoteOptimizer(net, worker)
        for _ in range(2):
            net.weight.grad = torch.zeros(1, 1)
            remote.step()
        with client.join(name) as other:
            waiting = threads.submit(other.step_and_pull, {"weight": np.full((1, 1), 2, "f4")})
            while not waits(worker._loop.run(training_status(client.core.cluster, other.model.id))):
                pass
            remote.state[net.weight]["momentum_buffer"].fill_(4)
            net.weight.grad = torch.zeros(1, 1)
            remote.step()
            assert net.weight.item() == waiting.result()["weight"].item() == -3


@pytest.mark.parametrize("other", [{"drop_late": True}, {"merge": "direction"}])
def test_an_existing_model_with_other_rounds_is_another_one(client, name, other):
    for _ in range(2):
        client.create_model(name, {"w": (2,)}, optimizer=SGD, quorum=2, exist_ok=True)
    with pytest.raises(tensorhold.ExistsError, match=next(iter(other))):
        client.create_model(
            name, {"w": (2,)}, optimizer=SGD, quorum=Quorum(2, **other), exist_ok=True
        )


def test_an_existing_model_keeps_its_grace_with_a_warning(client, name):
    create_from_module(client, name, line(), optimizer=SGD, quorum=Quorum(2, grace=1))
    options = {"optimizer": SGD, "quorum": Quorum(2, grace=5), "exist_ok": True}
    with pytest.warns(UserWarning, match="grace=1.0, and keeps it: value=5.0"):
        client.create_model(name, {"weight": (1, 1)}, **options)
    with pytest.warns(UserWarning, match="grace=1.0, and keeps it: value=5.0"):
        create_from_module(client, name, line(), **options)


@pytest.mark.parametrize(
    ("has", "text"),
    [
        ({"consistency": "bsp", "workers": 2}, "value=quorum existing=bsp"),
        ({"quorum": 3}, "quorum: value=2 existing=3"),
        ({"quorum": Quorum(2, drop_late=True)}, "drop_late"),
    ],
)
def test_an_existing_model_of_a_module_must_have_the_quorum(client, name, has, text):
    for _ in range(2):
        create_from_module(client, name, line(), optimizer=SGD, exist_ok=True, **has)
    with pytest.raises(tensorhold.ExistsError, match=text):
        create_from_module(client, name, line(), optimizer=SGD, quorum=2, exist_ok=True)


@pytest.mark.parametrize("remote", [False, True])
def test_diloco_of_tensors_without_a_module_ends_when_another_trains_them(client, name, remote):
    client.create_model(name, {"w": (1,)}, optimizer=SGD, quorum=1)
    pairs = [("w", torch.zeros(1, requires_grad=True))]
    inner = torch.optim.SGD([pairs[0][1]], lr=1)
    with client.join(name) as worker:
        first = DiLoCo(pairs, inner, worker, 2)
        lower(first)
        second = RemoteOptimizer(pairs, worker) if remote else DiLoCo(pairs, inner, worker, 2)
        lower(second, 10)
    assert client.pull(name)["w"].item() == -11


def test_dilocos_of_separate_modules_keep_the_buffers_of_all(client, name):
    first, second = (nn.ModuleDict({key: line()}) for key in "ab")
    first.register_buffer("seen", torch.zeros(1))
    shapes = {"a.weight": (1, 1), "b.weight": (1, 1), "seen": (1,)}
    client.create_model(name, shapes, optimizer=SGD, quorum=1)
    with client.join(name) as worker:
        diloco(first, worker, 2)
        diloco(second, worker, 2)
        first.seen += 1
    assert client.pull(name)["seen"].item() == 1


@pytest.mark.filterwarnings("ignore:a state is loaded")
def test_a_round_closes_whose_number_a_loaded_state_has_changed(client, name):
    net = line()
    adam = Optimizer("adam", {"lr": 1.0, "beta1": 0, "beta2": 0})
    create_from_module(client, name, net, optimizer=adam, quorum=2, straggler_timeout=DAY)
    with client.join(name) as worker, client.join(name) as other, ThreadPoolExecutor() as threads:
        remote = RemoteOptimizer(net, worker)
        waiting = threads.submit(other.step_and_pull, {"weight": np.ones((1, 1), np.float32)})
        while not waits(worker._loop.run(training_status(client.core.cluster, other.model.id))):
            pass
        state = remote.state_dict()
        state["state"][0]["step"] = torch.tensor(9.0)
        remote.load_state_dict(state)
        worker.close()
        assert waiting.result()["weight"].item() == pytest.approx(-1)


@pytest.mark.parametrize("drop_late", [False, True])
def test_a_worker_that_is_late_for_some_blocks_gets_back_in_step(client, name, drop_late):
    ones = dict.fromkeys("uv", np.ones(2, np.float32))
    quorum = Quorum(2, grace=DAY, drop_late=drop_late)
    client.create_model(name, dict.fromkeys(ones, (2,)), optimizer=SGD, quorum=quorum)
    with ThreadPoolExecutor() as threads, contextlib.ExitStack() as joined:
        torn, *others = (joined.enter_context(client.join(name)) for _ in range(3))
        client.pull(torn.model, ["u"])
        list(threads.map(lambda one: one.step(ones), [torn, *others]))
        client.pull(torn.model, ["v"])
        made = threads.submit(torn.step_and_pull, ones)
        while not waits(torn._loop.run(training_status(client.core.cluster, torn.model.id))):
            pass
        steps = [threads.submit(one.step, ones) for one in others]
        values = made.result()
        torn.close()
        assert [one.exception() for one in steps] == [None, None]
    assert [list(values[key]) for key in ones] == [[-2, -2], [-2, -2]]


@pytest.mark.parametrize(("workers", "size"), [(0, 2), (1, 1), (3, 2)])
def test_a_fork_has_a_quorum_of_at_most_its_workers(client, name, workers, size):
    client.create_model(name, {"w": (2,)}, optimizer=SGD, quorum=2)
    versions = client.versions(name)
    versions.seal("v")
    assert versions.fork("v", f"{name}-fork", workers).spec.quorum.size == size


@pytest.mark.parametrize("former", [1, 2])
def test_a_rank_without_gradient_does_not_count_in_the_next_job(client, name, former):
    quorum = Quorum(2, drop_late=True)
    client.create_model(name, {"w": (2,)}, optimizer=SGD, quorum=quorum, straggler_timeout=DAY)
    with client.join(name, former) as worker:
        worker.step({"w": None})
    with client.join(name, 0) as a, client.join(name, 1) as b, ThreadPoolExecutor() as threads:
        client.pull(b.model)
        b.step({})
        first = threads.submit(step, a, 1, 1)
        assert not wait([first], 0.5).done
        assert step(b, 3, 3) == first.result() == [2, 2]


def test_a_round_has_the_rate_of_its_gradient_that_is_logged_with_a_late_one(client, name):
    ones = {f"t{i}": np.ones(100_000, "f4") for i in range(24)}
    zeros = {key: 0 * one for key, one in ones.items()}
    client.create_model(name, zeros, optimizer=Optimizer("sgd", {"lr": 1}), quorum=2)
    with client.join(name, 0) as late, client.join(name, 1) as timely:
        client.pull(late.model)
        together(lambda rank: (late, timely)[rank].step(ones), 2)
        for _ in range(20):
            client.push(name, zeros)
            client.pull(timely.model)
            together(lambda r: (late, timely)[r].step(ones, hyper={"": {"lr": 1 + r}}), 2)
            assert {round(float(one[0]), 3) for one in client.pull(name).values()} == {-2}


def test_a_round_of_many_messages_in_opposite_orders_is_averaged(name):
    server = Server("--shards=1").start()
    names = [f"t{i}" for i in range(2100)]  # twice what a stream has in flight
    try:
        with tensorhold.connect(server.address) as client:
            shapes = dict.fromkeys(names, (2,))
            client.create_model(name, shapes, optimizer=SGD, quorum=2, straggler_timeout=DAY)
            with client.join(name, 0) as first, client.join(name, 1) as second:

                def send(rank):
                    worker, order = (second, names[::-1]) if rank else (first, names)
                    begun = worker.begin(worker.plan([[worker.model[one]] for one in order]))
                    ones = np.ones(2, np.float32)
                    worker.complete(begun, {i: {one: ones} for i, one in enumerate(order)})

                together(send, 2)
            assert (np.stack(list(client.pull(name).values())) == -1).all()
    finally:
        server.stop()
