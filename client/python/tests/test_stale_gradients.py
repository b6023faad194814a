"""Gradients of older weights, beside clipping and assignments."""

from __future__ import annotations

import numpy as np
import pytest

from tensorhold import GradientCodec, InvalidError, Optimizer

pytestmark = pytest.mark.long


def of(*values: float) -> dict[str, np.ndarray]:
    return {"w": np.array(values, np.float32)}


@pytest.mark.parametrize("codec", ["f32", "bf16"])
@pytest.mark.parametrize("durability", ["logged", "checkpointed"])
def test_delay_compensation_corrects_the_clipped_gradient(client, name, codec, durability):
    sgd = Optimizer("sgd", {"lr": 1}, clip_norm=1, clip_value=400)
    options = {"delay_compensation": 1, "delay_steps": 2, "durability": durability}
    client.create_model(name, of(0, 0), optimizer=sgd, **options)
    with client.join(name) as first, client.join(name, gradients=GradientCodec(codec)) as late:
        client.pull(late.model)
        first.step(of(0.5, 0.5))
        late.step(of(300, 1024))
    clipped = np.array([0.6, 0.8])
    assert client.pull(name)["w"] == pytest.approx(-0.5 - (clipped - 0.5 * clipped**2))


@pytest.mark.parametrize("forked", [False, True])
def test_an_acknowledged_late_gradient_comes_before_an_assignment(client, name, forked):
    client.create_model(name, of(0, 0), optimizer=Optimizer("sgd", {"lr": 100}), quorum=1)
    client.set_optimizer(name, {"": {"lr": 1}})
    with client.join(name) as first, client.join(name) as late:
        client.pull(late.model)
        first.step(of(1, 1))
        late.step(of(10, 10))
        versions = client.versions(name)
        model = versions.fork(versions.seal("v"), f"{name}-fork") if forked else first.model
        client.push(model, of(100), index={"w": np.s_[:1]})
    with client.join(model.name) as worker:
        assert list(worker.step_and_pull(of(0, 0))["w"]) == [100, -11]


def test_weights_to_average_are_not_thinned_out(client, name):
    client.create_model(name, of(7, 7), optimizer="average")
    topk = GradientCodec("topk", fraction=0.5)
    with client.join(name, gradients=topk) as worker, pytest.raises(InvalidError, match="of 0"):
        worker.step(of(7, 7))


def test_a_round_of_a_version_closes_at_the_present_rate(client, name):
    client.create_model(name, of(0, 0), optimizer=Optimizer("sgd", {"lr": 1}), quorum=1)
    with client.join(name) as first, client.join(name) as late:
        client.pull(late.model)
        first.step(of(0, 0))
        late.step(of(8, 8))
        versions = client.versions(name)
        fork = versions.fork(versions.seal("v"), f"{name}-fork")
    client.push(client.set_optimizer(fork, {"": {"lr": 0.5}}), of(100), index={"w": np.s_[:1]})
    assert list(client.pull(fork)["w"]) == [100, -4]
