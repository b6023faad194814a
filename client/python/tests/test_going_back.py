"""Loads of a module's and an optimizer's earlier state: the store is at what was loaded."""

from __future__ import annotations

import copy

import pytest
import torch
from torch import nn

from tensorhold.torch import RemoteOptimizer, create_from_module, pull_state_dict

BSP = {"consistency": "bsp", "workers": 1}
RULES = {
    "adamw": lambda net: torch.optim.AdamW(net.parameters(), 1e-4),
    "sgd": lambda net: torch.optim.SGD(net.parameters(), 1e-3),
}
"""Whose steps are mostly too small for bfloat16."""


def layers() -> nn.Module:
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(4, 16), nn.LayerNorm(16), nn.Linear(16, 2)).bfloat16().float()


def train(net: nn.Module, optimizer: torch.optim.Optimizer, steps: int = 5) -> None:
    generator = torch.Generator().manual_seed(1)
    for _ in range(steps):
        optimizer.zero_grad()
        net(torch.randn(8, 4, generator=generator).to(net[0].weight)).square().mean().backward()
        optimizer.step()


def stored(client, name) -> dict[str, list]:
    return {key: one.tolist() for key, one in client.pull(name).items()}


def listed(weights) -> dict[str, list]:
    return {key: one.tolist() for key, one in weights.items()}


@pytest.mark.parametrize("rule", RULES)
@pytest.mark.parametrize("half", ["module", "wire"])
def test_no_digits_of_discarded_steps_stay_in_half_precision(client, name, rule, half):
    net = layers().bfloat16() if half == "module" else layers()
    create_from_module(client, name, net, optimizer=RULES[rule](net), codec="f32", **BSP)
    with client.join(name) as worker:
        dtype = torch.bfloat16 if half == "wire" else torch.float32
        remote = RemoteOptimizer(net, worker, weights_dtype=dtype)
        weights, state = copy.deepcopy((net.state_dict(), remote.state_dict()))
        train(net, remote)
        remote.state_dict()  # a later checkpoint, whose state is the same with SGD
        net.load_state_dict(weights)
        remote.load_state_dict(state)
        assert stored(client, name) == listed(weights)


@pytest.mark.parametrize("rule", RULES)
def test_a_job_that_goes_on_where_the_store_is_keeps_its_digits(client, name, rule):
    net = layers().bfloat16()
    create_from_module(client, name, net, optimizer=RULES[rule](net), codec="f32", **BSP)
    with client.join(name) as worker:
        remote = RemoteOptimizer(net, worker)
        train(net, remote)
        weights, state = copy.deepcopy((net.state_dict(), remote.state_dict()))
    exact = stored(client, name)
    with client.join(name) as worker:
        remote = RemoteOptimizer(net, worker)
        net.load_state_dict(weights)
        remote.load_state_dict(state)
    assert stored(client, name) == exact != listed(weights)


@pytest.mark.parametrize("copied", [False, True])
@pytest.mark.parametrize("options", [{}, {"consistency": "ssp", "staleness": 9}], ids=str)
def test_a_snapshot_takes_back_the_steps_of_other_workers(client, name, options, copied):
    net, twin = layers(), layers()
    create_from_module(client, name, net, optimizer=RULES["adamw"](net), workers=2, **options)
    with client.join(name, 0) as worker, client.join(name, 1) as other:
        remote = RemoteOptimizer(net, worker)
        weights, state = copy.deepcopy(net.state_dict()), remote.state_dict()
        train(twin, RemoteOptimizer(twin, other))
        net.load_state_dict(weights)
        remote.load_state_dict(copy.deepcopy(state) if copied else state)
        assert remote.state_dict()["state"][0]["step"] == 0
        assert listed(pull_state_dict(client, name)) == listed(weights)


def test_a_switch_that_a_loaded_group_lacks_is_off(client, name):
    nets = layers(), layers()
    local, given = (
        torch.optim.Adam(net.parameters(), 0.1, (0.9, 0.5), 1e-3, amsgrad=True) for net in nets
    )
    create_from_module(client, name, nets[1], optimizer=given, **BSP)
    with client.join(name) as worker:
        for net, optimizer in zip(nets, (local, RemoteOptimizer(nets[1], worker)), strict=True):
            train(net, optimizer)
            state = copy.deepcopy(optimizer.state_dict())
            del state["param_groups"][0]["amsgrad"]
            optimizer.load_state_dict(state)
            train(net, optimizer)
    torch.testing.assert_close(nets[1].state_dict(), nets[0].state_dict(), atol=1e-4, rtol=0)


@pytest.mark.parametrize("form", ["module", "groups"])
@pytest.mark.parametrize("momenta", [(0.9, 0), (0, 0.9)], ids=str)
def test_a_group_without_momentum_keeps_nesterov_for_a_later_one(client, name, form, momenta):
    net = nn.Linear(1, 1)
    groups = [{"params": [one]} for one in net.parameters()]
    own = [group | {"momentum": one} for group, one in zip(groups, momenta, strict=True)]
    sgd = torch.optim.SGD(own, 0.1, 0.9, nesterov=True)
    create_from_module(client, name, net, optimizer=sgd, **BSP)
    with client.join(name) as worker:
        remote = RemoteOptimizer(net if form == "module" else groups, worker)
        net(torch.ones(1)).backward()
        remote.step()
        assert [one["nesterov"] for one in remote.state_dict()["param_groups"]] == [True, True]


def test_an_initial_accumulator_that_torch_optim_ignores_is_warned_of(client, name):
    net = nn.Linear(1, 1, bias=False)
    adagrad = torch.optim.Adagrad([{"params": net.weight, "initial_accumulator_value": 3}])
    with pytest.warns(UserWarning, match="its own initial_accumulator_value"):
        create_from_module(client, name, net, optimizer=adagrad)
