"""Training beside what else a program has: threads, exit handlers, wrappers, changing layers."""

from __future__ import annotations

import copy
import os
import subprocess
import sys
import threading
import time
import warnings

import pytest
import torch
from accelerate import Accelerator
from accelerate.state import AcceleratorState, GradientState
from torch import nn

import tensorhold
from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long


def joined(client, name, net, optimizer="sgd"):
    create_from_module(client, name, net, optimizer=optimizer, consistency="bsp", workers=1)
    return client.join(name, 0, 1)


def step(net, optimizer):
    optimizer.zero_grad()
    net(torch.randn(4, 2)).square().mean().backward()
    optimizer.step()


def test_the_search_for_a_module_spares_tuples_that_other_threads_build(client, name):
    stop, failures = threading.Event(), []

    def prefetch():
        while not stop.is_set():
            try:
                tuple(stop.wait(0) or os.sched_yield() for _ in range(3))
            except SystemError as failure:
                failures.append(failure)

    thread = threading.Thread(target=prefetch)
    with joined(client, name, nn.Linear(2, 2)) as worker:
        thread.start()
        try:
            for _ in range(10):
                RemoteOptimizer(nn.Linear(2, 2), worker)
        finally:
            stop.set()
            thread.join()
    assert not failures


def test_an_infinite_buffer_is_told_and_keeps_no_others_out(server, client, name):
    net = nn.BatchNorm1d(2)
    net.register_buffer("best", torch.zeros(1))
    with joined(client, name, net) as worker, tensorhold.connect(server.address) as other:
        optimizer = RemoteOptimizer(net, worker)
        net.best.fill_(torch.inf)
        ends = time.monotonic() + 30
        with warnings.catch_warnings(record=True) as told:
            warnings.simplefilter("always", UserWarning)
            while not any("best" in str(one.message) for one in told):
                assert time.monotonic() < ends
                step(net, optimizer)
        assert other.pull(name)["num_batches_tracked"] > 0
        net.best.fill_(1)
    assert client.pull(name)["best"] == 1


@pytest.mark.parametrize("place", [0, 1])
def test_renumbered_layers_overwrite_no_frozen_ones(client, name, place):
    net = nn.Sequential(*(nn.Linear(2, 2).requires_grad_(i == 0) for i in range(3)))
    worker = joined(client, name, net)
    step(net, RemoteOptimizer(net, worker))
    before = {key: one.tolist() for key, one in net.state_dict().items()}
    net.insert(place, nn.Dropout())
    with pytest.warns(UserWarning, match="now|no longer") as told:
        worker.close()
    assert {key: one.tolist() for key, one in client.pull(name).items()} == before
    assert any("1.weight is called 2.weight" in str(one.message) for one in told)


def test_frozen_layers_that_swap_their_places_are_stored(client, name):
    net = nn.Sequential(*(nn.Linear(2, 2).requires_grad_(i == 0) for i in range(3)))
    with joined(client, name, net) as worker:
        step(net, RemoteOptimizer(net, worker))
        net[1], net[2] = net[2], net[1]
    assert client.pull(name)["1.weight"].tolist() == net[1].weight.tolist()


@pytest.fixture
def accelerator():
    AcceleratorState._reset_state(True)
    yield Accelerator(cpu=True, gradient_accumulation_steps=4)
    AcceleratorState._reset_state(True)
    GradientState._reset_state()


def accumulate(accelerator, net, optimizer):
    for batch in torch.linspace(0, 1, 32).view(16, 2):
        with accelerator.accumulate(net):
            accelerator.backward(net(batch).square().mean())
            optimizer.step()
            optimizer.zero_grad()


def test_accumulated_batches_are_one_inner_step(client, name, accelerator):
    net = nn.Linear(2, 2)
    twin = copy.deepcopy(net)
    accumulate(accelerator, twin, accelerator.prepare(torch.optim.SGD(twin.parameters(), 0.1)))
    inner = torch.optim.SGD(net.parameters(), 0.1)
    with joined(client, name, net, tensorhold.Optimizer("sgd", {"lr": 1})) as worker:
        outer = DiLoCo(net, accelerator.prepare(inner), worker, 2)
        accumulate(accelerator, net, outer)
        assert (outer.inner_steps, outer.outer_steps) == (4, 2)
        torch.testing.assert_close(net.weight, twin.weight)
        with pytest.warns(UserWarning, match="prepared inner optimizer"):
            accumulate(accelerator, net, accelerator.prepare(DiLoCo(net, inner, worker, 2)))


@pytest.mark.parametrize("prepared", ["inner", "outer", "unused", "by hand"])
def test_gradients_that_accelerate_leaves_scaled_are_warned_of(client, name, accelerator, prepared):
    accelerator.scaler = scaler = torch.amp.GradScaler("cpu")  # what fp16 makes on a GPU
    net = counter(client, name, consistency="bsp", workers=1)
    inner = torch.optim.SGD(net.parameters(), 1)
    wrapper = None if prepared in ("outer", "by hand") else accelerator.prepare(inner)
    with client.join(name, 0, 1) as worker, warnings.catch_warnings(record=True) as told:
        warnings.simplefilter("always")
        outer = accelerator.prepare(
            DiLoCo(net, wrapper if prepared == "inner" else inner, worker, 1)
        )
        accelerator.backward(-4 * net.weight.sum())
        scaler.step(outer) if prepared == "by hand" else outer.step()
    warned = any("nothing unscales" in str(one.message) for one in told)
    assert (warned, net.weight.item()) == (
        (True, 65536) if prepared in ("outer", "unused") else (False, 1)
    )


def test_moving_in_tells_what_steps_would_do_otherwise(client, name):
    net = nn.Linear(2, 2)
    local = torch.optim.SGD([{"params": net.parameters(), "l1": 0.1}])
    local.register_step_post_hook(lambda *_: None)
    with pytest.warns(UserWarning, match="L1 penalty|step hooks") as told:
        create_from_module(client, name, net, optimizer=local)
    assert len(told) == 2


def trainer(kind, net, worker):
    inner = torch.optim.SGD(net.parameters(), 1)
    return DiLoCo(net, inner, worker, 1) if kind == "diloco" else RemoteOptimizer(net, worker)


def counter(client, name, **options):
    """A module whose one weight `count` raises by 1."""
    net = nn.Linear(1, 1, bias=False)
    nn.init.zeros_(net.weight)
    sgd = tensorhold.Optimizer("sgd", {"lr": 1})
    create_from_module(client, name, net, optimizer=sgd, **options)
    return net


def count(net, optimizer):
    net.weight.grad = -torch.ones(1, 1)
    optimizer.step()


@pytest.mark.parametrize(("kind", "options"), [("remote", {}), ("diloco", {"quorum": 1})])
def test_a_forgotten_worker_sends_no_steps_of_its_successor(client, name, kind, options):
    net = counter(client, name, **options)
    with client.join(name) as forgotten, client.join(name) as worker:
        count(net, trainer(kind, net, forgotten))
        count(net, trainer(kind, net, worker))
        client.push(name, {"weight": torch.ones(1, 1).numpy()}, "add")
    assert client.pull(name)["weight"] == 3


def test_rank_0_sends_edits_but_no_steps_of_a_worker_that_it_takes_turns_with(client, name):
    net = counter(client, name)
    with client.join(name, 0) as first, client.join(name, 1) as second:
        for optimizer in RemoteOptimizer(net, first), RemoteOptimizer(net, second):
            count(net, optimizer)
        client.push(name, {"weight": torch.ones(1, 1).numpy()}, "add")
        client.versions(name).seal("v")
        nn.init.constant_(net.weight, 9)
    assert (client.pull(name, version="v")["weight"], client.pull(name)["weight"]) == (3, 9)


@pytest.mark.parametrize("first", ["remote", "diloco"])
@pytest.mark.parametrize("second", ["remote", "diloco"])
def test_a_module_of_a_model_that_was_set_aside_is_warned_of(client, name, first, second):
    net = counter(client, name, consistency="bsp", workers=1)
    client.versions(name).seal("v")
    with client.join(name, 0, 1) as former:
        count(net, trainer(first, net, former))
        client.roll_back(name, "v", aside=f"{name}-aside")
        with client.join(name, 0, 1) as worker, pytest.warns(UserWarning, match="an open worker"):
            trainer(second, net, worker)


def test_a_module_of_which_two_models_train_different_parts_is_warned_of(client, name):
    def made():
        return nn.ModuleList([nn.Linear(2, 2), nn.Linear(2, 2)])

    net = made()
    with joined(client, name, net) as first, joined(client, f"{name}-2", made()) as second:
        step(net[0], RemoteOptimizer(net[0].parameters(), first))
        with pytest.warns(UserWarning, match=f'open worker of model "{name}" keeps 0'):
            RemoteOptimizer(net[1].parameters(), second)


def test_tensors_that_have_the_models_values_are_not_written(client, name):
    net = nn.Linear(1, 1)
    net.register_buffer("same", torch.zeros(1).expand(4))
    create_from_module(client, name, net, optimizer="sgd", staleness_aware_rate=True)
    with client.join(name) as worker:
        RemoteOptimizer(net, worker)
        assert net.same._version == 0


def test_set_values_that_replace_steps_of_others_are_logged(client, name, caplog):
    net = counter(client, name)
    with client.join(name, 0) as worker:
        optimizer = RemoteOptimizer(net, worker)
        for others in 0, 1:
            client.push(name, {"weight": others * torch.ones(1, 1).numpy()}, "add")
            nn.init.constant_(net.weight, 9)
            count(net, optimizer)
            assert caplog.text.count("replace steps") == others
        with pytest.warns(UserWarning, match="shared memory"):
            RemoteOptimizer(net.share_memory(), worker)


@pytest.mark.parametrize(
    ("other", "told"),
    [
        ({"codec": "f32"}, "codec of weight=bf16"),
        ({"durability": "logged"}, "durability=checkpointed"),
        (
            {
                "optimizer": tensorhold.Optimizer(
                    "sgd", schedule="cosine", schedule_hyper={"period": 9}
                )
            },
            "schedule=constant",
        ),
    ],
    ids=["codec", "durability", "schedule"],
)
def test_an_existing_model_tells_how_it_differs(client, name, other, told):
    net = counter(client, name, codec="bf16", durability="checkpointed")
    with pytest.warns(UserWarning, match=told):
        create_from_module(client, name, net, exist_ok=True, **{"optimizer": "sgd"} | other)


def test_tensors_can_be_swapped_and_freed(client, name):
    net = nn.BatchNorm1d(2)
    worker = joined(client, name, net)
    step(net, RemoteOptimizer(net, worker))
    torch.utils.swap_tensors(net.running_var, torch.full((2,), 7.0))
    net.running_mean = net.running_mean.to("meta")
    with pytest.warns(UserWarning, match="running_mean is sparse or on the meta"):
        worker.close()
    assert client.pull(name)["running_var"].tolist() == [7, 7]


CHILD = """
import atexit, multiprocessing, sys, threading
atexit.register(lambda: client.close())  # runs after the library's own handler
import numpy, tensorhold

def train(worker):
    threading.main_thread().join()
    worker.step({"w": numpy.ones(1, "f4")})

def child():
    threading.Thread(target=train, args=[client.join(sys.argv[2], 0, 1)]).start()

client = tensorhold.connect(sys.argv[1])
process = multiprocessing.get_context("fork").Process(target=child)
process.start()
process.join()
"""


def test_threads_and_exit_handlers_outlive_the_main_function(server, client, name):
    sgd = tensorhold.Optimizer("sgd", {"lr": 1})
    client.create_model(name, {"w": (1,)}, optimizer=sgd, consistency="bsp", workers=1)
    done = subprocess.run(
        [sys.executable, "-c", CHILD, server.address, name],
        env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
        capture_output=True, text=True, timeout=120, check=True,
    )  # fmt: skip
    assert "Traceback" not in done.stderr
    assert client.pull(name)["w"] == -1


LEFT_OPEN = """
import atexit, sys, threading
threads = []
atexit.register(lambda: [one.join() for one in threads])  # runs after the library's own handler
import tensorhold

def watch():
    with tensorhold.connect(sys.argv[1]) as client:
        for _ in client.versions(sys.argv[2]).watch(latest=True):
            watching.set()

def batches():
    with tensorhold.connect(sys.argv[1]) as client, client.join(sys.argv[2], 0, 1):
        with client.session():
            yield

if sys.argv[3] == "daemon":
    watching = threading.Event()
    threads.append(threading.Thread(target=watch, daemon=True))
    threads[0].start()
    watching.wait()
else:
    next(generator := batches())
"""


@pytest.mark.parametrize("what", ["daemon", "generator"])
def test_a_clean_exit_is_silent_about_what_is_left_open(server, client, name, what):
    client.create_model(name, {"w": (1,)}, optimizer="sgd", consistency="bsp", workers=1)
    client.versions(name).seal("first")
    done = subprocess.run(
        [sys.executable, "-c", LEFT_OPEN, server.address, name, what],
        env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
        capture_output=True, text=True, timeout=120, check=True,
    )  # fmt: skip
    assert done.stderr == ""
