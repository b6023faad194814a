"""Tensors that leave an optimizer's groups, and that come back or are replaced."""

from __future__ import annotations

import numpy as np
import pytest
import torch
from test_habits import BSP

from tensorhold import Optimizer
from tensorhold.torch import RemoteOptimizer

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
