"""Layers without a module around them, and changes that a model can't follow."""

from __future__ import annotations

import contextlib
import gc
import weakref

import pytest
import torch
from torch import nn

from tensorhold import Optimizer
from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module, pull_state_dict

pytestmark = pytest.mark.long

ALONE = {"optimizer": Optimizer("sgd", {"lr": 0.5}), "consistency": "bsp", "workers": 1}


def step(net, optimizer):
    optimizer.zero_grad()
    net(torch.ones(2, 2)).sum().backward()
    optimizer.step()


@pytest.mark.parametrize("given", ["all", "head", "diloco"])
def test_layers_outlive_the_container_that_the_model_was_made_of(client, name, given):
    body, head = nn.BatchNorm1d(2), nn.Linear(2, 2)
    create_from_module(client, name, nn.Sequential(nn.ModuleDict({"body": body}), head), **ALONE)
    client.push(name, {"0.body.num_batches_tracked": 5})
    tensors = [*head.parameters(), *(() if given == "head" else body.parameters())]
    with client.join(name, 0, 1) as worker:
        if given == "diloco":
            optimizer = DiLoCo(tensors, torch.optim.SGD(tensors), worker, 1)
        else:
            optimizer = RemoteOptimizer(tensors, worker)
        step(lambda x: head(body(x)), optimizer)
    assert client.pull(name)["0.body.num_batches_tracked"] == 6


def test_creating_a_model_keeps_no_layer_alive(client, name):
    net = nn.Sequential(nn.Linear(2, 2))
    create_from_module(client, name, net, **ALONE)
    layer = weakref.ref(net[0])
    del net
    gc.collect()
    assert layer() is None


def test_buffers_of_layers_without_a_common_module_are_told(client, name):
    create_from_module(client, name, nn.Sequential(nn.BatchNorm1d(2), nn.Linear(2, 2)), **ALONE)
    body, head = nn.BatchNorm1d(2), nn.Linear(2, 2)
    with client.join(name, 0, 1) as worker, pytest.warns(UserWarning, match="neither loaded"):
        RemoteOptimizer([*body.named_parameters("0"), *head.named_parameters("1")], worker)


def test_fractions_in_a_buffer_of_integers_are_told(client, name):
    net = nn.Linear(2, 2)
    net.register_buffer("mean", torch.tensor(0))
    create_from_module(client, name, net, **ALONE)
    with client.join(name, 0, 1) as worker:
        RemoteOptimizer(net, worker)
        net.mean = net.mean + 1.0
        client.versions(name).seal("whole")
        net.mean = net.mean + 0.5
        with pytest.warns(UserWarning, match="mean is torch.float32 now"):
            client.versions(name).seal("fraction")


def test_an_outer_step_is_taken_over_once_despite_ctrl_c(client, name):
    net = nn.Linear(2, 2)
    expected = net.weight.detach() - 1
    create_from_module(client, name, net, **ALONE)
    with client.join(name, 0, 1) as worker:
        outer = DiLoCo(net, torch.optim.SGD(net.parameters(), 1), worker, 1)

        def interrupt(*_):
            del outer._receive
            raise KeyboardInterrupt

        outer._receive = interrupt
        with pytest.raises(KeyboardInterrupt):
            step(net, outer)
        outer.sync()
    assert worker.last_step == 1
    torch.testing.assert_close(torch.from_numpy(client.pull(name)["weight"]), expected)


def test_diloco_tells_of_a_thawed_tensor_that_the_model_does_not_train(client, name):
    net = nn.Linear(2, 2)
    net.bias.requires_grad_(False)
    create_from_module(client, name, net, **ALONE)
    with client.join(name, 0, 1) as worker:
        outer = DiLoCo(net, torch.optim.SGD(net.parameters()), worker, 1)
        step(net, outer)
        with pytest.warns(UserWarning, match="outer steps leave out bias"):
            step(net.requires_grad_(), outer)
        step(net, outer)


def test_a_tensor_that_is_listed_twice_is_told(client, name):
    net = nn.Linear(2, 2)
    create_from_module(client, name, net, **ALONE)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        optimizer.param_groups[0]["params"].append(net.bias)
        with pytest.warns(UserWarning, match="more than once"):
            step(net, optimizer)


def masters(net):
    return [(key, one.detach().clone().requires_grad_()) for key, one in net.named_parameters()]


def test_buffers_that_master_weights_leave_out_are_told(client, name):
    net = nn.Sequential(nn.BatchNorm1d(2))
    create_from_module(client, name, net, **ALONE)
    with client.join(name, 0, 1) as worker, pytest.warns(UserWarning, match="neither loaded"):
        RemoteOptimizer(masters(net), worker)


@pytest.mark.filterwarnings("error")
def test_master_weights_are_stored_with_their_module_until_the_two_differ(client, name):
    net = nn.Sequential(nn.BatchNorm1d(2))
    create_from_module(client, name, net, **ALONE)
    own = dict(masters(net))
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(list(own.items()), worker, module=net)
        net(torch.ones(2, 2)).sum().backward()
        own["0.bias"].grad = net[0].bias.grad
        optimizer.step()
        net.load_state_dict(own, strict=False)
        client.versions(name).seal("same")
        torch.testing.assert_close(pull_state_dict(client, name), net.state_dict())
        nn.init.zeros_(net[0].bias)
        with pytest.warns(UserWarning, match="0.bias .* is not stored"):
            worker.close()


@pytest.mark.parametrize("change", ["none", "in place", "replaced"])
def test_weights_written_between_two_workers_are_told(client, name, caplog, change):
    net = nn.Sequential(nn.Linear(2, 2))
    create_from_module(client, name, net, **ALONE)
    with client.join(name, 0, 1) as worker:
        step(net, RemoteOptimizer(net, worker))
    client.push(name, {"0.bias": [1.0, 1.0]}, "add")
    if change == "in place":
        net[0].reset_parameters()
    elif change == "replaced":
        net[0] = nn.Linear(2, 2)
    with client.join(name, 0, 1) as worker:
        RemoteOptimizer(net, worker)
    assert ("since its last worker was closed" in caplog.text) == (change != "none")


def test_inner_steps_that_a_crash_drops_are_told(client, name, caplog):
    net = nn.Linear(2, 2)
    create_from_module(client, name, net, **ALONE)
    with contextlib.suppress(KeyboardInterrupt), client.join(name, 0, 1) as worker:
        outer = DiLoCo(net, torch.optim.SGD(net.parameters()), worker, 50)
        step(net, outer)
        step(net, outer)
        raise KeyboardInterrupt
    assert "its last 2 inner steps are not sent" in caplog.text


@pytest.mark.parametrize("diloco", [False, True])
def test_a_trained_parameter_that_is_removed_is_told(client, name, diloco):
    net = nn.Linear(2, 2)
    create_from_module(client, name, net, **ALONE)
    with client.join(name, 0, 1) as worker:
        inner = torch.optim.SGD(net.parameters())
        step(net, DiLoCo(net, inner, worker, 1) if diloco else RemoteOptimizer(net, worker))
        del net.bias
        with pytest.warns(UserWarning, match="no longer has bias"):
            worker.close()


def test_a_module_that_another_thread_is_building_is_passed_over(client, name):
    class Growing(dict[str, None]):
        def items(self):
            raise RuntimeError("dictionary changed size during iteration")

    create_from_module(client, name, nn.Linear(2, 2), **ALONE)
    net, other = nn.Linear(2, 2), nn.Linear(2, 2)
    vars(other)["_buffers"] = Growing()
    with client.join(name, 0, 1) as worker:
        step(net, RemoteOptimizer(net, worker))
    torch.testing.assert_close(pull_state_dict(client, name), net.state_dict())


def test_overlap_takes_gradients_with_more_digits_than_their_tensors(client, name):
    net = nn.ParameterList([torch.ones(2, dtype=torch.bfloat16)])
    net[0].grad_dtype = torch.float32
    create_from_module(client, name, net, **ALONE)
    with client.join(name, 0, 1) as worker:
        step(lambda _: net[0], RemoteOptimizer(net, worker, overlap=True))
    assert net[0].tolist() == [0.5, 0.5]
