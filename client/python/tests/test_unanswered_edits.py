"""Weights that the program has set, and whose push gets no answer."""

from __future__ import annotations

import pytest
import torch
from torch import nn

from tensorhold import DeadlineError
from tensorhold.errors import error
from tensorhold.session import WorkerCore
from tensorhold.torch import RemoteOptimizer, _optimizer_state, create_from_module

pytestmark = pytest.mark.long

MODELS = pytest.mark.parametrize("options", [{}, {"consistency": "bsp"}], ids=["asp", "bsp"])


@pytest.fixture
def net(client, name, options):
    made = nn.ModuleDict({key: nn.Linear(2, 1, bias=False) for key in ("trained", "target")})
    for layer in made.values():
        nn.init.ones_(layer.weight)
    create_from_module(client, name, made, optimizer="sgd", workers=1, **options)
    return made


def lose_an_answer(monkeypatch, late: bool) -> None:
    """The next push is applied at once, or as `late` as shards allow: before the following one."""
    change, held = WorkerCore.change, []

    async def after_held(*arguments):
        while held:
            await held.pop()
        await change(*arguments)

    async def unanswered(core, values, *operation):
        if not values:
            return
        monkeypatch.setattr(WorkerCore, "change", after_held)
        held.append(change(core, values, *operation))
        if not late:
            await held.pop()
        raise error("DEADLINE_EXCEEDED", "no answer")

    monkeypatch.setattr(WorkerCore, "change", unanswered)


def step(net, optimizer):
    net["trained"].weight.grad = torch.zeros(1, 2)
    optimizer.step()


def set_first(layer, value):
    layer.weight.data[0, 0] = value


@MODELS
@pytest.mark.parametrize("late", [False, True])
@pytest.mark.parametrize("layer", ["trained", "target"])
@pytest.mark.parametrize("then", [1, 5], ids=["put back", "kept"])
def test_the_store_gets_what_the_module_has_then(client, name, net, monkeypatch, late, layer, then):
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net["trained"].parameters(), worker)
        set_first(net[layer], 5)
        lose_an_answer(monkeypatch, late)
        with pytest.raises(DeadlineError):
            client.versions(name).seal("average")
        set_first(net[layer], then)
        step(net, optimizer)
        client.checkpoint(name)
        worker._loop.run(worker.core.change({}))  # whatever is late has come by now
        assert client.pull(name)[f"{layer}.weight"].tolist() == [[then, 1]]
    assert net[layer].weight.tolist() == [[then, 1]]


@MODELS
def test_a_crash_stores_the_trained_weights_that_were_put_back(client, name, net, monkeypatch):
    with pytest.raises(DeadlineError), client.join(name, 0, 1) as worker:  # noqa: PT012
        step(net, RemoteOptimizer(net, worker))
        set_first(net["trained"], 5)
        lose_an_answer(monkeypatch, late=False)
        try:
            client.versions(name).seal("average")
        finally:
            set_first(net["trained"], 1)
    assert client.pull(name)["trained.weight"].tolist() == [[1, 1]]


@pytest.mark.parametrize("key", ["exp_avg", "step"])
def test_the_store_gets_a_state_that_was_put_back(client, name, monkeypatch, key):
    async def unanswered(*arguments):
        monkeypatch.undo()
        await _optimizer_state.push_states(*arguments)
        raise error("DEADLINE_EXCEEDED", "no answer")

    net = nn.Linear(1, 1, bias=False)
    create_from_module(client, name, net, optimizer="adam")
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        net.weight.grad = torch.ones(1, 1)
        optimizer.step()
        slot = optimizer.state[net.weight][key]
        trained = slot.clone()
        slot.fill_(5)
        monkeypatch.setattr(_optimizer_state, "push_states", unanswered)
        with pytest.raises(DeadlineError):
            client.versions(name).seal("v")
        slot.copy_(trained)
        assert optimizer.state_dict()["state"][0][key] == trained
