"""Layouts, rates and frozen layers at the edges of what torch.optim does."""

from __future__ import annotations

import copy

import numpy as np
import pytest
import torch

from tensorhold import InvalidError, Optimizer, TableSpec
from tensorhold.torch import (
    DiLoCo,
    RemoteEmbedding,
    RemoteOptimizer,
    create_from_module,
    pull_state_dict,
)

pytestmark = pytest.mark.long

ALONE = {"consistency": "bsp", "workers": 1}
OUTER = Optimizer("sgd", {"lr": 0.7, "momentum": 0.9})


def step(net, optimizer, inputs):
    optimizer.zero_grad()
    net(inputs).square().mean().backward()
    optimizer.step()


def test_a_fused_optimizer_goes_on_from_the_state_of_channels_last_weights(client, name):
    net = torch.nn.Conv2d(3, 4, 3).to(memory_format=torch.channels_last)
    twin, images = copy.deepcopy(net), torch.randn(2, 3, 5, 5)
    fused, plain = (torch.optim.AdamW(one.parameters(), 0.01, fused=True) for one in (net, twin))
    step(net, fused, images)
    create_from_module(client, name, net, optimizer=fused, **ALONE)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net, worker)
        remote.load_state_dict(fused.state_dict())
        fused.load_state_dict(remote.state_dict())
    step(net, fused, images)
    for _ in range(2):
        step(twin, plain, images)
    torch.testing.assert_close(net.weight, twin.weight)


def test_a_state_that_was_read_in_inference_mode_can_be_changed(client, name):
    net = torch.nn.Linear(2, 1)
    create_from_module(client, name, net, optimizer="adam", **ALONE)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net, worker)
        with torch.inference_mode():
            average = remote.state[net.bias]["exp_avg"]
        average.fill_(2)
        assert remote.state_dict()["state"][1]["exp_avg"] == 2


def test_a_rate_that_a_schedule_rounds_to_below_zero_is_zero(client, name):
    net, inputs = torch.nn.Linear(2, 1), torch.ones(2)
    create_from_module(client, name, net, optimizer=Optimizer("sgd", {"lr": 0.05}), **ALONE)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net, worker)
        schedule = torch.optim.lr_scheduler.LinearLR(remote, end_factor=0, total_iters=7)
        for _ in range(7):
            step(net, remote, inputs)
            schedule.step()
        assert schedule.get_last_lr()[0] < 0
        before = net.weight.clone()
        step(net, remote, inputs)
        assert net.weight.equal(before)
        remote.param_groups[0]["lr"] = -1e-8
        with pytest.raises(InvalidError, match="lr of sgd is out of range"):
            step(net, remote, inputs)


@pytest.mark.parametrize("meeting", [ALONE, {"quorum": 1}], ids=["bsp", "quorum"])
def test_the_outer_momentum_does_not_move_what_was_frozen(client, name, meeting):
    net, inputs = torch.nn.Linear(2, 1), torch.ones(2)
    create_from_module(client, name, net, optimizer=OUTER, **meeting)
    with client.join(name, 0, 1) as worker:
        outer = DiLoCo(net, torch.optim.SGD(net.parameters(), 0.1), worker, 2)
        first = net.weight.clone()
        step(net, outer, inputs)
        net.weight.requires_grad_(False)
        step(net, outer, inputs)
        frozen, bias = net.weight.clone(), net.bias.clone()
        assert not pull_state_dict(client, name)["weight"].equal(first)
        for _ in range(2):
            step(net, outer, inputs)
        assert net.weight.equal(frozen)
        assert not net.bias.equal(bias)
    assert pull_state_dict(client, name)["weight"].equal(frozen)


def test_a_module_that_holds_its_diloco_can_be_copied(client, name):
    net = torch.nn.Linear(2, 1)
    create_from_module(client, name, net, optimizer=OUTER, **ALONE)
    with client.join(name, 0, 1) as worker:
        net.outer = DiLoCo(net, torch.optim.SGD(net.parameters()), worker, 2)
        with pytest.warns(UserWarning, match="the copy of a DiLoCo is the same"):
            assert copy.deepcopy(net).outer is net.outer


def test_an_embedding_drops_the_gradients_of_its_own_table(client, name):
    specs = {"users": TableSpec(1), "items": TableSpec(1)}
    model = client.create_model(name, specs, optimizer="sgd", **ALONE)
    with client.join(name, 0, 1) as worker:
        users, items = (RemoteEmbedding(client, model.table(one), worker=worker) for one in specs)
        (users([1]) + items([1])).sum().backward()
        users.zero_grad()
        worker.step({})
    assert [client.count_rows(model.table(one)).rows for one in specs] == [0, 1]


def test_adamw_stays_decoupled_when_a_state_of_adam_is_loaded(client, name):
    net = torch.nn.Linear(2, 1)
    state = torch.optim.Adam(net.parameters(), weight_decay=0.1).state_dict()
    create_from_module(client, name, net, optimizer="adamw", **ALONE)
    with client.join(name, 0, 1) as worker:
        remote, plain = RemoteOptimizer(net, worker), torch.optim.AdamW(net.parameters())
        remote.load_state_dict(state)
        plain.load_state_dict(state)
        assert remote.state_dict()["param_groups"] == plain.state_dict()["param_groups"]


def test_defaults_are_the_optimizers_and_not_its_first_groups(client, name):
    net = torch.nn.Linear(2, 1)
    first = {"params": [net.weight], "lr": 0.5, "betas": (0.5, 0.6), "scale": np.float32(0.25)}
    plain = torch.optim.Adam([first, {"params": [net.bias]}], 0.01)
    create_from_module(client, name, net, optimizer=plain, **ALONE)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net, worker)
        assert remote.defaults == plain.defaults
        assert remote.state_dict()["param_groups"] == plain.state_dict()["param_groups"]
        remote.add_param_group({"params": []})  # as that of embeddings, whose rows it stands for
        assert remote.param_groups[-1]["lr"] == 0.5


def test_coupled_decay_in_a_group_of_adamw_is_told(client, name):
    net = torch.nn.Linear(2, 1)
    create_from_module(client, name, net, optimizer=torch.optim.AdamW(net.parameters()), **ALONE)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net, worker)
        remote.param_groups[0]["decoupled_weight_decay"] = False
        with pytest.warns(UserWarning, match="decoupled_weight_decay=False"):
            step(net, remote, torch.ones(2))


@pytest.mark.parametrize(
    "values", [torch.ones(2, requires_grad=True), torch.ones(2).bfloat16(), [[1], [1, 2]]]
)
def test_values_that_numpy_cannot_convert_are_named(client, name, values):
    model = client.create_model(name, {"w": np.zeros(2, np.float32)})
    with pytest.raises(InvalidError, match=r"values of w .* allowed=a NumPy array"):
        client.push(model, {"w": values})


def test_a_tensor_as_out_is_told_from_an_array(client, name):
    model = client.create_model(name, {"w": np.zeros(2, np.float32)})
    with pytest.raises(InvalidError, match="value=Tensor allowed=a NumPy array"):
        client.pull(model, out={"w": torch.zeros(2)})


@pytest.mark.filterwarnings("ignore:the matrix subclass")
def test_a_matrix_is_pulled_into(client, name):
    values = np.arange(6, dtype=np.float32).reshape(2, 3)
    model = client.create_model(name, {"w": values})
    out = np.matrix(np.zeros_like(values))
    client.pull(model, out={"w": out})
    np.testing.assert_array_equal(out, values)
    client.push_pull(model, {"w": values}, "add", out={"w": out})
    np.testing.assert_array_equal(out, 2 * values)


def test_parameters_can_be_given_under_torchs_keyword(client, name):
    net = torch.nn.Linear(2, 1)
    create_from_module(client, name, net, optimizer="sgd", **ALONE)
    with client.join(name, 0, 1) as worker:
        for keyword in ("params", "named_parameters"):
            remote = RemoteOptimizer(**{keyword: net.parameters()}, worker=worker)
            before = net.bias.item()
            step(net, remote, torch.ones(2))
            assert net.bias.item() != before
        with pytest.raises(TypeError, match="once"):
            RemoteOptimizer(net, worker, params=net)
        with pytest.raises(TypeError, match="once"):
            RemoteOptimizer(worker=worker)
        with pytest.raises(TypeError, match="worker"):
            RemoteOptimizer(params=net)


@pytest.mark.parametrize("decay", [0, 0.1])
def test_a_state_of_adamw_loads_into_adam_only_without_decay(client, name, decay):
    expected = torch.nn.Linear(2, 1)
    adamw = torch.optim.AdamW(expected.parameters(), lr=0.5, weight_decay=decay)
    step(expected, adamw, torch.ones(2))
    net, plain = copy.deepcopy(expected), torch.optim.Adam(expected.parameters())
    create_from_module(client, name, net, optimizer=torch.optim.Adam(net.parameters()), **ALONE)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net, worker)
        if decay:  # torch.optim.Adam would go on as AdamW, and a model's optimizer is fixed
            with pytest.raises(InvalidError, match="create the model with adamw"):
                remote.load_state_dict(adamw.state_dict())
        else:
            remote.load_state_dict(adamw.state_dict())
            plain.load_state_dict(adamw.state_dict())
        step(net, remote, torch.arange(2.0))
        step(expected, plain, torch.arange(2.0))
    torch.testing.assert_close(net.state_dict(), expected.state_dict())
