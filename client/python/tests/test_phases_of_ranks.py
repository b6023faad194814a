"""Ranks that run the same program stay alike, whichever of them is ahead."""

from __future__ import annotations

import copy
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
from small_network import PLAIN
from test_quorum import diloco, line, lower
from torch import nn

from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module, pull_state_dict

pytestmark = pytest.mark.long


@pytest.mark.parametrize("way", ["load", "assign", "parameter", "layer"])
@pytest.mark.parametrize("later", ["one", "two", "diloco"])
def test_later_optimizers_keep_a_frozen_layer_before_rank_0_sends_it(client, name, later, way):
    net = nn.ModuleDict({one: nn.Linear(2, 2) for one in ("a", "b", "teacher")})
    net.teacher.requires_grad_(False)
    create_from_module(client, name, net, optimizer=PLAIN, consistency="bsp", workers=2)
    with client.join(name, 1, 2) as worker:
        RemoteOptimizer(net, worker)
        other = copy.deepcopy(net.a).requires_grad_(False)
        if way == "layer":
            net["teacher"] = other
        elif way == "parameter":
            net.teacher.weight = other.weight
        else:
            net.teacher.load_state_dict(other.state_dict(), assign=way == "assign")
        if later == "diloco":
            DiLoCo(net, torch.optim.SGD(net.parameters()), worker, 2)
        else:
            for part in [net] if later == "one" else [net.a, net.b]:
                RemoteOptimizer(part.parameters(), worker)
        assert net.teacher.weight.equal(net.a.weight)


@pytest.mark.parametrize("replaced", [False, True])
def test_a_replaced_layer_is_kept_whole_and_a_converted_one_refreshed(client, name, replaced):
    net = nn.Sequential(nn.Linear(1, 1), nn.BatchNorm1d(1).requires_grad_(False))
    create_from_module(client, name, net, optimizer=PLAIN, consistency="bsp", workers=2)
    with client.join(name, 1, 2) as worker:
        RemoteOptimizer(net, worker)
        net[1] = copy.deepcopy(net[1]) if replaced else net[1].double()
        client.push(
            name, dict.fromkeys(("1.weight", "1.running_var"), torch.full([1], 7.0).numpy())
        )
        RemoteOptimizer(net, worker)
        assert net[1].weight == net[1].running_var == (1 if replaced else 7)
        pull_state_dict(client, name, net)
        client.push(name, {"1.weight": torch.full([1], 9.0).numpy()})
        RemoteOptimizer(net, worker)
        assert net[1].weight == 9


@pytest.mark.parametrize("stale", [False, True])
def test_the_first_step_warns_of_frozen_weights_that_were_stored_since(
    client, name, stale, recwarn
):
    nets = [nn.Sequential(nn.Linear(1, 1), nn.Linear(1, 1).requires_grad_(False)) for _ in "ab"]
    options = {"consistency": "ssp", "workers": 2, "staleness": 5}
    create_from_module(client, name, nets[0], optimizer=PLAIN, **options)
    with client.join(name, 1, 2) as worker:
        optimizer = RemoteOptimizer(nets[1].bfloat16(), worker)
        if stale:
            client.push(name, {"1.bias": torch.full([1], 7.0).numpy()})
        optimizer.step()
    said = [str(one.message) for one in recwarn if "of the frozen" in str(one.message)]
    assert ["1.bias" in one for one in said] == [True] * stale


def test_an_overflow_is_an_empty_step_that_other_ssp_ranks_can_count_on(client, name):
    net = nn.Linear(1, 1, bias=False)
    nn.init.zeros_(net.weight)
    options = {"consistency": "ssp", "workers": 2, "staleness": 5}
    create_from_module(client, name, net, optimizer=PLAIN, **options)
    scaler = torch.amp.GradScaler("cpu", init_scale=8)
    with client.join(name, 1, 2) as worker:
        optimizer = RemoteOptimizer(net, worker)
        for value in 1.0, float("inf"), 2.0:
            optimizer.zero_grad()
            scaler.scale(net(torch.tensor([value])).sum()).backward()
            scaler.step(optimizer)
            scaler.update()
        assert (worker.last_step, scaler.get_scale(), net.weight.item()) == (3, 4, -3)


def test_buffers_beside_a_replaced_parameter_are_refreshed(client, name):
    net = nn.Sequential(nn.Linear(1, 1), nn.BatchNorm1d(1).requires_grad_(False))
    create_from_module(client, name, net, optimizer=PLAIN, consistency="bsp", workers=2)
    with client.join(name, 1, 2) as worker:
        RemoteOptimizer(net, worker)
        net[1].weight = nn.Parameter(torch.full([1], 3.0), requires_grad=False)
        client.push(name, {"1.running_var": torch.full([1], 7.0).numpy()})
        RemoteOptimizer(net, worker)
        assert (net[1].weight.item(), net[1].running_var.item()) == (3, 7)


def test_an_ssp_rank_that_is_ahead_keeps_a_loaded_layer_through_its_phases(client, name):
    net = nn.Sequential(line(), line().requires_grad_(False))
    options = {"consistency": "ssp", "workers": 2, "staleness": 5}
    create_from_module(client, name, net, optimizer=PLAIN, **options)
    with client.join(name, 1, 2) as worker:
        RemoteOptimizer(net, worker)
        net[1].weight.fill_(7)
        for _ in range(3):
            RemoteOptimizer(net, worker).step()
            assert net[1].weight == 7


def test_a_rank_with_fewer_batches_ends_its_dilocos_in_the_order_of_the_others(client, name):
    options = {"consistency": "bsp", "workers": 2, "on_straggler": "fail"}
    create_from_module(client, name, nn.Sequential(line(), line()), optimizer=PLAIN, **options)

    def train(rank: int, batches: int) -> None:
        net = nn.Sequential(line(), line())
        with client.join(name, rank, 2) as worker:
            generator, critic = diloco(net[0], worker, 2), diloco(net[1], worker, 2)
            for _ in range(batches):
                lower(critic, 2)
                lower(generator)

    with ThreadPoolExecutor() as threads:
        list(threads.map(train, (0, 1), (3, 4)))
    assert [one.item() for one in client.pull(name).values()] == [-3.5, -7]


@pytest.mark.parametrize("phases", ["to_diloco", "after_diloco", "beside_diloco", "converted"])
def test_a_loaded_backbone_is_kept_before_rank_0_sends_it(client, name, phases):
    net = nn.Sequential(line(), line())
    net.register_buffer("seen", torch.zeros(()))
    create_from_module(client, name, net, optimizer=PLAIN, consistency="bsp", workers=2)
    with client.join(name, 1, 2) as worker:
        if phases == "after_diloco":
            diloco(net, worker, 2)
        RemoteOptimizer(net[1], worker)
        if phases == "beside_diloco":
            diloco(net[1], worker, 2)
        elif phases == "converted":
            net.double()
        loaded = {"0.weight": torch.full([1, 1], 7), "seen": torch.tensor(7)}
        net.load_state_dict(loaded, strict=False)
        diloco(net, worker, 2) if phases == "to_diloco" else RemoteOptimizer(net[1], worker)
        assert net[0].weight == 7
        assert net.seen == 7 or phases == "beside_diloco"


@pytest.mark.parametrize("later", ["frozen", "head", "twice", "other_values"])
def test_an_average_that_rank_0_stored_for_a_seal_does_not_stay(client, name, later):
    nets = [nn.Sequential(line(), line()) for _ in "ab"]
    create_from_module(client, name, nets[0], optimizer=PLAIN, consistency="bsp", workers=2)

    def step(optimizer: RemoteOptimizer) -> None:
        for one in optimizer.param_groups[0]["params"]:
            one.grad = torch.ones_like(one)
        optimizer.step()

    with (
        client.join(name, 0, 2) as first,
        client.join(name, 1, 2) as second,
        ThreadPoolExecutor() as threads,
    ):
        list(threads.map(step, [*map(RemoteOptimizer, nets, (first, second))]))
        nets[0][0].weight.data.fill_(7)
        client.versions(name).seal("average")
        nets[0][0].weight.data.fill_(3 if later == "other_values" else -1)
        for net in nets:
            net[0].requires_grad_(later != "frozen")
        if later == "twice":
            RemoteOptimizer(nets[1][1], second)
        heads = RemoteOptimizer(nets[1][1], second), RemoteOptimizer(nets[0][1], first)
        with pytest.warns(UserWarning, match=r"0\.weight tha[tn] rank 0 ha[ds] stored"):
            list(threads.map(step, heads))
    assert nets[1][0].weight == (7 if later == "other_values" else -1)
