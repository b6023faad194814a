"""Ranks run the same random edits and phases of training, beside a module that is trained alone."""

from __future__ import annotations

import contextlib
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
from small_network import PLAIN
from torch import nn

import tensorhold
from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long

LAYERS = "a", "b", "frozen"


def network() -> nn.ModuleDict:
    net = nn.ModuleDict({one: nn.Linear(1, 1, bias=False) for one in LAYERS})
    for one in net.parameters():
        nn.init.zeros_(one)
    net["frozen"].requires_grad_(False)
    net["a"].register_buffer("mask", torch.zeros(1))
    return net


def numbers(state) -> dict[str, float]:
    return {key: one.item() for key, one in state.items()}


class Program:
    """That of a rank, or without a worker that of torch.optim. All have the same gradients."""

    CALLS = ("edit", "step", "phase") * 3 + ("mask", "mask", "freeze", "reload")

    def __init__(self, seed: int, worker=None, barrier=lambda: None) -> None:
        self.draw, self.net = random.Random(seed), network()
        self.worker, self.barrier = worker, barrier
        self.said: list[object] = []

    def pick(self, *options):
        self.said.append(picked := self.draw.choice(options))
        return picked

    def phase(self) -> None:
        kind, layers = self.pick("remote", "remote", "diloco"), self.pick("a", "b", "ab")
        tensors = [self.net[one].weight.requires_grad_() for one in layers]
        self.optimizer = torch.optim.SGD(tensors, lr=1)
        if self.worker and kind == "remote":
            self.optimizer = RemoteOptimizer(tensors, self.worker)
        elif self.worker:
            self.optimizer = DiLoCo(tensors, self.optimizer, self.worker, 2)
        self.barrier()

    @torch.no_grad()
    def edit(self) -> None:
        """To a new value: one that comes back through `.data` shows no edit on a later rank."""
        layer, value = self.net[self.pick(*LAYERS)], torch.full((1, 1), 100.0 * len(self.said))
        {
            "load": lambda: layer.load_state_dict({"weight": value}, strict=False),
            "add": lambda: layer.weight.add_(value),
            "add to data": lambda: layer.weight.data.add_(value),
            "set data": lambda: setattr(layer.weight, "data", value),
        }[self.pick("load", "add", "add to data", "set data")]()

    def mask(self) -> None:
        layer, value = self.net["a"], torch.full([1], 100.0 * len(self.said))
        ways = {
            "load": lambda: layer.load_state_dict({"mask": value}, strict=False),
            "add": lambda: layer.mask.add_(value),
            "add to data": lambda: layer.mask.data.add_(value),
            "set data": lambda: setattr(layer.mask, "data", value),
            "assign": lambda: setattr(layer, "mask", value),
            "assign the first": lambda: setattr(layer, "mask", 0 * value),
        }
        ways[self.pick(*ways)]()

    def step(self) -> None:
        for one in self.net.parameters():
            one.grad = torch.ones(1, 1) if one.requires_grad else None
        self.optimizer.step()
        self.net.zero_grad()

    def freeze(self) -> None:
        self.net[self.pick("a", "b")].requires_grad_(self.pick(False, True))

    def reload(self) -> None:
        state = self.optimizer.state_dict()
        self.barrier()
        self.optimizer.load_state_dict(state)

    def run(self) -> list[object]:
        """What was drawn, with the module's values after each call."""
        self.phase()
        for _ in range(20):
            getattr(self, self.pick(*self.CALLS))()
            self.said.append(numbers(self.net.state_dict()))
        return self.said


@pytest.mark.parametrize("seed", range(20))
def test_all_ranks_and_the_model_have_the_values_of_torch_optim(client, server, name, seed):
    alone, barrier = Program(seed), threading.Barrier(2, timeout=20)
    options = {"workers": 2, "on_straggler": "fail", "straggler_timeout": 20}
    create_from_module(client, name, network(), optimizer=PLAIN, consistency="bsp", **options)

    def run(rank: int) -> list[object]:
        with tensorhold.connect(server.address) as own, own.join(name, rank) as worker:
            program = Program(seed, worker, barrier.wait)
            with contextlib.suppress(threading.BrokenBarrierError):  # the other rank says why
                program.run()
            return program.said

    right = alone.run()
    with ThreadPoolExecutor() as pool:
        for said in list(pool.map(run, range(2))):
            assert len(said) == len(right)
            for place, one in enumerate(said):
                assert one == right[place], " ".join(
                    str(word) for word in said[:place] if not isinstance(word, dict)
                )
    assert numbers(client.pull(name)) == numbers(alone.net.state_dict())
