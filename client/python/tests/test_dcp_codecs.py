"""The codec of a distributed checkpoint is for its weights."""

from __future__ import annotations

import copy

import pytest
import torch
import torch.distributed.checkpoint as dcp
from torch.distributed.checkpoint.state_dict import get_state_dict

from tensorhold.torch import StoreReader, StoreWriter

pytestmark = pytest.mark.long


def trained(kind):
    net = torch.nn.Sequential(torch.nn.Linear(64, 2, bias=False))
    optimizer = kind(net.parameters())
    net(torch.logspace(-4, 0, 64)).sum().backward()
    optimizer.step()
    weights, state = get_state_dict(net, optimizer)
    return {"model": weights, "run": {"optim": state}, "seen": torch.tensor(1001.0)}


@pytest.mark.parametrize("kind", [torch.optim.Adam, torch.optim.RMSprop])
@pytest.mark.parametrize("codec", ["bf16", "q8_0", "*.0.*=q8_0"])
def test_an_optimizer_goes_on_from_its_exact_state(client, name, kind, codec):
    saved = trained(kind)
    loaded = copy.deepcopy(saved)
    dcp.save(saved, storage_writer=StoreWriter(client, name, codec=codec))
    dcp.load(loaded, storage_reader=StoreReader(client, name))
    assert not loaded["model"]["0.weight"].equal(saved["model"]["0.weight"])
    exact = [(one["run"]["optim"]["state"], one["seen"]) for one in (loaded, saved)]
    torch.testing.assert_close(*exact, rtol=0, atol=0)


def test_a_pattern_of_slots_alone_counts(client, name):
    writer = StoreWriter(client, name, codec="*.exp_avg=bf16")
    dcp.save(trained(torch.optim.Adam), storage_writer=writer)
    rounded = [key for key, one in client.model(name).items() if one.codec.label == "bf16"]
    assert rounded == ["run.optim.state.0.weight.exp_avg"]


def test_a_single_number_with_a_dimension_stays_exact(client, name):
    saved = {"w": torch.ones(4), "count": torch.tensor([1001.0])}
    dcp.save(saved, storage_writer=StoreWriter(client, name, codec="bf16"))
    assert client.pull(name)["count"].tolist() == [1001]
