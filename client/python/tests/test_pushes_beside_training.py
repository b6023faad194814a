"""Pushes of a process stay in the store, whatever its optimizers do next."""

from __future__ import annotations

import numpy as np
import pytest
import torch
from small_network import BSP, PLAIN
from torch import nn

from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long

PUSHED = np.array([5, 0], np.float32)
WAYS = "whole", "slice", "add"


@pytest.fixture
def net() -> nn.Linear:
    layer = nn.Linear(1, 2)
    nn.init.zeros_(layer.bias)
    return layer


@pytest.fixture
def worker(client, name, net):
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as joined:
        yield joined


def push(client, name: str, way: str) -> None:
    if way == "slice":
        client.push(name, {"bias": PUSHED[:1]}, index={"bias": np.s_[:1]})
    else:
        client.push(name, {"bias": PUSHED}, "add" if way == "add" else "assign")


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("added", ["before", "after"])
def test_a_loaded_state_leaves_a_push(client, name, net, worker, way, added):
    optimizer = RemoteOptimizer([net.weight], worker)
    if added == "before":
        optimizer.add_param_group({"params": [net.bias]})
    push(client, name, way)
    if added == "after":
        optimizer.add_param_group({"params": [net.bias]})
    saved = torch.optim.SGD([{"params": [one]} for one in net.parameters()]).state_dict()
    if way != "whole":
        net.bias.detach().clamp_(-1, 1)
    optimizer.load_state_dict(saved)
    worker.close()
    assert client.pull(name)["bias"].tolist() == [5, 0]


@pytest.mark.parametrize("way", WAYS)
def test_loaded_weights_replace_a_push_or_that_is_logged(client, name, net, worker, way, caplog):
    optimizer = RemoteOptimizer([net.weight], worker)
    push(client, name, way)
    optimizer.add_param_group({"params": [net.bias]})
    nn.init.zeros_(net.bias)
    worker.close()
    assert client.pull(name)["bias"].tolist() == [0 if way == "whole" else 5, 0]
    assert ("only changed values are sent" in caplog.text) == (way != "whole")


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("first", ["push", "set"])
def test_a_diloco_does_not_send_pushed_elements_again(client, name, net, worker, way, first):
    DiLoCo(net, torch.optim.SGD(net.parameters()), worker, 2)
    if first == "push":
        push(client, name, way)
    net.bias.data += torch.tensor([5, 1])
    if first == "set":
        push(client, name, way)
    worker.close()
    assert client.pull(name)["bias"].tolist() == [5, 1]


def test_a_diloco_knows_pushed_values_after_an_addition(client, name, net, worker):
    DiLoCo(net, torch.optim.SGD(net.parameters()), worker, 2)
    push(client, name, "whole")
    push(client, name, "add")
    net.bias.data[0] = 5
    worker.close()
    assert client.pull(name)["bias"].tolist() == [10, 0]


def test_a_loaded_state_is_that_of_all_optimizers(client, name, net):
    adam = torch.optim.Adam(net.parameters())
    adam.load_state_dict(torch.optim.AdamW(net.parameters()).state_dict())
    assert create_from_module(client, name, net, optimizer=adam, **BSP)["bias"].optimizer == "adamw"
    with client.join(name, 0, 1) as worker:
        one, other = RemoteOptimizer(net, worker), RemoteOptimizer(net, worker)
        saved = []
        for _ in range(2):
            net(torch.ones(1)).sum().backward()
            one.step()
            saved.append(one.state_dict())
        assert one.state[net.bias]["step"] == 2
        other.load_state_dict(saved[0])
        assert one.state[net.bias]["step"] == 1
