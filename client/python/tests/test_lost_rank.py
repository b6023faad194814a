"""A worker that has lost its rank changes the model no more, and the program is told."""

from __future__ import annotations

import asyncio
import copy

import pytest
import torch
from conftest import until
from small_network import BSP, assert_stored, momentum, network, train

import tensorhold
from tensorhold.torch import RemoteOptimizer, create_from_module, pull_state_dict

pytestmark = pytest.mark.long


@pytest.fixture
def trained(client, name):
    """A module, its optimizer and its worker, of which the store has everything."""
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        train(net, optimizer)
        assert_stored(client, name, net)
        yield net, optimizer, worker


@pytest.mark.parametrize("change", ["weights", "state", "loaded state"])
def test_a_replaced_worker_leaves_the_work_of_its_successor_alone(client, name, trained, change):
    net, optimizer, worker = trained
    saved, other = copy.deepcopy(optimizer.state_dict()), network()
    train(net, optimizer)
    with client.join(name, 0, 1) as successor:
        remote = RemoteOptimizer(other, successor)
        train(other, remote)
        state = remote.state_dict()["state"]
        if change == "weights":
            net[0].weight.data.mul_(2)
        elif change == "state":
            optimizer.state.clear()
        with pytest.raises(tensorhold.SessionExpiredError):
            optimizer.load_state_dict(saved) if change == "loaded state" else optimizer.step()
        worker.abandon()
        assert_stored(client, name, other)
        torch.testing.assert_close(remote.state_dict()["state"], state)


@pytest.mark.parametrize("changed", ["0.bias", "1.running_mean"])
def test_changes_that_a_worker_cannot_store_raise_once_and_then_warn(
    client, name, trained, changed
):
    net, _, worker = trained
    client.join(name, 0, 1).close()
    net.state_dict()[changed].fill_(3)
    with pytest.raises(tensorhold.SessionExpiredError, match=f"latest values of {changed}"):
        client.versions(name).seal("one")
    with pytest.warns(UserWarning, match=f"latest values of {changed}"):
        worker.close()


def test_the_module_of_a_replaced_worker_can_be_restored(client, name, trained):
    net, *_ = trained
    expected = copy.deepcopy(net)
    client.join(name, 0, 1).close()
    net(torch.eye(4))
    with pytest.warns(UserWarning, match="running_mean"):
        pull_state_dict(client, name, net)
    torch.testing.assert_close(net.state_dict(), expected.state_dict())


def test_a_module_goes_on_with_a_new_worker_while_the_old_one_is_open(client, name, trained):
    net, *_ = trained
    with client.join(name, 0, 1) as worker:
        train(net, RemoteOptimizer(net, worker))
    assert_stored(client, name, net)


def test_a_deleted_model_lacks_nothing(client, name, trained):
    net, _, worker = trained
    net(torch.eye(4))
    client.delete_model(name)
    worker.close()


def test_buffers_wait_for_a_slow_server_until_the_deadline(client, name, trained, monkeypatch):
    net, _, worker = trained
    ask = client.core.cluster.catalog

    async def slowly(method, *arguments, **options):
        await asyncio.sleep(2.1 if method == "Training/Heartbeat" else 0)
        return await ask(method, *arguments, **options)

    monkeypatch.setattr(client.core.cluster, "catalog", slowly)
    net(torch.eye(4))
    worker.close()
    assert_stored(client, name, net)


def test_a_replaced_worker_that_stays_open_frees_its_calls(client, name):
    client.create_model(name, {"w": (1,)}, optimizer="sgd", **BSP)
    with client.join(name, 0, lease=3) as worker:
        worker.step({"w": [1]})
        (stream,) = worker.core.session._streams.values()
        assert stream._call is not None
        with client.join(name, 0):
            until(lambda: stream._call is None)
            with pytest.raises(tensorhold.SessionExpiredError):
                worker.step({"w": [1]})
