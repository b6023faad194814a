"""Groups that are given twice, and state that is changed without a step after it."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

import pytest
import torch
from small_network import BSP, assert_stored, momentum, network, train
from torch import nn
from torch.optim import SGD, Adam

from tensorhold import Optimizer
from tensorhold.torch import RemoteOptimizer, create_from_module, pull_state_dict

pytestmark = pytest.mark.long


def groups(net: nn.Sequential) -> list[dict[str, Any]]:
    return [
        {"params": net[:2].parameters(), "lr": 0.01, "name": "body"},
        {"params": net[3].parameters()},
    ]


def test_the_groups_of_a_model_are_given_to_its_optimizer_too(client, name):
    ours, theirs = network(), network()
    train(theirs, SGD(groups(theirs), lr=0.1))
    given, sgd = groups(ours), Optimizer("sgd", {"lr": 0.1})
    create_from_module(client, name, ours, optimizer=sgd, groups=given, **BSP)
    with client.join(name, 0, 1) as worker:
        train(ours, RemoteOptimizer(given, worker))
    assert_stored(client, name, theirs)


def groups_twice(net, make):
    given = groups(net)
    make(given)
    train(net, make(given))


def added_twice(net, make):
    group = {"params": net[0].parameters()}
    make(net[3].parameters()).add_param_group(group)
    optimizer = make(net[3].parameters())
    optimizer.add_param_group(group)
    train(net, optimizer)


def other_defaults(net, make):
    optimizer = make(net[3].parameters())
    optimizer.defaults["lr"] = 0.5
    optimizer.add_param_group({"params": net[0].parameters()})
    train(net, optimizer)


def cleared_and_dropped(net, make):
    optimizer = make(net.parameters())
    train(net, optimizer)
    optimizer.state.clear()
    del optimizer
    train(net, make(net.parameters()))


def set_anew(net, make):
    optimizer = make(net.parameters())
    train(net, optimizer)
    optimizer.__setstate__({"state": defaultdict(dict)})
    train(net, optimizer)


def set_to_itself(net, make):
    optimizer = make(net.parameters())
    train(net, optimizer)
    optimizer.state = optimizer.state
    train(net, optimizer)


def cleared_before_thawing(net, make):
    train(net, make(net.parameters()))
    optimizer = make(net[3].parameters())
    optimizer.state.clear()
    for layer in net[:2]:
        train(net, optimizer)
        optimizer.add_param_group({"params": layer.parameters()})
    train(net, optimizer)


def loaded_before_thawing(net, make):
    saved = make(net[3].parameters()).state_dict()
    for _ in range(2):
        optimizer = make(net[3].parameters())
        optimizer.load_state_dict(saved)
        optimizer.add_param_group({"params": net[0].parameters()})
        train(net, optimizer)


@pytest.mark.parametrize(
    "loop",
    [
        groups_twice,
        added_twice,
        other_defaults,
        cleared_and_dropped,
        set_anew,
        set_to_itself,
        cleared_before_thawing,
        loaded_before_thawing,
    ],
)
def test_as_with_torch_optim(client, name, loop):
    ours, theirs = network(), network()
    loop(theirs, lambda params: SGD(params, lr=0.1, momentum=0.9))
    create_from_module(client, name, ours, optimizer=momentum(ours), **BSP)
    with client.join(name, 0, 1) as worker:
        loop(ours, lambda params: RemoteOptimizer(params, worker))
    assert_stored(client, name, theirs)


def test_parameters_that_are_used_up_are_told(client, name):
    net = network()
    params = filter(lambda one: one.requires_grad, net.parameters())
    create_from_module(client, name, net, optimizer=SGD(params), **BSP)
    with client.join(name, 0, 1) as worker, pytest.warns(UserWarning, match="no parameters"):
        RemoteOptimizer(params, worker)


def test_a_state_that_is_changed_after_the_last_step_is_stored(client, name):
    net = network()
    create_from_module(client, name, net, optimizer="adam", **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        train(net, optimizer)
        optimizer.state[net[3].bias]["exp_avg"].fill_(7)
    with client.join(name, 0, 1) as worker:
        assert RemoteOptimizer(net, worker).state[net[3].bias]["exp_avg"].tolist() == [7, 7]


def test_a_state_that_was_just_read_replaces_one_that_was_stored_since(client, name):
    net = network()
    create_from_module(client, name, net, optimizer="adam", **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        train(net, optimizer)
        saved = optimizer.state_dict()
        optimizer.state.clear()
        pull_state_dict(client, name)
        optimizer.load_state_dict(saved)
        torch.testing.assert_close(optimizer.state_dict()["state"], saved["state"])


@pytest.mark.parametrize("everywhere", [True, False], ids=["all groups", "the group that decays"])
def test_adam_with_decoupled_weight_decay_is_adamw(client, name, everywhere):
    def make(net: nn.Module) -> Adam:
        decays = {"params": [net[3].weight], "weight_decay": 0.5, "decoupled_weight_decay": True}
        return Adam([decays, {"params": [net[3].bias]}], lr=0.01, decoupled_weight_decay=everywhere)

    ours, theirs = network(), network()
    train(theirs, make(theirs))
    create_from_module(client, name, ours, optimizer=make(ours), **BSP)
    with client.join(name, 0, 1) as worker:
        train(ours, RemoteOptimizer(ours, worker))
    assert_stored(client, name, theirs)
