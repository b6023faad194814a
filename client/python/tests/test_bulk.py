"""The quick comparison and copy of weights beside PyTorch's own."""

import itertools

import pytest
import torch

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
