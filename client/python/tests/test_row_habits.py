"""Habits with embeddings, DiLoCo and integers that must not give other values without a word."""

from __future__ import annotations

import copy
from functools import partial

import numpy as np
import pytest
import torch
from small_network import BSP, PLAIN, assert_stored, network, train
from test_training import together
from torch.optim import SGD
from torch.utils.checkpoint import checkpoint, create_selective_checkpoint_contexts

import tensorhold
from tensorhold import TableSpec
from tensorhold.torch import (
    DiLoCo,
    RemoteEmbedding,
    RemoteEmbeddingBag,
    RemoteOptimizer,
    create_from_module,
    pull_state_dict,
    push_state_dict,
)

pytestmark = pytest.mark.long


@pytest.mark.parametrize("way", ["copy", "state dict", "seal"])
def test_who_reads_through_the_client_sees_the_last_backward_pass(client, name, way):
    table = client.create_model(name, {"rows": TableSpec(64)}, optimizer=PLAIN).table("rows")
    words, ids = RemoteEmbedding(client, table), torch.arange(20_000)
    evaluator = copy.deepcopy(words).eval()
    words(ids).sum().backward()
    if way == "copy":
        seen = evaluator(ids[-50:])
    elif way == "state dict":
        seen = pull_state_dict(client, name, rows=True)["rows.values"]
        assert len(seen) == len(ids)
    else:
        client.versions(name).seal("end")
        seen = client.pull_rows(table, ids.numpy(), "end")
    words.close()
    assert (seen == -1).all()


def test_an_overflow_of_rows_alone_lowers_the_scale(client, name):
    net = torch.nn.Linear(2, 1)
    tables = {"rows": TableSpec(1)}
    table = create_from_module(client, name, net, optimizer=PLAIN, tables=tables, **BSP).table(
        "rows"
    )
    with client.join(name, 0, 1) as worker:
        optimizer, scaler = RemoteOptimizer(net, worker), torch.amp.GradScaler("cpu")
        words = RemoteEmbedding(client, table, worker=worker, scaler=scaler)
        for _ in range(2):
            for _ in range(2):
                scaler.scale(words([1]).half().float().sum() + net(torch.ones(2)).sum()).backward()
            scaler.step(optimizer)
            scaler.update()
    assert scaler.get_scale() == 2**15
    assert client.pull_rows(table, [1]).item() == -2


def test_a_padding_that_is_set_later_counts_and_offsets_must_rise(client, name):
    spec = TableSpec(1, "uniform", {"low": 1, "high": 2})
    table = client.create_model(name, {"rows": spec}, optimizer=PLAIN).table("rows")
    bags = RemoteEmbeddingBag(client, table, "sum")
    bags.padding_idx = 0
    assert bags([0], [0]).item() == 0
    with pytest.raises(tensorhold.InvalidError, match=r"offsets\[2\]: value=1 allowed=from 3"):
        bags([0, 1, 2, 3], [0, 3, 1])
    with pytest.raises(tensorhold.InvalidError, match="the 3 ids are in no bag"):
        bags([1, 2, 3], [])
    with pytest.raises(tensorhold.InvalidError, match=r"offsets: value=1\.5 allowed=integers"):
        bags([0, 1, 2, 3], [0, 1.5])


@pytest.mark.parametrize(
    "given", [lambda net: net, lambda net: list(net.parameters())], ids=["module", "list"]
)
def test_layers_that_are_thawed_take_part_in_outer_steps(client, name, given):
    nets = [network(), network()]
    create_from_module(client, name, nets[0], optimizer=PLAIN, consistency="bsp", workers=2)

    def work(rank: int) -> None:
        net = nets[rank]
        net[0].requires_grad_(False)
        with client.join(name, rank, 2) as worker:
            outer = DiLoCo(given(net), SGD(net.parameters(), lr=0.1 + rank), worker, 3)
            train(net, outer)
            train(net.requires_grad_(True), outer)

    together(work, 2)
    stored = pull_state_dict(client, name)["0.weight"]
    assert all(net[0].weight.equal(stored) for net in nets)
    assert not stored.equal(network()[0].weight)


@pytest.mark.parametrize("values", [[1.5], torch.tensor([1.5]), torch.tensor([300])])
def test_values_that_integers_cannot_hold_are_refused(client, name, values):
    model = client.create_model(name, {"counts": np.zeros(1, np.uint8)})
    with pytest.raises(tensorhold.InvalidError, match="what uint8 can hold"):
        client.push(model, {"counts": values})
    client.push(model, {"counts": [2.0]})
    assert client.pull(model)["counts"] == 2


@pytest.mark.parametrize(("way", "rate"), [("plateau", 0.1), ("all", 0.5), ("first", 1.0)])
def test_a_table_follows_what_changes_the_rates_of_all_groups(client, name, way, rate):
    net = torch.nn.Linear(2, 1)
    options = {"optimizer": PLAIN, "tables": {"rows": TableSpec(1)}, **BSP}
    table = create_from_module(client, name, net, **options).table("rows")
    with client.join(name, 0, 1) as worker:
        groups = [{"params": [net.weight], "lr": 0.2}, {"params": [net.bias], "lr": 0.3}]
        optimizer = RemoteOptimizer(groups, worker)
        if way == "plateau":
            schedule = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, patience=0)
            schedule.step(1.0)
            schedule.step(2.0)
        else:
            for group in optimizer.param_groups[: 2 if way == "all" else 1]:
                group["lr"] /= 2
        RemoteEmbedding(client, table, worker=worker)([1]).sum().backward()
        optimizer.step()
    assert client.pull_rows(table, [1]).item() == pytest.approx(-rate)


@pytest.mark.parametrize("kind", ["one cycle", "cyclic"])
def test_rows_have_the_rates_of_a_schedule_that_sets_the_first_one(client, name, kind):
    net, schedules = torch.nn.Linear(2, 1), torch.optim.lr_scheduler
    options = {"optimizer": PLAIN, "tables": {"rows": TableSpec(1)}, **BSP}
    table = create_from_module(client, name, net, **options).table("rows")
    with client.join(name, 0, 1) as worker:
        groups = [{"params": [one], "weight_decay": 0.1} for one in net.parameters()]
        optimizer, rates = RemoteOptimizer(groups, worker), []
        if kind == "cyclic":
            schedule = schedules.CyclicLR(optimizer, 0.1, 1, 2, cycle_momentum=False)
        else:
            schedule = schedules.OneCycleLR(optimizer, 1, total_steps=10, cycle_momentum=False)
        for row in range(4):
            rates.append(optimizer.param_groups[0]["lr"])
            RemoteEmbedding(client, table, worker=worker)([row]).sum().backward()
            optimizer.step()
            schedule.step()
    assert -client.pull_rows(table, range(4))[:, 0] == pytest.approx(rates)


def test_a_copy_of_an_embedding_divides_by_the_present_scale(client, name):
    table = client.create_model(name, {"rows": TableSpec(1)}, optimizer=PLAIN).table("rows")
    scaler = torch.amp.GradScaler("cpu")
    words = copy.deepcopy(RemoteEmbedding(client, table, scaler=scaler))
    scaler.scale(torch.ones(1))
    scaler.update(new_scale=4.0)
    scaler.scale(words([1]).sum()).backward()
    words.close()
    assert client.pull_rows(table, [1]).item() == -1


def test_gradients_that_the_inner_optimizer_had_unscaled_are_unscaled_once(client, name):
    net, plain = network(), network()
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)

    def run(net, inner, stepped) -> float:
        scaler = torch.amp.GradScaler("cpu")
        for factor in (1, torch.inf, 1):
            stepped.zero_grad()
            scaler.scale(net(torch.eye(4)).square().mean() * factor).backward()
            scaler.unscale_(inner)
            torch.nn.utils.clip_grad_value_(net.parameters(), 0.1)  # which hides the overflow
            scaler.step(stepped)
            scaler.update()
        return scaler.get_scale()

    ours, theirs = SGD(net.parameters(), lr=0.1), SGD(plain.parameters(), lr=0.1)
    with client.join(name, 0, 1) as worker:
        assert run(net, ours, DiLoCo(net, ours, worker, 2)) == run(plain, theirs, theirs)
    assert_stored(client, name, plain)


def test_diloco_drops_the_rows_of_a_batch_that_is_left_out(client, name):
    net = torch.nn.Linear(1, 1)
    options = {"optimizer": PLAIN, "tables": {"rows": TableSpec(1)}, **BSP}
    table = create_from_module(client, name, net, **options).table("rows")
    with client.join(name, 0, 1) as worker:
        words = RemoteEmbedding(client, table, worker=worker)
        outer = DiLoCo(net, SGD(net.parameters(), lr=0.1), worker, 2)
        for key in range(3):
            outer.zero_grad()
            words([key]).sum().backward()
            if key != 1:
                outer.step()
    assert client.pull_rows(table, [0, 1, 2]).ravel().tolist() == [-1, 0, -1]


def test_gradients_of_rows_that_no_step_has_sent_are_told(client, name):
    model = client.create_model(name, {"rows": TableSpec(1)}, optimizer=PLAIN, **BSP)
    worker = client.join(name, 0, 1)
    RemoteEmbedding(client, model.table("rows"), worker=worker)([1]).sum().backward()
    with pytest.warns(UserWarning, match=r"gradients of rows \(rows\) that no step has sent"):
        worker.close()


def test_the_copy_of_a_compiled_embedding_has_its_own_settings(client, name):
    table = client.create_model(name, {"rows": TableSpec(1)}, optimizer=PLAIN).table("rows")
    words = RemoteEmbedding(client, table)
    words.compile(backend="eager")
    assert not copy.deepcopy(words).eval()(torch.tensor([0])).requires_grad


def test_rows_that_are_restored_lose_the_gradients_of_inner_steps(client, name):
    net = torch.nn.Linear(1, 1)
    options = {"optimizer": PLAIN, "tables": {"rows": TableSpec(1)}, **BSP}
    table = create_from_module(client, name, net, **options).table("rows")
    with client.join(name, 0, 1) as worker:
        outer = DiLoCo(net, SGD(net.parameters(), lr=0.1), worker, 2)
        RemoteEmbedding(client, table, worker=worker)([0, 1]).sum().backward()
        outer.step()
        best = {"rows.keys": torch.tensor([1]), "rows.values": torch.tensor([[5.0]])}
        push_state_dict(client, name, net.state_dict() | best)
    assert client.pull_rows(table, [0, 1]).ravel().tolist() == [-1, 5]


@pytest.mark.parametrize("then", ["half", "half and back", "bias alone"])
def test_outer_momentum_moves_no_weight_that_is_not_trained(client, name, then):
    net = torch.nn.Linear(4, 4)
    momentum = tensorhold.Optimizer("sgd", {"lr": 0.7, "momentum": 0.9})
    create_from_module(client, name, net, optimizer=momentum, **BSP)
    with client.join(name, 0, 1) as worker:
        outer = DiLoCo(net, SGD(net.parameters(), lr=0.1), worker, 1)
        net(torch.ones(4)).sum().backward()
        outer.step()
        trained = net.weight.detach().clone()
        if then == "bias alone":
            DiLoCo(net, SGD([net.bias], lr=0.1), worker, 1).step()
        else:
            net.half().to(torch.float16 if then == "half" else torch.float32)
            outer.sync()
    assert pull_state_dict(client, name)["weight"].equal(trained)


@pytest.mark.filterwarnings("ignore")
def test_trace_of_an_embedding_is_warned_of(client, name):
    table = client.create_model(name, {"rows": TableSpec(1)}).table("rows")
    words = RemoteEmbedding(client, table).eval()
    with pytest.warns(UserWarning, match="as constants"):
        torch.jit.trace(words, torch.tensor([1]), check_trace=False)


@pytest.mark.parametrize("options", [{}, {"lr": 0.2}, {"foreach": False}])
@pytest.mark.parametrize("loaded", [False, True])
def test_rows_follow_a_group_whose_members_change(client, name, options, loaded):
    net, tables = torch.nn.Linear(2, 1), {"rows": TableSpec(1)}
    model = create_from_module(client, name, net, optimizer=PLAIN, tables=tables, **BSP)
    client.push_rows(model.table("rows"), [1], np.ones((1, 1), np.float32), "assign")
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer([{"params": [net.weight], **options}], worker)
        group = optimizer.param_groups[0]
        group.update(params=[net.bias], lr=group["lr"] / 4, weight_decay=1)
        if loaded:
            optimizer.load_state_dict(optimizer.state_dict())
        RemoteEmbedding(client, model.table("rows"), worker=worker)([1]).sum().backward()
        optimizer.step()
    assert client.pull_rows(model.table("rows"), [1]).item() == (0.75 if "lr" in options else 0.5)


def test_padding_works_under_a_selective_checkpoint(client, name):
    table = client.create_model(name, {"rows": TableSpec(1)}, optimizer=PLAIN).table("rows")
    words = RemoteEmbedding(client, table, padding_idx=0)
    save_all = partial(create_selective_checkpoint_contexts, lambda *_, **__: True)
    ids = torch.tensor([0, 1])
    checkpoint(lambda: words(ids).exp(), use_reentrant=False, context_fn=save_all).sum().backward()
    assert client.pull_rows(table, [0, 1]).tolist() == [[0], [-1]]
