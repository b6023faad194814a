"""`torch.compile` around a backward pass, whose hooks it would trace."""

from __future__ import annotations

import pytest
import torch
from test_habits import BSP, PLAIN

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
