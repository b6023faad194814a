"""Changes of an optimizer's state count also when its groups change before the next step."""

from __future__ import annotations

import pytest
import torch
from small_network import BSP, assert_stored, momentum, network, train

from tensorhold.torch import RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long


def begin_anew(net, optimizer) -> None:
    optimizer.param_groups.clear()
    optimizer.state.clear()
    optimizer.add_param_group({"params": net.parameters(), "lr": 0.01})


def leave_out_for_a_while(net, optimizer) -> None:
    tensors = optimizer.param_groups[0]["params"]
    del optimizer.state[tensors.pop()]
    train(net, optimizer)
    net.zero_grad()
    tensors.append(net[3].bias)


def without_last(net, optimizer) -> None:
    optimizer.param_groups[0]["params"].pop()
    train(net, optimizer)
    net.zero_grad()


def set_before_adding(net, optimizer) -> None:
    without_last(net, optimizer)
    optimizer.state[net[3].bias] = {"momentum_buffer": torch.ones(2)}
    optimizer.add_param_group({"params": net[3].bias})


def reset_another_after_adding(net, optimizer) -> None:
    without_last(net, optimizer)
    first = optimizer.state[net[0].weight]
    optimizer.add_param_group({"params": net[3].bias})
    first["momentum_buffer"].zero_()


@pytest.mark.parametrize(
    "change", [begin_anew, leave_out_for_a_while, set_before_adding, reset_another_after_adding]
)
def test_a_state_is_changed_together_with_the_groups(client, name, change):
    def run(net, optimizer) -> None:
        train(net, optimizer)
        change(net, optimizer)
        train(net, optimizer)

    net, expected = network(), network()
    run(expected, momentum(expected))
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        run(net, RemoteOptimizer(net, worker))
    assert_stored(client, name, expected)


def test_a_state_that_is_changed_during_a_step_with_overlap_is_told(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, overlap=True)
        optimizer.state.clear()  # in time
        train(net, optimizer)
        net(torch.eye(4)).square().mean().backward()
        with pytest.warns(UserWarning, match="state is read between"):
            optimizer.state.clear()
        with pytest.warns(UserWarning, match="state was changed between backward and step"):
            optimizer.step()
