"""Modules that override `state_dict`."""

from __future__ import annotations

import copy

import pytest
import torch
from small_network import BSP, PLAIN
from test_differences import step
from torch import nn
from torch.optim import SGD

from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module, pull_state_dict

pytestmark = pytest.mark.long


class Cloned(nn.Linear):
    def state_dict(self, **options):
        return {key: one.detach().clone() for key, one in super().state_dict(**options).items()}


class Head(nn.Sequential):
    def state_dict(self):
        return {key: one for key, one in super().state_dict().items() if key.startswith("2.")}


@pytest.mark.parametrize("by_optimizer", [False, True])
def test_values_pulled_through_copies_are_no_inner_steps(client, name, by_optimizer):
    net = Cloned(2, 1)
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        DiLoCo([net.bias], SGD([net.bias], 0.1), worker, 2)
        client.push(name, {"bias": [5]})
        if by_optimizer:
            RemoteOptimizer([net.weight], worker)
        else:
            pull_state_dict(client, name, net)
    assert client.pull(name)["bias"].item() == net.bias.item() == 5


def test_a_state_dict_without_arguments_leaves_out_tied_layers(client, name):
    frozen = nn.Linear(2, 2).requires_grad_(False)
    net = Head(frozen, frozen, nn.Linear(2, 1))
    plain, pulled = copy.deepcopy(net), copy.deepcopy(net)
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        step(net, RemoteOptimizer(net, worker))
    step(plain, SGD(plain.parameters(), 1))
    pull_state_dict(client, name, pulled)
    torch.testing.assert_close(pulled.state_dict(), plain.state_dict())
