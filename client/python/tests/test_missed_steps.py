"""A PyTorch rank that PROCEED has left out of several steps gets back in step with the others."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import torch
from test_training import together
from torch import nn
from torch.optim import SGD, lr_scheduler

import tensorhold
from tensorhold import Optimizer
from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module, pull_state_dict

pytestmark = pytest.mark.long

MISSED, STEPS = 3, 6


def layers() -> nn.Sequential:
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(2, 2), nn.Linear(2, 1))


def backward(net: nn.Module) -> None:
    net.zero_grad()
    net(torch.ones(2)).square().sum().backward()


@contextmanager
def ranks(client: tensorhold.Client, name: str, rate: float) -> Iterator[list[tensorhold.Worker]]:
    create_from_module(
        client, name, layers(), optimizer=Optimizer("sgd", {"lr": rate}), consistency="bsp",
        workers=2, on_straggler="proceed", straggler_timeout=2,
    )  # fmt: skip
    with client.join(name, 0) as zero, client.join(name, 1) as one:
        yield [zero, one]


def with_a_late_rank(steps: list[Callable[[int], object]], late: int) -> None:
    """Calls each rank's step with the number of its batch; one begins when the other is ahead."""
    for batch in range(MISSED):
        steps[1 - late](batch)
    for batch in range(MISSED):
        with pytest.raises(tensorhold.StepError, match="STEP_CLOSED"):
            steps[late](batch)
    together(lambda rank: [steps[rank](batch) for batch in range(MISSED, STEPS)], 2)


def scheduled(net: nn.Module, optimizer: Any) -> Callable[[int], None]:
    schedule = lr_scheduler.ExponentialLR(optimizer, 0.5)

    def step(_: int) -> None:
        backward(net)
        try:
            optimizer.step()
        finally:
            schedule.step()

    return step


def in_turn(net: nn.Module, optimizers: list[Any]) -> Callable[[int], None]:
    def step(batch: int) -> None:
        backward(net)
        optimizers[batch % 2].step()

    return step


def assert_as_alone(client, name, make: Callable[[nn.Module], Callable[[int], None]]) -> None:
    """Ranks that have the same batches and weights have the same gradients."""
    alone = layers()
    step = make(alone)
    for batch in range(STEPS):
        step(batch)
    torch.testing.assert_close(pull_state_dict(client, name), dict(alone.state_dict()))


@pytest.mark.parametrize(("late", "overlap"), [(0, False), (1, True)])
def test_its_schedule_and_weights_catch_up(client, name, late, overlap):
    with ranks(client, name, 0.1) as workers:
        nets = layers(), layers()
        pairs = zip(nets, workers, strict=True)
        steps = [scheduled(net, RemoteOptimizer(net, one, overlap=overlap)) for net, one in pairs]
        with_a_late_rank(steps, late)
    assert_as_alone(client, name, lambda net: scheduled(net, SGD(net.parameters(), 0.1)))


@pytest.mark.parametrize("dilocos", [0, 1, 2])
def test_its_optimizers_keep_their_turns(client, name, dilocos):
    def optimizers(net: nn.Sequential, worker: tensorhold.Worker) -> list[Any]:
        return [
            DiLoCo(layer.parameters(), SGD(layer.parameters(), 1), worker, 1)
            if place < dilocos
            else RemoteOptimizer(layer.parameters(), worker)
            for place, layer in enumerate(net)
        ]

    with ranks(client, name, 0.1) as workers:
        pairs = zip((layers(), layers()), workers, strict=True)
        steps = [in_turn(net, optimizers(net, one)) for net, one in pairs]
        with_a_late_rank(steps, late=1)
    assert_as_alone(
        client, name, lambda net: in_turn(net, [SGD(layer.parameters(), 0.1) for layer in net])
    )
