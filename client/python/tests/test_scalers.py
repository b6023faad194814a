"""Embeddings and optimizers under a GradScaler."""

from __future__ import annotations

import copy
import warnings
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from small_network import PLAIN

from tensorhold import InvalidError, Optimizer, TableSpec
from tensorhold.torch import DiLoCo, RemoteEmbedding, RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long


@pytest.mark.parametrize("kind", ["bsp", "asp", "diloco"])
def test_a_scaler_that_steps_tells_of_rows_that_were_not_unscaled(client, name, kind):
    net, consistency = torch.nn.Linear(1, 1), "asp" if kind == "asp" else "bsp"
    options = {"tables": {"rows": TableSpec(1)}, "consistency": consistency, "workers": 1}
    table = create_from_module(client, name, net, optimizer=PLAIN, **options).table("rows")
    with client.join(name, 0, 1) as worker:
        words = RemoteEmbedding(client, table, worker=None if kind == "asp" else worker)
        optimizer = (
            DiLoCo(net, torch.optim.SGD(net.parameters()), worker, 1)
            if kind == "diloco"
            else RemoteOptimizer(net, worker)
        )
        scaler = torch.amp.GradScaler("cpu", init_scale=4.0)

        def scaled_step():
            scaler.scale(net(words([1])).sum()).backward()
            scaler.step(optimizer)
            scaler.update()

        with pytest.warns(UserWarning, match="gradients of rows .rows. were not unscaled"):
            scaled_step()
        with warnings.catch_warnings():
            warnings.simplefilter("error", UserWarning)
            net(words([1])).sum().backward()
            assert not optimizer._step_supports_amp_scaling  # as Lightning asks, without a scaler
            optimizer.step()
            words.scaler = scaler
            scaled_step()
        words.close()


def test_a_disabled_scaler_hides_no_gradient_that_is_not_finite(client, name):
    table = client.create_model(name, {"rows": TableSpec(1)}, optimizer=PLAIN).table("rows")
    words = RemoteEmbedding(client, table, scaler=torch.amp.GradScaler("cpu", enabled=False))

    def backward():
        (words([1]).sum() * torch.nan).backward()
        words.close()

    with pytest.raises(InvalidError) as refusal:
        backward()
    assert refusal.value.reason == "NONFINITE"


@pytest.mark.parametrize("consistency", ["bsp", "asp"])
def test_a_scaler_trains_a_module_of_embeddings_alone(client, name, consistency):
    options = {"optimizer": PLAIN, "consistency": consistency, "workers": 1}
    table = client.create_model(name, {"rows": TableSpec(1, "zeros")}, **options).table("rows")
    scaler = torch.amp.GradScaler("cpu", init_scale=4.0, growth_interval=1)
    with client.join(name, 0, 1) as worker:
        stepping = worker if consistency == "bsp" else None
        words = RemoteEmbedding(client, table, worker=stepping, scaler=scaler)
        optimizer = RemoteOptimizer(words, worker)
        for factors, scale in ([1.0], 8), ([1.0, torch.inf], 4):
            for factor in factors:
                scaler.scale(words([1]).sum() * factor).backward()
            if stepping:
                scaler.step(optimizer)
            scaler.update()
            assert scaler.get_scale() == scale
        words.close()
        assert worker.last_step == bool(stepping)
    steps = 1 if stepping else 2  # without an optimizer's step, each backward pass is one
    assert client.pull_rows(table, [1]).item() == pytest.approx(-steps * PLAIN.hyper["lr"])


@pytest.mark.parametrize("clipped", [False, True])
@pytest.mark.parametrize("kind", ["remote", "diloco"])
def test_a_step_that_a_scaler_leaves_out_takes_its_rows_along(client, name, kind, clipped):
    net, scaler = torch.nn.Linear(1, 1), torch.amp.GradScaler("cpu", init_scale=4.0)
    options = {"tables": {"rows": TableSpec(1, "zeros")}, "consistency": "bsp", "workers": 1}
    table = create_from_module(client, name, net, optimizer=PLAIN, **options).table("rows")
    with client.join(name, 0, 1) as worker:
        words = RemoteEmbedding(client, table, worker=worker, scaler=scaler)
        optimizer = (
            DiLoCo(net, torch.optim.SGD(net.parameters()), worker, 1)
            if kind == "diloco"
            else RemoteOptimizer(net, worker)
        )
        for key, factor in (1, torch.inf), (2, 1.0):
            net.zero_grad()
            scaler.scale(words([key]).sum() + net.bias.sum() * factor).backward()
            if clipped:
                scaler.unscale_(optimizer)
                torch.nn.utils.clip_grad_value_(net.parameters(), 1.0)
            scaler.step(optimizer)
            scaler.update()
    assert list(client.pull_written_rows(table, [1, 2])[1]) == [False, True]


@pytest.mark.parametrize("unscaled", ["", "inner", "outer"])
def test_an_overflow_keeps_the_outer_steps_of_ranks_at_the_same_batches(client, name, unscaled):
    net, scaler = torch.nn.ParameterList([torch.zeros(1)]), torch.amp.GradScaler("cpu")
    create_from_module(client, name, net, optimizer=PLAIN, consistency="bsp", workers=2)
    with client.join(name, 0, 2) as worker:
        client.join(name, 1, 2).close()
        inner = torch.optim.SGD(net.parameters(), 1.0)
        outer = DiLoCo(net, inner, worker, 2)
        for factor in 1.0, torch.inf, torch.inf, 2.0:
            outer.zero_grad()
            scaler.scale(net[0].sum() * factor).backward()
            if unscaled:
                scaler.unscale_(inner if unscaled == "inner" else outer)
            scaler.step(outer)
            scaler.update()
        assert outer.outer_steps == 2
    assert client.pull(name)["0"].item() == -3
    assert scaler.get_scale() == 2**14


@pytest.mark.filterwarnings("ignore")  # those of the library
@pytest.mark.parametrize("factor", [8.0, torch.inf])
def test_lightning_unscales_before_it_clips_with_several_ranks(client, name, factor):
    fabric = pytest.importorskip("lightning.fabric.plugins")
    net = torch.nn.ParameterList([torch.zeros(1)])
    create_from_module(client, name, net, optimizer=PLAIN, consistency="bsp", workers=2)
    precision = fabric.MixedPrecision("16-mixed", "cpu", torch.amp.GradScaler("cpu"))
    with client.join(name, 0, 2) as worker:
        client.join(name, 1, 2).close()
        optimizer = RemoteOptimizer(net, worker)
        precision.backward(net[0].sum() * factor, None)
        precision.unscale_gradients(optimizer)
        torch.nn.utils.clip_grad_value_(net.parameters(), 2.0)
        precision.optimizer_step(optimizer)
        assert worker.last_step == 1
    assert net[0].item() == (-2 if factor == 8 else 0)


@pytest.mark.parametrize("change", ["scaler", "data"])
def test_a_gradient_that_changes_unseen_by_autograd_after_it_has_left_is_told(client, name, change):
    net = torch.nn.ParameterList([torch.zeros(1)])
    scaler = torch.amp.GradScaler("cpu", enabled=change == "scaler")
    create_from_module(client, name, net, optimizer=PLAIN, consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, overlap=True, keep_gradients=True)
        scaler.scale(net[0].sum()).backward()
        if change == "data":
            net[0].grad.data.clamp_(max=0.5)
        with pytest.warns(UserWarning, match="the step is made without that change"):
            scaler.step(optimizer)


def test_the_data_of_a_gradient_that_has_left_cannot_be_replaced(client, name):
    net = torch.nn.ParameterList([torch.zeros(1)])
    create_from_module(client, name, net, optimizer=PLAIN, consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, overlap=True)
        net[0].sum().backward()
        with pytest.raises(InvalidError, match="use overlap=False"):
            net[0].grad.data = torch.zeros(1)
        optimizer.step()


def test_gradients_that_an_overflow_has_dropped_can_be_zeros_again(client, name):
    net, scaler = torch.nn.ParameterList([torch.zeros(1)]), torch.amp.GradScaler("cpu")
    create_from_module(client, name, net, optimizer=PLAIN, consistency="bsp", workers=2)
    with client.join(name, 0, 2) as worker:
        client.join(name, 1, 2).close()
        optimizer = RemoteOptimizer(net, worker)
        scaler.scale(net[0].sum() * torch.inf).backward()
        scaler.step(optimizer)
        optimizer.zero_grad(set_to_none=False)
    assert net[0].grad == 0


@pytest.mark.parametrize(
    ("ranks", "overflows", "clip_norm", "durability"),
    [
        (1, "rows", None, "logged"),
        (2, "dense", None, "logged"),
        (2, "rows", None, "checkpointed"),
        (3, "dense", 0.1, "logged"),
    ],
)
def test_an_overflow_on_one_rank_skips_the_step_and_lowers_the_scale_on_all(
    client, name, ranks, overflows, clip_norm, durability
):
    def train(net, words, optimizer, scaler, of_ranks, clip=None):
        scales = []
        for step in range(4):
            optimizer.zero_grad()
            for rank in of_ranks:
                losses = {
                    "dense": net(torch.full((1,), 1.0 + rank)).square().sum(),
                    "rows": (words(torch.tensor([0])) - rank - 1).square().sum(),
                }
                if (rank, step) == (ranks - 1, 1):
                    losses[overflows] = losses[overflows] * torch.inf
                scaler.scale(sum(losses.values()) / len(of_ranks)).backward()
            if clip:
                scaler.unscale_(optimizer)
                torch.nn.utils.clip_grad_norm_(optimizer.param_groups[0]["params"], clip)
            scaler.step(optimizer)
            scaler.update()
            scales.append(scaler.get_scale())
        return [net.weight.item(), words(torch.tensor([0])).item(), *scales]

    net, words = torch.nn.Linear(1, 1), torch.nn.Embedding(1, 1, _weight=torch.zeros(1, 1))
    rule = Optimizer("adam", {"lr": 0.1}, clip_norm=clip_norm or 0)
    options = {"consistency": "bsp", "workers": ranks, "durability": durability}
    create_from_module(client, name, net, optimizer=rule, tables={"rows": TableSpec(1)}, **options)
    adam = torch.optim.Adam([*net.parameters(), words.weight], lr=0.1)
    right = train(net, words, adam, torch.amp.GradScaler("cpu"), range(ranks), clip_norm)

    def work(rank):
        own, scaler = torch.nn.Linear(1, 1), torch.amp.GradScaler("cpu")
        with client.join(name, rank, ranks) as worker:
            rows = RemoteEmbedding(client, worker.model.table("rows"), worker=worker, scaler=scaler)
            return train(own, rows, RemoteOptimizer(own, worker), scaler, [rank])

    with ThreadPoolExecutor(ranks) as threads:
        assert list(threads.map(work, range(ranks))) == [pytest.approx(right, abs=1e-5)] * ranks


@pytest.mark.parametrize("by", ["optimizer", "diloco", "modules"])
def test_an_overflow_of_rows_that_zero_grad_has_dropped_is_forgotten(client, name, by):
    net, scaler = torch.nn.Linear(1, 1), torch.amp.GradScaler("cpu", init_scale=4.0)
    options = {"tables": {"rows": TableSpec(1, "zeros")}, "consistency": "bsp", "workers": 1}
    table = create_from_module(client, name, net, optimizer=PLAIN, **options).table("rows")
    with client.join(name, 0, 1) as worker:
        words = RemoteEmbedding(client, table, worker=worker, scaler=scaler)
        optimizer = (
            DiLoCo(net, torch.optim.SGD(net.parameters()), worker, 1)
            if by == "diloco"
            else RemoteOptimizer(net, worker)
        )
        for factors, scale in ([torch.nan, 1.0], 4), ([torch.nan, torch.inf], 2):
            for factor in factors:  # the first batch is left out
                for one in (net, words) if by == "modules" else (optimizer,):
                    one.zero_grad()
                scaler.scale(words([1]).sum() * factor + net.bias.sum()).backward()
            scaler.step(optimizer)
            optimizer.zero_grad()
            scaler.update()
            assert (scaler.get_scale(), worker.last_step) == (scale, 1)
        words.close()


class Forwarding:
    """A wrapper as libraries have them: it passes on what is read, not what is set."""

    def __init__(self, optimizer):
        self.optimizer = optimizer

    def __getattr__(self, name):
        return getattr(self.optimizer, name)


def of_fabric(optimizer):
    return (
        pytest.importorskip("lightning.fabric")
        .Fabric(accelerator="cpu")
        .setup_optimizers(optimizer)
    )


@pytest.mark.parametrize("habit", ["forwarding", "fabric", "clipping hook", "frozen"])
def test_two_ranks_under_a_scaler_train_as_one_optimizer_does(client, name, habit):
    def train(net, optimizer, overflows):
        scaler = torch.amp.GradScaler("cpu")
        if habit == "clipping hook":
            optimizer.register_step_pre_hook(
                lambda *_: torch.nn.utils.clip_grad_value_(net.parameters(), 0.5)
            )
        optimizer = {"forwarding": Forwarding, "fabric": of_fabric}.get(habit, lambda one: one)(
            optimizer
        )
        for step in range(4):
            optimizer.zero_grad(set_to_none=False)
            net.bias.requires_grad_(habit != "frozen" or step == 0)
            factor = torch.inf if overflows and step == 2 else 1.0
            scaler.scale(net(torch.ones(1)).sum() * factor).backward()
            scaler.step(optimizer)
            scaler.update()
        return [net.weight.item(), net.bias.item(), scaler.get_scale()]

    net = torch.nn.Linear(1, 1)
    create_from_module(client, name, net, optimizer=PLAIN, consistency="bsp", workers=2)
    copies = [copy.deepcopy(net) for _ in range(2)]
    right = train(net, torch.optim.SGD(net.parameters(), PLAIN.hyper["lr"]), overflows=True)

    def work(rank):
        with client.join(name, rank, 2) as worker:
            return train(copies[rank], RemoteOptimizer(copies[rank], worker), overflows=rank == 1)

    with ThreadPoolExecutor(2) as threads:
        assert list(threads.map(work, range(2))) == [pytest.approx(right, abs=1e-5)] * 2


def test_several_ranks_take_scaled_gradients_of_float16(client, name):
    net = torch.nn.ParameterList([torch.zeros(1, dtype=torch.float16)])
    create_from_module(client, name, net, optimizer=PLAIN, consistency="bsp", workers=2)
    with client.join(name, 0, 2) as worker:
        client.join(name, 1, 2).close()
        optimizer, scaler = RemoteOptimizer(net, worker), torch.amp.GradScaler("cpu", init_scale=4)
        for factor in torch.inf, 1.0:
            scaler.scale(net[0].float().sum() * factor).backward()
            scaler.step(optimizer)
            scaler.update()
    assert (net[0].item(), scaler.get_scale()) == (-1, 2)


@pytest.mark.parametrize("diloco", [False, True])
def test_one_rank_takes_scaled_gradients_of_float16(client, name, diloco):
    net = torch.nn.ParameterList([torch.zeros(1, dtype=torch.float16)])
    create_from_module(client, name, net, optimizer=PLAIN, consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        optimizer = (
            DiLoCo(net, torch.optim.SGD(net.parameters(), 1, fused=True), worker, 1)
            if diloco
            else RemoteOptimizer(net, worker)
        )
        scaler = torch.amp.GradScaler("cpu", init_scale=4)
        for factor in torch.inf, 1.0:
            optimizer.zero_grad()
            scaler.scale(net[0].float().sum() * factor).backward()
            scaler.step(optimizer)
            scaler.update()
    assert (net[0].item(), scaler.get_scale()) == (-1, 2)


@pytest.mark.parametrize("overflows", ["tensor", "rows"])
def test_a_diloco_leaves_out_the_whole_step_under_accelerates_scaler(client, name, overflows):
    net = torch.nn.ParameterList([torch.zeros(1)])
    options = {"tables": {"rows": TableSpec(1)}, "consistency": "bsp", "workers": 1}
    rule = Optimizer("sgd", {"lr": 1})
    table = create_from_module(client, name, net, optimizer=rule, **options).table("rows")
    accelerator = pytest.importorskip("accelerate").Accelerator(cpu=True)
    accelerator.scaler = torch.amp.GradScaler("cpu")  # its own needs a GPU
    with client.join(name, 0, 1) as worker:
        words = RemoteEmbedding(client, table, worker=worker, scaler=accelerator.scaler)
        outer = DiLoCo(net, accelerator.prepare(torch.optim.SGD(net.parameters(), 1)), worker, 1)
        for factor in 1e38, 0:
            outer.zero_grad()
            terms = {"tensor": net[0].sum(), "rows": words([1]).sum()}
            accelerator.backward(sum(terms.values()) + factor * terms[overflows])
            outer.step()
    assert client.pull(name)["0"].item() == client.pull_rows(table, [1]).item() == -1


@pytest.mark.parametrize("diloco", [False, True])
def test_a_wrapper_that_hides_a_scaler_from_other_ranks_is_told(client, name, diloco):
    net, scaler = torch.nn.Linear(1, 1), torch.amp.GradScaler("cpu")
    create_from_module(
        client, name, net, optimizer=PLAIN, consistency="ssp", staleness=2, workers=2
    )
    with client.join(name, 0) as worker:
        inner = torch.optim.SGD(net.parameters())
        own = DiLoCo(net, inner, worker, 1) if diloco else RemoteOptimizer(net, worker)
        scaler.scale(net.bias.sum()).backward()
        with pytest.warns(UserWarning, match="on this rank alone"):
            scaler.step(SimpleNamespace(param_groups=own.param_groups, step=own.step))


def test_rows_are_unscaled_whatever_numpy_is_told_of_underflows(client, name):
    table = client.create_model(name, {"rows": TableSpec(1, "zeros")}, optimizer=PLAIN).table(
        "rows"
    )
    scaler = torch.amp.GradScaler("cpu")
    words = RemoteEmbedding(client, table, scaler=scaler)
    with np.errstate(all="raise"):
        scaler.scale(words([1]).sum() * 1e-41 * 0.3).backward()
    words.close()
    assert client.count_rows(table).rows == 1
