"""Modules and optimizers that override methods of PyTorch."""

from __future__ import annotations

import pytest
import torch
from small_network import BSP, PLAIN, assert_stored, momentum, network, train
from torch import nn

from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long


class OnlyTrained(nn.Sequential):
    def state_dict(self, **_):
        return {key: one for key, one in self.named_parameters() if one.requires_grad}


class HeadApart(nn.Sequential):
    def parameters(self):
        return [*self[0].parameters(), *self[1].parameters()]


class Shadowing(nn.Sequential):
    modules, buffers = (), ()

    def named_parameters(self, prefix="", recurse=True):
        return super().named_parameters(prefix, recurse)


@pytest.mark.parametrize("diloco", [False, True])
def test_what_a_state_dict_leaves_out_of_the_model_is_loaded_and_stored(client, name, diloco):
    trained, net = network(), OnlyTrained(*network())
    train(trained, momentum(trained))
    create_from_module(client, name, trained, optimizer=PLAIN, **BSP)
    net[0].requires_grad_(False)
    with client.join(name, 0) as worker:
        optimizer = (
            DiLoCo(net, momentum(net), worker, 2) if diloco else RemoteOptimizer(net, worker)
        )
        assert_stored(client, name, nn.Sequential(*net))
        train(net, optimizer)
        optimizer.load_state_dict(torch.optim.SGD(net.parameters()).state_dict())
    assert net[0].weight.equal(trained[0].weight)
    assert_stored(client, name, nn.Sequential(*net))


@pytest.mark.parametrize("kind", [HeadApart, Shadowing])
@pytest.mark.parametrize("given", [nn.Module.named_parameters, nn.Module.parameters])
def test_all_that_is_given_is_trained(client, name, kind, given):
    right, net = network(), kind(*network())
    train(right, momentum(right))
    create_from_module(client, name, net, optimizer=momentum(nn.Sequential(*net)), **BSP)
    with client.join(name, 0) as worker:
        train(nn.Sequential(*net), RemoteOptimizer(given(net), worker))
    assert_stored(client, name, right)


def test_what_a_whole_module_leaves_out_is_told(client, name):
    create_from_module(client, name, net := HeadApart(*network()), optimizer=PLAIN, **BSP)
    with client.join(name, 0) as worker, pytest.warns(UserWarning, match="leaves out 2 tensors"):
        RemoteOptimizer(net, worker)


class WithoutArgument(torch.optim.SGD):
    def zero_grad(self):
        super().zero_grad()


class WithKeywords(torch.optim.SGD):
    def zero_grad(self, **options):
        super().zero_grad(**options)


@pytest.mark.parametrize("kind", [WithoutArgument, WithKeywords])
def test_an_inner_optimizer_has_its_own_zero_grad(client, name, kind):
    right, net = network(), network()
    train(right, kind(right.parameters(), lr=0.1))
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0) as worker:
        train(net, DiLoCo(net, kind(net.parameters(), lr=0.1), worker, 2))
    assert_stored(client, name, right)
