"""A worker's DiLoCos and RemoteOptimizers of the same tensors in turn: a step counts once."""

from __future__ import annotations

import pytest
import torch
from torch import nn

import tensorhold
from tensorhold import Optimizer
from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long

SGD = Optimizer("sgd", {"lr": 1.0})


def line() -> nn.Linear:
    """A weight that begins at zero."""
    net = nn.Linear(1, 1, bias=False)
    nn.init.zeros_(net.weight)
    return net


def optimizer(kind: str, net: nn.Module, worker: tensorhold.Worker) -> DiLoCo | RemoteOptimizer:
    if kind == "remote":
        return RemoteOptimizer(net, worker)
    return DiLoCo(net, torch.optim.SGD(net.parameters(), lr=1), worker, every=2)


def lower(by: float, one: DiLoCo | RemoteOptimizer) -> None:
    for tensor in one.param_groups[0]["params"]:
        tensor.grad = torch.full_like(tensor, by)
    one.step()


@pytest.mark.parametrize(
    "kinds", [("remote", "diloco"), ("diloco", "remote"), ("diloco", "diloco")], ids="-".join
)
def test_optimizers_of_the_same_tensors_take_turns(client, name, kinds):
    net = line()
    create_from_module(client, name, net, optimizer=SGD, quorum=1)
    with client.join(name) as worker:
        first, second = (optimizer(kind, net, worker) for kind in kinds)
        for by, one in (1, first), (10, second), (100, first):
            for _ in range(3):
                lower(by, one)
    assert client.pull(name)["weight"].item() == -333


def test_diloco_goes_on_after_a_warm_up_with_overlap(client, name):
    net = line()
    create_from_module(client, name, net, optimizer=SGD, quorum=1)
    with client.join(name) as worker:
        remote = RemoteOptimizer(net, worker, overlap=True)
        outer = optimizer("diloco", net, worker)
        net(torch.ones(1)).backward()
        remote.step()
        remote.close()
        lower(10, outer)
    assert client.pull(name)["weight"].item() == -11


def test_weights_that_were_stored_with_a_loaded_state_are_no_pseudo_gradient(client, name):
    net = line()
    create_from_module(client, name, net, optimizer=SGD, quorum=1)
    with client.join(name) as worker:
        remote, outer = (optimizer(kind, net, worker) for kind in ("remote", "diloco"))
        net.load_state_dict({"weight": torch.full((1, 1), -1.0)})
        remote.load_state_dict(torch.optim.SGD(net.parameters(), lr=1).state_dict())
        lower(10, outer)
    assert client.pull(name)["weight"].item() == -11


def test_a_loaded_state_ends_a_diloco_with_its_inner_steps_and_buffers_stored(client, name):
    net = nn.Sequential(line(), line())
    net.register_buffer("count", torch.zeros(1))
    create_from_module(client, name, net, optimizer=SGD, quorum=1)
    with client.join(name) as worker:
        head = RemoteOptimizer(net[1], worker)
        lower(10, optimizer("diloco", net, worker))
        net.load_state_dict({"1.weight": torch.ones(1, 1), "count": torch.ones(1)}, strict=False)
        head.load_state_dict(torch.optim.SGD(net[1].parameters(), lr=1).state_dict())
    stored = {key: one.item() for key, one in client.pull(name).items()}
    assert stored == {"0.weight": -10, "1.weight": 1, "count": 1}


def test_weights_are_stored_that_only_an_earlier_diloco_has_trained(client, name):
    net = nn.Sequential(line(), line())
    create_from_module(client, name, net, optimizer=SGD, quorum=1)
    with client.join(name) as worker:
        lower(10, optimizer("diloco", net, worker))
        head = optimizer("diloco", net[1], worker)
        net[0].weight.data.fill_(1)
        lower(100, head)
    stored = {key: one.item() for key, one in client.pull(name).items()}
    assert stored == {"0.weight": 1, "1.weight": -110}


def test_a_state_that_the_store_has_already_ends_a_diloco_too(client, name):
    net = line()
    create_from_module(client, name, net, optimizer=Optimizer("sgd", {"lr": 0.5}), quorum=1)
    with client.join(name) as worker:
        remote = RemoteOptimizer(net, worker)
        saved = remote.state_dict()
        lower(10, optimizer("diloco", net, worker))
        net.load_state_dict({"weight": torch.ones(1, 1)})
        remote.load_state_dict(saved)
    assert client.pull(name)["weight"].item() == 1


def test_a_diloco_takes_a_thawed_layer_from_another_one(client, name):
    net = nn.Sequential(line(), line())
    create_from_module(client, name, net, optimizer=SGD, quorum=1)
    with client.join(name) as worker:
        net[0].requires_grad_(False)
        whole = optimizer("diloco", net, worker)
        net[0].requires_grad_(True)
        lower(1, optimizer("diloco", net[0], worker))
        lower(10, whole)
    stored = {key: one.item() for key, one in client.pull(name).items()}
    assert stored == {"0.weight": -11, "1.weight": -10}


@pytest.mark.parametrize("other", ["diloco", "part", "whole", "closed"])
def test_backward_sends_nothing_while_the_worker_has_another_optimizer(client, name, other):
    net = torch.nn.Linear(1, 1)
    create_from_module(client, name, net, optimizer=torch.optim.SGD(net.parameters()))
    with client.join(name, 0) as worker:
        if other == "diloco":
            earlier = DiLoCo([net.weight], torch.optim.SGD([net.weight]), worker, 2)
        else:
            earlier = RemoteOptimizer([net.bias] if other == "part" else net, worker)
        if other == "closed":
            earlier.close()
        later = RemoteOptimizer([net.bias] if other == "diloco" else net, worker, overlap=True)
        net(torch.ones(1)).backward()
        assert (type(net.bias.grad) is torch.Tensor) == (other != "closed")
        later.step()
