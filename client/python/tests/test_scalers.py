"""Embeddings under a GradScaler."""

from __future__ import annotations

import warnings

import pytest
import torch
from test_habits import PLAIN

from tensorhold import InvalidError, TableSpec
from tensorhold.torch import DiLoCo, RemoteEmbedding, RemoteOptimizer, create_from_module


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
    assert client.pull_rows(table, [1]).item() == pytest.approx(-2 * PLAIN.hyper["lr"])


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
