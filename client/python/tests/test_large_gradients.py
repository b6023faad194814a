"""Finite gradients near the end of f32's range give finite weights."""

from __future__ import annotations

import warnings

import numpy as np
import pytest
from test_training import together

from tensorhold import Optimizer, TableSpec

LARGE = 2.0**127
RATE = 2.0**-100


@pytest.mark.parametrize("codec", ["f32", "bf16"])
@pytest.mark.long
def test_a_mean_is_finite_although_the_sum_of_the_ranks_is_not(client, name, codec):
    model = client.create_model(
        name,
        {"w": (20_000,), "t": TableSpec(2, shards=1)},
        optimizer=Optimizer("sgd", {"lr": RATE}),
        consistency="bsp",
        workers=4,
    )
    keys = [[1, 2], [2, 3], [], [2]]

    def work(rank):
        gradient = np.ones(20_000, np.float32)
        gradient[-2:] = LARGE, LARGE if rank < 3 else -LARGE
        rows = np.full((len(keys[rank]), 2), [LARGE, 1], np.float32)
        with client.join(name, rank, gradients=codec) as worker:
            worker.step({"w": None if rank == 2 else gradient}, {"t": (keys[rank], rows)})

    together(work, 4)
    w = client.pull(name, ["w"])["w"] / -RATE
    assert (w[:-2] == 0.75).all()
    assert w[-2:].tolist() == [0.75 * LARGE, 0.25 * LARGE]
    rows = client.pull_rows(model.table("t"), [1, 2, 3]) / -RATE
    assert rows.tolist() == [[share * LARGE, share] for share in (0.25, 0.75, 0.25)]


def test_a_gradient_is_clipped_although_its_scale_is_too_small_for_f32(client, name):
    client.create_model(name, {"w": (4,)}, optimizer=Optimizer("sgd", {"lr": 1}, clip_norm=1e-8))
    with client.join(name) as worker:
        w = worker.step_and_pull({"w": np.full(4, LARGE, np.float32)})["w"]
    assert (w == -LARGE * 2.0**-149).all()


def test_the_check_of_a_finite_gradient_gives_no_warning(client, name):
    client.create_model(name, {"w": (4,)}, optimizer=Optimizer("sgd", {"lr": RATE}))
    with client.join(name) as worker, warnings.catch_warnings():
        warnings.simplefilter("error")
        worker.step({"w": np.full(4, LARGE, np.float32)})
