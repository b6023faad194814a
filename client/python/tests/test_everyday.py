"""What programs do every day around an optimizer: the same as with torch.optim, or an error."""

from __future__ import annotations

import copy
import io
import itertools
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest
import torch
from test_optimizer import Pair, loss
from test_training import difference, network, together
from torch import nn
from torch.distributed.checkpoint.state_dict import get_state_dict
from torch.optim import lr_scheduler

import tensorhold
from tensorhold import Optimizer, TableSpec
from tensorhold.torch import (
    DiLoCo,
    RemoteEmbedding,
    RemoteOptimizer,
    create_from_module,
    pull_state_dict,
)

pytestmark = pytest.mark.long

BSP = {"consistency": "bsp", "workers": 1}
SGD = {"lr": 0.1}


def nested() -> nn.Sequential:
    """Its last part has the names and shapes of the whole."""
    return nn.Sequential(*(nn.Linear(4, 4) for _ in range(2)), nn.Sequential(nn.Linear(4, 4)))


PARTS: dict[str, Callable[[nn.Sequential], Any]] = {
    "module": lambda net: net[2],
    "parameters": lambda net: net[2].parameters(),
    "list": lambda net: list(net[2].parameters()),
    "names": lambda net: list(net[2].named_parameters()),
    "groups": lambda net: [{"params": net[2].named_parameters(), "lr": 0.1}],
    "filter": lambda net: filter(lambda one: one.requires_grad, net[2].parameters()),
}


@pytest.mark.parametrize("form", PARTS)
def test_the_optimizer_of_a_part_trains_that_part(client, name, form):
    net = nested()
    whole = copy.deepcopy(net)
    create_from_module(client, name, net, optimizer=Optimizer("sgd", SGD), **BSP)
    with client.join(name, 0, 1) as worker:
        for one, make in (
            (whole, lambda net: torch.optim.SGD(net[2].parameters(), **SGD)),
            (net, lambda net: RemoteOptimizer(PARTS[form](net), worker)),
        ):
            optimizer = make(one)
            one(torch.ones(1, 4)).sum().backward()
            optimizer.step()
    assert difference(net, whole) < 1e-6
    stored = pull_state_dict(client, name)
    assert all(torch.equal(stored[key], one) for key, one in net.state_dict().items())


def test_a_part_whose_place_in_the_model_is_not_clear_is_refused(client, name):
    part = nn.Sequential(nn.Linear(4, 4))
    create_from_module(client, name, nn.Sequential(nn.Linear(4, 4), part), optimizer="sgd")
    before = copy.deepcopy(part)
    with client.join(name, 0) as worker:
        with pytest.raises(tensorhold.UnknownError, match=r"0\.weight or 1\.0\.weight.*module=net"):
            RemoteOptimizer(part, worker)
        outer = torch.optim.SGD(part.parameters(), lr=1)
        with pytest.raises(tensorhold.UnknownError, match="module=net"):
            DiLoCo(part, outer, worker, 1)
    assert difference(part, before) == 0


def test_a_model_is_trained_as_the_optimizer_it_was_created_with(client, name):
    """The head alone, in the optimizer's groups, with what a warm-up has left in them."""
    ours = nested()
    theirs = copy.deepcopy(ours)

    def optimizer(net: nn.Sequential) -> torch.optim.Optimizer:
        head = [{"params": net[2].parameters(), "lr": 0.5}, {"params": net[1].parameters()}]
        made = torch.optim.SGD(head, **SGD)
        lr_scheduler.LambdaLR(made, lambda step: min(1, step / 3))
        return made

    def train(net: nn.Sequential, made: Any) -> list[float]:
        schedule = lr_scheduler.LambdaLR(made, lambda step: min(1, step / 3))
        for _ in range(5):
            made.zero_grad()
            net(torch.ones(1, 4)).sum().backward()
            made.step()
            schedule.step()
        return [group["lr"] for group in made.param_groups]

    create_from_module(client, name, ours, optimizer=optimizer(ours), **BSP)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(ours, worker)
        local = optimizer(theirs)
        assert train(ours, remote) == train(theirs, local) == [0.5, 0.1]
        local.load_state_dict(remote.state_dict())
        assert [group["lr"] for group in local.param_groups] == [0.5, 0.1]
    assert difference(ours, theirs) < 1e-5


@pytest.mark.parametrize("way", ["seal", "pull", "leave"])
def test_the_best_weights_that_are_put_back_are_in_the_store(client, name, way):
    net = nn.Sequential(nn.BatchNorm1d(4), nn.Linear(4, 2))
    create_from_module(client, name, net, optimizer="sgd", **BSP)
    with client.join(name, 0, 1) as worker:
        groups = [{"params": [one]} for one in reversed([*net.parameters()])]
        optimizer = RemoteOptimizer(groups, worker)
        for step in range(3):
            net(torch.randn(8, 4)).square().mean().backward()
            optimizer.step()
            if step == 1:
                best = copy.deepcopy(net.state_dict())
        net.load_state_dict(best)
        if way == "seal":
            client.versions(name).seal("best")
        stored = pull_state_dict(client, name) if way == "pull" else {}
    if way != "pull":
        stored = pull_state_dict(client, name, version="best" if way == "seal" else None)
    assert all(torch.equal(stored[key], one) for key, one in best.items())


def test_single_elements_that_are_set_count(client, name):
    def loop(net: nn.Module, optimizer: Any) -> None:
        for step in range(4):
            optimizer.zero_grad()
            net[0].weight.data[step, 7] = 0.25
            loss(net, step).backward()
            optimizer.step()

    Pair(client, name).run(loop)


def test_what_one_asp_worker_sets_undoes_no_step_of_others(client, name):
    nets = [nn.Embedding(10, 4, max_norm=1.0) for _ in range(2)]
    nn.init.ones_(nets[0].weight)
    create_from_module(client, name, nets[0], optimizer=Optimizer("sgd", SGD))
    with client.join(name, 0) as first, client.join(name, 1) as second:
        optimizers = [RemoteOptimizer(*one) for one in zip(nets, (first, second), strict=True)]
        for rank, row in ((1, 9), (0, 0)):
            nets[rank](torch.tensor([row])).sum().backward()
            optimizers[rank].step()
        stored = client.pull(name)["weight"]
    assert stored[9] == pytest.approx(0.9)
    assert stored[0] == pytest.approx(0.4)


def test_who_looks_at_the_state_makes_no_step(client, name):
    def loop(net: nn.Module, optimizer: Any) -> None:
        for step in range(3):
            optimizer.zero_grad()
            loss(net, step).backward()
            optimizer.step()
            get_state_dict(net, optimizer)
            assert optimizer.state[net[0].weight]["momentum_buffer"].shape == net[0].weight.shape

    pair = Pair(client, name)
    pair.run(loop)
    assert pair.worker.last_step == 3


def test_buffers_that_begin_as_one_tensor_are_two(client, name):
    net, zeros = nn.Linear(2, 2), torch.zeros(2)
    net.register_buffer("low", zeros)
    net.register_buffer("high", zeros)
    create_from_module(client, name, net, optimizer="sgd", **BSP)
    with client.join(name, 0, 1) as worker:
        RemoteOptimizer(net, worker)
        net.low, net.high = zeros - 1, zeros + 1
    assert [client.pull(name)[key][0] for key in ("low", "high")] == [-1, 1]


def test_parameters_in_one_memory_are_refused(client, name):
    net = nested()
    net[1].weight.data = net[0].weight.data
    with pytest.raises(tensorhold.InvalidError, match=r"0\.weight and 1\.weight"):
        create_from_module(client, name, net, optimizer="sgd")


def test_a_layer_that_was_replaced_is_told(client, name):
    net = nested()
    create_from_module(client, name, net, optimizer="sgd", **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        net[0] = nn.Linear(4, 4)
        net(torch.ones(1, 4)).sum().backward()
        with pytest.warns(UserWarning, match=r"0\.weight, 0\.bias \(2 in all\)"):
            optimizer.step()


def test_an_overflow_on_one_rank_does_not_stop_the_others(client, name):
    options = {"tables": {"rows": TableSpec(4)}, "consistency": "bsp", "workers": 2}
    model = create_from_module(client, name, network(), optimizer="sgd", **options)
    nets = [network(), network()]

    def work(rank: int) -> None:
        with client.join(name, rank, 2) as worker:
            optimizer, scaler = RemoteOptimizer(nets[rank], worker), torch.amp.GradScaler("cpu")
            words = RemoteEmbedding(client, model.table("rows"), worker=worker, scaler=scaler)
            for step in range(3):
                optimizer.zero_grad()
                factor = float("inf") if (rank, step) == (1, 1) else 1
                dense, rows = loss(nets[rank], step), words(torch.tensor([10 * rank + step])).sum()
                scaler.scale(dense * factor + rows).backward()
                scaler.step(optimizer)
                scaler.update()

    together(work, 2)
    assert difference(*nets) == 0
    moved = client.pull_rows(model.table("rows"), [0, 1, 2, 10, 11, 12])[:, 0] < 0
    assert moved.tolist() == [True, False, True, True, False, True]


def test_tables_keep_the_models_rate(client, name):
    net = nn.Linear(4, 1)
    rule, tables = Optimizer("sgd", SGD), {"rows": TableSpec(4)}
    create_from_module(client, name, net, optimizer=rule, tables=tables, **BSP)
    with client.join(name, 0, 1) as worker:
        table = worker.model.table("rows")
        words = RemoteEmbedding(client, table, worker=worker)
        groups = [{"params": [net.bias], "lr": 1.0}, {"params": [net.weight]}]
        optimizer = RemoteOptimizer(groups, worker)
        for rate in (0.1, 0.05):
            optimizer.param_groups[1]["lr"] = rate
            words(torch.tensor([1])).sum().backward()
            optimizer.step()
        assert client.pull_rows(table, [1])[0, 0] == pytest.approx(-0.15)


def test_diloco_sends_the_last_steps_when_the_worker_leaves(client, name):
    net = nn.Linear(4, 1)
    create_from_module(client, name, net, optimizer=Optimizer("sgd", {"lr": 1.0}), **BSP)
    with client.join(name, 0, 1) as worker:
        outer = DiLoCo(net, torch.optim.SGD(net.parameters(), **SGD), worker, every=4)
        for _ in range(7):
            outer.zero_grad()
            net(torch.ones(1, 4)).sum().backward()
            outer.step()
        assert outer.outer_steps == 1
    assert client.pull(name)["bias"] == pytest.approx(net.bias.item())


def test_diloco_with_a_scaler_and_weights_that_are_set_at_the_end(client, name):
    net = nn.Linear(4, 1)
    create_from_module(client, name, net, optimizer=Optimizer("sgd", {"lr": 1.0}), **BSP)
    with client.join(name, 0, 1) as worker:
        outer = DiLoCo(net, torch.optim.SGD(net.parameters(), **SGD), worker, every=2)
        scaler = torch.amp.GradScaler("cpu")
        for _ in range(4):
            outer.zero_grad()
            scaler.scale(net(torch.ones(1, 4)).sum()).backward()
            scaler.step(outer)
            scaler.update()
        nn.init.constant_(net.bias, 3)
    assert client.pull(name)["bias"] == pytest.approx(3)


def test_a_state_dict_that_was_pulled_into_can_be_saved(client, name):
    state = nested().state_dict()
    tensorhold.torch.push_state_dict(client, name, state)
    pull_state_dict(client, name, state)
    file = io.BytesIO()
    torch.save(state, file)
    file.seek(0)
    assert torch.load(file).keys() == state.keys()


def test_options_of_a_group_that_exist_otherwise_are_told(client, name):
    net = nested()

    def create(rate: float, scale: int = 2) -> None:
        rest = itertools.chain(net[0].parameters(), net[1].parameters())
        groups = [{"params": rest}, {"params": net[2].parameters(), "lr": rate, "lr_scale": scale}]
        sgd = torch.optim.SGD(groups, **SGD)
        create_from_module(client, name, net, optimizer=sgd, exist_ok=True)

    create(0.5)
    with pytest.warns(UserWarning, match=r"lr of 2\.0\.weight=0\.5, and keeps it: value=0\.25"):
        create(0.25)
    with pytest.warns(UserWarning, match=r"lr of 2\.0\.weight=0\.5, and keeps it"):
        create(SGD["lr"])
    with pytest.warns(UserWarning, match="lr_scale of group 1=2, and keeps it: value=5"):
        create(0.5, scale=5)


def test_an_edit_leaves_the_digits_of_the_other_elements(client, name):
    """Although the module has rounded ones."""
    net = nn.Linear(8, 1, bias=False)
    nn.init.ones_(net.weight)
    create_from_module(client, name, net, optimizer=Optimizer("sgd", {"lr": 1e-3}), **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, weights_dtype=torch.bfloat16)
        for _ in range(50):
            net(torch.ones(1, 8)).sum().backward()
            optimizer.step()
            net.weight.data[0, 0] = 0
    assert client.pull(name)["weight"][0] == pytest.approx([0] + [0.95] * 7)


def test_asp_weights_that_were_pulled_or_pushed_are_not_added_again(client, name):
    net = nn.Linear(1, 1, bias=False)
    nn.init.zeros_(net.weight)
    create_from_module(client, name, net, optimizer=Optimizer("sgd", {"lr": 1}))
    with client.join(name, 0) as worker, client.join(name, 1) as other:
        optimizer = RemoteOptimizer(net, worker)

        def step() -> float:
            net(torch.ones(1, 1)).sum().backward()
            optimizer.step()
            return net.weight.item()

        other.step({"weight": np.full((1, 1), 10, np.float32)})
        net.load_state_dict(pull_state_dict(client, name))
        assert step() == -11
        other.step({"weight": np.full((1, 1), 10, np.float32)})
        pull_state_dict(client, name, net)
        net.weight.data += 1
        assert step() == -21
        net.load_state_dict({"weight": torch.full((1, 1), 100.0)})
        tensorhold.torch.push_state_dict(client, name, net.state_dict())
        assert step() == 99


def test_a_compiled_module_is_trained_as_the_module(client, name):
    net = nested()
    sgd = torch.optim.SGD(net[2].parameters(), **SGD)
    create_from_module(client, name, net, optimizer=sgd, **BSP)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(torch.compile(net), worker)
    assert [len(group["params"]) for group in remote.param_groups] == [2]


def test_a_cell_that_is_run_again_keeps_what_the_last_one_changed(client, name):
    """It joins while the worker of the last run still has the rank."""
    for again in range(1, 4):
        net = nn.Sequential(nn.BatchNorm1d(4), nn.Linear(4, 1))
        create_from_module(client, name, net, optimizer="sgd", exist_ok=True, **BSP)
        worker = client.join(name, 0, 1)
        optimizer = RemoteOptimizer(net, worker)
        for _ in range(3):
            net(torch.randn(8, 4)).sum().backward()
            optimizer.step()
        assert net[0].num_batches_tracked == 3 * again
    worker.close()


def test_a_group_that_is_taken_away_is_trained_no_more(client, name):
    """Its gradients are computed still."""
    for options in ({}, {"overlap": True}):

        def loop(net: nn.Module, optimizer: Any) -> None:
            last = optimizer.param_groups[0]["params"][2:]
            for step in range(5):
                optimizer.zero_grad()
                loss(net, step).backward()
                optimizer.step()
                if step == 1:
                    optimizer.param_groups.clear()
                    optimizer.add_param_group({"params": last})

        Pair(client, f"{name}-{len(options)}", **options).run(loop)


def test_layers_are_thawed_one_after_another(client, name):
    net = nested()
    local = copy.deepcopy(net)
    create_from_module(client, name, net, optimizer=Optimizer("adam", SGD), **BSP)
    create_from_module(
        client, f"{name}-frozen", copy.deepcopy(net).requires_grad_(False), optimizer="adam", **BSP
    )

    def thaw(net: nn.Sequential, optimizer: Any) -> None:
        for step in range(6):
            if step == 3:
                net[:2].requires_grad_(True)
                optimizer.add_param_group({"params": net[:2].parameters(), "lr": 0.01})
            optimizer.zero_grad()
            (net(torch.ones(2, 4) * step) - 1).square().sum().backward()
            optimizer.step()

    for one in (net, local):
        one[:2].requires_grad_(False)
    thaw(local, torch.optim.Adam(local[2].parameters(), **SGD))
    with client.join(name, 0, 1) as worker:
        thaw(net, RemoteOptimizer(net[2].parameters(), worker))
    assert difference(net, local) < 1e-5
    with (
        client.join(f"{name}-frozen", 0, 1) as worker,
        pytest.raises(tensorhold.InvalidError, match="freeze it after that"),
    ):
        RemoteOptimizer(net, worker)


def test_defaults_of_pytorch_are_not_the_stores(client, name):
    """Tensors that come from the store are on the host, and gradients are f32."""
    net = nn.Linear(4, 1)
    create_from_module(client, name, net, optimizer="sgd", **BSP)
    with torch.device("meta"):
        state = pull_state_dict(client, name)
    assert state["weight"].equal(net.weight)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, overlap=True)
        torch.set_default_dtype(torch.float64)
        try:
            net(torch.ones(1, 4, dtype=torch.float32)).sum().backward()
            optimizer.step()
        finally:
            torch.set_default_dtype(torch.float32)
        assert worker.last_step == 1


def test_what_was_set_counts_for_the_next_optimizer_and_group(client, name):
    net = nn.Sequential(nn.BatchNorm1d(4), nn.Linear(4, 4), nn.Linear(4, 1))
    create_from_module(client, name, net, optimizer="sgd", **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net[1].parameters(), worker)
        for _ in range(3):
            net(torch.randn(8, 4)).sum().backward()
            optimizer.step()
        nn.init.ones_(net[1].weight)
        nn.init.ones_(net[2].weight)
        optimizer.add_param_group({"params": net[2].parameters()})
        RemoteOptimizer(net, worker)
        assert net[0].num_batches_tracked == 3
    stored = pull_state_dict(client, name)
    assert all(torch.equal(stored[key], one) for key, one in net.state_dict().items())
    assert stored["1.weight"].eq(1).all()
    assert stored["2.weight"].eq(1).all()


def test_what_the_store_does_not_train_is_the_programs(client, name):
    """Some rows of a frozen parameter, and a part that torch.optim trains."""
    net = nn.Sequential(
        nn.Linear(64, 512).requires_grad_(False), nn.Linear(512, 8), nn.Linear(8, 1)
    )
    create_from_module(client, name, net, optimizer="sgd", **BSP)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net[1].parameters(), worker)
        local = torch.optim.SGD(net[2].parameters(), lr=0.1)
        for _ in range(3):
            net[0].weight.data[[3, 5, 9]] += 1
            net(torch.ones(1, 64)).sum().backward()
            remote.step()
            local.step()
    stored = pull_state_dict(client, name)
    assert all(torch.equal(stored[key], one) for key, one in net.state_dict().items())


def test_an_optimizer_without_the_frozen_part_moves_in_and_out(client, name):
    net = nested()
    net[0].requires_grad_(False)
    adam = torch.optim.Adam([one for one in net.parameters() if one.requires_grad])
    create_from_module(client, name, net, optimizer=adam, **BSP)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net, worker)
        remote.load_state_dict(adam.state_dict())
        adam.load_state_dict(remote.state_dict())
