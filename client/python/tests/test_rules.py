"""Rules of the servers beyond those of test_training.py, clipping by norm among them."""

from __future__ import annotations

import math

import numpy as np
import pytest
import torch
from test_training import backward, data, difference, network, together

import tensorhold
from tensorhold import GradientCodec, Optimizer, TableSpec, Tensor
from tensorhold.torch import RemoteOptimizer, create_from_module


class Lamb(torch.optim.Optimizer):
    """You et al. 2020, algorithm 2, in f64."""

    def __init__(self, parameters, lr=1e-3, beta1=0.9, beta2=0.999, eps=1e-6, weight_decay=0.01):
        super().__init__(parameters, {})
        self._hyper = lr, beta1, beta2, eps, weight_decay

    @torch.no_grad()
    def step(self):
        lr, beta1, beta2, eps, decay = self._hyper
        for p in self.param_groups[0]["params"]:
            state = self.state[p]
            w, g = p.double(), p.grad.double()
            t = state["t"] = state.get("t", 0) + 1
            m = state["m"] = beta1 * state.get("m", 0) + (1 - beta1) * g
            v = state["v"] = beta2 * state.get("v", 0) + (1 - beta2) * g * g
            u = m / (1 - beta1**t) / ((v / (1 - beta2**t)).sqrt() + eps) + decay * w
            trust = float(w.norm() / u.norm()) if w.norm() > 0 and u.norm() > 0 else 1.0
            p.copy_(w - lr * trust * u)


class Lion(torch.optim.Optimizer):
    """Chen et al. 2023, algorithm 2."""

    def __init__(self, parameters, lr=1e-4, beta1=0.9, beta2=0.99, weight_decay=0.0):
        super().__init__(parameters, {})
        self._hyper = lr, beta1, beta2, weight_decay

    @torch.no_grad()
    def step(self):
        lr, beta1, beta2, decay = self._hyper
        for p in self.param_groups[0]["params"]:
            m = self.state[p].get("m", torch.zeros_like(p))
            direction = (beta1 * m + (1 - beta1) * p.grad).sign()
            p.copy_(p * (1 - lr * decay) - lr * direction)
            self.state[p]["m"] = beta2 * m + (1 - beta2) * p.grad


class Ftrl(torch.optim.Optimizer):
    """McMahan et al. 2013, algorithm 1, in f64."""

    def __init__(self, parameters, alpha=0.1, beta=1.0, l1=0.0, l2=0.0):
        super().__init__(parameters, {})
        self._hyper = alpha, beta, l1, l2

    @torch.no_grad()
    def step(self):
        alpha, beta, l1, l2 = self._hyper
        for p in self.param_groups[0]["params"]:
            state = self.state[p]
            w, g = p.double(), p.grad.double()
            before = state.get("n", torch.zeros_like(w))
            n = state["n"] = before + g * g
            sigma = (n.sqrt() - before.sqrt()) / alpha
            z = state["z"] = state.get("z", 0) + g - sigma * w
            w = -(z - l1 * z.sign()) / ((beta + n.sqrt()) / alpha + l2)
            p.copy_(torch.where(z.abs() <= l1, 0, w))


RULES = {
    "ftrl": (Ftrl, {"alpha": 0.1, "l2": 0.1}, 1e-5),
    "rmsprop": (torch.optim.RMSprop, {"lr": 1e-3, "momentum": 0.9}, 1e-6),
    "adadelta": (torch.optim.Adadelta, {"lr": 0.5}, 1e-6),
    "lion": (Lion, {"lr": 1e-3, "weight_decay": 0.01}, 1e-6),
    "lamb": (Lamb, {"lr": 3e-3}, 1e-5),
}


def trained(client, name, rule, hyper, kind, clip=None, steps=20, **options):
    """How far a worker's weights are from those of a local rule, and the worker's model."""
    ours, theirs = network(), network()
    spec = Optimizer(kind, hyper, clip_norm=clip)
    create_from_module(client, name, ours, optimizer=spec, workers=1, **options)
    local = rule(theirs.parameters(), **hyper)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(ours.named_parameters(), worker, bucket_bytes=4096)
        for step in range(steps):
            x, y = data(step)
            backward(ours, x, y)
            remote.step()
            backward(theirs, x, y)
            if clip:
                torch.nn.utils.clip_grad_norm_(theirs.parameters(), clip)
            local.step()
        assert worker.last_step == steps
    return difference(ours, theirs)


@pytest.mark.parametrize("kind", RULES)
def test_a_bsp_worker_makes_the_steps_of_the_rule(client, name, kind):
    rule, hyper, tolerance = RULES[kind]
    assert trained(client, name, rule, hyper, kind, consistency="bsp") < tolerance


def test_ftrl_makes_weights_zero_that_do_not_matter(client, name):
    """A linear model of 200 features, of which 5 decide: the rest end as exact zeros."""
    made = torch.Generator().manual_seed(0)
    x = torch.randn(2000, 200, generator=made)
    y = (x[:, :5].sum(dim=1, keepdim=True) > 0).float()
    net = torch.nn.Linear(200, 1, bias=False)
    ftrl = Optimizer("ftrl", {"alpha": 0.3, "l1": 1.0})
    create_from_module(client, name, net, optimizer=ftrl)
    with client.join(name) as worker:
        remote = RemoteOptimizer(net.named_parameters(), worker)
        for step in range(60):
            remote.zero_grad()
            some = slice(step % 20 * 100, step % 20 * 100 + 100)
            loss = torch.nn.functional.binary_cross_entropy_with_logits(net(x[some]), y[some])
            loss.backward()
            remote.step()
    weights = client.pull(name)["weight"][0]
    assert (weights[:5] > 0.1).all()
    assert (weights[5:] == 0).mean() > 0.9


@pytest.mark.parametrize("clipping", [{}, {"clip_norm": 1}, {"clip_value": 1}], ids=str)
def test_a_worker_warns_if_averaged_weights_are_clipped(client, name, caplog, clipping):
    tensors = {"w": [4], "mean": Tensor([4], optimizer=Optimizer("average"))}
    client.create_model(name, tensors, optimizer=Optimizer("sgd", **clipping))
    client.join(name, 0).close()
    assert ("clips the weights that are sent for mean" in caplog.text) == bool(clipping)


def test_averaged_workers_meet_at_the_mean_of_their_weights(client, name):
    average = Optimizer("average", {"weight": 1.0})
    start = np.full(1000, 5, np.float32)
    client.create_model(name, {"w": start}, optimizer=average, consistency="bsp", workers=2)
    got = [None, None]

    def work(rank: int) -> None:
        with client.join(name, rank, 2) as worker:  # what is pushed are weights
            own = np.full(1000, 1 + 2 * rank, np.float32)
            got[rank] = worker.step_and_pull({"w": own})["w"]

    together(work, 2)
    for one in (*got, client.pull(name)["w"]):
        np.testing.assert_array_equal(one, 2)


@pytest.mark.parametrize("consistency", ["bsp", "asp"])
@pytest.mark.parametrize("kind", ["adam", pytest.param("sgd", marks=pytest.mark.long)])
def test_gradients_are_clipped_by_their_norm(client, name, kind, consistency):
    rule = {"adam": torch.optim.Adam, "sgd": torch.optim.SGD}[kind]
    hyper = {"lr": 1e-3 if kind == "adam" else 0.5}
    far = trained(client, name, rule, hyper, kind, clip=0.05, consistency=consistency)
    assert far < 1e-6


@pytest.mark.long
def test_lamb_with_clipping(client, name):
    assert trained(client, name, Lamb, {"lr": 3e-3}, "lamb", clip=0.05, consistency="bsp") < 1e-5


@pytest.mark.long
def test_two_ranks_clip_the_mean_of_their_gradients(client, name):
    """A tensor on several shards, so that sums of all of them meet."""
    shape = (700, 1024)
    adam = Optimizer("adam", {"lr": 1e-2}, clip_norm=0.5)
    client.create_model(
        name,
        {"w": Tensor(shape, block_elements=1 << 15), "b": (7,)},
        optimizer=adam,
        consistency="bsp",
        workers=2,
    )
    random = np.random.default_rng(3)
    gradients = [
        [{"w": random.normal(size=shape).astype(np.float32), "b": np.ones(7, np.float32)}
         for _ in range(2)] for _ in range(4)
    ]  # fmt: skip
    results = [{}, {}]

    def work(rank: int) -> None:
        with client.join(name, rank, 2) as worker:
            assert len(worker.model.shards()) > 1
            for of_step in gradients:
                results[rank] = worker.step_and_pull(of_step[rank])

    together(work, 2)
    mirror = {"w": torch.zeros(shape), "b": torch.zeros(7)}
    for one in mirror.values():
        one.requires_grad_()
    local = torch.optim.Adam(mirror.values(), lr=1e-2)
    for first, second in gradients:
        for key, one in mirror.items():
            one.grad = torch.from_numpy((first[key] + second[key]) / 2)
        torch.nn.utils.clip_grad_norm_(mirror.values(), 0.5)
        local.step()
    for key, one in mirror.items():
        np.testing.assert_array_equal(results[0][key], results[1][key])
        np.testing.assert_allclose(results[0][key], one.detach().numpy(), atol=1e-6)


@pytest.mark.parametrize("consistency", ["bsp", "asp"])
def test_rows_and_tensors_are_clipped_by_the_norm_of_both(client, name, consistency):
    """As by clip_grad_norm_ with a dense gradient of the table."""
    workers = 2 if consistency == "bsp" else 1
    sgd = Optimizer("sgd", {"lr": 0.5}, clip_norm=2)
    model = client.create_model(
        name, {"w": (700,), "rows": TableSpec(8)}, optimizer=sgd, consistency=consistency,
        workers=workers,
    )  # fmt: skip
    random = np.random.default_rng(5)
    scales = [1, 0.01, 1, 1]
    dense = random.normal(size=(4, workers, 700)).astype(np.float32)
    keys = random.integers(0, 50, (4, workers, 30))  # some twice
    sparse = random.normal(size=(4, workers, 30, 8)).astype(np.float32)

    def work(rank: int) -> None:
        with client.join(name, rank, workers) as worker:
            for step, scale in enumerate(scales):
                of_rows = (keys[step, rank], sparse[step, rank] * np.float32(scale))
                worker.step({"w": dense[step, rank] * np.float32(scale)}, {"rows": of_rows})

    together(work, workers)
    mirror = [torch.zeros(700, requires_grad=True), torch.zeros(50, 8, requires_grad=True)]
    local = torch.optim.SGD(mirror, lr=0.5)
    for step, scale in enumerate(scales):
        mirror[0].grad = torch.from_numpy(dense[step].mean(axis=0) * scale)
        mirror[1].grad = torch.zeros(50, 8)
        for rank in range(workers):
            rows = torch.from_numpy(sparse[step, rank] * np.float32(scale) / workers)
            mirror[1].grad.index_add_(0, torch.from_numpy(keys[step, rank]), rows)
        torch.nn.utils.clip_grad_norm_(mirror, 2)
        local.step()
    w, rows = (one.detach().numpy() for one in mirror)
    np.testing.assert_allclose(client.pull(model)["w"], w, atol=1e-6)
    table = model.table("rows")
    np.testing.assert_allclose(client.pull_rows(table, range(50)), rows, atol=1e-6)
    if consistency == "asp":  # a push by itself is a gradient by itself
        client.push_rows(table, [100], np.full((1, 8), 9, np.float32), "gradient")
        np.testing.assert_allclose(client.pull_rows(table, [100]), -1 / np.sqrt(8), atol=1e-6)


def test_each_row_is_a_layer_of_lamb(client, name):
    lamb = Optimizer("lamb", {"lr": 0.01}, clip_norm=1)
    spec = {"w": np.ones(300, np.float32), "rows": TableSpec(8, "normal", seed=7)}
    model = client.create_model(name, spec, optimizer=lamb, consistency="bsp", workers=1)
    table = model.table("rows")
    layers = [torch.ones(300), *torch.from_numpy(client.pull_rows(table, range(10)))]
    mirror = [one.clone().requires_grad_() for one in layers]
    local = Lamb(mirror, lr=0.01)
    random = np.random.default_rng(6)
    with client.join(name, 0, 1) as worker:
        for _ in range(5):
            w, rows = (random.normal(size=n).astype(np.float32) for n in (300, (10, 8)))
            worker.step({"w": w}, {"rows": (range(10), rows)})
            for one, gradient in zip(mirror, [w, *rows], strict=True):
                one.grad = torch.from_numpy(gradient.copy())
            torch.nn.utils.clip_grad_norm_(mirror, 1)
            local.step()
    ours = [client.pull(model)["w"], *client.pull_rows(table, range(10))]
    for one, other in zip(ours, mirror, strict=True):
        np.testing.assert_allclose(one, other.detach().numpy(), atol=1e-6)


@pytest.mark.long
def test_steps_kept_in_memory_are_those_of_the_log(client, name):
    lamb = Optimizer("lamb", {"lr": 1e-2}, clip_norm=0.5)
    random = np.random.default_rng(4)
    gradients = random.normal(size=(5, 2, 300, 1000)).astype(np.float32)
    start = random.normal(size=(300, 1000)).astype(np.float32)
    ended = {}
    for durability in ("logged", "checkpointed"):
        client.create_model(
            name + durability, {"w": start}, optimizer=lamb, consistency="bsp", workers=2,
            durability=durability,
        )  # fmt: skip

        def work(rank: int, model: str = name + durability) -> None:
            with client.join(model, rank, 2) as worker:
                for of_step in gradients:
                    worker.step({"w": of_step[rank]})

        together(work, 2)
        ended[durability] = client.pull(name + durability)["w"]
    assert not np.array_equal(ended["logged"], start)
    np.testing.assert_array_equal(ended["checkpointed"], ended["logged"])


def test_what_is_clipped_is_what_is_sent(client, name):
    """An encoded gradient is decoded by the server before it is clipped; so is its norm taken."""
    sgd = Optimizer("sgd", {"lr": 1.0}, clip_norm=1.0)
    client.create_model(name, {"w": (4096,)}, optimizer=sgd, consistency="asp")
    gradient = np.random.default_rng(1).normal(size=4096).astype(np.float32)
    with client.join(name, gradients=GradientCodec("topk", fraction=0.01)) as worker:
        worker.step({"w": gradient})
    assert math.isclose(np.linalg.norm(client.pull(name)["w"]), 1.0, rel_tol=1e-5)


def test_a_gradient_pushed_without_a_worker_is_clipped(client, name):
    sgd = Optimizer("sgd", {"lr": 1.0}, clip_norm=2.0, clip_value=1.0)
    client.create_model(name, {"w": (16,)}, optimizer=sgd)
    client.push(name, {"w": np.full(16, 5, np.float32)}, "gradient")
    np.testing.assert_allclose(client.pull(name)["w"], -0.5, rtol=1e-6)


def test_a_norm_that_is_infinite_fails_the_step(client, name):
    sgd = Optimizer("sgd", clip_norm=1.0)
    client.create_model(
        name, {"w": (8,)}, optimizer=sgd, consistency="bsp", workers=1, allow_nonfinite=True
    )
    with client.join(name, 0, 1) as worker, pytest.raises(tensorhold.InvalidError, match="norm"):
        worker.step({"w": np.full(8, np.inf, np.float32)})
    np.testing.assert_array_equal(client.pull(name)["w"], 0)
