"""Tables whose rate has no single group to come from."""

from __future__ import annotations

import numpy as np
import pytest
import torch
from torch.optim.lr_scheduler import CyclicLR, LambdaLR, LinearLR, OneCycleLR, StepLR

from tensorhold import Optimizer, TableSpec
from tensorhold.torch import RemoteEmbedding, RemoteOptimizer, create_from_module


@pytest.fixture
def job(client, name):
    net, sgd = torch.nn.Linear(1, 1), Optimizer("sgd", {"lr": 0.1})
    options = {"tables": {"t": TableSpec(1)}, "consistency": "bsp", "workers": 1}
    model = create_from_module(client, name, net, optimizer=sgd, **options)
    with client.join(name, 0, 1) as worker:
        yield net, RemoteEmbedding(client, model.table("t"), worker=worker), worker


def test_a_group_that_stands_still_beside_a_scheduled_one_is_not_followed(job):
    net, rows, worker = job
    groups = [{"params": [net.weight], "lr": 0}, {"params": [net.bias], "lr": 0.2}]
    optimizer = RemoteOptimizer(groups, worker)
    schedule = StepLR(optimizer, 1, 0.1)
    optimizer.step()
    schedule.step()
    rows([1]).backward()
    optimizer.step()
    assert rows([1]).item() == pytest.approx(-0.01)


def test_a_schedule_of_groups_that_all_stand_still_is_told(job):
    net, _, worker = job
    optimizer = RemoteOptimizer([{"params": net.parameters(), "lr": 0}], worker)
    StepLR(optimizer, 1, 0.1)
    with pytest.warns(UserWarning, match="rows of t can't follow"):
        optimizer.step()
    optimizer.step()  # once


def test_a_rate_of_set_optimizer_that_the_groups_override_is_told(client, name, job):
    net, _, worker = job
    optimizer = RemoteOptimizer(net, worker)
    optimizer.param_groups[0]["lr"] = 0.09
    client.set_optimizer(name, {"t": {"lr": 0}})
    with pytest.warns(UserWarning, match="not from the 0 of set_optimizer"):
        optimizer.step()


def test_rows_that_are_frozen_with_another_layer_are_told(job):
    net, _, worker = job
    optimizer = RemoteOptimizer([{"params": [net.weight]}, {"params": [net.bias]}], worker)
    optimizer.param_groups[0]["lr"] = 0
    with pytest.warns(UserWarning, match="rows of t step at lr=0, a guess"):
        optimizer.step()


def test_a_rate_above_that_of_every_group_is_told(job):
    net, _, worker = job
    optimizer = RemoteOptimizer([{"params": net.parameters(), "lr": 0.01}], worker)
    OneCycleLR(optimizer, 0.1, total_steps=10, div_factor=2, cycle_momentum=False)
    with pytest.warns(UserWarning, match="above every group"):
        optimizer.step()


def test_a_removed_group_is_told(job):
    net, rows, worker = job
    groups = [{"params": net.parameters()}, {"params": rows.parameters()}]
    optimizer = RemoteOptimizer(groups, worker)
    optimizer.step()
    optimizer.param_groups.pop()
    with pytest.warns(UserWarning, match="go on without their group"):
        optimizer.step()


def test_two_groups_of_one_table_are_told(job):
    _, rows, worker = job
    optimizer = RemoteOptimizer([{"params": rows.parameters(), "lr": lr} for lr in (1, 2)], worker)
    with pytest.warns(UserWarning, match="in several groups"):
        optimizer.step()


@pytest.mark.parametrize("changed", ["old", "new", "added"])
def test_added_parameters_keep_their_base_rate_when_another_option_is_set(client, name, changed):
    net = torch.nn.Linear(1, 1)
    local = torch.optim.SGD(net.parameters(), lr=0.5)
    LambdaLR(local, lambda step: min(step, 1))
    options = {"tables": {"old": TableSpec(1)}, "consistency": "bsp", "workers": 1}
    client.versions(create_from_module(client, name, net, optimizer=local, **options)).seal("v")
    more = {"new": TableSpec(1), "added": np.zeros(1, np.float32)}
    client.change_model(name, "v", f"{name}-before", more)
    client.set_optimizer(name, {changed: {"weight_decay": 0.01}})
    net.added = torch.nn.Parameter(torch.zeros(1))
    with client.join(name, 0, 1) as worker:
        rows = RemoteEmbedding(client, worker.model.table("new"), worker=worker)
        optimizer = RemoteOptimizer(net, worker)
        schedule = LambdaLR(optimizer, lambda step: min(step, 1))
        for _ in range(2):
            (rows([7]) + net.added).sum().backward()
            optimizer.step()
            schedule.step()
    assert (client.pull_rows(rows.table, [7]), net.added) == (-0.5, -0.5)


@pytest.mark.parametrize("seed", range(6))
def test_tables_of_one_group_keep_their_ratio_through_any_changes(client, name, seed):
    rates = {"u": 0.5, "i": 0.005}
    tables = {key: TableSpec(1, optimizer=Optimizer("sgd", {"lr": rates[key]})) for key in rates}
    model = client.create_model(name, tables, optimizer="sgd", consistency="bsp", workers=1)
    changes = [
        lambda one: [group.update(lr=3 * group["lr"]) for group in one.param_groups],
        lambda one: StepLR(one, 1),
        lambda one: LambdaLR(one, lambda _: 0.5),
        lambda one: one.load_state_dict(one.state_dict()),
    ]
    local = torch.optim.SGD([{"params": [torch.zeros(1)], "lr": one} for one in rates.values()])
    with client.join(name, 0, 1) as worker:
        rows = [RemoteEmbedding(client, model.table(key), worker=worker) for key in rates]
        remote = RemoteOptimizer(torch.nn.ModuleList(rows), worker)
        for key, change in enumerate(np.random.default_rng(seed).permutation(changes)):
            change(local)
            change(remote)
            sum(one([key]) for one in rows).backward()
            remote.step()
            expected = [-group["lr"] for group in local.param_groups]
            assert [one([key]).item() for one in rows] == pytest.approx(expected)


@pytest.mark.parametrize("changed", ["weight", "t"])
def test_another_rate_than_the_stored_one_is_told_if_nothing_is_scheduled(client, name, changed):
    net = torch.nn.Linear(1, 1, bias=False)
    local = torch.optim.SGD(net.parameters(), 0.1)
    LambdaLR(local, lambda _: 0.1)
    create_from_module(client, name, net, optimizer=local, tables={"t": TableSpec(1)})
    client.set_optimizer(name, {changed: {"lr": 0.005}})
    with client.join(name, 0, 1) as worker, pytest.warns(UserWarning, match="not their"):
        RemoteOptimizer(net, worker).step()


def test_what_a_model_keeps_of_its_first_warm_up_is_told(client, name):
    net = torch.nn.Linear(1, 1)
    local = torch.optim.SGD(net.parameters(), 1)
    LinearLR(local, 0.25)
    create_from_module(client, name, net, optimizer=local)
    with pytest.warns(UserWarning, match="may still begin with 1"):
        client.set_optimizer(name, {"": {"lr": 0.25}})
    with client.join(name, 0, 1) as worker:
        schedule = LinearLR(RemoteOptimizer(net, worker), 0.25)
        with pytest.warns(UserWarning, match="that factor again"):
            schedule.optimizer.step()


@pytest.mark.parametrize("kind", ["sgd", "adam"])
def test_a_cycle_reaches_tables_of_any_optimizer(client, name, kind):
    sgd, adam = Optimizer("sgd", {"lr": 0.5, "momentum": 0.5}), Optimizer("adam", {"lr": 0.01})
    tables = {"sgd": TableSpec(1, optimizer=sgd), "adam": TableSpec(1, optimizer=adam)}
    model = client.create_model(name, tables, optimizer=kind, consistency="bsp", workers=1)
    weights = [torch.zeros(1, requires_grad=True) for _ in tables]
    with client.join(name, 0, 1) as worker:
        rows = [RemoteEmbedding(client, model.table(key), worker=worker) for key in tables]
        remote = RemoteOptimizer(torch.nn.ModuleList(rows), worker)
        optimizers = [torch.optim.SGD(weights[:1]), torch.optim.Adam(weights[1:]), remote]
        schedules = [CyclicLR(one, 0.1, 0.2, 2) for one in optimizers]
        for _ in range(4):
            sum((one - 1) ** 2 for one in (*weights, *(each([1]) for each in rows))).backward()
            for schedule in schedules:
                schedule.optimizer.step()
                schedule.optimizer.zero_grad()
                schedule.step()
        expected = [one.item() for one in weights]
        assert [one([1]).item() for one in rows] == pytest.approx(expected, rel=1e-5)


def test_a_second_optimizer_is_told_of_clipping_and_counted_steps(client, name):
    net = torch.nn.Linear(1, 1)
    sgd = Optimizer("sgd", {}, "constant", {"model_steps": 1}, clip_norm=1)
    options = {"tables": {"t": TableSpec(1)}, "consistency": "bsp", "workers": 1}
    model = create_from_module(client, name, net, optimizer=sgd, **options)
    with client.join(name, 0, 1) as worker:
        first = RemoteOptimizer(net, worker)
        with pytest.warns(UserWarning, match=r"model_steps counts.*clip_norm clips"):
            RemoteOptimizer(RemoteEmbedding(client, model.table("t"), worker=worker), worker)
        first.close()
