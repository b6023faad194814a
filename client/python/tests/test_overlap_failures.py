"""Backward passes of an overlapping optimizer that end otherwise than their forward pass meant."""

from __future__ import annotations

import pytest
import torch
from conftest import until
from small_network import BSP
from torch.utils.checkpoint import checkpoint

from tensorhold import InvalidError
from tensorhold.torch import RemoteOptimizer, create_from_module, pull_state_dict

pytestmark = pytest.mark.long


@pytest.fixture
def net(client, name):
    made = torch.nn.ParameterList([torch.zeros(1), torch.zeros(1)])
    create_from_module(client, name, made, optimizer=torch.optim.SGD(made.parameters(), 1), **BSP)
    return made


def test_a_pass_that_fails_between_reentrant_checkpoints_is_repeated(client, name, net):
    failures = [MemoryError()]

    def first(x):
        if torch.is_grad_enabled() and failures:  # when it is computed again
            raise failures.pop()
        return x + net[0]

    def backward():
        x = checkpoint(first, torch.zeros(1, requires_grad=True), use_reentrant=True)
        checkpoint(lambda x: x + net[1], x, use_reentrant=True).backward()

    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, overlap=True, bucket_bytes=4)
        with pytest.raises(MemoryError):
            backward()
        optimizer.zero_grad()
        backward()
        optimizer.step()
    assert [one.item() for one in client.pull(name).values()] == [-1, -1]


def test_a_layer_is_frozen_between_forward_and_backward(client, name, net):
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, overlap=True, bucket_bytes=4)
        loss = net[0] + net[1]
        net[0].requires_grad_(False)
        loss.backward()
        optimizer.step()
    assert [one.item() for one in client.pull(name).values()] == [0, -1]


def test_what_is_saved_between_backward_and_step_is_warned_of(client, name, net, caplog):
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, overlap=True, bucket_bytes=4)
        (net[0] + net[1]).backward()
        with pytest.warns(UserWarning, match="read between backward and step"):
            optimizer.state_dict()
        pull_state_dict(client, name)
        optimizer.step()
        optimizer.state_dict()
        pull_state_dict(client, name)
    assert caplog.text.count("a step that its module lacks") == 1


def test_training_goes_on_after_a_tensor_was_removed_before_the_step(client, name, net):
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, overlap=True, bucket_bytes=4)
        (net[0] + net[1]).backward()
        until(lambda: all(one.item() == -1 for one in client.pull(name).values()))
        optimizer.param_groups[0]["params"].pop()
        with pytest.raises(InvalidError, match="param_groups have lost 1 since"):
            optimizer.step()
        optimizer.zero_grad()
        (8 * (net[0] + net[1])).backward()
        optimizer.step()
        assert net[0].item() == client.pull(name)["0"].item() == -9


def test_an_optimizer_that_is_closed_before_its_step_says_so(client, name, net, caplog):
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, overlap=True)
        (net[0] + net[1]).backward()
        optimizer.close()
    assert "ends between backward and step()" in caplog.text
