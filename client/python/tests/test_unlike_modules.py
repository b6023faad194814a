"""Modules whose names or dtypes are not those that their model was created with."""

from __future__ import annotations

import copy
import pickle

import pytest
import torch
from small_network import PLAIN
from test_quorum import diloco, line
from torch import nn

from tensorhold import TableSpec
from tensorhold.torch import (
    RemoteEmbedding,
    RemoteOptimizer,
    create_from_module,
    pull_state_dict,
    push_state_dict,
)

pytestmark = pytest.mark.long


@pytest.mark.parametrize("is_source", [False, True])
def test_a_frozen_layer_that_a_wrapper_has_renamed_is_warned_of(client, name, is_source):
    net = nn.ModuleDict({"backbone": line().requires_grad_(False), "head": line()})
    create_from_module(client, name, net if is_source else copy.deepcopy(net), optimizer=PLAIN)
    net["backbone"] = nn.DataParallel(net.backbone)
    said = r"no backbone.module.weight .* not loaded .* lacks backbone.weight"
    with client.join(name) as worker, pytest.warns(UserWarning, match=said):
        RemoteOptimizer(net, worker)


def test_a_buffer_that_the_creator_did_not_have_is_warned_of(client, name):
    create_from_module(client, name, line(), optimizer=PLAIN)
    net = line()
    net.register_buffer("seen", torch.zeros(1))
    with client.join(name) as worker, pytest.warns(UserWarning, match="has no seen"):
        RemoteOptimizer(net, worker)


KINDS = torch.float32, torch.bfloat16, torch.int64, torch.bool


@pytest.mark.parametrize("created", KINDS, ids=str)
@pytest.mark.parametrize("later", KINDS, ids=str)
def test_a_converted_mask_is_stored_in_each_round(client, name, created, later):
    net = line()
    net.register_buffer("mask", torch.ones(4, dtype=created))
    create_from_module(client, name, net, optimizer=PLAIN)
    for kept in 3, 2, 1:
        with client.join(name) as worker:
            RemoteOptimizer(net, worker)
            net.mask = (torch.arange(4) < kept).to(later)
        assert client.pull(name)["mask"].sum() == kept


def test_a_frozen_group_keeps_its_options(client, name):
    net = nn.Sequential(line(), line().requires_grad_(False))
    own = {"lr": 0.001, "weight_decay": 0.3, "betas": (0.5, 0.6)}
    groups = [{"params": net[0].weight}, {"params": net[1].weight, **own}]
    adam = torch.optim.Adam(groups, lr=0.1)
    create_from_module(client, name, net, optimizer=adam)
    with client.join(name) as worker:
        state = RemoteOptimizer(net, worker).state_dict()
    assert state["param_groups"] == adam.state_dict()["param_groups"]


@pytest.mark.parametrize("rebuilt", [False, True])
def test_joining_again_warns_of_weights_that_a_diloco_has_not_sent(client, name, rebuilt):
    net = line()
    create_from_module(client, name, net, optimizer=PLAIN, consistency="bsp", workers=1)
    with client.join(name, 0) as former:
        diloco(net, former, 2)
        net.weight.data.fill_(3)
        with client.join(name, 0) as worker, pytest.warns(UserWarning, match="are not sent"):
            diloco(line() if rebuilt else net, worker, 2)


def test_a_float64_pull_has_all_stored_digits(client, name):
    create_from_module(client, name, line().bfloat16(), codec="f32")
    push_state_dict(client, name, {"weight": torch.tensor([[1 + 2**-20]])})
    assert pull_state_dict(client, name, dtype=torch.float64)["weight"].item() == 1 + 2**-20


@pytest.mark.parametrize("optimizer", [RemoteOptimizer, lambda *given: diloco(*given, 1)])
def test_the_given_module_counts_and_not_the_source_with_its_parameters(client, name, optimizer):
    source = nn.Sequential(line(), line().requires_grad_(False))
    create_from_module(client, name, source, optimizer=PLAIN, consistency="bsp", workers=1)
    net = nn.Sequential(source[0], copy.deepcopy(source[1]))
    with client.join(name) as worker:
        optimizer(net, worker)
        net[1].weight.fill_(3)
    assert client.pull(name)["1.weight"].item() == 3


@pytest.mark.parametrize("outer", [False, True])
def test_an_embedding_beside_the_models_module_goes_to_the_next_worker(client, name, outer):
    head = line()
    options = {"tables": {"rows": TableSpec(1)}, "consistency": "bsp", "workers": 1}
    table = create_from_module(client, name, head, optimizer=PLAIN, **options).table("rows")
    client.push_rows(table, 7, [5.0])
    with client.join(name, 0) as former, client.join(name, 0) as worker:
        net = nn.Sequential(RemoteEmbedding(client, table, worker=former), head)
        with pytest.warns(UserWarning, match="closed or replaced"):
            net[0]([7]).backward()
        made = (
            diloco(net, worker, 1) if outer else RemoteOptimizer([head.weight], worker, module=net)
        )
        net[0]([7]).backward()
        made.step()
    assert client.pull_rows(table, 7).item() == 4


def test_layers_in_another_order_keep_the_names_of_the_source(client, name):
    source = nn.Sequential(line(), line())
    create_from_module(client, name, source, optimizer=PLAIN)
    with client.join(name) as worker:
        optimizer = RemoteOptimizer(nn.Sequential(source[1], source[0]), worker)
        source[0].weight.backward()
        optimizer.step()
    assert [one.item() for one in client.pull(name).values()] == [-1, 0]


def test_each_new_head_that_gets_the_stored_values_is_warned_of(client, name, recwarn):
    net = nn.Sequential(line(), line())
    create_from_module(client, name, net, optimizer=PLAIN)
    with client.join(name) as worker:
        RemoteOptimizer(net, worker)
        for _ in range(2):
            net[1] = nn.Linear(1, 1, bias=False)
            with pytest.warns(UserWarning, match="new 1.weight got the stored values"):
                RemoteOptimizer(net, worker)


@pytest.mark.filterwarnings("ignore:.*it is not stored")
def test_a_layer_in_none_of_the_models_groups_is_warned_of(client, name):
    net = nn.Sequential(line(), line())
    sgd = torch.optim.SGD([{"params": one} for one in net.parameters()])
    create_from_module(client, name, net, optimizer=sgd)
    with client.join(name) as worker, pytest.warns(UserWarning, match=r"2.weight .* not trained"):
        RemoteOptimizer(net.append(line()), worker)


def test_an_embedding_is_pickled_within_a_scaled_step(client, name):
    table = client.create_model(name, {"rows": TableSpec(1)}, optimizer=PLAIN).table("rows")
    scaler = torch.amp.GradScaler("cpu", init_scale=4)
    words = RemoteEmbedding(client, table, scaler=scaler)
    scaler.scale(words(7).sum()).backward()
    loaded = pickle.loads(pickle.dumps(words))
    loaded.client.close()
    scaler.update()
    assert (loaded.scaler.get_scale(), words(7).item()) == (4, -1)
