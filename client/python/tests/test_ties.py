"""Modules whose tensors are tied otherwise than those of their model."""

from __future__ import annotations

import copy

import pytest
import torch
from small_network import BSP, assert_stored, momentum, train
from torch import nn

from tensorhold import InvalidError
from tensorhold.torch import (
    DiLoCo,
    RemoteOptimizer,
    create_from_module,
    pull_state_dict,
    push_state_dict,
)

REFUSAL = r"2\.weight .* trains as 0\.weight"


def layers(tied: bool) -> nn.Sequential:
    torch.manual_seed(0)
    net = nn.Sequential(nn.Linear(4, 4), nn.Tanh(), nn.Linear(4, 4))
    if tied:
        net[2].weight = net[0].weight
    return net


def test_a_frozen_parameter_in_the_same_memory_does_not_replace_the_trained_one(client, name):
    net, plain = layers(tied=False), layers(tied=False)
    for one in (net, plain):
        one[2].weight = nn.Parameter(one[0].weight.data, requires_grad=False)
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        train(net, RemoteOptimizer(net, worker))
    train(plain, momentum(plain))
    assert_stored(client, name, plain)


def test_two_tensors_for_one_parameter_are_refused(client, name):
    net = layers(tied=True)
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    net.load_state_dict(net.state_dict(), assign=True)  # which unties them
    with client.join(name, 0, 1) as worker, pytest.raises(InvalidError, match=REFUSAL):
        RemoteOptimizer(net.parameters(), worker)


@pytest.mark.parametrize("way", ["group", "list"])
def test_a_tensor_that_is_untied_is_not_trained_in_place_of_the_other(client, name, way):
    net, plain = layers(tied=True), layers(tied=True)
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        net[2].weight = copy.deepcopy(net[0].weight)
        if way == "group":
            with pytest.raises(InvalidError, match=REFUSAL):
                optimizer.add_param_group({"params": [net[2].weight]})
        else:
            optimizer.param_groups[0]["params"].append(net[2].weight)
            with pytest.raises(InvalidError, match=REFUSAL):
                optimizer.step()
        del optimizer.param_groups[0]["params"][3:]
        net[2].weight = net[0].weight
        train(net, optimizer)
    train(plain, momentum(plain))
    assert_stored(client, name, plain)


@pytest.mark.parametrize("frozen", [False, True])
def test_values_of_a_tensor_that_is_untied_are_told_and_not_stored(client, name, frozen):
    net, before = layers(tied=True), layers(tied=True)
    net[0].weight.requires_grad_(not frozen)
    create_from_module(client, name, net, optimizer="sgd", **BSP)
    with client.join(name, 0, 1) as worker:
        RemoteOptimizer(net, worker)
        net[2].weight = nn.Parameter(torch.ones(4, 4))
        with pytest.warns(UserWarning, match=r"2\.weight differs from 0\.weight"):
            worker.close()
    assert_stored(client, name, before)


def test_layers_that_are_tied_after_creation_begin_at_the_values_that_are_trained(client, name):
    net, plain = layers(tied=False), layers(tied=True)
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    net[2].weight = net[0].weight
    with client.join(name, 0, 1) as worker:
        train(net, RemoteOptimizer(net, worker))
    train(plain, momentum(plain))
    assert_stored(client, name, plain)


def test_layers_that_change_places_are_told(client, name):
    net = layers(tied=False)
    create_from_module(client, name, net, optimizer="sgd", **BSP)
    with client.join(name, 0, 1) as worker:
        RemoteOptimizer(net, worker)
        net[0], net[2] = net[2], net[0]
        with pytest.warns(UserWarning, match=r"0\.weight has replaced"):
            worker.close()


@pytest.mark.parametrize("outer", [False, True], ids=["remote", "diloco"])
@pytest.mark.parametrize("view", [torch.t, torch.detach], ids=["transposed", "same"])
def test_a_step_of_two_parameters_in_one_memory_is_refused(client, name, view, outer):
    net = layers(tied=False)
    create_from_module(client, name, net, optimizer="sgd", **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = DiLoCo(net, momentum(net), worker, 2) if outer else RemoteOptimizer(net, worker)
        net[2].weight.data = view(net[0].weight.data)
        with pytest.raises(InvalidError, match=r"0\.weight and 2\.weight share memory"):
            train(net, optimizer)


def test_columns_of_one_matrix_are_trained_as_parameters_of_their_own(client, name):
    net, plain = layers(tied=False), layers(tied=False)
    for one in (net, plain):
        whole = torch.cat([one[0].weight.data, one[2].weight.data], dim=1)
        one[0].weight.data, one[2].weight.data = whole.chunk(2, dim=1)
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        train(net, RemoteOptimizer(net, worker))
    train(plain, momentum(plain))
    assert_stored(client, name, plain)


@pytest.mark.parametrize("order", [list, reversed])
def test_a_tied_module_takes_the_values_of_its_last_name(client, name, order):
    state = layers(tied=False).state_dict()
    push_state_dict(client, name, dict(order(state.items())))
    net, plain = layers(tied=True), layers(tied=True)
    plain.load_state_dict(state)
    torch.testing.assert_close(pull_state_dict(client, name, net), dict(plain.state_dict()))


def test_other_names_are_pushed_whatever_they_are_tied_to_in_the_state_dict(client, name):
    first, second, ones = torch.zeros(()), torch.zeros(()), torch.ones(())
    push_state_dict(client, name, {"a": first, "a2": first, "a3": first, "b": second, "b2": second})
    push_state_dict(client, name, dict.fromkeys(["other", "a2", "a3", "b2"], ones), strict=False)
    assert set(map(float, pull_state_dict(client, name).values())) == {1}
