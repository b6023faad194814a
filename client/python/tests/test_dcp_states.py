"""PyTorch's `set_optimizer_state_dict`, which rebuilds a state from what the optimizer has."""

from __future__ import annotations

import pytest
import torch
from small_network import BSP, PLAIN, network, train
from torch import nn
from torch.distributed.checkpoint.state_dict import (
    StateDictOptions,
    get_optimizer_state_dict,
    set_optimizer_state_dict,
)

from tensorhold import TableSpec
from tensorhold.torch import RemoteEmbedding, RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long


def test_a_flattened_state_is_loaded_into_a_cleared_one(client, name):
    net, flat = network(), StateDictOptions(flatten_optimizer_state_dict=True)
    create_from_module(client, name, net, optimizer=torch.optim.AdamW(net.parameters()), **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        train(net, optimizer)
        expected = optimizer.state_dict()["state"]
        saved = get_optimizer_state_dict(net, optimizer, options=flat)
        optimizer.state.clear()
        set_optimizer_state_dict(net, optimizer, saved, options=flat)
        torch.testing.assert_close(optimizer.state_dict()["state"], expected)


def test_rows_keep_their_options_if_the_state_has_none_for_them(client, name):
    net = nn.ModuleDict({"head": nn.Linear(1, 1)})
    tables = {"rows": TableSpec(1)}
    model = create_from_module(client, name, net, optimizer=PLAIN, tables=tables, **BSP)
    with client.join(name, 0, 1) as worker:
        net["rows"] = RemoteEmbedding(client, model.table("rows"), worker=worker)
        groups = [{"params": net.rows.parameters(), "lr": 0.25}, {"params": net.head.parameters()}]
        optimizer = RemoteOptimizer(groups, worker)
        saved = optimizer.state_dict()
        saved["param_groups"][0] = {"params": []}  # as PyTorch 2.13 passes it on
        with pytest.warns(UserWarning, match="no options for the rows"):
            optimizer.load_state_dict(saved)
        before = net.rows(torch.tensor([1]))
        before.sum().backward()
        optimizer.step()
        assert (before - net.rows(torch.tensor([1]))).item() == pytest.approx(0.25)
