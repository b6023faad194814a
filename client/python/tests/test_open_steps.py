"""The store has the weights of the module after steps that failed, and after restoring."""

from __future__ import annotations

import copy

import pytest
import torch
from small_network import BSP, PLAIN, assert_stored, momentum, network, train
from torch import nn

import tensorhold
from tensorhold._steps import StepCore
from tensorhold.errors import error
from tensorhold.torch import RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long


def best() -> nn.Module:
    net = network()
    for one in net.parameters():
        one.data.add_(0.5)
    return net


def backward(net: nn.Module) -> None:
    net(torch.eye(4)).square().mean().backward()


def lose_answer(optimizer: RemoteOptimizer) -> None:
    run = StepCore.run

    async def unanswered(step: StepCore) -> None:
        await run(step)
        raise error("UNAVAILABLE", "no answer")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(StepCore, "run", unanswered)
        with pytest.raises(tensorhold.UnavailableError):
            optimizer.step()


@pytest.mark.parametrize("then", ["close", "train", "train anew"])
def test_weights_are_put_back_after_an_interrupted_backward_pass(client, name, then):
    def interrupt(_: torch.Tensor) -> None:
        raise KeyboardInterrupt

    net, expected = network(), best()
    plain = torch.optim.SGD(expected.parameters(), lr=0.1)
    create_from_module(client, name, net, optimizer=torch.optim.SGD(net.parameters(), 0.1), **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, overlap=True)
        train(net, optimizer)
        with net[0].weight.register_hook(interrupt), pytest.raises(KeyboardInterrupt):
            backward(net)
        if then == "train anew":
            optimizer = RemoteOptimizer(net, worker)
        net.load_state_dict(expected.state_dict())
        if then != "close":
            train(net, optimizer)
            train(expected, plain)
    assert_stored(client, name, expected)


@pytest.mark.parametrize("seals", [False, True], ids=["unsent", "sealed"])
@pytest.mark.parametrize("retries", [False, True], ids=["close", "retry"])
def test_weights_are_put_back_after_a_step_without_an_answer(client, name, seals, retries):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        train(net, optimizer)
        backward(net)
        lose_answer(optimizer)
        net.load_state_dict(best().state_dict())
        if seals:
            client.versions(name).seal("best")
        if retries:
            optimizer.step()
    assert_stored(client, name, best())
    assert_stored(client, name, net)


def test_the_step_without_an_answer_is_ended_by_another_optimizer(client, name):
    net, expected = network(), network()
    backward(expected)
    momentum(expected[3]).step()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        body, head = (RemoteOptimizer(one.parameters(), worker) for one in (net[:2], net[3]))
        backward(net)
        lose_answer(head)
        body.step()
    assert_stored(client, name, expected)
    assert_stored(client, name, net)


def test_an_edit_that_was_sealed_during_an_overlapping_step_is_undone_in_the_store(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, overlap=True)
        backward(net)
        trained = copy.deepcopy(net.state_dict())
        net.load_state_dict(best().state_dict())
        client.versions(name).seal("average")
        net.load_state_dict(trained)
        with pytest.warns(UserWarning, match="between backward and step"):
            optimizer.step()
    assert_stored(client, name, net)


def test_gradients_are_unscaled_once_if_their_step_was_refused_before(client, name):
    net = nn.ParameterList([torch.zeros(1)])
    create_from_module(client, name, net, optimizer=PLAIN, consistency="bsp", workers=2)
    with client.join(name, 0, 2) as worker:
        client.join(name, 1, 2).close()
        optimizer, scaler = RemoteOptimizer(net, worker), torch.amp.GradScaler("cpu")
        scaler.scale(net[0].sum()).backward()
        optimizer.param_groups[0]["maximize"] = True
        with pytest.raises(tensorhold.InvalidError, match="maximize"):
            scaler.step(optimizer)
        optimizer.param_groups[0]["maximize"] = False
        scaler.step(optimizer)
    assert net[0].item() == -1


def test_weights_of_a_checkpoint_in_half_precision_are_stored_with_its_state(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        train(net, optimizer)
        net.load_state_dict(copy.deepcopy(net).bfloat16().state_dict())
        optimizer.load_state_dict(momentum(net).state_dict())
    assert_stored(client, name, net)


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16], ids=str)
def test_weights_of_an_asp_model_are_put_back_after_it_has_diverged(client, name, dtype):
    net, expected = network().to(dtype), network().to(dtype)
    create_from_module(client, name, net, optimizer=PLAIN)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        for one in net.parameters():
            one.grad = torch.full_like(one, 1e10)
            one.grad[0] = 0
        optimizer.step()
        net.load_state_dict(expected.state_dict())
    assert_stored(client, name, expected, tolerance=0)


@pytest.mark.parametrize("gradient", [torch.nan, torch.inf])
def test_weights_of_an_asp_model_are_put_back_that_are_not_finite(client, name, gradient):
    net, expected = network(), network()
    create_from_module(client, name, net, optimizer=PLAIN, allow_nonfinite=True)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        for one in net.parameters():
            one.grad = torch.full_like(one, gradient)
        optimizer.step()
        expected[0].bias.data[0] = -torch.inf
        net.load_state_dict(expected.state_dict())
    assert_stored(client, name, expected, tolerance=0)


def test_a_batch_whose_gradients_have_partly_left_cannot_be_left_out(client, name):
    net = torch.nn.ParameterList([torch.zeros(2), torch.zeros(2)])
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, overlap=True, bucket_bytes=8)
        net[0].sum().backward()  # its bucket waits for the other one, so nothing has left
        optimizer.zero_grad()
        net[1].sum().backward()
        with pytest.raises(tensorhold.InvalidError, match="have left already"):
            optimizer.zero_grad()
        optimizer.step()
    assert [one.tolist() for one in net] == [[0, 0], [-1, -1]]


def test_a_gradient_that_a_frozen_tensor_gets_during_an_overlapping_step_is_told(client, name):
    net = nn.Linear(1, 1)
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, overlap=True)
        net.bias.requires_grad_(False)
        net(torch.ones(1)).backward()
        net.bias.grad = torch.ones(1)
        with pytest.warns(UserWarning, match="made without it"):
            optimizer.step()


@pytest.mark.parametrize("clears", ["optimizer", "module", "nobody"])
def test_a_loop_is_told_how_to_go_on_after_ctrl_c_before_an_overlapping_step(client, name, clears):
    def loop() -> None:
        if clears != "nobody":
            (optimizer if clears == "optimizer" else net).zero_grad()
        backward(net)
        optimizer.step()

    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, overlap=True)
        backward(net)  # and Ctrl-C
        with pytest.raises(tensorhold.InvalidError, match=r"Ctrl-C.* optimizer.step\(\) once"):
            loop()
        if clears == "module":
            with pytest.raises(tensorhold.InvalidError, match="training can go on"):
                optimizer.step()
        else:
            optimizer.step()
        loop()
        assert_stored(client, name, net, tolerance=0)
