"""A worker that goes on with a copy of its module stores that copy, and no mix of both."""

from __future__ import annotations

import copy

import pytest
import torch
from small_network import BSP, PLAIN, assert_stored, momentum, network, train
from torch import nn

import tensorhold
from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long


def optimizer_of(kind, layer, worker):
    if kind == "remote":
        return RemoteOptimizer(layer.parameters(), worker)
    return DiLoCo(layer.parameters(), momentum(layer), worker, 2)


@pytest.mark.parametrize("first", ["remote", "diloco"])
@pytest.mark.parametrize("then", ["remote", "diloco"])
def test_edits_of_the_copy_count_in_layers_that_it_does_not_train(client, name, first, then):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0) as worker:
        train(net, optimizer_of(first, net, worker))
        probe = copy.deepcopy(net)
        optimizer = optimizer_of(then, probe[3], worker)
        nn.init.eye_(probe[0].weight)
        nn.init.ones_(net[0].bias)
        train(probe, optimizer)
    assert probe[0].weight.equal(torch.eye(4))
    assert_stored(client, name, probe)


def test_the_earlier_module_makes_no_silent_step(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0) as worker:
        body, head = (RemoteOptimizer(net[i].parameters(), worker) for i in (0, 3))
        probe = copy.deepcopy(net)
        probe[3] = nn.Identity()
        RemoteOptimizer(probe[1].parameters(), worker, module=probe)
        with pytest.raises(tensorhold.InvalidError, match="another tensor of that name"):
            train(net, body)
        with pytest.warns(UserWarning, match="has a copy of this module"):
            train(net, head)


def test_a_diverged_module_does_not_block_its_successor(client, name):
    net, good = network(), network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0) as worker:
        RemoteOptimizer(net, worker)
        net[1].running_var.fill_(torch.nan)
        with pytest.warns(UserWarning, match="lacks the latest changes"):
            optimizer = RemoteOptimizer(good, worker)
        train(good, optimizer)
    assert_stored(client, name, good)


@pytest.mark.parametrize("kind", ["remote", "diloco"])
def test_a_replaced_layer_is_told_of_while_the_former_stays_in_the_module(client, name, kind):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0) as worker:
        optimizer_of(kind, net, worker)
        net.teacher, net[3] = net[3], nn.Linear(4, 2)
        with pytest.warns(UserWarning, match="3.weight has replaced"):
            worker.close()
