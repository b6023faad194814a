"""A small network and its training loop, for tests that run it with torch.optim and the store."""

from __future__ import annotations

from typing import Any

import torch
from torch import nn
from torch.optim import SGD

from tensorhold import Optimizer
from tensorhold.torch import pull_state_dict

BSP = {"consistency": "bsp", "workers": 1}
PLAIN = Optimizer("sgd", {"lr": 1.0})


def network() -> nn.Sequential:
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(4, 4), nn.BatchNorm1d(4), nn.Tanh(), nn.Linear(4, 2))


def momentum(net: nn.Module) -> SGD:
    return SGD(net.parameters(), lr=0.1, momentum=0.9)


def train(net: nn.Module, optimizer: Any, schedule: Any = None) -> None:
    for step in range(3):
        optimizer.zero_grad()
        x = torch.randn(6, 4, generator=torch.Generator().manual_seed(step))
        net(x.to(next(net.parameters()).dtype)).square().mean().backward()
        optimizer.step()
        if schedule is not None:
            schedule.step()


def assert_stored(client, name, expected: nn.Module, tolerance: float = 1e-6) -> None:
    torch.testing.assert_close(
        pull_state_dict(client, name),
        dict(expected.state_dict()),
        atol=tolerance,
        rtol=0,
        check_dtype=False,
    )
