"""Modules whose `state_dict()` has more than tensors, or uses the optimizer or the client."""

from __future__ import annotations

import signal
from typing import Any

import pytest
import torch
from torch import nn

from tensorhold import Optimizer
from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module, pull_state_dict

pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore:.*has no|.*does not have")]


class Agent(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.net = nn.Sequential(nn.Linear(2, 2), nn.BatchNorm1d(2))
        self.optimizer: Any = None

    def state_dict(self, *args: Any, **kwargs: Any) -> Any:
        state = super().state_dict(*args, **kwargs)
        if self.optimizer is not None:
            state["optimizer"] = self.optimizer.state_dict()
        return state

    def train_once(self, optimizer: Any) -> None:
        optimizer.zero_grad()
        self.net(torch.randn(4, 2))[0].sum().backward()
        optimizer.step()


@pytest.fixture
def joined(client, name):
    agent = Agent()
    sgd = Optimizer("sgd", {"lr": 0.1, "momentum": 0.9})
    create_from_module(client, name, agent, optimizer=sgd, consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        yield agent, worker


def is_stored(client: Any, name: str, agent: Agent) -> bool:
    stored = client.pull(name)
    own = agent.net.state_dict(prefix="net.")
    return all(stored[key].tolist() == one.tolist() for key, one in own.items())


def test_a_module_with_its_optimizer_goes_back_to_a_version(client, name, joined):
    agent, worker = joined
    agent.optimizer = RemoteOptimizer(agent, worker)
    agent.train_once(agent.optimizer)
    client.versions(name).seal("good")
    saved, good = agent.optimizer.state_dict(), agent.net[1].running_mean.clone()
    agent.train_once(agent.optimizer)
    pull_state_dict(client, name, agent, version="good", strict=False)
    agent.optimizer.load_state_dict(saved)
    assert agent.net[1].running_mean.equal(good)
    assert is_stored(client, name, agent)


def test_a_signal_handler_seals_such_a_module_within_a_call_of_its_optimizer(client, name, joined):
    agent, worker = joined
    agent.optimizer = RemoteOptimizer(agent, worker)
    agent.train_once(agent.optimizer)
    former = signal.signal(signal.SIGUSR1, lambda *_: client.versions(name).seal("preempted"))
    try:
        agent.optimizer.register_load_state_dict_post_hook(
            lambda _: signal.raise_signal(signal.SIGUSR1)
        )
        agent.optimizer.load_state_dict(agent.optimizer.state_dict())
    finally:
        signal.signal(signal.SIGUSR1, former)
    assert client.versions(name).get("preempted").step == 1


def test_a_second_optimizer_takes_a_module_with_other_entries(client, name, joined):
    agent, worker = joined
    agent.optimizer = RemoteOptimizer(agent, worker)
    second = RemoteOptimizer(agent, worker)
    agent.train_once(second)
    worker.close()
    assert is_stored(client, name, agent)


def test_a_hook_uses_the_client_when_a_diloco_is_replaced_within_a_round(client, name, joined):
    agent, worker = joined
    agent.register_state_dict_pre_hook(lambda *_: client.model(name) and None)
    for _ in range(2):
        agent.train_once(DiLoCo(agent, torch.optim.SGD(agent.parameters(), 0.1), worker, 5))
    assert worker.last_step == 1
