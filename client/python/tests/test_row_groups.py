"""Rows of tables in parameter groups of their own, beside torch.optim."""

from __future__ import annotations

import copy

import pytest
import torch
from torch.optim import lr_scheduler

from tensorhold import Optimizer, TableSpec
from tensorhold.torch import RemoteEmbedding, RemoteOptimizer, create_from_module

SCHEDULES = {
    "own": lambda one: lr_scheduler.LambdaLR(one, [lambda i: 0.5**i, lambda i: 1 + i]),
    "cycle": lambda one: lr_scheduler.OneCycleLR(one, [0.3, 0.02], total_steps=8),
}
IDS = torch.tensor([0, 1])


def train(net, words, optimizer, schedule):
    for _ in range(5):
        optimizer.zero_grad()
        (net(words(IDS)) - 1).square().sum().backward()
        optimizer.step()
        schedule.step()


@pytest.mark.parametrize("rows_first", [False, True])
@pytest.mark.parametrize("schedule", SCHEDULES)
@pytest.mark.parametrize("consistency", ["asp", "bsp"])
def test_rows_step_with_the_options_of_their_group(client, name, consistency, schedule, rows_first):
    torch.manual_seed(0)
    net, local = torch.nn.Linear(2, 1), torch.nn.Embedding.from_pretrained(torch.ones(2, 2), False)
    plain, options = copy.deepcopy(net), {"lr": 0.01, "momentum": 0.9}
    own = Optimizer("sgd", {"weight_decay": 0.1})
    model = create_from_module(
        client, name, net, tables={"t": TableSpec(2, "constant", {"value": 1}, optimizer=own)},
        optimizer=Optimizer("sgd", options), consistency=consistency, workers=1,
    )  # fmt: skip

    def groups(dense, words, **more):
        both = [{"params": dense.parameters()}, {"params": words.parameters(), "lr": 0.05, **more}]
        return both[::-1] if rows_first else both

    theirs = torch.optim.SGD(groups(plain, local, weight_decay=0.1), **options)
    train(plain, local, theirs, SCHEDULES[schedule](theirs))
    with client.join(name, 0, 1) as worker:
        joined = worker if consistency == "bsp" else None
        words = RemoteEmbedding(client, model.table("t"), worker=joined)
        ours = RemoteOptimizer(groups(net, words), worker)
        state = ours.state_dict()
        del state["param_groups"][0 if rows_first else 1]["table_names"]  # as of an earlier release
        ours.load_state_dict(state)
        train(net, words, ours, SCHEDULES[schedule](ours))
        words.close()
    torch.testing.assert_close(torch.from_numpy(client.pull_rows(words.table, IDS)), local.weight)
    torch.testing.assert_close(net.weight, plain.weight)


def test_tables_with_other_options_in_one_group_are_told(client, name):
    tables = {"a": TableSpec(1), "b": TableSpec(1, optimizer=Optimizer("sgd", {"lr": 2}))}
    model = client.create_model(name, tables, optimizer=Optimizer("sgd", {"lr": 1}))
    both = torch.nn.ModuleList(RemoteEmbedding(client, model.table(one)) for one in tables)
    with client.join(name, 0) as worker, pytest.warns(UserWarning, match="is not for the rows"):
        RemoteOptimizer([{"params": both.parameters(), "lr": 0.01}], worker)
