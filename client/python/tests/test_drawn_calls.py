"""Random edits, steps, seals, pulls and pushes, beside two dicts that say what is right."""

from __future__ import annotations

import random

import pytest
import torch
from small_network import PLAIN
from torch import nn

import tensorhold
from tensorhold.torch import (
    RemoteOptimizer,
    create_from_module,
    follow,
    pull_state_dict,
    push_state_dict,
)

pytestmark = pytest.mark.long

Values = dict[str, float]
KEYS = "trained", "frozen", "buffer", "_extra_state"


class Net(nn.Module):
    """One number of each kind that a state dict has."""

    def __init__(self, clones: bool) -> None:
        super().__init__()
        self.trained = nn.Parameter(torch.zeros(()))
        self.frozen = nn.Parameter(torch.zeros(()), requires_grad=False)
        self.register_buffer("buffer", torch.zeros(()))
        self.extra = 0.0
        if clones:
            self._register_state_dict_hook(
                lambda _, state, *more: {key: one.detach().clone() for key, one in state.items()}
            )

    def get_extra_state(self) -> torch.Tensor:
        return torch.tensor(self.extra)

    def set_extra_state(self, state: torch.Tensor) -> None:
        self.extra = state.item()


def numbers(state) -> Values:
    return {key: one.item() for key, one in state.items()}


def tensors(values: Values) -> dict[str, torch.Tensor]:
    return {key: torch.tensor(one) for key, one in values.items()}


class Job:
    """A program; `right` is what its module and its model have after each call."""

    CALLS = "edit", "edit", "step", "seal", "look", "go_back", "restore", "undo", "add", "join"

    def __init__(self, clients, name: str, seed: int) -> None:
        self.draw, self.clients, self.name = random.Random(seed), clients, name
        self.net, self.right = Net(clones=seed % 2 == 1), dict.fromkeys(KEYS, 0.0)
        options = {"consistency": self.draw.choice(["asp", "bsp"]), "workers": 1}
        create_from_module(self.client, name, self.net, optimizer=PLAIN, **options)
        self.versions: list[Values] = []
        self.workers: list[tensorhold.Worker] = []
        self.join()
        self.seal()

    @property
    def client(self) -> tensorhold.Client:
        return self.draw.choice(self.clients)

    def some(self, keys=KEYS) -> Values:
        """Of few values, so that they often return to what was sent last."""
        return {key: float(self.draw.randrange(2)) for key in self.draw.sample(keys, 2)}

    def join(self) -> None:
        if self.workers and self.draw.random() < 0.5:
            self.workers[-1].close()
        self.workers.append(self.client.join(self.name, 0))
        self.optimizer = RemoteOptimizer(self.net, self.workers[-1])

    def edit(self) -> None:
        self.right |= (values := self.some())
        self.net.load_state_dict(tensors(values), strict=False)

    def step(self) -> None:
        self.net.trained.backward()
        self.optimizer.step()
        self.right["trained"] -= 1

    def seal(self) -> None:
        self.versions.append(dict(self.right))
        version = self.client.versions(self.name).seal(f"v{len(self.versions)}")
        assert numbers(self.client.pull(self.name, version=version)) == self.right

    def look(self) -> None:
        if self.draw.random() < 0.5:
            next(follow(self.client, self.name, self.net))
        else:
            pull_state_dict(self.client, self.name, self.net, version=f"v{len(self.versions)}")
        assert numbers(self.net.state_dict()) == self.versions[-1]
        if self.draw.random() < 0.5:
            self.right |= (values := self.some())
            self.push(values)
        pull_state_dict(self.client, self.name, self.net)

    def go_back(self) -> None:
        place = self.draw.randrange(len(self.versions))
        pull_state_dict(self.client, self.name, self.net, version=f"v{place + 1}")
        self.right = dict(self.versions[place])
        self.draw.choice([self.step, self.seal, self.join, self.load_state])()

    def push(self, values: Values) -> None:
        if self.draw.random() < 0.5:
            push_state_dict(self.client, self.name, tensors(values), strict=False)
        else:
            self.client.push(self.name, values)

    def restore(self) -> None:
        self.right |= (values := self.some())
        self.push(values)
        if self.draw.random() < 0.5:
            self.load_state()
        pull_state_dict(self.client, self.name, self.net)

    def load_state(self) -> None:
        self.optimizer.load_state_dict(torch.optim.SGD(self.net.parameters(), lr=1).state_dict())

    def undo(self) -> None:
        self.push(self.some(KEYS[:-1]))
        self.net.load_state_dict(tensors(self.right))

    def add(self) -> None:
        self.client.push(self.name, values := self.some(), "add")
        self.right = {key: one + values.get(key, 0) for key, one in self.right.items()}
        pull_state_dict(self.client, self.name, self.net)


@pytest.mark.parametrize("seed", range(20))
def test_module_and_model_have_what_the_calls_say(client, server, name, seed):
    with tensorhold.connect(server.address) as other:
        job = Job([client, other], name, seed)
        calls = job.draw.choices(job.CALLS, k=25)
        for place, call in enumerate(calls):
            getattr(job, call)()
            assert numbers(job.net.state_dict()) == job.right, calls[: place + 1]
        for worker in job.workers:
            worker.close()
    assert numbers(client.pull(name)) == job.right
