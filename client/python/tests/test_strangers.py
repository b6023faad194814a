"""Tensors that fit a parameter of the model, and are not that one."""

from __future__ import annotations

import copy

import pytest
import torch
from small_network import BSP, PLAIN, assert_stored, momentum, network, train
from torch import nn

import tensorhold
from tensorhold.torch import RemoteOptimizer, create_from_module, pull_state_dict

pytestmark = pytest.mark.long


@pytest.mark.parametrize("known_by", ["creation", "pull", "optimizer"])
@pytest.mark.parametrize("layer", [False, True])
def test_a_new_tensor_that_fits_is_told(client, name, known_by, layer):
    net = network()
    source = net if known_by == "creation" else network()
    create_from_module(client, name, source, optimizer=PLAIN, **BSP)
    del source
    with client.join(name, 0) as worker:
        if known_by == "pull":
            pull_state_dict(client, name, net)
        if known_by == "optimizer":
            RemoteOptimizer(net, worker)
    new = nn.Linear(4, 2) if layer else [nn.Parameter(torch.ones(2))]
    with client.join(name, 0) as worker, pytest.warns(UserWarning, match=r"overwrite 3\."):
        RemoteOptimizer(new, worker)


def test_layers_in_another_order_are_refused_or_told(client, name):
    net = nn.Sequential(nn.Linear(2, 2), nn.Linear(2, 2))
    create_from_module(client, name, copy.deepcopy(net), optimizer=PLAIN, **BSP)
    with client.join(name, 0) as worker:
        with pytest.raises(tensorhold.UnknownNameError, match="may be"):
            RemoteOptimizer(nn.ModuleList([net[1], net[0]]).parameters(), worker)
        with pytest.warns(UserWarning, match="another module has it"):
            RemoteOptimizer(nn.Sequential(net[1], net[0]), worker)


def test_a_frozen_copy_beside_the_module_is_left_alone(client, name):
    right, net = network(), network()
    train(right, momentum(right[3]))
    create_from_module(client, name, net, optimizer=momentum(net[3]), **BSP)
    task = nn.ModuleDict({"net": net, "average": copy.deepcopy(net).requires_grad_(False)})
    with client.join(name, 0) as worker:
        train(net, RemoteOptimizer(task, worker))
    assert_stored(client, name, right)
