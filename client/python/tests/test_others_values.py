"""What a worker sends of tensors that it does not train, and what it leaves to the store."""

from __future__ import annotations

import contextlib
import copy
import time

import numpy as np
import pytest
import torch
from test_habits import BSP, PLAIN, assert_stored, momentum, network, train
from torch import nn

from tensorhold.torch import RemoteOptimizer, _buffers, create_from_module, pull_state_dict

pytestmark = pytest.mark.long

CONVERSIONS = [torch.float16, torch.bfloat16, torch.float64]


@pytest.mark.parametrize("dtype", [torch.float32, *CONVERSIONS], ids=str)
def test_an_edit_keeps_the_steps_of_the_rank_that_trains_the_tensor(client, name, dtype):
    ours, theirs = network(), network()
    create_from_module(client, name, ours, optimizer=PLAIN, consistency="asp")
    with client.join(name, 0) as first:
        RemoteOptimizer(ours[0].parameters(), first, module=ours)
        with client.join(name, 1) as second:
            train(theirs, RemoteOptimizer(theirs[3].parameters(), second, module=theirs))
        ours[3].weight.data[0, 0] = theirs[3].weight.data[0, 0] = 0.5
        ours.to(dtype)
    stored = pull_state_dict(client, name)
    assert stored["3.weight"].equal(theirs[3].weight)
    assert stored["3.bias"].equal(theirs[3].bias)


@pytest.mark.parametrize("dtype", CONVERSIONS, ids=str)
@pytest.mark.parametrize("key", ["0.bias", "1.running_var"])
def test_a_conversion_undoes_no_push(client, name, key, dtype):
    net = network()
    net[0].requires_grad_(False)
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        RemoteOptimizer(net, worker)
        client.push(name, {key: np.full(4, 5, np.float32)})
        net.to(dtype)
    assert client.pull(name, [key])[key].tolist() == [5] * 4


def test_rows_of_frozen_parameters_arrive_during_training(client, name, monkeypatch):
    monkeypatch.setattr(_buffers, "PERIOD_SECONDS", 0)
    monkeypatch.setattr(_buffers, "EXACT_BYTES", 1)  # one parameter for each look
    books = nn.ModuleList(nn.Embedding(1024, 64) for _ in range(3)).requires_grad_(False)
    net = nn.ModuleDict({"books": books, "head": nn.Linear(4, 1)})
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        books[2].weight.data[77] = 9
        deadline = time.monotonic() + 60
        while client.pull(name, ["books.2.weight"])["books.2.weight"][77, 1] != 9:
            assert time.monotonic() < deadline
            net["head"].bias.sum().backward()
            optimizer.step()


def test_weights_that_were_swapped_in_before_a_crash_are_not_stored(client, name):
    net, average = network(), network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    trained = network()

    def validate_and_crash() -> None:
        with client.join(name, 0, 1) as worker:
            train(net, RemoteOptimizer(net, worker))
            pull_state_dict(client, name, trained)
            net.load_state_dict(average.state_dict())
            raise KeyboardInterrupt

    with pytest.warns(UserWarning, match="ends by an exception"), pytest.raises(KeyboardInterrupt):
        validate_and_crash()
    assert_stored(client, name, trained, 0)


@pytest.mark.parametrize(("end", "edited"), [(SystemExit(0), True), (KeyboardInterrupt(), False)])
def test_an_orderly_exit_stores_edits_and_a_crash_stores_buffers(client, name, end, edited):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with contextlib.suppress(type(end)), client.join(name, 0, 1) as worker:
        train(net, RemoteOptimizer(net, worker))
        if edited:
            net.load_state_dict(network().state_dict())
        raise end
    assert_stored(client, name, net)


def test_a_tensor_that_is_added_before_the_optimizer_is_warned_of(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    net.register_buffer("late", torch.ones(2))
    with client.join(name, 0, 1) as worker:
        RemoteOptimizer(net, worker)
        with pytest.warns(UserWarning, match="late .* not stored"):
            client.versions(name).seal("one")


def test_overlap_lets_tensors_be_swapped(client, name):
    net = network()
    expected = copy.deepcopy(net)
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    plain = momentum(expected)
    torch.__future__.set_swap_module_params_on_conversion(True)
    try:
        with client.join(name, 0, 1) as worker:
            for one, optimizer in (
                (net, RemoteOptimizer(net, worker, overlap=True)),
                (expected, plain),
            ):
                train(one, optimizer)
                one.load_state_dict(network().state_dict())
                train(one, optimizer)
    finally:
        torch.__future__.set_swap_module_params_on_conversion(False)
    assert_stored(client, name, expected, 1e-5)
