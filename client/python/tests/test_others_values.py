"""What a worker sends of tensors that it does not train, and what it leaves to the store."""

from __future__ import annotations

import contextlib
import copy
import gc
import time
import weakref

import numpy as np
import pytest
import torch
from small_network import BSP, PLAIN, assert_stored, momentum, network, train
from torch import nn

import tensorhold
from tensorhold.torch import DiLoCo, RemoteOptimizer, _buffers, create_from_module, pull_state_dict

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


def test_a_sigterm_of_lightning_stores_no_average(client, name):
    from lightning.pytorch.utilities.exceptions import SIGTERMException

    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    worker = client.join(name, 0, 1)
    train(net, RemoteOptimizer(net, worker))
    trained = copy.deepcopy(net)
    for one in net.parameters():
        one.data.mul_(0.5)
    with pytest.warns(UserWarning, match="not stored"), pytest.raises(SIGTERMException), worker:
        raise SIGTERMException
    assert client.pull(name)["0.weight"].tolist() == trained[0].weight.tolist()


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


@pytest.mark.parametrize("put_back", [True, False])
def test_a_crash_after_the_seal_of_an_average(client, name, put_back, recwarn):
    net, average = network(), network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with contextlib.suppress(KeyboardInterrupt), client.join(name, 0, 1) as worker:
        train(net, RemoteOptimizer(net, worker))
        trained = copy.deepcopy(net)
        net.load_state_dict(average.state_dict())
        client.versions(name).seal("average")
        if put_back:
            net.load_state_dict(trained.state_dict())
        raise KeyboardInterrupt
    assert_stored(client, name, trained if put_back else average, 0)
    assert any("ends by an exception" in str(one.message) for one in recwarn) != put_back


def test_a_cell_that_connects_again_keeps_what_its_last_run_changed(server, client, name):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with tensorhold.connect(server.address) as former:
        train(net, RemoteOptimizer(net, former.join(name, 0, 1)))
        net[3].weight.data.clamp_(-0.1, 0.1)
        expected = copy.deepcopy(net)
        with client.join(name, 0, 1) as worker:
            RemoteOptimizer(net, worker)
    assert_stored(client, name, expected, 0)


def test_a_closed_worker_keeps_no_module_alive(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        train(net, RemoteOptimizer(net, worker))
    alive = weakref.ref(net)
    del net, worker
    deadline = time.monotonic() + 60
    while alive() is not None:  # the client's thread may hold the last call
        assert time.monotonic() < deadline
        client.list_models()
        gc.collect()


def test_a_pull_calls_the_hooks_that_follow_a_load(client, name):
    net, seen = network(), []
    create_from_module(client, name, net)
    net[0].bias.data.zero_()
    net[0].register_load_state_dict_post_hook(lambda layer, _: seen.append(layer.bias.tolist()))
    pull_state_dict(client, name, net)
    assert seen == [network()[0].bias.tolist()]


def test_a_sync_without_inner_steps_applies_no_momentum(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        outer = DiLoCo(net, momentum(net), worker, 3)
        train(net, outer)
        expected = copy.deepcopy(net)
        outer.sync()
    assert_stored(client, name, expected, 0)


def test_a_layer_that_was_thawed_before_the_diloco_blocks_no_outer_step(client, name):
    net = network()
    net[0].requires_grad_(False)
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    net.requires_grad_(True)
    with client.join(name, 0, 1) as worker:
        with pytest.warns(UserWarning, match="outer steps leave out"):
            train(net, DiLoCo(net, momentum(net), worker, 3))
        assert worker.last_step == 1
    assert_stored(client, name, net)
