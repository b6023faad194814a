"""Modules whose state dict has copies: of `get_extra_state`, of a hook, of a metric."""

from __future__ import annotations

import pytest
import torch
from torch import nn

from tensorhold.torch import (
    DiLoCo,
    RemoteOptimizer,
    create_from_module,
    follow,
    pull_state_dict,
    push_state_dict,
)

pytestmark = pytest.mark.long


class Counting(nn.Linear):
    def __init__(self, seen: int = 0) -> None:
        super().__init__(2, 1)
        self.seen = seen

    def get_extra_state(self) -> torch.Tensor:
        return torch.tensor(self.seen)

    def set_extra_state(self, state: torch.Tensor) -> None:
        self.seen = int(state)


def saved_in_half() -> nn.Linear:
    def halve(_module, state, _prefix, _metadata):
        state.update({key: one.detach().half() for key, one in state.items()})

    net = nn.Linear(2, 1)
    net.register_state_dict_post_hook(halve)
    return net


def test_a_pull_sets_extra_state(client, name):
    stored, net = (nn.Sequential(Counting(seen), nn.BatchNorm1d(1)) for seen in (5, 0))
    stored(torch.randn(4, 2))
    create_from_module(client, name, stored)
    pull_state_dict(client, name, net)
    torch.testing.assert_close(net.state_dict(), stored.state_dict())


def test_a_pull_loads_what_a_hook_has_copied_and_rounds_nothing_else(client, name):
    net = saved_in_half()
    bias = net.bias.detach().clone()
    push_state_dict(client, name, {"weight": torch.ones(1, 2)})
    pull_state_dict(client, name, net, strict=False)
    assert net.weight.tolist() == [[1, 1]]
    assert net.bias.equal(bias)


def test_a_follower_gets_the_extra_state_of_each_version(client, name):
    net = Counting()
    versions = follow(client, name, net)
    for seen in (5, 6):
        push_state_dict(client, name, Counting(seen).state_dict())
        client.versions(name).seal(f"seen-{seen}")
        next(versions)
        assert net.seen == seen


@pytest.mark.parametrize(
    "move",
    [nn.Module.double, lambda net: net.half().float(), nn.Module.share_memory],
    ids=["converted", "there and back", "shared"],
)
def test_a_follower_that_is_moved_gets_later_versions(client, name, move):
    stored, net = (nn.Sequential(Counting(), nn.BatchNorm1d(1)) for _ in range(2))
    versions = follow(client, name, net)
    for number in range(3):
        nn.init.normal_(stored[0].weight)  # the bias stays, and must get its digits back
        stored(torch.randn(4, 2))
        push_state_dict(client, name, stored.state_dict())
        client.versions(name).seal(f"v{number}")
        next(versions)
        torch.testing.assert_close(
            net.state_dict(), stored.state_dict(), rtol=0, atol=0, check_dtype=False
        )
        move(net)


@pytest.mark.parametrize("outer", [False, True])
def test_a_worker_that_joins_again_goes_on_with_the_extra_state(client, name, outer):
    stored, net = nn.Sequential(Counting(5)), nn.Sequential(Counting())
    create_from_module(client, name, stored, optimizer="sgd", consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        if outer:
            DiLoCo(net, torch.optim.SGD(net.parameters()), worker, 2)
        else:
            RemoteOptimizer(net, worker)
        net[0].seen += 1
    assert pull_state_dict(client, name)["0._extra_state"] == 6


def test_lazy_layers_take_the_shapes_of_the_model(client, name):
    net = torch.nn.Sequential(torch.nn.Linear(3, 2), torch.nn.BatchNorm1d(2))
    inputs = torch.randn(4, 3)
    net(inputs)
    create_from_module(client, name, net)
    lazy = torch.nn.Sequential(torch.nn.LazyLinear(2), torch.nn.LazyBatchNorm1d())
    pull_state_dict(client, name, lazy)
    assert lazy.eval()(inputs).equal(net.eval()(inputs))
