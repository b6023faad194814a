"""Inner steps of a DiLoCo that no outer step has sent, also after a step has failed."""

from __future__ import annotations

import copy

import pytest
import torch
from test_habits import BSP, PLAIN, assert_stored, network, train
from torch.optim import SGD

from tensorhold import InvalidError, TableSpec
from tensorhold.torch import DiLoCo, RemoteEmbedding, RemoteOptimizer, create_from_module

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
