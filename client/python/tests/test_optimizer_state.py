"""The state of a RemoteOptimizer goes where that of torch.optim goes."""

from __future__ import annotations

import copy
import io
from collections import defaultdict
from typing import Any

import numpy as np
import pytest
import torch
from conftest import Server
from test_optimizer import Pair, loss
from test_training import RULES, difference, network
from torch import nn
from torch.distributed import checkpoint as dcp
from torch.distributed.checkpoint.state_dict import get_state_dict, set_optimizer_state_dict
from torch.utils._pytree import tree_map_only, tree_map_only_

import tensorhold
from tensorhold import Optimizer
from tensorhold._session import SessionCore
from tensorhold.torch import RemoteOptimizer, create_from_module
from tensorhold.v1 import types_pb2

pytestmark = pytest.mark.long

BSP = {"consistency": "bsp", "workers": 1}


@pytest.mark.parametrize("kind", ["sgd", "adamw"])
def test_distributed_checkpoints_go_from_torch_optim_to_the_store_and_back(
    client, name, tmp_path, kind
):
    """Each time into an optimizer that has made no step, as when a job is started again."""
    rule, hyper = RULES[kind]
    expected = network()
    expected_rule = rule(expected.parameters(), **hyper)

    def train(net: nn.Module, optimizer: Any, step: int) -> None:
        for batch in (step, step + 1):
            optimizer.zero_grad()
            loss(net, batch).backward()
            optimizer.step()

    def hand_over(net: nn.Module, old: Any, new: Any) -> None:
        net.zero_grad()
        folder = tmp_path / type(old).__name__
        dcp.save({"optimizer": get_state_dict(net, old)[1]}, checkpoint_id=folder)
        state = {"optimizer": get_state_dict(net, new)[1]}
        dcp.load(state, checkpoint_id=folder)
        set_optimizer_state_dict(net, new, optim_state_dict=state["optimizer"])

    net = network()
    first, last = (rule(net.parameters(), **hyper) for _ in range(2))
    create_from_module(client, name, net, optimizer=Optimizer(kind, hyper), **BSP)
    for step in (0, 2, 4):
        train(expected, expected_rule, step)
    train(net, first, 0)
    weights = copy.deepcopy(net.state_dict())
    with client.join(name, 0, 1) as worker:
        with pytest.warns(UserWarning, match="since create_from_module is replaced"):
            remote = RemoteOptimizer(net, worker)
        net.load_state_dict(weights)
        hand_over(net, first, remote)
        train(net, remote, 2)
        hand_over(net, remote, last)
    train(net, last, 4)
    assert difference(net, expected) < 1e-6


def test_an_optimizer_is_copied_with_what_holds_it_but_not_pickled(client, name):
    pair = Pair(client, name)
    with pytest.warns(UserWarning, match="is the same optimizer"):
        agent = copy.deepcopy({"net": pair.ours, "optimizer": pair.remote})
    assert agent["optimizer"].state_dict().keys() == pair.remote.state_dict().keys()
    with pytest.raises(TypeError, match=r"save its state_dict\(\)"):
        torch.save(agent, io.BytesIO())
    with pytest.raises(TypeError, match="a Worker of tensorhold can't be pickled"):
        torch.save({"worker": pair.remote.worker}, io.BytesIO())


def test_hooks_can_change_what_is_loaded(client, name):
    def stop(_: Any, state: dict[str, Any]) -> dict[str, Any]:
        momenta = [one["momentum_buffer"] for one in state["state"].values()]
        return {
            **state,
            "state": {i: {"momentum_buffer": 0 * one} for i, one in enumerate(momenta)},
        }

    def loop(net: nn.Module, optimizer: Any) -> None:
        optimizer.register_load_state_dict_pre_hook(stop)
        for step in range(4):
            optimizer.zero_grad()
            loss(net, step).backward()
            optimizer.step()
            if step == 1:
                optimizer.load_state_dict(optimizer.state_dict())

    Pair(client, name).run(loop)


@pytest.mark.parametrize("overlap", [False, True])
def test_a_state_that_is_reset_counts_for_the_next_step(client, name, overlap):
    def loop(net: nn.Module, optimizer: Any) -> None:
        for step in range(4):
            optimizer.zero_grad()
            loss(net, step).backward()
            optimizer.step()
            if step == 1:
                optimizer.state = defaultdict(dict)

    Pair(client, name, overlap=overlap).run(loop)


def line_with_steps_of_one(client: tensorhold.Client, name: str, **options: Any) -> nn.Linear:
    net = nn.Linear(1, 1, bias=False)
    nn.init.zeros_(net.weight)
    adam = Optimizer("adam", {"lr": 1.0, "beta1": 0, "beta2": 0})
    create_from_module(client, name, net, optimizer=adam, **options)
    return net


ONES = {"weight": np.ones((1, 1), np.float32)}


@pytest.mark.parametrize(
    "options",
    [{}, {"durability": "checkpointed"}, {"consistency": "ssp", "workers": 2, "staleness": 9}],
    ids=["asp", "checkpointed", "ssp"],
)
def test_a_changed_state_keeps_the_steps_that_others_make_meanwhile(
    client, name, options, monkeypatch
):
    net = line_with_steps_of_one(client, name, **options)
    send = SessionCore.send
    with client.join(name, 0) as worker, client.join(name, 1) as other:

        async def restore_after_a_step(session, model, pushes, **more):
            if any(one.header.operation == types_pb2.RESTORE for one in pushes):
                await other.core.step(ONES, None)
            return await send(session, model, pushes, **more)

        other.step(ONES)
        remote = RemoteOptimizer(net, worker)
        monkeypatch.setattr(SessionCore, "send", restore_after_a_step)
        remote.state[net.weight]["exp_avg"].fill_(7)
        stored = remote.state_dict()["state"][0]
    assert client.pull(name)["weight"].item() == pytest.approx(-2)
    assert (stored["exp_avg"].item(), stored["step"].item()) == (7, 2)


def test_a_state_is_stored_while_the_cluster_can_go_back_to_an_earlier_release(name, monkeypatch):
    send, sizes = SessionCore.send, []

    async def noted(session, model, pushes, **more):
        answers = await send(session, model, pushes, **more)
        sizes.extend(one.nbytes for one in pushes if one.header.operation == types_pb2.RESTORE)
        return answers

    server = Server("--upgrade.reversible=true")
    try:
        with tensorhold.connect(server.start().address) as client:
            net = line_with_steps_of_one(client, name)
            with client.join(name) as worker:
                worker.step(ONES)
                remote = RemoteOptimizer(net, worker)
                monkeypatch.setattr(SessionCore, "send", noted)
                remote.state[net.weight]["exp_avg"].fill_(7)
                assert remote.state_dict()["state"][0]["exp_avg"].item() == 7
            assert client.pull(name)["weight"].item() == pytest.approx(-1)
    finally:
        server.stop()
    header, two_slots = 40, 8
    assert sizes[0] > header + two_slots, "the block came without its weight"


def test_values_of_the_program_stay_in_the_state(client, name):
    net = torch.nn.Linear(1, 1)
    create_from_module(client, name, net, optimizer="adam", consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        optimizer.state["epoch"] = 3
        optimizer.state["losses"]["first"] = 2
        net(torch.ones(1)).backward()
        optimizer.step()
        saved = optimizer.state_dict()
        optimizer.state.update(epoch=4, best=0.5)
        optimizer.load_state_dict(saved)
        assert (optimizer.state["epoch"], optimizer.state.get("best")) == (3, None)
        assert optimizer.state["losses"] == {"first": 2}
        assert optimizer.state[net.bias]["step"] == 1


def test_a_momentum_that_is_set_to_none_begins_anew(client, name):
    plain, net = torch.nn.Linear(1, 1), torch.nn.Linear(1, 1)
    net.load_state_dict(plain.state_dict())
    options = {"lr": 0.1, "momentum": 0.9, "dampening": 0.5}
    create_from_module(client, name, net, optimizer=torch.optim.SGD(net.parameters(), **options))
    with client.join(name, 0, 1) as worker:
        optimizers = torch.optim.SGD(plain.parameters(), **options), RemoteOptimizer(net, worker)
        for module, optimizer in zip((plain, net), optimizers, strict=True):
            for _ in range(3):
                for state in optimizer.state.values():
                    state["momentum_buffer"] = None
                optimizer.zero_grad()
                module.bias.sum().backward()
                optimizer.step()
    torch.testing.assert_close(net.bias, plain.bias)


def test_a_loaded_state_goes_to_the_tensors_that_its_ids_name(client, name):
    net = torch.nn.ParameterList([torch.zeros(1), torch.zeros(1)])
    create_from_module(client, name, net, optimizer=torch.optim.SGD(net, lr=1, momentum=0.9))
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        (net[0] + 2 * net[1]).backward()
        optimizer.step()
        state = optimizer.state_dict()
        state["param_groups"][0]["params"].reverse()
        state["param_groups"][0].pop("param_names", None)
        optimizer.load_state_dict(state)
        assert [optimizer.state[one]["momentum_buffer"].item() for one in net] == [2, 1]


@pytest.mark.parametrize("way", ["created", "loaded", "loaded after a read", "assigned"])
def test_sparse_momentum_of_sgd_is_taken_over(client, name, way):
    def train(net, optimizer):
        optimizer.zero_grad()
        net(torch.tensor([1, 3, 1])).sum().backward()
        optimizer.step()

    expected = nn.Embedding(5, 3, sparse=True)
    plain = torch.optim.SGD(expected.parameters(), lr=0.1, momentum=0.9)
    train(expected, plain)
    net, saved = copy.deepcopy((expected, plain))
    assert saved.state[net.weight]["momentum_buffer"].is_sparse
    net.sparse = False
    rule = saved if way == "created" else Optimizer("sgd", {"lr": 0.1, "momentum": 0.9})
    create_from_module(client, name, net, optimizer=rule, **BSP)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net, worker)
        if way == "loaded after a read":
            remote.state_dict()
        if way == "assigned":
            remote.state[net.weight] = saved.state[net.weight]
        elif way != "created":
            remote.load_state_dict(saved.state_dict())
        train(net, remote)
    train(expected, plain)
    assert difference(net, expected) < 1e-6


AGING = [{"staleness_aware_rate": True}, {"delay_compensation": 100.0, "delay_steps": 2}]


def steps(net: nn.Module, optimizer: Any, count: int) -> None:
    for batch in range(count):
        optimizer.zero_grad()
        loss(net, batch).backward()
        optimizer.step()


@pytest.mark.parametrize("options", AGING)
@pytest.mark.parametrize("how", ["assigned", "loaded"])
@pytest.mark.filterwarnings("error")  # as of weights that were replaced
def test_the_step_count_of_a_new_state_makes_no_gradient_stale(client, name, options, how):
    expected = network()
    adam = torch.optim.Adam(expected.parameters(), 0.01)
    steps(expected, adam, 20)
    net = copy.deepcopy(expected)
    create_from_module(client, name, net, optimizer=Optimizer("adam", {"lr": 0.01}), **options)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net, worker)
        if how == "loaded":
            remote.load_state_dict(copy.deepcopy(adam.state_dict()))
        else:
            for ours, theirs in zip(net.parameters(), expected.parameters(), strict=True):
                remote.state[ours] = copy.deepcopy(adam.state[theirs])
        steps(net, remote, 2)
    steps(expected, adam, 2)
    assert difference(net, expected) < 1e-6


def _load_after_reset(optimizer: Any) -> None:
    saved = copy.deepcopy(optimizer.state_dict())
    vars(optimizer).update(state=defaultdict(dict))
    optimizer.load_state_dict(saved)


@pytest.mark.parametrize(
    "change",
    [
        lambda one: setattr(one, "state", tree_map_only(torch.Tensor, torch.zeros_like, one.state)),
        lambda one: tree_map_only_(torch.Tensor, torch.Tensor.zero_, one.state),
        lambda one: vars(one).update(state=defaultdict(dict)),
        _load_after_reset,
    ],
    ids=["mapped", "mapped in place", "past the property", "and loaded"],
)
def test_state_is_changed_by_generic_means(client, name, change):
    rule, hyper = RULES["adamw"]
    net, expected = network(), network()
    create_from_module(client, name, net, optimizer=Optimizer("adamw", hyper), **BSP)
    with client.join(name, 0, 1) as worker:
        pairs = (
            (net, RemoteOptimizer(net, worker)),
            (expected, rule(expected.parameters(), **hyper)),
        )
        for module, optimizer in pairs:
            for batch in range(6):
                optimizer.zero_grad()
                loss(module, batch).backward()
                optimizer.step()
                if batch == 2:
                    change(optimizer)
    torch.testing.assert_close(net.state_dict(), expected.state_dict())
