"""Programs that keep their gradients' memory, and work on that between backward and step."""

from __future__ import annotations

import weakref

import pytest
import torch

from tensorhold.torch import RemoteOptimizer, create_from_module

BSP = {"consistency": "bsp", "workers": 1}


def preallocated(weight):
    weight.grad = torch.zeros_like(weight)
    return weight.grad


def view(weight):
    flat = torch.zeros(8)
    weight.grad = flat[3:5].view_as(weight)
    return flat


def data(weight):
    flat = torch.zeros(8)
    preallocated(weight).data = flat[3:5].view_as(weight)
    return flat


def of_backward(weight):
    (0 * weight).sum().backward()
    return weight.grad


def line() -> torch.nn.Linear:
    net = torch.nn.Linear(2, 1, bias=False)
    torch.nn.init.ones_(net.weight)
    return net


@pytest.mark.parametrize("hold", [preallocated, view, data, of_backward])
def test_held_memory_stays_the_gradient(client, name, hold):
    net = line()
    create_from_module(client, name, net, optimizer=torch.optim.SGD(net.parameters(), 1), **BSP)
    with client.join(name) as worker:
        optimizer, held = RemoteOptimizer(net, worker), hold(net.weight)
        for _ in range(4):
            net(torch.tensor([4.0, 0.125])).backward()
            held.clamp_(max=0.25)
            optimizer.step()
            optimizer.zero_grad(set_to_none=False)
    assert net.weight.tolist() == [[0, 0.5]]


def test_a_step_frees_a_gradient_that_nobody_holds(client, name):
    net = line()
    create_from_module(client, name, net, optimizer="sgd", **BSP)
    with client.join(name) as worker:
        optimizer, gradient = RemoteOptimizer(net, worker), weakref.ref(of_backward(net.weight))
        optimizer.step()
        assert gradient() is None
        optimizer.zero_grad(set_to_none=False)
        assert net.weight.grad.tolist() == [[0, 0]]


def test_a_later_optimizer_zeroes_the_gradients_that_an_earlier_one_has_freed(client, name):
    net = line()
    sgd = torch.optim.SGD(net.parameters(), 1, weight_decay=0.5)
    create_from_module(client, name, net, optimizer=sgd, **BSP)
    with client.join(name) as worker:
        first, second = RemoteOptimizer(net, worker), RemoteOptimizer(net.parameters(), worker)
        preallocated(net.weight)
        first.step()
        second.zero_grad(set_to_none=False)
        second.step()
    assert net.weight.tolist() == [[0.25, 0.25]]
