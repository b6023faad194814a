"""Inner steps of a DiLoCo that no outer step has sent, also after a step has failed."""

from __future__ import annotations

import copy

import pytest
import torch
from small_network import BSP, PLAIN, assert_stored, network, train
from torch.optim import SGD

from tensorhold import InvalidError, TableSpec
from tensorhold.torch import (
    DiLoCo,
    RemoteEmbedding,
    RemoteOptimizer,
    create_from_module,
    pull_state_dict,
    push_state_dict,
)

pytestmark = pytest.mark.long


def refused(net, worker) -> DiLoCo:
    outer = DiLoCo(net, SGD(net.parameters(), lr=0.1), worker, 100)
    train(net, outer)
    net[3].bias.data.fill_(torch.nan)
    with pytest.raises(InvalidError):
        outer.sync()
    return outer


@pytest.mark.parametrize("then", ["close", "another optimizer"])
def test_inner_steps_after_a_refused_outer_step_are_sent(client, name, then):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        outer = refused(net, worker)
        net[3].bias.data.zero_()
        train(net, outer)
        expected = copy.deepcopy(net)
        if then == "another optimizer":
            RemoteOptimizer(net, worker)
    assert_stored(client, name, expected)


def test_inner_steps_that_are_refused_again_are_told_of(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        refused(net, worker)
        with pytest.warns(UserWarning, match="inner steps .* are not sent"):
            worker.close()


def test_inner_steps_are_told_of_when_the_step_of_another_optimizer_has_failed(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        head = RemoteOptimizer(net[3].parameters(), worker)
        train(net, DiLoCo(net[0].parameters(), SGD(net[0].parameters(), lr=0.1), worker, 100))
        net[3].bias.grad.fill_(torch.nan)
        with pytest.raises(InvalidError):
            head.step()
        with pytest.warns(UserWarning, match="inner steps .* are not sent"):
            worker.close()


def test_rows_of_inner_steps_are_sent_although_no_tensor_has_changed(client, name):
    net = network()
    tables = {"words": TableSpec(4)}
    model = create_from_module(client, name, net, optimizer=PLAIN, tables=tables, **BSP)
    with client.join(name, 0, 1) as worker:
        words = RemoteEmbedding(client, model.table("words"), worker=worker)
        outer = DiLoCo(net, SGD(net.parameters(), lr=0.1), worker, 100)
        net.requires_grad_(False)
        words([7]).sum().backward()
        outer.step()
    assert client.pull_rows(words.table, [7]).tolist() == [[-1] * 4]


@pytest.fixture
def with_rows(client, name):
    """A module, its worker and DiLoCo, and a backward pass that gives all the same gradient."""
    net = torch.nn.Linear(1, 1, bias=False)
    torch.nn.init.zeros_(net.weight)
    tables = {"rows": TableSpec(1)}
    model = create_from_module(client, name, net, optimizer=PLAIN, tables=tables, **BSP)
    with client.join(name, 0, 1) as worker:
        rows = RemoteEmbedding(client, model.table("rows"), worker=worker)
        outer = DiLoCo(net, SGD(net.parameters(), lr=1), worker, 100)

        def backward(gradient):
            outer.zero_grad()
            ((net.weight + rows(torch.tensor([0]))) * gradient).sum().backward()

        yield net, worker, outer, backward


def stored(client, name):
    model = client.model(name)
    return client.pull(model)["weight"].item(), client.pull_rows(model.table("rows"), [0]).item()


@pytest.mark.parametrize("bad", [1e6, torch.nan])
def test_rows_of_a_batch_without_a_step_are_not_sent(client, name, with_rows, bad):
    _, worker, outer, backward = with_rows
    backward(1)
    outer.step()
    backward(bad)
    with pytest.warns(UserWarning, match="no step has sent"):
        worker.close()
    assert stored(client, name) == (-1, -1)


def test_rows_wait_for_their_inner_step_through_an_outer_one(client, name, with_rows):
    _, worker, outer, backward = with_rows
    backward(1)
    outer.step()
    backward(10)
    outer.sync()
    assert stored(client, name) == (-1, -1)
    outer.step()
    worker.close()
    assert stored(client, name) == (-11, -11)


def test_rows_are_sent_if_the_program_makes_the_inner_steps(client, name, with_rows):
    net, _, outer, backward = with_rows
    backward(1)
    SGD(net.parameters(), lr=1).step()
    outer.sync()
    assert stored(client, name) == (-1, -1)


@pytest.mark.parametrize("bad", [1e6, torch.nan])
def test_a_pull_undoes_inner_steps_of_rows_too(client, name, with_rows, bad):
    net, worker, outer, backward = with_rows
    backward(bad)
    outer.step()
    pull_state_dict(client, name, net, rows=False)
    backward(1)
    outer.step()
    worker.close()
    assert stored(client, name) == (-1, -1)


def test_a_next_optimizer_undoes_no_inner_step_of_rows(client, name, with_rows):
    net, worker, outer, backward = with_rows
    backward(1)
    net.zero_grad()
    outer.step()
    DiLoCo(net, SGD(net.parameters(), lr=1), worker, 100)
    worker.close()
    assert stored(client, name) == (0, -1)


def test_steps_of_the_inner_optimizer_itself_take_rows_along(client, name, with_rows):
    _, _, outer, backward = with_rows
    for gradient, optimizer in (1, outer), (10, outer._optimizer), (100, outer._optimizer):
        backward(gradient)
        optimizer.step()
    outer.sync()
    assert stored(client, name) == (-111, -111)


@pytest.mark.parametrize("steps", [0, 2])
@pytest.mark.parametrize("order", [("load", "push"), ("push", "load"), ("push",)], ids="-".join)
def test_pushed_values_that_the_module_has_count_once(client, name, with_rows, order, steps):
    net, worker, outer, backward = with_rows
    best = {"weight": torch.full((1, 1), 50.0)}
    backward(7)
    outer.step()
    for call in order:
        if call == "load":
            net.load_state_dict(best)
        else:
            push_state_dict(client, name, best)
    for optimizer in (outer._optimizer, outer)[:steps]:
        backward(1)
        optimizer.step()
    worker.close()
    assert stored(client, name) == ((50 if "load" in order else 43) - steps, -7 - steps)


def test_inner_steps_that_a_rerun_cell_drops_are_told(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as first:
        train(net, DiLoCo(net, SGD(net.parameters(), lr=0.1), first, 100))
        with client.join(name, 0, 1) as second, pytest.warns(UserWarning, match="are not sent"):
            DiLoCo(net, SGD(net.parameters(), lr=0.1), second, 100)


def test_tensors_of_the_inner_optimizer_alone_are_told(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        once = net.parameters()
        with pytest.warns(UserWarning, match="empty after its first use"):
            train(net, DiLoCo(once, SGD(once, lr=0.1), worker, 100))


def test_inner_steps_after_the_workers_end_are_told(client, name):
    net = network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        outer = DiLoCo(net, SGD(net.parameters(), lr=0.1), worker, 100)
    with pytest.warns(UserWarning, match="its worker is closed"):
        train(net, outer)


@pytest.mark.parametrize("has_more", [False, True])
@pytest.mark.filterwarnings("ignore:model .* has no 1.weight")
def test_a_module_that_is_frozen_at_first_takes_the_models_values(client, name, has_more):
    first, net = (torch.nn.Sequential(torch.nn.Linear(2, 2)) for _ in range(2))
    create_from_module(client, name, first, optimizer=PLAIN, **BSP)
    net.requires_grad_(False)
    if has_more:
        net[0].bias.requires_grad_()
        net.append(torch.nn.Linear(2, 3))
    with client.join(name, 0, 1) as worker:
        DiLoCo(net, SGD(net.parameters(), lr=0.1), worker, 100)
    assert net[0].weight.equal(first[0].weight)
