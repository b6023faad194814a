"""Backward passes of an overlapping optimizer that end otherwise than their forward pass meant."""

from __future__ import annotations

import pytest
import torch
from test_habits import BSP
from torch.utils.checkpoint import checkpoint

from tensorhold.torch import RemoteOptimizer, create_from_module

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
