"""State dicts that are pushed or pulled while a module is being trained."""

from __future__ import annotations

import copy

import numpy as np
import pytest
import torch
from small_network import BSP, PLAIN, assert_stored, momentum, network, train
from torch.distributed import checkpoint as dcp

from tensorhold import GradientCodec, TableSpec
from tensorhold.torch import (
    DiLoCo,
    RemoteEmbedding,
    RemoteOptimizer,
    StoreReader,
    StoreWriter,
    create_from_module,
    pull_state_dict,
    push_state_dict,
)

pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore:torch.distributed is disabled")]


def test_what_is_pushed_is_not_undone_by_earlier_changes_of_the_module(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        train(net, RemoteOptimizer(net, worker))
        net(torch.randn(6, 4))
        net[0].weight.data.clamp_(-0.1, 0.1)
        push_state_dict(client, name, network().state_dict())
    assert_stored(client, name, network())


def test_rows_that_are_pushed_come_after_the_last_backward_pass(client, name):
    model = client.create_model(name, {"rows": TableSpec(64)}, optimizer=PLAIN)
    words, ids = RemoteEmbedding(client, model.table("rows")), torch.arange(40_000)
    words(ids).sum().backward()
    push_state_dict(client, model, {"rows.keys": ids[-5:], "rows.values": torch.ones(5, 64)})
    words.close()
    assert (client.pull_rows(words.table, ids[-5:].numpy()) == 1).all()


@pytest.mark.parametrize("into", [lambda net: net, torch.nn.Module.state_dict], ids=["net", "dict"])
def test_what_is_pulled_is_no_work_of_inner_steps(client, name, into):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        train(net, DiLoCo(net, momentum(net), worker, 3))
        push_state_dict(client, name, network().state_dict())
        pull_state_dict(client, name, into(net))
    assert_stored(client, name, network())


def test_what_is_pulled_into_a_state_dict_undoes_no_step_of_others(client, name):
    net = torch.nn.Linear(1, 1, bias=False)
    torch.nn.init.zeros_(net.weight)
    model = create_from_module(client, name, net, optimizer=PLAIN)
    other = {"weight": np.ones((1, 1), np.float32)}
    with client.join(name, 0, 1) as worker:
        RemoteOptimizer(net, worker)
        client.push(model, other, "add")
        pull_state_dict(client, name, net.state_dict())
        client.push(model, other, "add")
    assert client.pull(model)["weight"].item() == 2


def test_buffers_that_are_put_back_after_a_pull_are_stored(client, name):
    net = network()
    model = create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        RemoteOptimizer(net, worker)
        client.push(model, {"1.running_mean": np.ones(4, np.float32)})
        pull_state_dict(client, name, net)
        net.load_state_dict(network().state_dict())
    assert_stored(client, name, network())


def test_a_module_that_has_diverged_is_restored(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        RemoteOptimizer(net, worker)
        net(torch.full((6, 4), torch.nan))
        with pytest.warns(UserWarning, match="NONFINITE"):
            pull_state_dict(client, name, net)
        torch.testing.assert_close(net.state_dict(), network().state_dict())
        net(torch.randn(6, 4))
    assert_stored(client, name, net)


def test_backward_refuses_weights_that_were_pulled_after_its_forward(client, name):
    net = network()
    create_from_module(client, name, net)
    loss = net(torch.randn(6, 4)).sum()
    pull_state_dict(client, name, net)
    with pytest.raises(RuntimeError, match="modified by an inplace operation"):
        loss.backward()


def test_a_reader_has_tied_names_and_the_latest_buffers(client, name):
    net = network().append(torch.nn.BatchNorm1d(2))
    net[4].bias = net[3].bias
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    read = copy.deepcopy(net).state_dict()
    with client.join(name, 0, 1) as worker:
        train(net, RemoteOptimizer(net, worker))
        net(torch.randn(6, 4))
        dcp.load(read, storage_reader=StoreReader(client, name))
    torch.testing.assert_close(read, net.state_dict())


def test_numbers_of_numpy_are_plain_values(client, name):
    dcp.save({"lr": np.cos(0.1), "epoch": np.int64(3)}, storage_writer=StoreWriter(client, name))
    read = {"lr": 0.0, "epoch": 0}
    dcp.load(read, storage_reader=StoreReader(client, name))
    assert read == {"lr": np.cos(0.1), "epoch": 3}


def test_weights_that_are_changed_during_an_overlapping_step_are_told(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, overlap=True)
        net(torch.randn(6, 4)).sum().backward()
        net[3].weight.data.mul_(0.9)
        with pytest.warns(UserWarning, match="3.weight was changed between backward and step"):
            optimizer.step()


def test_a_reader_that_is_used_again_reads_the_checkpoint_that_has_the_name_now(client, name):
    reader = StoreReader(client, name)
    for step in (1, 2):
        saved, loaded = {"w": torch.full((1,), step)}, {"w": torch.full((1,), 0)}
        dcp.save(saved, storage_writer=StoreWriter(client, name, overwrite=True))
        dcp.load(loaded, storage_reader=reader)
        assert loaded == saved


@pytest.mark.parametrize("steps", [0, 1])
def test_trained_weights_are_loaded_again_after_others_were_pushed(client, name, steps):
    net, plain = network(), network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        train(net, optimizer)
        trained = copy.deepcopy(net.state_dict())
        push_state_dict(client, name, network().state_dict())
        client.versions(name).seal("average")
        assert_stored(client, name, network())
        for one, stepping in (net, optimizer), (plain, torch.optim.SGD(plain.parameters(), 1.0)):
            one.load_state_dict(trained)
            for _ in range(steps):
                one[0].bias.grad = torch.ones_like(one[0].bias)
                stepping.step()
    assert_stored(client, name, plain)


@pytest.mark.parametrize("then", ["pull", "close", "convert and pull", "again and pull"])
def test_a_version_in_the_module_is_stored_unless_the_present_is_pulled_again(client, name, then):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    client.versions(name).seal("first")
    with client.join(name, 0, 1) as worker:
        train(net, RemoteOptimizer(net, worker))
        net[0].bias.data.clamp_(max=0)
        right = copy.deepcopy(net) if then != "close" else network()
        pull_state_dict(client, name, net, version="first")
        if then == "convert and pull":
            net.bfloat16().float()
        if then == "again and pull":
            pull_state_dict(client, name, net, version="first")
        if then != "close":
            pull_state_dict(client, name, net)
    assert_stored(client, name, right)


@pytest.mark.parametrize("sent_by", ["step", "seal", "pull"])
def test_what_is_set_after_a_look_at_a_version_has_ended_is_stored(client, name, sent_by):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    client.versions(name).seal("first")
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        pull_state_dict(client, name, net, version="first")
        if sent_by == "step":
            train(net, optimizer)
        elif sent_by == "seal":
            client.versions(name).seal("second")
        else:
            pull_state_dict(client, name, net)
        torch.nn.init.ones_(net[0].bias)
        pull_state_dict(client, name, net)
    assert (net[0].bias == 1).all()


def test_a_later_optimizer_of_another_rank_keeps_what_was_loaded(client, name):
    first, second = (torch.nn.ParameterList([torch.zeros(1), torch.zeros(1)]) for _ in range(2))
    create_from_module(client, name, first, optimizer=PLAIN, consistency="bsp", workers=2)
    with client.join(name, 1, 2) as worker:
        client.join(name, 0, 2).close()
        optimizer = RemoteOptimizer(second, worker)
        sum(second).backward()
        optimizer.step()
        client.push(name, {"1": np.full(1, 7, np.float32)})
        second.load_state_dict({"0": torch.full((1,), 5.0)}, strict=False)
        RemoteOptimizer(second, worker)
    assert [one.item() for one in second] == [5, 7]


def test_plain_values_belong_to_their_checkpoint_alone(client, name):
    dcp.save({"x": torch.ones(1), "step": 7}, storage_writer=StoreWriter(client, name))
    client.delete_model(name)
    push_state_dict(client, name, {"step": torch.tensor(99)})
    state = {"step": torch.tensor(0)}
    with pytest.warns(UserWarning, match="plain values of another checkpoint"):
        dcp.load(state, storage_reader=StoreReader(client, name))
    assert state["step"] == 99

    client.delete_model(name + ".objects")
    push_state_dict(client, name + ".objects", {"mine": torch.ones(1)})
    with pytest.raises(dcp.CheckpointException, match="another name"):
        dcp.save(state, storage_writer=StoreWriter(client, name, overwrite=True))
    assert [*client.pull(name), *client.pull(name + ".objects")] == ["step", "mine"]


@pytest.mark.parametrize("loaded", ["copy", "own", "by accelerate"])
def test_a_copy_of_the_latest_state_undoes_steps_of_others(client, name, loaded):
    net = torch.nn.ParameterList([torch.zeros(1)])
    create_from_module(client, name, net, optimizer=PLAIN)
    with client.join(name, 0) as worker:
        optimizer = RemoteOptimizer(net, worker)
        state = optimizer.state_dict()
        client.push(name, {"0": np.ones(1, np.float32)}, "gradient")
        if loaded == "by accelerate":
            pytest.importorskip("accelerate").Accelerator(cpu=True).prepare(optimizer)
        else:
            optimizer.load_state_dict(copy.deepcopy(state) if loaded == "copy" else state)
    assert client.pull(name)["0"] == (0 if loaded == "copy" else -1)


def test_a_loaded_state_drops_the_error_feedback_of_later_steps(client, name):
    net = torch.nn.ParameterList([torch.zeros(2)])
    create_from_module(client, name, net, optimizer=PLAIN)
    with client.join(name, 0) as worker:
        worker.encode_gradients(GradientCodec("topk", fraction=0.5))
        optimizer = RemoteOptimizer(net, worker)
        weights, state = copy.deepcopy((net.state_dict(), optimizer.state_dict()))
        for gradient in [900.0, 800.0], [1.0, 0.0]:
            net.load_state_dict(weights)
            optimizer.load_state_dict(state)
            net[0].grad = torch.tensor(gradient)
            optimizer.step()
    assert client.pull(name)["0"].tolist() == [-1, 0]
