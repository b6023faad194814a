"""A schedule for all groups gives each table its base rate times the factor, in any job."""

from __future__ import annotations

import os
import random

import numpy as np
import pytest
import torch
from torch.optim.lr_scheduler import LambdaLR

from tensorhold import Optimizer, TableSpec
from tensorhold.torch import RemoteEmbedding, RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long

JOBS = 500 if os.environ.get("TENSORHOLD_LONG") == "1" else 40
RATE, FACTORS = 0.125, (0, 0.5, 2, 1)


def layer(inputs: int = 1) -> torch.nn.Module:
    return torch.nn.Linear(inputs, 1, bias=False)


def table(draw: random.Random) -> TableSpec:
    own = draw.choice([None, {"lr": 2}, {"lr": 0.01}, {"weight_decay": 0.1}])
    return TableSpec(1, optimizer=own and Optimizer("sgd", own))


def first_optimizer(draw: random.Random, net: torch.nn.Module) -> object:
    other = draw.choice([None, {}, {"lr": 1}, {"lr": 0.001}, {"weight_decay": 0.5}])
    if other is None:
        return Optimizer("sgd", {"lr": RATE})
    groups = [{"params": net.a.parameters()}, {"params": net.b.parameters(), **other}]
    local = torch.optim.SGD(groups, RATE)
    if (begun := draw.choice([None, 0, 0.125, 1])) is not None:
        LambdaLR(local, lambda _: begun)
    return local


def change(draw: random.Random, net: torch.nn.ModuleDict, tables: dict) -> dict:
    """Changes a layer and a table, and returns that as `change_model` takes it."""
    key, rows = draw.choice("abc"), {draw.choice("tuv"): table(draw)}
    tables |= rows
    if key in net and draw.random() < 0.5:
        del net[key]
        return rows | {f"{key}.weight": None}
    net[key] = layer(2)
    return rows | {f"{key}.weight": np.zeros((1, 2), np.float32)}


def given(draw: random.Random, net: torch.nn.ModuleDict, rows: torch.nn.ModuleDict) -> list:
    """What each of the job's optimizers is made of."""
    dense = draw.sample([*net.values()], draw.randint(1, len(net)))
    parts = dense + draw.choice([[], [rows], [rows.t], [*rows.values()]])
    draw.shuffle(parts)
    groups = [{"params": one.parameters()} for one in parts]
    return draw.choice([[net], [net.parameters()], [rows], [groups], [[one] for one in groups]])


@pytest.mark.filterwarnings("ignore:.*(will step with|at or near 0|is empty)")  # mere doubts
@pytest.mark.parametrize("seed", range(JOBS))
def test_rows_follow_the_schedule(client, name, seed):
    draw, net = random.Random(seed), torch.nn.ModuleDict({"a": layer(), "b": layer()})
    tables, consistency = {key: table(draw) for key in "tu"}, draw.choice(["asp", "bsp"])
    create_from_module(
        client, name, net, tables=tables, optimizer=first_optimizer(draw, net),
        consistency=consistency, workers=1,
    )  # fmt: skip
    if draw.random() < 0.5:
        version = client.versions(name).seal("v")
        client.change_model(name, version, f"{name}-before", change(draw, net, tables))
    with client.join(name, 0, 1) as worker:
        joined = worker if consistency == "bsp" else None
        rows = torch.nn.ModuleDict(
            {key: RemoteEmbedding(client, worker.model.table(key), worker=joined) for key in tables}
        )
        optimizers = [RemoteOptimizer(one, worker) for one in given(draw, net, rows)]
        schedules = [LambdaLR(one, FACTORS.__getitem__) for one in optimizers]
        for step in range(3):
            sum(one([step]) for one in rows.values()).backward()
            for one in (*optimizers, *schedules):
                one.step()
        for key, spec in tables.items():
            base = spec.optimizer.hyper.get("lr", RATE) if spec.optimizer else RATE
            assert (rows[key]([0, 1, 2])[:, 0] / -base).tolist() == pytest.approx(FACTORS[:3])
            rows[key].close()
