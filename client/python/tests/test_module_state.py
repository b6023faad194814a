"""What a module has besides trained parameters, and what the optimizer has, in the store."""

from __future__ import annotations

import copy
import gc
import time

import pytest
import torch
from torch import nn

import tensorhold
from tensorhold import Optimizer
from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module, follow, pull_state_dict


class Net(nn.Module):
    """With a BatchNorm, a buffer that is replaced, a frozen average of weights, and a scratch."""

    def __init__(self, seed: int = 0) -> None:
        super().__init__()
        torch.manual_seed(seed)
        self.norm, self.linear = nn.BatchNorm1d(8), nn.Linear(8, 2)
        self.average = nn.Linear(8, 2).requires_grad_(False)
        self.register_buffer("seen", torch.zeros(1, dtype=torch.int64))
        self.register_buffer("scratch", torch.zeros(3), persistent=False)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        if self.training:
            self.seen = self.seen + len(x)
            self.average.weight.data.lerp_(self.linear.weight.detach(), 0.1)
        return self.linear(self.norm(x))


def train(net: nn.Module, optimizer: torch.optim.Optimizer, steps: range) -> None:
    net.train()
    for step in steps:
        x = torch.randn(32, 8, generator=torch.Generator().manual_seed(step)) * 5 + 20
        optimizer.zero_grad()
        nn.functional.cross_entropy(net(x), (x[:, 0] > 20).long()).backward()
        optimizer.step()


def same(one: nn.Module, other: nn.Module) -> bool:
    pairs = zip(one.state_dict().items(), other.state_dict().items(), strict=True)
    return all(name == key and a.equal(b) for (name, a), (key, b) in pairs)


@pytest.mark.parametrize("form", ["module", "named_parameters"])
def test_trained_buffers_are_in_the_store(client, name, form):
    net = Net()
    model = create_from_module(client, name, net, optimizer="adam", consistency="bsp", workers=1)
    assert "scratch" not in model
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net if form == "module" else net.named_parameters(), worker)
        train(net, optimizer, range(5))
        client.versions(name).seal("five")
        five = pull_state_dict(client, name)
        assert five["norm.num_batches_tracked"] == 5
        train(net, optimizer, range(5, 8))
    assert net.seen == 8 * 32
    stored = Net(1)
    pull_state_dict(client, name, stored)
    assert same(stored, net)
    sealed = client.pull(name, version="five")
    assert {key: one.tolist() for key, one in sealed.items()} == {
        key: one.tolist() for key, one in five.items()
    }


@pytest.mark.long
def test_a_buffer_that_grows_does_not_keep_others_out(client, name):
    net = Net()
    net.register_buffer("losses", torch.zeros(1))
    model = create_from_module(client, name, net, optimizer="adam", consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        train(net, optimizer, range(2))
        net.losses = torch.zeros(2)
        with pytest.warns(UserWarning, match=r"losses has the shape \[2\] now"):
            client.versions(name).seal("two")
        train(net, optimizer, range(2, 4))
    assert client.pull(name, version="two")["norm.num_batches_tracked"] == 2
    stored = pull_state_dict(client, model)
    assert stored["norm.num_batches_tracked"] == 4
    assert torch.equal(stored["norm.running_mean"], net.norm.running_mean)


def test_buffers_are_sent_during_training(server, client, name):
    """So that other processes see them, which can't ask this one for them."""
    net = Net()
    create_from_module(client, name, net, optimizer="adam", consistency="asp")
    with client.join(name, 0) as worker, tensorhold.connect(server.address) as other:
        optimizer = RemoteOptimizer(net, worker)
        ends = time.monotonic() + 60
        while not pull_state_dict(other, name)["seen"] and time.monotonic() < ends:
            train(net, optimizer, range(1))
        seen = pull_state_dict(other, name)["seen"]
        assert 0 < seen <= net.seen


def test_a_module_follows_a_model(client, name):
    net, follower = Net(), Net(1).bfloat16()
    create_from_module(client, name, net, optimizer="adam", consistency="asp")
    versions = follow(client, name, follower)
    with client.join(name, 0) as worker:
        optimizer = RemoteOptimizer(net, worker)
        for step in range(3):
            train(net, optimizer, range(step, step + 1))
            client.versions(name).seal(f"step-{step}")
            assert next(versions).name == f"step-{step}"
            assert same(follower, copy.deepcopy(net).bfloat16())


def test_a_worker_that_joins_has_the_models_state(client, name):
    net, late = Net(), Net(1)
    create_from_module(client, name, net, optimizer="adam", consistency="asp")
    with client.join(name, 0) as worker:
        train(net, RemoteOptimizer(net, worker), range(5))
    with client.join(name, 0) as worker:
        RemoteOptimizer(late, worker)
    assert same(late, net)


def test_the_buffers_of_rank_0_count(client, name):
    nets = [Net(0), Net(1)]
    create_from_module(client, name, nets[0], optimizer="sgd", consistency="asp")
    with client.join(name, 0) as first, client.join(name, 1) as second:
        optimizers = [RemoteOptimizer(nets[0], first), RemoteOptimizer(nets[1], second)]
        train(nets[0], optimizers[0], range(3))
        train(nets[1], optimizers[1], range(3, 10))
    stored = pull_state_dict(client, name)
    assert stored["norm.num_batches_tracked"] == 3
    assert stored["norm.running_mean"].equal(nets[0].norm.running_mean)


@pytest.mark.long
def test_a_worker_that_lost_its_rank_leaves_the_buffers_of_the_next(client, name):
    net, again = Net(), Net()
    create_from_module(client, name, net, optimizer="sgd", consistency="asp")
    old = client.join(name, 0)
    train(net, RemoteOptimizer(net, old), range(2))
    with client.join(name, 0) as worker:
        train(again, RemoteOptimizer(again, worker), range(2, 6))
        net(torch.randn(4, 8))
        old.close()
    assert pull_state_dict(client, name)["seen"] == again.seen


RULES = {
    "sgd": (torch.optim.SGD, {"lr": 0.05, "momentum": 0.9}),
    "adam": (torch.optim.Adam, {"lr": 1e-3, "amsgrad": True}),
    "adamw": (torch.optim.AdamW, {"lr": 1e-3, "weight_decay": 0.1}),
    "adagrad": (torch.optim.Adagrad, {"lr": 0.01}),
    "rmsprop": (torch.optim.RMSprop, {"lr": 1e-3, "momentum": 0.9, "centered": True}),
    "adadelta": (torch.optim.Adadelta, {"lr": 0.5}),
}


@pytest.mark.parametrize("kind", RULES)
@pytest.mark.long
def test_a_job_moves_into_the_store_and_out_of_it(client, name, kind):
    rule, hyper = RULES[kind]
    whole, moved = Net(), Net()
    train(whole, rule(whole.parameters(), **hyper), range(15))
    local = rule(moved.parameters(), **hyper)
    train(moved, local, range(5))
    loads = kind in ("sgd", "adamw", "adadelta")  # others' state comes with the optimizer
    optimizer = Optimizer(kind, hyper) if loads else local
    create_from_module(client, name, moved, optimizer=optimizer, consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(moved, worker)
        if loads:
            remote.load_state_dict(local.state_dict())
        train(moved, remote, range(5, 10))
        state = remote.state_dict()
    local = rule(moved.parameters(), **hyper)
    local.load_state_dict(state)
    train(moved, local, range(10, 15))
    for one, other in zip(whole.parameters(), moved.parameters(), strict=True):
        torch.testing.assert_close(one, other, rtol=0, atol=1e-6)


def test_towers_of_equal_shapes_keep_their_own_state(client, name):
    """The second one has the optimizer's first group, and the program gives no groups.

    The other group begins with a frozen layer.
    """
    net = nn.ModuleDict({key: nn.Linear(4, 4) for key in ("user", "item", "frozen")})
    net["frozen"].requires_grad_(False)

    def optimizer(net: nn.ModuleDict) -> torch.optim.Optimizer:
        towers = [
            {"params": net["item"].parameters(), "lr": 0.5},
            {"params": [*net["frozen"].parameters(), *net["user"].parameters()]},
        ]
        return torch.optim.SGD(towers, lr=0.1, momentum=0.9)

    def step(net: nn.ModuleDict, made: torch.optim.Optimizer) -> None:
        (3 * net["user"](torch.ones(1, 4)) - net["item"](torch.ones(1, 4))).sum().backward()
        made.step()
        made.zero_grad()

    local = optimizer(net)
    step(net, local)
    create_from_module(client, name, net, optimizer=local, consistency="bsp", workers=1)
    right, state = copy.deepcopy(net), local.state_dict()
    local = optimizer(right)
    local.load_state_dict(state)

    def step_both() -> None:
        step(net, remote)
        step(right, local)
        for one, other in zip(right.parameters(), net.parameters(), strict=True):
            torch.testing.assert_close(one, other, rtol=0, atol=1e-6)

    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net.parameters(), worker)
        remote.load_state_dict(state)
        step_both()
        local.load_state_dict(remote.state_dict())
        step_both()


@pytest.mark.long
def test_modules_with_an_optimizer_each_keep_their_state(client, name):
    """A generator and a discriminator, which no module has together."""
    nets = {
        "g": nn.Sequential(nn.Linear(4, 4), nn.BatchNorm1d(4)),
        "d": nn.Sequential(nn.BatchNorm1d(4), nn.Linear(4, 1)),
    }
    create_from_module(
        client, name, nn.ModuleDict(nets), optimizer="sgd", consistency="bsp", workers=1
    )
    gc.collect()
    with client.join(name, 0, 1) as worker:
        optimizers = [RemoteOptimizer(net.parameters(), worker) for net in nets.values()]
        for optimizer in optimizers * 2:
            nets["d"](nets["g"](torch.randn(8, 4))).sum().backward()
            optimizer.step()
    stored = pull_state_dict(client, name)
    for key, one in nn.ModuleDict(nets).state_dict().items():
        assert torch.equal(stored[key], one), key


def test_a_job_goes_on_from_its_files(client, name):
    """Module and optimizer are loaded, as with torch.optim; the state is kept in 8 bits."""
    adam = Optimizer("adam", {"lr": 1e-3}, state_codec="float8")
    net = nn.Linear(40, 700)
    create_from_module(client, name, net, optimizer=adam, consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net, worker)
        net(torch.randn(8, 40)).square().mean().backward()
        remote.step()
        saved = {key: one.clone() for key, one in net.state_dict().items()}, remote.state_dict()
        remote.zero_grad()
        net(torch.randn(8, 40)).square().mean().backward()
        remote.step()
        net.load_state_dict(saved[0])
        remote.load_state_dict(saved[1])
        again = remote.state_dict()["state"]
        for i, state in saved[1]["state"].items():
            assert again[i]["step"] == 1
            for slot in ("exp_avg", "exp_avg_sq"):
                torch.testing.assert_close(again[i][slot], state[slot], rtol=0.13, atol=1e-12)
        assert pull_state_dict(client, name)["weight"].equal(saved[0]["weight"])
        with pytest.raises(tensorhold.InvalidError, match="allowed=exp_avg, exp_avg_sq"):
            remote.load_state_dict({**saved[1], "state": {0: {"momentum_buffer": net.weight}}})


def test_loading_a_state_that_was_just_read_undoes_no_step_of_others(client, name):
    """Accelerate does so when it wraps an optimizer, and other workers may train already."""
    early, late = Net(), Net()
    create_from_module(client, name, late, optimizer="adam", consistency="asp")
    with client.join(name, 0) as one, client.join(name, 1) as two:
        remote, other = RemoteOptimizer(late, one), RemoteOptimizer(early, two)
        state = remote.state_dict()
        train(early, other, range(1))
        remote.load_state_dict(state)
        assert remote.state_dict()["state"][0]["step"] == 1
        stored = pull_state_dict(client, name)
        assert early.linear.weight.equal(stored["linear.weight"])


@pytest.mark.parametrize("way", ["load_state_dict", "data", "pull another", "set and back"])
def test_weights_that_are_set_between_steps_count(client, name, way):
    """As with torch.optim."""
    ours, theirs, other = Net(), Net(), Net(5)
    create_from_module(client, name, ours, optimizer=Optimizer("sgd", {"lr": 0.1}))
    create_from_module(client, f"{name}-other", other)
    local = torch.optim.SGD(theirs.parameters(), lr=0.1)
    with client.join(name, 0) as worker:
        remote = RemoteOptimizer(ours, worker)
        for step in range(4):
            for net, optimizer in ((theirs, local), (ours, remote)):
                if way == "load_state_dict" and step == 0:  # of a file, once all is set up
                    net.load_state_dict(other.state_dict())
                elif way == "data":
                    for one in net.parameters():
                        one.data.clamp_(-0.1, 0.1)
                elif way == "pull another" and step == 2:
                    pull_state_dict(client, f"{name}-other", net)
                elif way == "set and back":
                    saved = copy.deepcopy(net.state_dict())
                    net.load_state_dict(other.state_dict())
                    net.load_state_dict(saved)
                train(net, optimizer, range(step, step + 1))
    for one, two in zip(ours.parameters(), theirs.parameters(), strict=True):
        torch.testing.assert_close(one, two, rtol=0, atol=1e-6)


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_editing_rounded_weights_after_each_step_is_warned_of(client, name, caplog, dtype):
    net = torch.nn.Linear(4, 1, bias=False)
    create_from_module(client, name, net, optimizer=torch.optim.SGD(net.parameters(), lr=1e-3))
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, weights_dtype=dtype)
        for _ in range(4):
            net.weight.sum().backward()
            optimizer.step()
            net.weight.data.mul_(1 - 1e-5)
    assert caplog.text.count("smaller updates are lost") == (dtype == torch.bfloat16)


@pytest.mark.filterwarnings("ignore:.*torch.jit.* is deprecated")
@pytest.mark.parametrize("kind", ["scripted layer", "traced copy"])
def test_torchscript_does_not_keep_a_module_from_training(client, name, kind):
    def layers():
        return torch.nn.Sequential(torch.nn.Linear(1, 1), torch.nn.Identity())

    first, net = layers(), layers()
    create_from_module(client, name, first, optimizer=torch.optim.SGD(first.parameters(), lr=1))
    if kind == "scripted layer":
        net[1] = torch.jit.script(net[1])
    used = torch.jit.trace(net, torch.ones(1)) if kind == "traced copy" else net
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        used(torch.ones(1)).sum().backward()
        optimizer.step()
    torch.testing.assert_close(net[0].bias, first[0].bias - 1)


def test_diloco_warns_of_a_group_that_only_its_inner_optimizer_gets(client, name):
    net = torch.nn.Linear(1, 1)
    create_from_module(client, name, net, optimizer=torch.optim.SGD(net.parameters(), lr=1))
    inner = torch.optim.SGD([net.bias], lr=1)
    with client.join(name, 0, 1) as worker:
        diloco = DiLoCo([net.bias], inner, worker, 1)
        inner.add_param_group({"params": [net.weight]})
        net(torch.ones(1)).sum().backward()
        with pytest.warns(UserWarning, match="leave out 1 tensors of the inner"):
            diloco.step()
