"""An optimizer with `overlap` takes no gradients that may be meant for another one."""

from __future__ import annotations

import pytest
import torch
from small_network import BSP, assert_stored, momentum, network, train

from tensorhold.torch import RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long


@pytest.mark.parametrize("both", [True, False], ids=["both overlap", "one overlaps"])
def test_two_optimizers_share_a_backward_pass(client, name, both):
    net, expected = network(), network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        body = RemoteOptimizer(net[:2].parameters(), worker, overlap=both)
        head = RemoteOptimizer(net[3], worker, overlap=True)
        for one in (net, expected):
            one(torch.eye(4)).square().mean().backward()
        body.step()
        head.step()
    momentum(expected).step()
    assert_stored(client, name, expected)


@pytest.mark.parametrize("joins", [False, True], ids=["same worker", "new worker"])
def test_an_optimizer_that_was_replaced_leaves_the_gradients(client, name, joins):
    net, expected = network(), network()
    train(expected, momentum(expected))
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as first:
        _earlier = RemoteOptimizer(net, first, overlap=True)
        with client.join(name, 0, 1) if joins else first as worker:
            train(net, RemoteOptimizer(net, worker))
    assert_stored(client, name, expected)


@pytest.mark.parametrize("freezes", [False, True], ids=["all layers", "the first layer"])
def test_another_optimizer_goes_on_after_an_interrupted_backward_pass(client, name, freezes):
    def interrupt(_: torch.Tensor) -> None:
        raise KeyboardInterrupt

    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        earlier = RemoteOptimizer(net, worker, overlap=True)
        with net[0].weight.register_hook(interrupt), pytest.raises(KeyboardInterrupt):
            train(net, earlier)
        if freezes:  # only the gradient that the earlier step lacks is computed
            net.requires_grad_(False)
            net[0].weight.requires_grad_()
        train(net, RemoteOptimizer(net, worker))
        assert worker.last_step == 3
    assert_stored(client, name, net)


def test_torch_optim_goes_on_after_the_worker_is_closed(client, name):
    net, expected = network(), network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        _remote = RemoteOptimizer(net, worker, overlap=True)
    for one in (net, expected):
        train(one, momentum(one))
    torch.testing.assert_close(net.state_dict(), expected.state_dict())
