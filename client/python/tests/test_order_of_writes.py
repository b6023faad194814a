"""What a module has changed comes before later calls, through whichever client they are made."""

from __future__ import annotations

import asyncio
import copy

import numpy as np
import pytest
import torch
from small_network import PLAIN
from test_quorum import diloco, line, lower

import tensorhold
from tensorhold import aio
from tensorhold.torch import (
    RemoteOptimizer,
    _buffers,
    _optimizer_state,
    create_from_module,
    pull_state_dict,
    push_state_dict,
)

pytestmark = pytest.mark.long


@pytest.fixture
def net(client, name):
    made = line()
    made.register_buffer("seen", torch.zeros(()))
    create_from_module(client, name, made, optimizer=PLAIN, consistency="bsp", workers=1)
    return made


@pytest.fixture(params=["same", "other"])
def caller(request, client, server):
    with tensorhold.connect(server.address) as other:
        yield client if request.param == "same" else other


def numbers(state) -> list[float]:
    return [state[key].item() for key in ("weight", "seen")]


def edit(net) -> None:
    net.weight.data.fill_(2)
    net.seen.fill_(2)


@pytest.mark.parametrize("key", ["weight", "seen"])
@pytest.mark.parametrize(("operation", "expected"), [("assign", 5), ("add", 7)])
@pytest.mark.parametrize("way", ["push", "push_pull", "session", "aio"])
def test_a_push_comes_after_earlier_edits(
    client, caller, server, name, net, way, operation, expected, key
):
    model = client.model(name)
    values = {key: np.full(model[key].shape, 5, np.float32)}

    async def push() -> None:
        async with await aio.connect(server.address) as own:
            await own.push(model, values, operation)

    with client.join(name) as worker, caller.session() as session:
        RemoteOptimizer(net, worker)
        edit(net)
        if way == "aio":
            asyncio.run(push())
        elif way == "session":
            session.push(model, values, operation)
        else:
            getattr(caller, way)(model, values, operation)
    assert numbers(client.pull(name)) == ([expected, 2] if key == "weight" else [2, expected])


@pytest.mark.parametrize("call", ["seal", "pull", "pull_into", "push"])
def test_seals_and_state_dicts_come_after_earlier_edits(client, caller, name, net, call):
    first = copy.deepcopy(net.state_dict())
    with client.join(name) as worker:
        RemoteOptimizer(net, worker)
        edit(net)
        if call == "seal":
            assert numbers(caller.pull(name, version=caller.versions(name).seal("v"))) == [2, 2]
        elif call == "push":
            push_state_dict(caller, name, first)
        else:
            assert numbers(pull_state_dict(caller, name, None if call == "pull" else net)) == [2, 2]
    assert numbers(client.pull(name)) == ([0, 0] if call == "push" else [2, 2])


def test_inner_steps_that_are_pushed_as_arrays_count_once(client, name, net):
    with client.join(name) as worker:
        lower(diloco(net, worker, 5))
        client.push(name, {"weight": net.weight.detach().numpy()})
    assert client.pull(name)["weight"].item() == -1


def test_a_load_after_a_push_counts_though_it_changes_nothing_in_the_module(client, name, net):
    with client.join(name) as worker:
        RemoteOptimizer(net, worker)
        client.push(name, {"weight": [[5]], "seen": 5})
        net.load_state_dict(copy.deepcopy(net.state_dict()))
    assert numbers(client.pull(name)) == [0, 0]


def test_a_buffer_that_is_swapped_while_it_is_sent_ends_right(client, name, net, monkeypatch):
    to_stored = _buffers.to_stored

    def swapped(*arguments):
        net.seen.fill_(9)
        return to_stored(*arguments)

    with client.join(name) as worker:
        RemoteOptimizer(net, worker)
        edit(net)
        with monkeypatch.context() as patch:
            patch.setattr(_buffers, "to_stored", swapped)
            client.versions(name).seal("v")
        edit(net)
    assert numbers(client.pull(name)) == [2, 2]


def test_a_state_that_is_swapped_while_it_is_sent_ends_right(client, name, monkeypatch):
    net, store = line(), _optimizer_state.store_states

    def swapped(*arguments, **named):
        moment.fill_(9)
        return store(*arguments, **named)

    create_from_module(client, name, net, optimizer="adam")
    with client.join(name) as worker:
        optimizer = RemoteOptimizer(net, worker)
        moment = optimizer.state[net.weight]["exp_avg"].fill_(2)
        with monkeypatch.context() as patch:
            patch.setattr(_optimizer_state, "store_states", swapped)
            client.versions(name).seal("v")
        moment.fill_(2)
        net.requires_grad_(False)  # a moment counts, also before the first step
        assert optimizer.state_dict()["state"][0]["exp_avg"] == 2


def test_a_push_sends_no_edits_of_other_tensors(client, name, net):
    with client.join(name) as worker:
        RemoteOptimizer(net, worker)
        edit(net)
        client.push(name, {"seen": 5})
        assert numbers(client.pull(name)) == [0, 5]
