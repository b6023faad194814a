"""What of a module's changes an outer step of DiLoCo takes for its inner steps."""

from __future__ import annotations

import copy
import sys

import pytest
import torch
from small_network import BSP, PLAIN
from torch import nn

from tensorhold import InvalidError, Optimizer
from tensorhold.torch import DiLoCo, create_from_module, pull_state_dict, push_state_dict

pytestmark = pytest.mark.long


@pytest.fixture
def net():
    made = nn.BatchNorm1d(2)
    made.bias.data[0] = -torch.inf
    made.weight.data.fill_(1.001)
    return made


@pytest.fixture
def worker(client, name, net):
    rule = Optimizer("sgd", {"lr": 1})
    options = {"consistency": "bsp", "workers": 1, "allow_nonfinite": True}
    create_from_module(client, name, net, optimizer=rule, **options)
    with client.join(name, 0, 1) as joined:
        yield joined


@pytest.fixture
def outer(net, worker):
    """After an inner step that has moved `bias[1]` to -1."""
    made = DiLoCo(net, torch.optim.SGD(net.parameters(), 1), worker, 50)
    net(torch.ones(2, 2))
    net.bias.sum().backward()
    made.step()
    return made


def test_a_mask_stays(client, name, net, outer):
    outer.sync()
    assert client.pull(name)["bias"].tolist() == net.bias.tolist() == [-torch.inf, -1]
    net.bias.data[0] = 0
    with pytest.raises(InvalidError, match="push_state_dict"):
        outer.sync()
    push_state_dict(client, name, net.state_dict())
    outer.sync()
    assert client.pull(name)["bias"].tolist() == [0, -1]


def test_a_conversion_leaves_the_stored_digits(client, name, net, outer):
    before = net.weight.clone()
    net.bfloat16()
    with pytest.warns(UserWarning, match="converted to fewer digits"):
        outer.sync()
    assert pull_state_dict(client, name)["weight"].equal(before)


@pytest.mark.usefixtures("outer")
def test_buffers_are_dropped_with_their_steps(client, name, worker):
    with pytest.warns(UserWarning, match="not stored"), pytest.raises(SystemExit), worker:
        sys.exit(0)
    assert client.pull(name)["num_batches_tracked"] == 0


def test_a_compiled_step(net, outer):
    outer.sync()
    torch.compile(outer.step, backend="eager", dynamic=True)()
    assert net.bias[1] == -2


def test_restored_weights_that_look_rounded_are_stored(client, name):
    net = nn.LayerNorm(2)
    best = copy.deepcopy(net.state_dict())
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0) as worker:
        outer = DiLoCo(net, torch.optim.SGD(net.parameters(), lr=2**-10), worker, 1)
        (net.weight + net.bias).sum().backward()
        outer.step()
        net.load_state_dict(best)
    torch.testing.assert_close(pull_state_dict(client, name), dict(best), atol=0, rtol=0)


def test_a_clamp_that_looks_like_rounding_is_stored(client, name):
    nn.init.constant_((net := nn.Linear(4, 1)).bias, 100.2)
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0) as worker:
        DiLoCo(net, torch.optim.SGD(net.parameters()), worker, 1)
        net.bias.data.clamp_(max=100)
    assert client.pull(name)["bias"] == 100
