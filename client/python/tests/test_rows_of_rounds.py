"""Gradients of rows that a DiLoCo's inner steps have accepted."""

from __future__ import annotations

import pytest
import torch
from small_network import PLAIN
from test_quorum import diloco, line

from tensorhold import InvalidError, LimitError, TableSpec
from tensorhold.torch import RemoteEmbedding, create_from_module, pull_state_dict

pytestmark = pytest.mark.long


@pytest.fixture
def job(client, name):
    net = line()
    options = {"tables": {"rows": TableSpec(1024)}, "consistency": "bsp", "workers": 1}
    table = create_from_module(client, name, net, optimizer=PLAIN, **options).table("rows")
    with client.join(name) as worker:
        yield net, RemoteEmbedding(client, table, worker=worker), diloco(net, worker, 5)


@pytest.mark.parametrize("then", ["sync", "close"])
def test_a_nan_in_one_row_costs_no_other(client, job, then):
    _, words, outer = job
    for factor in 1, torch.nan:
        (words([1, 2]) * torch.tensor([[1], [factor]])).sum().backward()
        outer.step()
    with pytest.raises(InvalidError, match="NONFINITE"):
        outer.sync()
    outer.sync() if then == "sync" else outer._worker.close()
    assert list(client.pull_rows(words.table, [1, 2])[:, 0]) == [-2, -1]


def test_a_round_with_too_many_rows_is_refused_until_it_is_undone(client, name, job):
    net, words, outer = job
    words(torch.arange(8192 * words.table.model.shard_count)).sum().backward()
    outer.step()
    for _ in range(2):
        with pytest.raises(LimitError):
            outer.sync()
    pull_state_dict(client, name, net, rows=False)
    outer.sync()
    assert client.count_rows(words.table).rows == 0


def test_a_scaler_steps_rows_alone(client, job):
    _, words, outer = job
    words.scaler = scaler = torch.amp.GradScaler("cpu", init_scale=8)
    for factor in 1, torch.inf, 2:
        scaler.scale(factor * words([1]).sum()).backward()
        scaler.step(outer)
        scaler.update()
    outer.sync()
    assert (client.pull_rows(words.table, [1])[0, 0], scaler.get_scale()) == (-3, 4)
