"""What programs do to a module after training, while its worker is still open."""

from __future__ import annotations

import copy

import pytest
import torch
from torch import nn
from torch.nn.utils import parametrize

from tensorhold import Optimizer
from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module, pull_state_dict

pytestmark = [pytest.mark.long, pytest.mark.parametrize("diloco", [False, True])]

ALONE = {"optimizer": Optimizer("sgd", {"lr": 1}), "consistency": "bsp", "workers": 1}


def step(net, optimizer):
    optimizer.zero_grad()
    net(torch.arange(4.0).reshape(2, 1, 2)).sin().mean().backward()
    optimizer.step()


@pytest.fixture
def trained(client, name, diloco):
    torch.manual_seed(0)
    net = nn.Sequential(nn.Conv1d(1, 1, 1), nn.BatchNorm1d(1), nn.Linear(2, 2))
    parametrize.register_parametrization(net[2], "weight", nn.Softplus())
    create_from_module(client, name, net, **ALONE)
    with client.join(name, 0, 1) as worker:
        inner = torch.optim.SGD(net.parameters(), 1)
        optimizer = DiLoCo(net, inner, worker, 1) if diloco else RemoteOptimizer(net, worker)
        for _ in range(3):
            step(net, optimizer)
        yield net, optimizer, worker


def quantize(net):
    weight = torch.quantize_per_tensor(net[0].weight.detach(), 0.1, 0, torch.qint8)
    del net[0].weight
    net[0].register_buffer("weight", weight)


def make_lazy(net):
    net[0] = nn.LazyConv1d(1, 1)


def unparametrize(net):
    parametrize.remove_parametrizations(net[2], "weight")


@pytest.mark.parametrize("change", [quantize, make_lazy, unparametrize])
def test_the_model_keeps_what_was_trained(client, name, trained, change):
    net, _, worker = trained
    expected = copy.deepcopy(net.state_dict())
    change(net)
    with pytest.warns(UserWarning, match="no longer has"):
        worker.close()
    torch.testing.assert_close(pull_state_dict(client, name), expected)


def test_training_goes_on_without_a_parametrization(trained):
    net, optimizer, _ = trained
    unparametrize(net)
    plain = copy.deepcopy(net)
    step(plain, torch.optim.SGD(plain.parameters(), 1))
    with pytest.warns(UserWarning, match="without its parametrization"):
        step(net, optimizer)
    torch.testing.assert_close(net.state_dict(), plain.state_dict())
