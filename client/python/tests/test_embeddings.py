"""Embeddings over tables, beside those of PyTorch with its sparse optimizers."""

from __future__ import annotations

import copy
import os
import pickle
import subprocess
import sys

import numpy as np
import pytest
import torch
import torch.distributed.checkpoint as dcp
from torch.utils.checkpoint import checkpoint

import tensorhold
from tensorhold import Optimizer, Table, TableSpec
from tensorhold.torch import (
    RemoteEmbedding,
    RemoteEmbeddingBag,
    RemoteOptimizer,
    StoreWriter,
    pull_state_dict,
    push_state_dict,
)

ROWS = 12
SPEC = TableSpec(4, "uniform", {"low": -1.0, "high": 1.0}, seed=3)
SGD = Optimizer("sgd", {"lr": 0.5})
RULES = {
    "sgd": (torch.optim.SGD, {"lr": 0.1, "momentum": 0.9}),
    "adagrad": (torch.optim.Adagrad, {"lr": 0.1}),
    "adam": (torch.optim.SparseAdam, {"lr": 0.01}),
}


def table(client, name, optimizer=SGD, **options) -> Table:
    model = client.create_model(name, {"rows": SPEC}, optimizer=optimizer, **options)
    return model.table("rows")


def weights(client, rows) -> torch.Tensor:
    return torch.from_numpy(client.pull_rows(rows, range(ROWS)))


def local(client, rows, **options) -> torch.nn.Embedding:
    sparse = not options.get("scale_grad_by_freq")
    return torch.nn.Embedding.from_pretrained(
        weights(client, rows), freeze=False, sparse=sparse, **options
    )


@pytest.mark.parametrize("kind", RULES)
def test_a_row_makes_one_step_however_often_it_is_looked_up(client, name, kind):
    """By two lookups of one embedding, and by another embedding over the same table."""
    rule, hyper = RULES[kind]
    rows = table(client, name, Optimizer(kind, hyper))
    theirs = local(client, rows)
    ours, bag = RemoteEmbedding(client, rows), RemoteEmbeddingBag(client, rows, "sum")
    optimizer = rule(theirs.parameters(), **hyper)
    everyone = torch.arange(ROWS)
    for step in range(5):
        some = torch.randint(0, ROWS, (5, 3), generator=torch.Generator().manual_seed(step))
        optimizer.zero_grad()
        outs = (theirs(everyone), theirs(some), theirs(some).sum(dim=1))
        for everything, looked_up, bags in (outs, (ours(everyone), ours(some), bag(some))):
            (everything.sin().sum() + looked_up.square().sum() + bags.cos().sum()).backward()
        optimizer.step()
    bag.flush()  # the push is both embeddings'
    torch.testing.assert_close(weights(client, rows), theirs.weight.detach(), atol=1e-5, rtol=0)
    bag.close()
    ours.close()


@pytest.mark.parametrize("consistency", ["bsp", "ssp"])
@pytest.mark.long
def test_sparse_adam_is_pytorchs_also_for_rows_that_come_late_or_rarely(client, name, consistency):
    hyper = {"lr": 0.01, "eps": 1e-3}
    adam, ssp = Optimizer("sparse_adam", hyper), int(consistency == "ssp")
    with pytest.raises(tensorhold.InvalidError, match='consistency="ssp"'):
        RemoteEmbedding(client, table(client, f"{name} without steps", adam))
    rows = table(client, name, adam, consistency=consistency, workers=1, staleness=ssp)
    theirs = local(client, rows)
    optimizer = torch.optim.SparseAdam(theirs.parameters(), **hyper)
    random = torch.Generator().manual_seed(1)
    with client.join(name, 0, 1) as worker:
        ours = RemoteEmbedding(client, worker.model.table("rows"), worker=worker)
        for step in range(200):
            ids = torch.randint(0, 1 + step * ROWS // 200, (3,), generator=random)
            optimizer.zero_grad()
            for embedding in (theirs, ours):
                embedding(ids).sin().sum().backward()
            optimizer.step()
            worker.step({})
    torch.testing.assert_close(weights(client, rows), theirs.weight.detach(), atol=1e-5, rtol=0)


class Fails(torch.autograd.Function):
    @staticmethod
    def forward(ctx, x):
        return x.clone()

    @staticmethod
    def backward(ctx, gradient):
        raise RuntimeError("on purpose")


def test_only_gradients_of_whole_backward_passes_count(client, name):
    rows = table(client, name)
    before = weights(client, rows)
    embedding = RemoteEmbedding(client, rows)
    embedding(torch.tensor([1]))  # no backward
    out = embedding(torch.tensor([1, 2]))
    torch.autograd.grad(out.sum(), out, retain_graph=True)  # accumulates no gradient
    first = embedding(torch.tensor([3]))
    with pytest.raises(RuntimeError, match="on purpose"):
        (Fails.apply(first).sum() + embedding(torch.tensor([4])).sum()).backward()
    embedding.flush()
    torch.testing.assert_close(weights(client, rows), before)
    out.sum().backward(retain_graph=True)
    out.sum().backward()  # a second pass is a second step
    embedding.requires_grad_(False)
    assert not embedding(torch.tensor([1])).requires_grad
    embedding.requires_grad_().eval()
    assert not embedding(torch.tensor([1])).requires_grad
    embedding.close()
    moved = (weights(client, rows) - before)[:, 0]
    torch.testing.assert_close(moved[:5], torch.tensor([0.0, -1, -1, 0, 0]))


@pytest.mark.parametrize("reentrant", [True, False])
def test_a_checkpointed_forward_makes_one_step(client, name, reentrant):
    rule = Optimizer("adagrad", {"lr": 0.1})
    rows = table(client, name, rule)
    theirs, ours = local(client, rows), RemoteEmbedding(client, rows)
    optimizer = torch.optim.Adagrad(theirs.parameters(), lr=0.1)
    scale, ids = torch.ones(1, requires_grad=True), torch.tensor([1, 2])

    def block(embedding, scale):
        return (embedding(ids) * scale).sin()

    for embedding in (theirs, ours):
        halves = [checkpoint(block, embedding, scale, use_reentrant=reentrant) for _ in range(2)]
        (halves[0].sum() + 3 * halves[1].sum() + embedding(ids).sum()).backward()
    optimizer.step()
    ours.close()
    torch.testing.assert_close(weights(client, rows), theirs.weight.detach(), atol=1e-5, rtol=0)


@pytest.mark.parametrize(
    "options",
    [
        {"scale_grad_by_freq": True},
        {"max_norm": 0.8},
        {"max_norm": 0.8, "norm_type": 1.0, "padding_idx": 2},
    ],
    ids=["by-frequency", "max-norm", "max-1-norm"],
)
@pytest.mark.filterwarnings("ignore:max_norm writes")
def test_options_are_those_of_pytorch(client, name, options):
    rows = table(client, name)
    theirs, ours = local(client, rows, **options), RemoteEmbedding(client, rows, **options)
    if "padding_idx" in options:
        theirs.weight.data[2] = 0
    optimizer = torch.optim.SGD(theirs.parameters(), lr=0.5)
    for ids in torch.tensor([[1, 2, 1, 1], [3, 1, 4, 2]]):
        outs = theirs(ids), ours(ids)
        torch.testing.assert_close(*outs)
        optimizer.zero_grad()
        for out in outs:
            out.square().sum().backward()
        optimizer.step()
        ours.prefetch(ids)  # older than the step that the next forward waits for
    ours.flush()
    got, right = weights(client, rows), theirs.weight.detach().clone()
    if "padding_idx" in options:
        got[2] = 0  # the store's is what it was
    torch.testing.assert_close(got, right)
    ours.close()


@pytest.mark.parametrize("options", [{}, {"include_last_offset": True}, {"padding_idx": 3}])
def test_bags_are_those_of_pytorch(client, name, options):
    rows = table(client, name)
    theirs = torch.nn.EmbeddingBag.from_pretrained(
        weights(client, rows), freeze=False, mode="sum", **options
    )
    ours = RemoteEmbeddingBag(client, rows, "sum", **options)
    ids, offsets = torch.tensor([1, 2, 3, 3, 5]), [0, 2, 5 if options else 3]
    shares = [torch.linspace(0, 1, 5, requires_grad=True) for _ in range(2)]
    outs = theirs(ids, torch.tensor(offsets), shares[0]), ours(ids, offsets, shares[1])
    torch.testing.assert_close(*outs)
    for out in outs:
        out.sin().sum().backward()
    torch.testing.assert_close(shares[0].grad, shares[1].grad)
    ours.close()
    right = theirs.weight.detach() - 0.5 * theirs.weight.grad
    torch.testing.assert_close(weights(client, rows), right)


def test_scaled_gradients_are_unscaled(client, name):
    """An overflow leaves the rows as they are, as GradScaler.step does."""
    rows = table(client, name)
    before = weights(client, rows)
    scaler = torch.amp.GradScaler("cpu", init_scale=2.0**127)
    embedding = RemoteEmbedding(client, rows, scaler=scaler)
    scaler.scale(4 * embedding([1]).sum()).backward()
    scaler.update(2.0**10)
    scaler.scale(4 * embedding([2]).sum()).backward()
    embedding.close()
    moved = (weights(client, rows) - before)[:4, 0]
    torch.testing.assert_close(moved, torch.tensor([0.0, 0, -2, 0]))


def test_ids_come_in_many_forms(client, name):
    rows = table(client, name)
    embedding = RemoteEmbedding(client, rows, padding_idx="<pad>")
    right = embedding(torch.tensor([[1, 2]]))
    for ids in ([[1, 2]], np.array([[1, 2]]), np.array([[1, 2]], np.int32), torch.tensor([[1, 2]])):
        assert torch.equal(embedding(ids), right)
    words = embedding([["king", "<pad>"], ["queen", "king"]])
    assert words.shape == (2, 2, 4)
    assert not words[0, 1].any()
    assert torch.equal(words[0, 0], embedding(Table.keys(["king"]))[0])
    words.sum().backward()
    embedding.flush()
    written = client.pull_written_rows(rows, ["king", "queen", "<pad>"])[1]
    assert written.tolist() == [True, True, False]
    for wrong in (torch.tensor([1.5]), [1.5], ["king", 1], [[1, 2], [3]]):
        with pytest.raises(tensorhold.InvalidError, match=r"1\.5|float|int|inhomogeneous"):
            embedding(wrong)
    embedding.close()


def test_an_embedding_can_be_copied_and_pickled(client, name):
    rows = table(client, name)
    embedding = RemoteEmbedding(client, rows)
    embedding(torch.tensor([1])).sum().backward()
    embedding.flush()
    copied, pickled = copy.deepcopy(embedding), pickle.loads(pickle.dumps(embedding))
    assert copied.client is client
    for one in (copied, pickled):
        one(torch.tensor([1])).sum().backward()
        one.close()
    pickled.client.close()
    assert client.pull_rows(rows, [1])[0, 0] == embedding(torch.tensor([1]))[0, 0]
    embedding.close()


def test_a_workers_step_has_one_gradient_for_a_row(client, name):
    """Of lookups and backward passes since `zero_grad`; what was computed before does not count."""
    rule = Optimizer("adagrad", {"lr": 0.1})
    model = client.create_model(
        name, {"rows": SPEC, "weight": (1, 4)}, optimizer=rule, consistency="bsp", workers=1
    )
    rows = model.table("rows")
    theirs = local(client, rows, max_norm=0.8)
    net = torch.nn.Linear(4, 1, bias=False)
    torch.nn.init.zeros_(net.weight)
    optimizer = torch.optim.Adagrad(theirs.parameters(), lr=0.1)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net.named_parameters(), worker, overlap=False)
        ours = RemoteEmbedding(client, rows, worker=worker, max_norm=0.8)
        for _ in range(3):
            for embedding, rule in ((theirs, optimizer), (ours, remote)):
                embedding(torch.tensor([7])).sum().backward()
                rule.zero_grad()
                for _ in range(2):
                    (embedding(torch.tensor([1, 2])).sum() * 3).backward()
                    embedding(torch.tensor([2, 3])).sum().backward()
                rule.step()
        ours.close()
    torch.testing.assert_close(weights(client, rows), theirs.weight.detach(), atol=1e-5, rtol=0)


@pytest.mark.long
def test_a_state_dict_has_the_rows_or_says_that_it_lacks_them(client, name):
    rows = table(client, name)
    client.push_rows(rows, [5, -7], np.arange(8, dtype=np.float32).reshape(2, 4))
    net = torch.nn.Sequential(RemoteEmbedding(client, rows))
    for into in (None, net):
        with pytest.warns(UserWarning, match="not in the state dict.*rows=True adds them"):
            assert pull_state_dict(client, name, into) == {}
    assert pull_state_dict(client, name, net, rows=False) == {}
    with pytest.warns(UserWarning, match="the rows of rows of model .* not in the state dict"):
        dcp.save({"net": net, "step": 3}, storage_writer=StoreWriter(client, f"{name}-net"))
    state = pull_state_dict(client, name, net, rows=True)
    found = dict(zip(state["rows.keys"].tolist(), state["rows.values"].tolist(), strict=True))
    assert found == {5: [0, 1, 2, 3], -7: [4, 5, 6, 7]}
    saved = f"{name}-saved"
    dcp.save(state, storage_writer=StoreWriter(client, saved))
    client.push_rows(rows, [5], np.zeros((1, 4), np.float32))
    push_state_dict(client, name, pull_state_dict(client, saved))
    np.testing.assert_array_equal(client.pull_rows(rows, [5]), [[0, 1, 2, 3]])
    with pytest.raises(tensorhold.InvalidError, match=r"allowed=int64 \[n\], \[n, 4\]"):
        push_state_dict(client, name, state | {"rows.values": torch.zeros(2, 3)})


def test_an_embedding_has_the_dtype_of_its_module(client, name):
    """Rows and gradients are f32 in the store."""
    rows = table(client, name)
    net = torch.nn.Sequential(RemoteEmbedding(client, rows), torch.nn.Linear(4, 1)).bfloat16()
    torch.nn.init.ones_(net[1].weight)
    before = weights(client, rows)
    net(torch.tensor([1])).sum().backward()
    net[0].flush()
    assert (weights(client, rows) != before).any(dim=1).nonzero().tolist() == [[1]]


def test_ids_behind_the_last_offset_are_refused(client, name):
    bag = RemoteEmbeddingBag(client, table(client, name), "sum", include_last_offset=True)
    with pytest.raises(tensorhold.InvalidError, match="last value=3 allowed=5, the number of ids"):
        bag(torch.tensor([0, 1, 2, 3, 3]), torch.tensor([0, 2, 3]))


@pytest.mark.long
def test_a_compiled_module_pulls_its_rows(client, name):
    rows = RemoteEmbedding(client, table(client, name))
    net = torch.nn.Sequential(rows, torch.nn.Linear(4, 1))
    ids = torch.tensor([1, 2, 1])
    assert torch.compile(net, backend="eager")(ids).equal(net(ids))


@pytest.mark.long
def test_pushes_are_made_before_the_process_exits(server, client, name):
    model = client.create_model(name, {"rows": TableSpec(16)}, optimizer=SGD)
    script = (
        "import sys, torch, tensorhold; from tensorhold.torch import RemoteEmbedding;"
        "client = tensorhold.connect(sys.argv[1]);"
        "words = RemoteEmbedding(client, client.model(sys.argv[2]).table('rows'));"
        "words(torch.arange(100_000)).sum().backward()"
    )
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    command = [sys.executable, "-c", script, server.address, name]
    subprocess.run(command, check=True, env=environment)
    assert (client.pull_rows(model.table("rows"), range(100_000)) == -0.5).all()


@pytest.mark.long
def test_max_norm_says_that_it_overwrites_the_steps_of_others(client, name):
    words = RemoteEmbedding(client, table(client, name), max_norm=1e-3)
    with pytest.warns(UserWarning, match="over steps that other workers have made"):
        words([1])
    words.close()
