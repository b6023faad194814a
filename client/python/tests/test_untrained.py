"""Tensors that the store keeps and does not train: of other dtypes, or that come and go."""

from __future__ import annotations

import copy

import pytest
import torch
from small_network import BSP, PLAIN
from test_differences import step
from torch import nn
from torch.nn.utils import prune

from tensorhold.torch import RemoteOptimizer, create_from_module, pull_state_dict, push_state_dict

pytestmark = pytest.mark.long

VALUES = torch.tensor([1.0, 2.0, 0.5, -3.0])


@pytest.mark.parametrize("dtype", [torch.int8, torch.float8_e4m3fn, torch.float64])
def test_frozen_parameters_may_have_any_dtype(client, name, dtype):
    net = nn.Linear(2, 1)
    net.base = nn.Parameter(VALUES.to(dtype), requires_grad=False)
    twin = copy.deepcopy(net)
    plain = torch.optim.Adagrad(twin.parameters())  # it has a state for frozen ones, too
    create_from_module(client, name, net, optimizer=torch.optim.Adagrad(net.parameters()), **BSP)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net, worker)
        remote.load_state_dict(plain.state_dict())
        step(net, remote)
    step(twin, plain)
    stored = pull_state_dict(client, name)
    torch.testing.assert_close(stored["weight"], twin.weight)
    assert stored["base"].float().equal(twin.base.float())


def test_a_conversion_of_the_module_leaves_its_stored_8_bit_floats(client, name):
    net = nn.Linear(2, 1)
    net.register_buffer("base", VALUES.to(torch.float8_e4m3fn))
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        step(net, RemoteOptimizer(net, worker))
        net.bfloat16()
        assert pull_state_dict(client, name)["base"].float().equal(VALUES)
        net.base[0] = 4
    assert pull_state_dict(client, name)["base"].tolist() == [4, 2, 0.5, -3]


def test_8_bit_floats_of_another_format_are_converted(client, name):
    push_state_dict(client, name, {"base": torch.zeros(4, dtype=torch.float8_e4m3fn)})
    push_state_dict(client, name, {"base": VALUES.to(torch.float8_e5m2)})
    assert pull_state_dict(client, name)["base"].float().equal(VALUES)


def test_a_target_that_is_not_contiguous_gets_all_stored_digits(client, name):
    push_state_dict(client, name, {"w": torch.zeros(2, 2, dtype=torch.bfloat16)}, codec="f32")
    exact, target = VALUES.reshape(2, 2) / 7, torch.zeros(2, 2).t()
    client.push(name, {"w": exact.numpy()})
    pull_state_dict(client, name, {"w": target})
    assert target.equal(exact)


def test_a_buffer_of_the_model_is_stored_when_the_module_gets_it(client, name):
    net = nn.Linear(2, 1)
    net.register_buffer("mean", torch.zeros(4))
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    net.mean = None  # as in a new process, before the first batch
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        net.mean = VALUES.clone()
        step(net, optimizer)
    assert pull_state_dict(client, name)["mean"].equal(VALUES)


def test_a_buffer_that_the_module_has_lost_is_told(client, name):
    net = prune.l1_unstructured(nn.Linear(2, 1), "weight", 1)
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    worker = client.join(name, 0, 1)
    optimizer = RemoteOptimizer(net, worker)
    prune.remove(net, "weight")
    step(net, optimizer)
    with pytest.warns(UserWarning, match="no longer has weight_mask"):
        worker.close()
