"""`torch.compile` around calls of the client, and around a backward pass with its hooks."""

from __future__ import annotations

import copy

import pytest
import torch
from small_network import BSP, PLAIN

from tensorhold import TableSpec
from tensorhold.torch import RemoteEmbedding, RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long


@pytest.mark.parametrize("autograd", [False, True])
@pytest.mark.parametrize("consistency", ["asp", "bsp"])
def test_a_compiled_backward_pass_trains_rows(client, name, consistency, autograd, recwarn):
    options = {"optimizer": PLAIN, "consistency": consistency, "workers": 1}
    table = client.create_model(name, {"rows": TableSpec(1)}, **options).table("rows")

    def backward(ids):
        words.prefetch(ids)
        (words(ids) + words(ids)).sum().backward()
        words.flush()

    torch.compiler.reset()
    with client.join(name, 0, 1) as worker, torch._dynamo.config.patch(compiled_autograd=autograd):
        words = RemoteEmbedding(client, table, worker=worker if consistency == "bsp" else None)
        torch.compile(backward, backend="eager")(torch.tensor([1]))
        worker.step({})
    assert client.pull_rows(table, [1]).item() == -2
    told = any("each lookup" in str(one.message) for one in recwarn)
    assert told == (autograd and consistency == "asp")


def test_the_compiler_does_not_trace_the_hooks_of_overlap(client, name):
    net, graphs = torch.nn.Linear(2, 1), []
    create_from_module(client, name, net, optimizer=PLAIN, **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker, overlap=True)

        @torch.compile(backend=lambda graph, _: graphs.append(graph) or graph)
        def step(loss):
            loss.backward()
            optimizer.step()

        step(net(torch.ones(2)).sum())
    assert not graphs


def _edit(optimizer, weight):
    optimizer.state[weight]["exp_avg"].mul_(0.5)


def _edit_all(optimizer, _):
    for state in optimizer.state.values():
        state["exp_avg"].mul_(len(optimizer.state))


def _reload(optimizer, _):
    saved = optimizer.state_dict()
    saved["state"][0]["exp_avg"].neg_()
    optimizer.load_state_dict(saved)


@pytest.mark.parametrize("use", [_edit, _edit_all, _reload])
def test_compiled_code_uses_the_state_as_that_of_torch_optim(client, name, use):
    def train(module, optimizer, use):
        for step in range(3):
            optimizer.zero_grad()
            module(torch.full((6,), step + 1.0)).square().sum().backward()
            optimizer.step()
            use(optimizer, module.weight)

    torch.compiler.reset()
    net = torch.nn.Linear(6, 3)
    plain = copy.deepcopy(net)
    create_from_module(client, name, net, optimizer=torch.optim.Adam(net.parameters(), 0.1), **BSP)
    train(plain, torch.optim.Adam(plain.parameters(), 0.1), use)
    with client.join(name, 0, 1) as worker:
        train(net, RemoteOptimizer(net, worker), torch.compile(use, backend="aot_eager"))
    torch.testing.assert_close(net.state_dict(), plain.state_dict())


def test_compiled_code_pulls_rows(client, name):
    table = client.create_model(name, {"rows": TableSpec(1)}).table("rows")
    client.push_rows(table, [1, 2], [[3.0], [4.0]])

    @torch.compile(backend="aot_eager")
    def features(ids):
        return 2 * torch.from_numpy(client.pull_rows(table, ids.numpy()))

    assert features(torch.tensor([2, 1])).tolist() == [[8], [6]]
