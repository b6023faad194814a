"""Modules with code of their own for saving or loading: extra state, hooks, metrics."""

from __future__ import annotations

import pytest
import torch
from small_network import BSP, PLAIN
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


def with_loading_code(kind: str) -> nn.Linear:
    """A layer whose load transposes or halves its weight."""

    def transpose(_layer, state, *_):
        state["weight"] = state["weight"].t()

    def halve(layer, *_):
        layer.weight.data /= 2

    class Inner(nn.Linear):
        def _load_from_state_dict(self, *arguments):
            super()._load_from_state_dict(*arguments)
            halve(self)

    class Outer(nn.Linear):
        def load_state_dict(self, state):
            super().load_state_dict(state)
            halve(self)

    net = {"inner": Inner, "outer": Outer}.get(kind, nn.Linear)(2, 2)
    if kind == "pre":
        net.register_load_state_dict_pre_hook(transpose)
    if kind == "post":
        net.register_load_state_dict_post_hook(halve)
    return net


@pytest.mark.parametrize("kind", ["pre", "inner", "outer"])
def test_loading_code_that_a_pull_skips_is_told(client, name, kind):
    stored, net = nn.Linear(2, 2), with_loading_code(kind)
    create_from_module(client, name, stored)
    with pytest.warns(UserWarning, match="without its own code for loading"):
        pull_state_dict(client, name, net)
    assert net.weight.equal(stored.weight)


def test_a_pull_on_another_rank_is_no_edit(client, name):
    net, best = nn.Linear(2, 2), nn.Linear(2, 2)
    create_from_module(client, name, net, optimizer=PLAIN, consistency="bsp", workers=2)
    with client.join(name, 1, 2) as worker:
        RemoteOptimizer(net, worker)
        pull_state_dict(client, name, net)
        push_state_dict(client, name, best.state_dict())
        RemoteOptimizer(net, worker)
    assert net.weight.equal(best.weight)


def test_training_goes_on_from_what_a_hook_has_made_of_a_pull(client, name):
    stored, net, plain = nn.Linear(2, 2), with_loading_code("post"), with_loading_code("post")
    create_from_module(client, name, stored, optimizer=PLAIN, **BSP)
    plain.load_state_dict(stored.state_dict())
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        assert net.weight.equal(stored.weight)
        pull_state_dict(client, name, net)
        net.weight.sum().backward()
        optimizer.step()
    torch.testing.assert_close(net.weight, plain.weight - 1)


def test_a_follower_loads_each_version_as_it_is(client, name):
    stored, net, plain = nn.Linear(2, 2), with_loading_code("post"), with_loading_code("post")
    versions = follow(client, name, net)
    for version in "abc":
        stored.bias.data += 1
        client.versions(push_state_dict(client, name, stored.state_dict())).seal(version)
        next(versions)
        plain.load_state_dict(stored.state_dict())
        torch.testing.assert_close(net.state_dict(), plain.state_dict())


@pytest.mark.parametrize("form", [torch.Tensor.half, torch.t, torch.tril])
def test_a_trained_parameter_that_is_saved_in_another_form_is_told(client, name, form):
    net = nn.Linear(2, 2)
    net.register_state_dict_post_hook(
        lambda _, state, *__: state.update(weight=form(state["weight"].detach()))
    )
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker, pytest.warns(UserWarning, match="or changes weight"):
        RemoteOptimizer(net, worker)


@pytest.mark.parametrize("outer", [False, True])
def test_a_first_optimizer_warns_that_it_undoes_an_initialization(client, name, outer):
    net = nn.Linear(2, 1)
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    net.weight.data.fill_(3)
    inner = torch.optim.SGD(net.parameters())
    with client.join(name, 0, 1) as worker, pytest.warns(match=r"set in weight \(1 in all"):
        DiLoCo(net, inner, worker, 2) if outer else RemoteOptimizer(net, worker)
