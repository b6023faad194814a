"""A rank with fewer batches closes its workers in the middle of a DiLoCo's round."""

from __future__ import annotations

import contextlib
import itertools

import pytest
import torch
from conftest import until
from small_network import PLAIN
from test_training import together
from torch import nn

import tensorhold
from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long

TWO = {"optimizer": PLAIN, "consistency": "bsp", "workers": 2, "straggler_timeout": 1.5}


def zeros() -> nn.ParameterDict:
    return nn.ParameterDict({"a": torch.zeros(1), "b": torch.zeros(1)})


def diloco(net, worker) -> DiLoCo:
    return DiLoCo(net, torch.optim.SGD(net.parameters(), lr=1), worker, 4)


def step(net, optimizer) -> None:
    optimizer.zero_grad()
    (net.a + net.b).backward()
    optimizer.step()


@pytest.mark.parametrize(
    ("kinds", "order"),
    [([diloco] * 3, order) for order in itertools.permutations(range(3))]
    + [([RemoteOptimizer, diloco], (0, 1))],
)
def test_workers_of_several_models_are_closed_in_any_order(client, name, kinds, order):
    for i in order:
        create_from_module(client, f"{name}{i}", zeros(), **TWO)

    def work(rank: int) -> None:
        nets = [zeros() for _ in kinds]
        with contextlib.ExitStack() as stack:
            workers = {i: stack.enter_context(client.join(f"{name}{i}", rank)) for i in order}
            made = [kind(nets[i], workers[i]) for i, kind in enumerate(kinds)]
            for _ in range(5 if rank else 8):
                for net, optimizer in zip(nets, made, strict=True):
                    step(net, optimizer)
        for net, kind in zip(nets, kinds, strict=True):
            assert net.a == (-4 - (4 + 1) / 2 if kind is diloco else -5 if rank else -8)

    together(work, 2)


def test_a_refused_buffer_of_one_model_keeps_the_last_step_of_another(client, name):
    def with_buffer() -> nn.Module:
        (net := zeros()).register_buffer("seen", torch.zeros(1))
        return net

    for key in "gd":
        create_from_module(client, name + key, with_buffer(), **TWO)

    def work(rank: int) -> None:
        refused = contextlib.nullcontext() if rank else pytest.raises(tensorhold.InvalidError)
        with refused, client.join(f"{name}g", rank) as g, client.join(f"{name}d", rank) as d:
            nets = with_buffer(), with_buffer()
            for one in [(nets[0], diloco(nets[0], g)), (nets[1], diloco(nets[1], d))] * (
                4 if rank else 1
            ):
                step(*one)
            nets[0].seen.fill_(torch.nan)

    together(work, 2)
    assert client.pull(f"{name}d")["a"] == -2.5


def test_a_rank_whose_last_step_has_other_tensors_finishes_without_it(client, name):
    create_from_module(client, name, zeros(), **TWO)

    def work(rank: int) -> None:
        net, worker = zeros(), client.join(name, rank)
        if rank == 0:
            with worker:
                worker.step({"a": [1]})
                worker.step({"a": [1]})
            return
        step(net, diloco(net, worker))
        shards = len(worker.plan([[]]).parts)
        until(
            lambda: sum(bool(one.waits) for one in worker._loop.run(worker.core._steps())) == shards
        )
        with pytest.raises(tensorhold.InvalidError, match="inner steps are not sent"):
            worker.close()

    together(work, 2)
    assert client.pull(name) == {"a": -2, "b": 0}


def test_a_sync_before_a_thaw_meets_the_last_step_of_a_rank(client, name):
    create_from_module(client, name, zeros(), **TWO)

    def work(rank: int) -> None:
        net = zeros()
        net.b.requires_grad_(False)
        with client.join(name, rank) as worker:
            outer = diloco(net, worker)
            for batch in range(1 if rank else 4):
                if batch == 2:
                    outer.sync()
                    net.b.requires_grad_(True)
                step(net, outer)

    together(work, 2)
    assert client.pull(name) == {"a": -3.5, "b": -2}
