"""Tensors that leave an optimizer's groups, and that come back or are replaced."""

from __future__ import annotations

import sys

import numpy as np
import pytest
import torch
from small_network import BSP

from tensorhold import Optimizer
from tensorhold.torch import RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long


def step(optimizer, gradient):
    for group in optimizer.param_groups:
        for one in group["params"]:
            one.grad = torch.full_like(one, gradient)
    optimizer.step()


def replace(optimizer):
    tensors = optimizer.param_groups[1]["params"]
    state = optimizer.state.pop(tensors[0])
    tensors[0] = torch.nn.Parameter(torch.zeros(3))
    optimizer.state[tensors[0]] = state


def reset_while_away(optimizer):
    group = optimizer.param_groups.pop()
    step(optimizer, 1)
    optimizer.state.pop(group["params"][0], None)
    optimizer.add_param_group(group)


@pytest.mark.parametrize("change", [replace, reset_while_away])
def test_loose_tensors_train_as_with_torch_optim(client, name, change):
    def trained(make):
        optimizer = make([{"params": [torch.nn.Parameter(torch.ones(size))]} for size in (2, 3)])
        step(optimizer, 1)
        change(optimizer)
        step(optimizer, -3)
        return [group["params"] for group in optimizer.param_groups]

    tensors = {"a": np.ones(2, np.float32), "b": np.ones(3, np.float32)}
    client.create_model(name, tensors, optimizer=Optimizer("adam", {"lr": 0.1}), **BSP)
    with client.join(name, 0, 1) as worker:
        remote = trained(lambda groups: RemoteOptimizer(groups, worker))
    torch.testing.assert_close(remote, trained(lambda groups: torch.optim.Adam(groups, 0.1)))


def lines_run(work):
    """How many lines of Python a function executes in this thread."""
    lines, before = 0, sys.gettrace()

    def count(frame, event, _):
        nonlocal lines
        lines += event == "line"
        return count

    sys.settrace(count)
    try:
        work()
    finally:
        sys.settrace(before)
    return lines


@pytest.mark.parametrize("given", ["tensors", "names", "module", "pairs that are split"])
def test_making_an_optimizer_is_linear_in_its_groups(client, name, given):
    def cost(count):
        net = torch.nn.ParameterList([torch.zeros(1) for _ in range(count)])
        members = [*(net.named_parameters() if given == "names" else net.parameters())]
        groups = [{"params": [one], "lr": 0.99**i} for i, one in enumerate(members)]
        rule = "adam"
        if given in ("module", "pairs that are split"):
            rule = torch.optim.Adam(groups)
            torch.optim.lr_scheduler.LinearLR(rule)
            pairs = [{"params": members[i : i + 2]} for i in range(0, count, 2)]
            groups = net if given == "module" else pairs
        model = create_from_module(client, f"{name}-{count}", net, optimizer=rule, **BSP)
        with client.join(model, 0, 1) as worker:
            assert len(RemoteOptimizer(groups, worker).param_groups) == count  # fills caches
            return lines_run(lambda: RemoteOptimizer(groups, worker))

    assert cost(200) < 4.2 * cost(50)


def test_a_tensor_in_two_of_the_first_groups_is_refused(client, name):
    net = torch.nn.Linear(1, 1)
    create_from_module(client, name, net, optimizer="sgd", **BSP)
    groups = [{"params": [one]} for one in (net.weight, net.bias, net.bias)]
    with client.join(name, 0, 1) as worker, pytest.raises(ValueError, match="more than one"):
        RemoteOptimizer(groups, worker)
