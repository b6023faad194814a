"""The quick comparison and copy of weights beside PyTorch's own."""

import itertools

import pytest
import torch

from tensorhold.torch import RemoteOptimizer, create_from_module, pull_state_dict
from tensorhold.torch._bulk import copy, same


@pytest.fixture(autouse=True)
def one_thread():
    threads = torch.get_num_threads()
    torch.set_num_threads(1)
    yield
    torch.set_num_threads(threads)


def views():
    """Tensors of one shape, several of them with the same bytes and other values."""
    base = torch.arange(18.0)
    square = base[:9].view(3, 3)
    others = base[9:].view(3, 3), base[::2].view(3, 3), square.clamp(max=7)
    return [square, square.t(), square.t().contiguous(), square._neg_view(), *others]


def test_values_are_compared_whatever_their_bytes():
    for one, other in itertools.product(views(), views()):
        assert same(one, other) == one.equal(other)
    assert same(torch.tensor([0.0, torch.nan]), torch.tensor([-0.0, -torch.nan]))


def test_a_copy_has_the_values_and_autograd_knows_of_it():
    for source in *views(), torch.eye(3).half():
        for target, twin in zip(views(), views(), strict=True):
            version = target._version
            copy(source, target)
            assert target.equal(twin.copy_(source))
            assert target._version > version


@pytest.mark.parametrize("write", ["step", "pull"])
def test_saved_tensors_are_cloned_before_the_store_writes_to_them(client, name, write):
    net = torch.nn.Linear(1, 1, bias=False)
    create_from_module(client, name, net, optimizer="sgd")
    with client.join(name, 0, 1) as worker, torch.autograd.graph.allow_mutation_on_saved_tensors():
        optimizer, expected = RemoteOptimizer(net, worker), 2 * net.weight.item()
        loss = net.weight.square().sum()
        loss.backward(retain_graph=True)
        client.push(name, {"weight": torch.full([1, 1], 7.0).numpy()})
        optimizer.step() if write == "step" else pull_state_dict(client, name, net)
        assert net.weight.item() > 6
        assert torch.autograd.grad(loss, net.weight)[0].item() == expected
