"""Rounds of whoever is there."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import torch
from torch import nn

import tensorhold
from tensorhold import Optimizer, Quorum
from tensorhold.torch import DiLoCo, RemoteOptimizer, create_from_module

SGD = Optimizer("sgd", {"lr": 1.0})
DAY = 86_400


def step(worker: tensorhold.Worker, x: float, y: float) -> list[float]:
    """Sends a gradient; how far the values that come back have moved from zero."""
    return list(-worker.step_and_pull({"w": np.array([x, y], np.float32)})["w"])


@pytest.mark.parametrize(
    ("merge", "moved"), [("mean", [0.8, 0.2]), ("direction", [0.970143, 0.242536])]
)
def test_a_round_merges_gradients_of_weights_four_and_one(client, name, merge, moved):
    quorum = Quorum(2, merge=merge)
    client.create_model(name, {"w": (2,)}, optimizer=SGD, quorum=quorum, straggler_timeout=DAY)
    with client.join(name) as a, client.join(name) as b, ThreadPoolExecutor() as threads:
        a.set_work(4, 4)
        b.set_work(4, 2)
        first = threads.submit(step, a, 1, 0)
        assert step(b, 0, 1) == first.result() == pytest.approx(moved, abs=1e-6)


def test_a_late_worker_goes_on_and_counts_in_the_next_round(client, name):
    model = client.create_model(name, {"w": (2,)}, optimizer=SGD, quorum=2, straggler_timeout=DAY)
    assert model.consistency == "quorum"
    with client.join(name) as a, client.join(name) as b, client.join(name) as late:
        client.pull(late.model)
        with ThreadPoolExecutor() as threads:
            assert list(threads.map(step, (a, b), (1, 1), (1, 1))) == [[1, 1], [1, 1]]
            assert step(late, 0, 1) == [1, 1]
            share = 2**-0.5 / (2 + 2**-0.5)
            for moved in threads.map(step, (a, b), (1, 1), (0, 0)):
                assert moved == pytest.approx([2 - share, 1 + share])


def test_diloco_weights_workers_by_their_samples_and_begins_with_the_stored_values(client, name):
    stored = nn.Linear(2, 1, bias=False)
    nn.init.zeros_(stored.weight)
    create_from_module(client, name, stored, optimizer=SGD, quorum=2, straggler_timeout=DAY)

    def train(worker: tensorhold.Worker, x: list[float], samples: int) -> None:
        net = nn.Linear(2, 1, bias=False)
        with worker:
            outer = DiLoCo(net, torch.optim.SGD(net.parameters(), lr=1), worker, every=2)
            assert not net.weight.any()
            for _ in range(5):  # the last one is sent when the worker is closed
                outer.zero_grad()
                net(torch.tensor(x)).backward()
                outer.step(samples=samples)

    workers = client.join(name), client.join(name)
    with ThreadPoolExecutor() as threads:
        list(threads.map(train, workers, ([1.0, 0], [0, 1.0]), (2, 1)))
    assert client.pull(name)["weight"][0] == pytest.approx([-5 * 0.8, -5 * 0.2])


def test_a_remote_optimizer_alone_makes_the_steps_of_torch_optim(client, name):
    ours, theirs = nn.Linear(4, 2), nn.Linear(4, 2)
    theirs.load_state_dict(ours.state_dict())
    local = torch.optim.Adam(theirs.parameters(), lr=0.01)
    create_from_module(client, name, ours, optimizer=Optimizer("adam", {"lr": 0.01}), quorum=3)
    with client.join(name) as worker:
        remote = RemoteOptimizer(ours, worker)
        for net, optimizer in [(ours, remote), (theirs, local)] * 5:
            optimizer.zero_grad()
            net(torch.ones(4)).square().sum().backward()
            optimizer.step()
        assert torch.allclose(
            remote.state[ours.bias]["exp_avg"], local.state[theirs.bias]["exp_avg"]
        )
    assert torch.allclose(ours.weight, theirs.weight, atol=1e-6)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"quorum": 0}, "size=0 allowed=from 1"),
        ({"quorum": Quorum(2, weighting="x")}, "allowed=throughput, samples, equal"),
        ({"quorum": 2, "consistency": "bsp", "workers": 2}, "value=BSP allowed=QUORUM"),
    ],
)
def test_a_wrong_quorum_is_refused(client, name, options, text):
    with pytest.raises(tensorhold.InvalidError, match=text):
        client.create_model(name, {"w": (2,)}, optimizer=SGD, **options)
