"""RemoteOptimizer as an optimizer of torch.optim: whatever a loop does gives the same weights."""

from __future__ import annotations

import copy
import gc
import weakref
from collections.abc import Callable
from typing import Any

import pytest
import torch
from conftest import until
from test_training import RULES, backward, data, difference, network
from torch import nn

import tensorhold
from tensorhold import Optimizer
from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module

MOMENTUM = {"lr": 0.05, "momentum": 0.9}


class Pair:
    """A module under the store, and its copy under torch.optim."""

    def __init__(self, client, name, kind="sgd", hyper=MOMENTUM, net=None, **options):
        self.ours = network() if net is None else net
        self.theirs = copy.deepcopy(self.ours)
        rule = Optimizer(kind, hyper)
        create_from_module(client, name, self.ours, optimizer=rule, consistency="bsp", workers=1)
        self.worker = client.join(name, 0, 1)
        self.remote = RemoteOptimizer(self.ours, self.worker, **options)
        self.local = RULES[kind][0](self.theirs.parameters(), **hyper)

    def run(self, loop: Callable[[nn.Module, Any], None]) -> None:
        """The same loop with both, which ends with the same weights."""
        loop(self.theirs, self.local)
        loop(self.ours, self.remote)
        assert difference(self.ours, self.theirs) < 1e-6


def loss(net: nn.Module, step: int) -> torch.Tensor:
    x, y = data(step)
    return nn.functional.cross_entropy(net(x), y)


@pytest.mark.parametrize("options", [{}, {"keep_gradients": True}, {"overlap": False}], ids=str)
def test_what_happens_between_backward_and_step_counts(client, name, options):
    def loop(net: nn.Module, optimizer: Any) -> None:
        loss(net, 0).backward()
        optimizer.zero_grad()  # a batch is left out
        (loss(net, 1) * 1000).backward()
        assert nn.utils.clip_grad_norm_(net.parameters(), 0.5) > 10
        optimizer.step()
        if options.get("keep_gradients"):
            assert net[0].weight.grad.norm() > 0
            optimizer.step()  # the same gradients again
        optimizer.zero_grad(set_to_none=False)
        loss(net, 2).backward()
        net[0].weight.grad[:10] = 0
        net[3].bias.grad = torch.ones(10)
        optimizer.step()
        net.zero_grad()
        optimizer.step(lambda: loss(net, 3).backward())
        scaler = torch.amp.GradScaler("cpu", init_scale=1024.0)
        for factor in (1, float("inf"), 1):
            optimizer.zero_grad()
            scaler.scale(loss(net, 4) * factor).backward()
            scaler.step(optimizer)  # is left out when it finds an infinity
            scaler.update()

    Pair(client, name, **options).run(loop)


def test_parameters_are_found_in_the_model(client, name):
    net = nn.Sequential(*(nn.Linear(4, 4) for _ in range(3)))
    create_from_module(client, name, net, optimizer="sgd", consistency="bsp", workers=1)
    wrapper = nn.ModuleDict({"module": net})  # such as DistributedDataParallel
    with client.join(name, 0, 1) as worker:
        for given in (
            net,
            net.parameters(),
            net.named_parameters(),
            list(wrapper.named_parameters()),
            [net[0].weight, *net[0:3].parameters()][1:],
        ):
            remote = RemoteOptimizer(given, worker)
            assert list(remote._exchange.tensors) == list(dict(net.named_parameters()))
        for module in (None, net):
            groups = [{"params": one.parameters()} for one in reversed(net)]
            remote = RemoteOptimizer(groups, worker, module=module)
            assert remote._stored[net[2].weight] == "2.weight"
        lone = [one.detach().requires_grad_() for one in net.parameters()]
        with pytest.raises(tensorhold.UnknownError, match=r"0\.weight, 1\.weight.*Give the module"):
            RemoteOptimizer(lone, worker)
        with pytest.raises(tensorhold.InvalidError, match="allowed=a module"):
            RemoteOptimizer(net.state_dict(), worker)


def test_layers_of_equal_shapes_are_not_confused(client, name):
    """A parameter is known by the module that it belongs to, in whatever order it is given."""
    net = nn.ModuleDict({"user": nn.Linear(4, 4), "item": nn.Linear(4, 4)})
    create_from_module(client, name, net, optimizer="sgd", consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        permuted = [*net["item"].parameters(), *net["user"].parameters()]
        for module in (None, net):
            remote = RemoteOptimizer(permuted, worker, module=module)
            assert remote._stored[net["item"].weight] == "item.weight"
        other = copy.deepcopy(net)  # as on another rank
        nn.init.ones_(other["user"].weight)
        remote = RemoteOptimizer(filter(lambda one: one.requires_grad, other.parameters()), worker)
        assert remote._stored[other["item"].weight] == "item.weight"


def test_frozen_layers_stay_as_they_are(client, name):
    """Those that are frozen at first, too, and may be trained later."""
    net = network()
    net[0].requires_grad_(False)

    def loop(net: nn.Module, optimizer: Any) -> None:
        for step in range(6):
            if step == 2:
                net[2].requires_grad_(False)
            if step == 4:
                net[2].requires_grad_(True)
            backward(net, *data(step))
            optimizer.step()

    pair = Pair(client, name, net=net)
    pair.run(loop)
    net[0].requires_grad_(True)
    backward(net, *data(0))
    with pytest.raises(tensorhold.InvalidError, match="the model has no optimizer for it"):
        pair.remote.step()


def test_gradients_that_left_during_backward_are_not_changed(client, name):
    def train(net: nn.Module, optimizer: Any) -> None:
        for step in range(3):
            optimizer.zero_grad()
            loss(net, step).backward()
            optimizer.step()

    pair = Pair(client, name, overlap=True)
    net = pair.ours
    pair.run(train)
    assert net[0].weight.grad is None
    loss(net, 0).backward()
    for change in (
        lambda: nn.utils.clip_grad_norm_(net.parameters(), 1.0),
        lambda: net[0].weight.grad.zero_(),
        lambda: pair.remote.zero_grad(),
        lambda: loss(net, 0).backward(),
    ):
        with pytest.raises(tensorhold.InvalidError, match="overlap=False"):
            change()
    pair.remote.step()

    pair.remote.close()
    pair.remote = RemoteOptimizer(net, pair.worker, overlap=True, keep_gradients=True)
    for change in (
        lambda: nn.utils.clip_grad_norm_(net.parameters(), 1e-3),
        lambda: net.zero_grad(),
        lambda: pair.remote.param_groups[0].update(lr=1.0),
    ):
        net.zero_grad()
        loss(net, 0).backward()
        change()
        with pytest.raises(tensorhold.InvalidError, match="overlap=False"):
            pair.remote.step()
    pair.theirs.load_state_dict(net.state_dict())
    pair.remote = torch.optim.SGD(net.parameters(), **MOMENTUM)
    pair.local = torch.optim.SGD(pair.theirs.parameters(), **MOMENTUM)
    pair.run(train)  # no hook of theirs is left


def test_frozen_layers_are_thawed_beside_gradients_that_leave_early(client, name):
    def loop(net: nn.Module, optimizer: Any) -> None:
        for step in range(4):
            net[0].requires_grad_(step >= 2)
            optimizer.zero_grad()
            loss(net, step).backward()
            optimizer.step()

    pair = Pair(client, name)
    pair.ours[0].requires_grad_(False)
    pair.remote = RemoteOptimizer(pair.ours, pair.worker, overlap=True)
    pair.run(loop)


@pytest.mark.parametrize("overlap", [False, True])
def test_a_cell_that_joins_can_be_run_again(client, name, overlap):
    pair = Pair(client, name, hyper={"lr": 0.05}, overlap=overlap)
    earlier = [pair.remote]  # as IPython keeps results

    def loop(net: nn.Module, optimizer: Any) -> None:
        for step in range(2):
            optimizer.zero_grad()
            loss(net, step).backward()
            optimizer.step()

    for _ in range(3):
        pair.run(loop)
        pair.worker = client.join(name, 0, 1)
        pair.remote = RemoteOptimizer(pair.ours, pair.worker, overlap=overlap)
        earlier.append(pair.remote)


@pytest.mark.long
@pytest.mark.parametrize("deletes", [False, True])
def test_a_cell_that_is_run_again_frees_the_module_of_its_last_run(client, name, deletes):
    modules = []
    for _ in range(3):
        if deletes and modules:
            client.delete_model(name)
        net = nn.Linear(2, 2)
        modules.append(weakref.ref(net))
        create_from_module(client, name, net, optimizer="sgd", exist_ok=True)
        optimizer = RemoteOptimizer(net, client.join(name, 0, lease=6))
        net(torch.ones(2)).sum().backward()
        optimizer.step()

    def alive() -> list[bool]:
        gc.collect()
        return [one() is not None for one in modules]

    until(lambda: alive() == [False, False, True])


@pytest.mark.parametrize("overlap", [False, True])
def test_a_loop_needs_no_zero_grad(client, name, overlap):
    def loop(net: nn.Module, optimizer: Any) -> None:
        for step in range(3):
            if not isinstance(optimizer, RemoteOptimizer):
                optimizer.zero_grad()
            loss(net, step).backward()
            optimizer.step()

    Pair(client, name, overlap=overlap).run(loop)


def test_a_step_with_one_bad_gradient_changes_nothing(client, name):
    """Although it is in the bucket that would be sent last."""

    def loop(net: nn.Module, optimizer: Any) -> None:
        for step in range(3):
            optimizer.zero_grad()
            loss(net, step).backward()
            if step == 1:
                net[0].weight.grad[3, 5] = float("nan")
                if isinstance(optimizer, RemoteOptimizer):
                    with pytest.raises(tensorhold.InvalidError, match=r"0\.weight is NaN"):
                        optimizer.step()
                continue
            optimizer.step()

    Pair(client, name, bucket_bytes=1).run(loop)


def test_a_part_of_a_module_trains_its_own_weights(client, name):
    net = torch.nn.Sequential(torch.nn.Linear(4, 4), torch.nn.Sequential(torch.nn.Linear(4, 4)))
    create_from_module(client, name, net, optimizer="sgd")
    with client.join(name, 0, 1) as worker:
        wrapper = torch.nn.ModuleDict({"module": net})  # as DistributedDataParallel has it
        for module in (None, net, wrapper):
            optimizer = RemoteOptimizer(list(net[1].parameters()), worker, module=module)
            assert sorted(optimizer._stored.values()) == ["1.0.bias", "1.0.weight"]
        for part in (net[1].parameters(), net[1]):
            optimizer = RemoteOptimizer(part, worker)
            assert sorted(optimizer._stored.values()) == ["1.0.bias", "1.0.weight"]


def test_layers_keep_their_weights_in_a_part_that_numbers_them_anew(client, name):
    net = nn.Sequential(nn.Linear(4, 4), nn.Linear(4, 4))
    create_from_module(client, name, net, optimizer="sgd", consistency="bsp", workers=1)
    head = nn.Sequential(*list(net.children())[1:])
    with client.join(name, 0, 1) as worker:
        for given in (list(head.named_parameters()), [{"params": head.named_parameters()}]):
            assert RemoteOptimizer(given, worker)._stored[net[1].weight] == "1.weight"
        body = client.pull(name)["0.weight"]
        outer = DiLoCo(head, torch.optim.SGD(head.parameters(), lr=1), worker, 1)
        net(torch.ones(1, 4)).sum().backward()
        outer.step()
        assert (client.pull(name)["0.weight"] == body).all()


def test_layers_that_may_be_others_are_refused(client, name):
    """The module that the model was made of is gone, and a part of it counts from 0."""
    layers = [nn.Linear(4, 4) for _ in range(4)]
    create_from_module(client, name, copy.deepcopy(nn.Sequential(*layers)), optimizer="sgd")
    gc.collect()
    with client.join(name, 0, 1) as worker:
        part = nn.Sequential(*layers[1:3])
        with pytest.raises(LookupError, match=r"may be 1\.weight or 3\.weight .* module=net"):
            RemoteOptimizer(part, worker)
        remote = RemoteOptimizer(part, worker, module=nn.Sequential(*layers))
        assert remote._stored[layers[1].weight] == "1.weight"


def test_a_tied_layer_does_not_hide_the_place_of_its_tower(client, name):
    """The model has it under the name of the first tower, and of the second as another name."""
    tied = nn.Linear(4, 4)
    towers = {one: nn.Sequential(tied, nn.Linear(4, 4)) for one in ("user", "item")}
    create_from_module(client, name, copy.deepcopy(nn.ModuleDict(towers)), optimizer="sgd")
    gc.collect()
    before = copy.deepcopy(towers["item"])
    with client.join(name, 0, 1) as worker:
        with pytest.raises(LookupError, match=r"may be user\.1\.weight or item\.1\.weight"):
            RemoteOptimizer(towers["item"].parameters(), worker)
        assert difference(towers["item"], before) == 0
        net = nn.ModuleDict(towers)
        remote = RemoteOptimizer(towers["item"].parameters(), worker, module=net)
        assert remote._stored[towers["item"][1].weight] == "item.1.weight"


@pytest.mark.long
def test_names_that_are_given_count_in_a_process_that_has_only_a_part(client, name):
    """Which tower it has, or which layers, nothing else can say."""
    layers = [nn.Linear(4, 4) for _ in range(4)]
    create_from_module(
        client, name, copy.deepcopy(nn.Sequential(*layers)), optimizer="sgd", consistency="asp"
    )
    gc.collect()
    part = nn.Sequential(*layers[1:3])  # where they are layers 0 and 1
    given = [(f"{i}.{key}", one) for i in (1, 2) for key, one in layers[i].named_parameters()]
    with client.join(name, 0, 1) as worker:
        for members in (given, [{"params": given[:2]}, {"params": given[2:]}], given[2:]):
            stored = RemoteOptimizer(members, worker)._stored
            assert all(stored[one] == key for key, one in given if one in stored)
        outer = DiLoCo(given, torch.optim.SGD(part.parameters(), lr=1), worker, 1)
        assert outer._tensors == dict(given)


@pytest.mark.long
def test_experts_of_a_part_may_be_others_than_their_numbers_say(client, name):
    """This process has experts 2 and 3 of 4, which count from 0 in it."""

    def layer(experts):
        return nn.ModuleDict({"router": nn.Linear(4, 4), "experts": nn.ModuleList(experts)})

    experts = [nn.Sequential(nn.Linear(4, 4), nn.BatchNorm1d(4)) for _ in range(4)]
    create_from_module(client, name, nn.ModuleList([layer(experts)]), optimizer="sgd")
    gc.collect()
    net = nn.ModuleList([layer(experts[2:])])
    names = {
        key: key.replace("experts.1", "experts.3").replace("experts.0", "experts.2")
        for key in net.state_dict()
    }
    pairs = [(names[key], one) for key, one in net.named_parameters()]
    before = copy.deepcopy(experts[2])
    refused = r"may be 0\.experts\.1\.0\.weight or 0\.experts\.3\.0\.weight .* names="
    with client.join(name, 0, 1) as worker:
        for module in (None, net):
            with pytest.raises(LookupError, match=refused):
                RemoteOptimizer(list(net.parameters()), worker, module=module)
        with pytest.raises(LookupError, match=refused):
            DiLoCo(net, torch.optim.SGD(net.parameters(), lr=1), worker, 1)
        assert difference(experts[2], before) == 0
        for optimizer in (
            RemoteOptimizer(net, worker, names=names),
            RemoteOptimizer(pairs, worker, module=net),
        ):
            assert optimizer._stored[experts[2][0].weight] == "0.experts.2.0.weight"
            experts[2][1].running_mean += 1
    assert client.pull(name)["0.experts.2.1.running_mean"][0] == 2
    assert client.pull(name)["0.experts.0.1.running_mean"][0] == 0


def test_modules_that_the_garbage_collector_does_not_show(client, name):
    layers = [nn.Linear(4, 4) for _ in range(2)]
    net = nn.Sequential(*layers)
    create_from_module(client, f"{name}-own", net, optimizer="sgd")
    create_from_module(client, name, copy.deepcopy(net), optimizer="sgd")
    part = nn.Sequential(layers[1])
    gc.freeze()
    try:
        with client.join(f"{name}-own", 0, 1) as worker:  # the module that it was made of is known
            assert RemoteOptimizer(part, worker)._stored[layers[1].weight] == "1.weight"
        with client.join(name, 0, 1) as worker:
            for given in (net, net.parameters()):
                assert RemoteOptimizer(given, worker)._stored[layers[1].weight] == "1.weight"
            with pytest.raises(LookupError, match=r"may be 0\.weight or 1\.weight"):
                RemoteOptimizer(part, worker)
            with pytest.raises(LookupError, match=r"gc\.freeze\(\) hides"):
                RemoteOptimizer(list(part.named_parameters()), worker)
    finally:
        gc.unfreeze()


def test_a_tower_that_was_frozen_does_not_take_the_place_of_its_twin(client, name):
    net = torch.nn.ModuleDict({one: torch.nn.Linear(4, 4) for one in ("user", "item")})
    net["user"].requires_grad_(False)
    create_from_module(client, name, net, optimizer="sgd")
    net["user"].requires_grad_(True)
    with (
        client.join(name, 0, 1) as worker,
        pytest.raises(tensorhold.InvalidError, match=r"user\.weight has no optimizer"),
    ):
        RemoteOptimizer(list(net["user"].parameters()), worker)


@pytest.mark.long
def test_parameters_can_be_a_set(client, name):
    net = nn.ParameterList([torch.zeros(1), torch.zeros(1)])
    create_from_module(client, name, net, optimizer=torch.optim.SGD(net.parameters(), 1))
    with client.join(name, 0) as worker:
        optimizer = RemoteOptimizer(set(net.parameters()), worker)
        (net[0] + 2 * net[1]).backward()
        optimizer.step()
    assert {key: one.item() for key, one in client.pull(name).items()} == {"0": -1, "1": -2}
