"""Buffers and edits arrive whatever trains the module, and whatever has failed before."""

from __future__ import annotations

import asyncio
import gc

import pytest
import torch
from small_network import BSP, PLAIN, assert_stored, momentum, network, train
from torch import nn

import tensorhold
from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module, pull_state_dict

pytestmark = pytest.mark.long


def test_buffers_are_sent_after_a_seal_that_failed(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        RemoteOptimizer(net, worker)
        net(torch.eye(4))
        net[0].bias.data.fill_(torch.nan)
        with pytest.raises(tensorhold.InvalidError):
            client.versions(name).seal("one")
        net[0].bias.data.zero_()
        client.versions(name).seal("one")
    torch.testing.assert_close(pull_state_dict(client, name, version="one"), dict(net.state_dict()))


def test_modules_with_a_diloco_each_keep_their_buffers(client, name):
    parts = {"one": network(), "other": nn.Sequential(nn.Linear(4, 3), nn.BatchNorm1d(3))}
    create_from_module(client, name, nn.ModuleDict(parts), optimizer=PLAIN, **BSP)
    gc.collect()
    with client.join(name, 0, 1) as worker:
        outers = [DiLoCo(one, momentum(one), worker, 2) for one in parts.values()]
        for one, outer in zip(parts.values(), outers, strict=True):
            train(one, outer)
    assert_stored(client, name, nn.ModuleDict(parts))


@pytest.mark.parametrize("order", [1, -1], ids=["diloco first", "diloco last"])
def test_diloco_and_a_remote_optimizer_train_a_part_each(client, name, order):
    def loop(net: nn.Module, optimizers: list) -> None:
        for _ in range(5):
            net.zero_grad()
            net(torch.eye(4)).square().mean().backward()
            for one in optimizers:
                one.step()
        net[3].bias.data.fill_(3)

    net, expected = network(), network()
    loop(expected, [momentum(expected[:2]), torch.optim.SGD(expected[3].parameters(), lr=1)])
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        makers = [
            lambda: DiLoCo(list(net[:2].parameters()), momentum(net[:2]), worker, 2),
            lambda: RemoteOptimizer(net[3], worker),
        ]
        loop(net, [make() for make in makers[::order]][::order])
    assert_stored(client, name, expected, 1e-5)


def test_a_diloco_goes_on_when_a_remote_optimizer_takes_the_tensors_of_another(client, name):
    parts = nn.ModuleDict({"one": nn.Linear(4, 2), "other": nn.Linear(4, 3)})
    halving = tensorhold.Optimizer("sgd", {"lr": 0.5})  # an outer step differs from an assignment
    create_from_module(client, name, parts, optimizer=halving, **BSP)
    first = parts["one"].weight.detach().clone()
    with client.join(name, 0, 1) as worker:
        outers = [DiLoCo(one, momentum(one), worker, 100) for one in parts.values()]
        RemoteOptimizer(parts["other"], worker)
        parts["one"](torch.eye(4)).sum().backward()
        outers[0].step()
        trained = parts["one"].weight.detach().clone()
    torch.testing.assert_close(pull_state_dict(client, name)["one.weight"], (first + trained) / 2)


def test_close_waits_for_the_buffers_of_the_last_inner_steps(client, name, monkeypatch):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        train(net, DiLoCo(net, momentum(net), worker, 100))
        change = worker.core.change

        async def slowly(*arguments):
            await asyncio.sleep(0.5)
            await change(*arguments)

        monkeypatch.setattr(worker.core, "change", slowly)
    assert_stored(client, name, net)


def test_a_buffer_with_nan_keeps_no_other_from_being_stored(client, name):
    net = network()
    net.register_buffer("best", torch.zeros(1))
    net.register_buffer("epoch", torch.zeros(1))
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    worker = client.join(name, 0, 1)
    RemoteOptimizer(net, worker)
    net.get_buffer("best").fill_(torch.nan)
    net.get_buffer("epoch").fill_(3)
    with pytest.raises(tensorhold.InvalidError, match="best"):
        worker.close()
    assert client.pull(name, ["epoch"])["epoch"] == 3


@pytest.mark.parametrize(
    ("codec", "largest", "beyond"),
    [("f16", 65519, 65520), ("bf16", 3.39e38, 3.4e38), ("q8_0", 8.32e6, 8.33e6),
     ("q4_0", 524150, 524160)],
)  # fmt: skip
def test_finite_values_are_not_stored_as_nan(client, name, codec, largest, beyond):
    net = nn.Module()
    net.register_buffer("mask", torch.full((32, 32), -float(beyond)).triu(1))
    with pytest.raises(tensorhold.InvalidError, match=f"mask overflows as {codec}"):
        create_from_module(client, name, net, codec=codec)
    net.get_buffer("mask").clamp_(min=-largest)
    create_from_module(client, name, net, codec=codec)
    assert pull_state_dict(client, name)["mask"].isfinite().all()


def test_an_outer_step_tells_of_layers_that_were_thawed_behind_it(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    net[0].requires_grad_(False)
    inner = momentum(net)
    with client.join(name, 0, 1) as worker:
        outer = DiLoCo(net, inner, worker, 2)
        net[0].requires_grad_(True)
        train(net, momentum(net))  # which the DiLoCo does not know
        with pytest.warns(UserWarning, match="leaves out 0.weight"):
            outer.sync()


@pytest.mark.parametrize("late", ["1.running_mean", "3.bias"], ids=["buffer", "frozen"])
def test_a_resume_warns_if_the_store_replaces_only_what_is_not_trained(client, name, late):
    net = network()
    net[3].bias.requires_grad_(False)
    create_from_module(client, name, net, optimizer=momentum(net), **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        train(net, optimizer)
        saved = optimizer.state_dict()
    resumed = network()
    resumed[3].bias.requires_grad_(False)
    resumed.load_state_dict(net.state_dict())
    resumed.state_dict()[late].add_(1)  # the file has what the killed worker had not sent
    with client.join(name, 0, 1) as worker, pytest.warns(UserWarning, match=f"{late}; 1 in all"):
        RemoteOptimizer(resumed, worker).load_state_dict(saved)


def test_a_wrapper_that_is_not_complete_yet_stops_no_optimizer(client, name):
    class Wrapper(nn.Module):
        def state_dict(self, **_: object) -> dict:
            return {"epoch": self.epoch}

    create_from_module(client, name, network(), optimizer=PLAIN, **BSP)
    wrapper = Wrapper()
    wrapper.net = net = network()
    with client.join(name, 0, 1) as worker:
        train(net, RemoteOptimizer(net, worker))
    assert_stored(client, name, net)
