"""Values beyond the range of a codec are refused, whichever way they take to the store."""

from __future__ import annotations

import numpy as np
import pytest
import torch
import torch.distributed.checkpoint as dcp
from torch import nn

from tensorhold import InvalidError, TableSpec
from tensorhold.torch import RemoteOptimizer, StoreWriter, create_from_module, push_state_dict

pytestmark = pytest.mark.long


@pytest.mark.filterwarnings("ignore:torch.distributed is")
@pytest.mark.parametrize(
    ("codec", "value", "allowed"),
    [("f16", 1e6, False), ("q8_0", -1e9, False), ("q8_0", -1e9, True), ("nf4", -np.inf, True)],
)
def test_checkpoints(client, name, codec, value, allowed):
    state = {"mask": torch.full((64, 64), value).triu(1)}
    with pytest.raises(InvalidError, match="mask overflows"):
        push_state_dict(client, name, state, codec=codec, allow_nonfinite=allowed)
    writer = StoreWriter(client, name, codec=codec, allow_nonfinite=allowed)
    with pytest.raises(dcp.CheckpointException, match="mask overflows"):
        dcp.save(state, storage_writer=writer)


@pytest.mark.parametrize("key", ["running_var", "bias"])
def test_buffers_and_edits(client, name, key):
    net = nn.BatchNorm1d(4)
    create_from_module(client, name, net, optimizer="sgd", codec="f16")
    with client.join(name, 0, 1) as worker:
        RemoteOptimizer(net, worker)
        net.state_dict()[key].fill_(1e6)
        with pytest.raises(InvalidError, match=f"{key} overflows"):
            client.versions(name).seal("v")
        net.state_dict()[key].fill_(7)
    assert set(client.pull(name)[key]) == {7}


def test_rows(client, name):
    model = client.create_model(name, {"w": (1,), "e": TableSpec(1, codec="f16")})
    state = {"w": torch.ones(1), "e.keys": torch.tensor([1]), "e.values": torch.tensor([[1e5]])}
    with pytest.raises(InvalidError, match="e overflows"):
        push_state_dict(client, name, state)
    with pytest.raises(InvalidError, match="e overflows"):
        client.push_rows(model.table("e"), [1], state["e.values"].numpy())
    assert client.pull(name)["w"] == 0


def test_bits_are_not_taken_for_numbers(client, name):
    ones = torch.ones(1, dtype=torch.bfloat16)
    push_state_dict(client, name, {"half": 0 * ones, "byte": ones.to(torch.float8_e4m3fn)})
    client.push(name, {"half": ones.view(torch.uint16)})
    assert client.pull(name)["half"] == 1
    with pytest.raises(InvalidError, match="their bits"):
        client.push(name, {"byte": [2.0]})
