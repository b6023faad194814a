"""Optimizers that share a worker or a module, and steps that fail: the store has what they made."""

from __future__ import annotations

import copy

import pytest
import torch
from small_network import BSP, PLAIN, assert_stored, momentum, network, train
from torch import nn
from torch.overrides import TorchFunctionMode

import tensorhold
from tensorhold.torch import RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long


def test_statistics_that_are_put_back_are_stored_whichever_optimizer_stepped(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        body, head = (RemoteOptimizer(one.parameters(), worker) for one in (net[:2], net[3]))
        train(net, head)
        client.versions(name).seal("best")
        best = copy.deepcopy(net)
        train(net, body)
        net.load_state_dict(best.state_dict())
    assert_stored(client, name, best)


def test_an_optimizer_is_refused_after_a_later_one_of_a_copy(client, name):
    net = network()
    other, expected = copy.deepcopy(net), copy.deepcopy(net)
    train(expected, momentum(expected))
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        earlier = RemoteOptimizer(net, worker)
        RemoteOptimizer(other, worker)
        with pytest.raises(tensorhold.InvalidError, match="make a new RemoteOptimizer"):
            train(net, earlier)
        train(net, RemoteOptimizer(net, worker))
    assert_stored(client, name, expected)


def test_an_optimizer_goes_on_beside_that_of_a_layer_that_was_replaced(client, name):
    def loop(net: nn.Module, make) -> None:
        earlier = make(net)
        net[3] = copy.deepcopy(net[3])
        later = make(net[3])
        for _ in range(3):
            net(torch.eye(4)).square().mean().backward()
            earlier.step()
            later.step()
            net.zero_grad()

    net, expected = network(), network()
    loop(expected, momentum)
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker, pytest.warns(UserWarning, match="replaced"):
        loop(net, lambda part: RemoteOptimizer(part, worker))
    assert_stored(client, name, expected)


def test_a_module_that_the_open_worker_of_another_model_trains_is_told(client, name):
    net, tuned = network(), f"{name}-tuned"
    for one in (name, tuned):
        create_from_module(client, one, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as first, client.join(tuned, 0, 1) as second:
        RemoteOptimizer(net, first)
        with pytest.warns(UserWarning, match=f'open worker of model "{name}"'):
            RemoteOptimizer(net, second)
        first.close()
        train(net, RemoteOptimizer(net, second))
    assert_stored(client, name, network())


@pytest.mark.parametrize("ranks", [1, 2])
@pytest.mark.parametrize("then", ["update", "none", "zeros"])
def test_the_scale_of_a_step_that_failed_is_not_applied_to_the_next(client, name, ranks, then):
    net = nn.ParameterList([torch.zeros(1)])
    create_from_module(client, name, net, optimizer=PLAIN, consistency="bsp", workers=ranks)
    with client.join(name, 0, ranks) as worker:
        if ranks == 2:
            client.join(name, 1, 2).close()
        optimizer, scaler = RemoteOptimizer(net, worker), torch.amp.GradScaler("cpu")

        def step(maximize: bool) -> None:
            net.zero_grad(set_to_none=then != "zeros")
            optimizer.param_groups[0]["maximize"] = maximize
            scaler.scale(net[0].sum()).backward()
            scaler.step(optimizer)

        with pytest.raises(tensorhold.InvalidError, match="maximize"):
            step(True)
        if then == "update":
            scaler.update()
        step(False)
    assert net[0].item() == -1


def test_weights_are_put_back_after_an_interrupt_at_the_end_of_a_step(client, name, monkeypatch):
    monkeypatch.setattr(torch, "get_num_threads", lambda: 2)  # one thread copies without `copy_`

    class Interrupting(TorchFunctionMode):
        pressed = False

        def __torch_function__(self, func, types, args=(), kwargs=None):
            if func is torch.Tensor.copy_ and args[0] is net[3].weight and not self.pressed:
                self.pressed = True
                raise KeyboardInterrupt
            return func(*args, **(kwargs or {}))

    net, best = network(), network()
    best[0].bias.data.fill_(7)
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        with pytest.raises(KeyboardInterrupt), Interrupting():
            train(net, optimizer)
        net.load_state_dict(best.state_dict())
    assert_stored(client, name, best)


def test_a_load_leaves_the_state_of_other_tensors_open_to_changes(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        body, head = (RemoteOptimizer(one.parameters(), worker) for one in (net[:2], net[3]))
        earlier = head.state_dict()
        train(net, head)
        held = body.state[net[0].weight]
        head.load_state_dict(earlier)
        held["momentum_buffer"].fill_(3)
        assert body.state_dict()["state"][0]["momentum_buffer"].eq(3).all()
