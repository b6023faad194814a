"""What a module stores after a pull has failed, and when its program is ended by an exception."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys

import numpy as np
import pytest
import torch

from tensorhold import Optimizer, UnavailableError
from tensorhold.errors import error
from tensorhold.torch import RemoteOptimizer, create_from_module, pull_state_dict
from tensorhold.torch._destination import Destination

pytestmark = pytest.mark.long

ONES = {"0": np.ones(4, "f4"), "1": np.ones(4, "f4")}


@pytest.fixture
def net(client, name):
    made = torch.nn.ParameterList([torch.zeros(4), torch.zeros(4)])
    create_from_module(client, name, made, optimizer=Optimizer("sgd", {"lr": 1}))
    return made


def stored(client, name) -> list[float]:
    return [float(one[0]) for one in client.pull(name).values()]


@pytest.mark.parametrize("version", [None, "first"])
def test_a_pull_that_fails_changes_no_tensor(client, name, net, monkeypatch, version):
    pull = client.pull

    def pull_half(model, names, **options):
        pull(model, names[:1], **options)
        raise error("UNAVAILABLE", "the server is gone")

    with client.join(name, 0) as worker, client.join(name, 1) as other:
        _ = RemoteOptimizer(net, worker)
        other.step(ONES)
        client.versions(name).seal("first")
        with monkeypatch.context() as patch:
            patch.setattr(client, "pull", pull_half)
            with pytest.raises(UnavailableError):
                pull_state_dict(client, name, net, version=version)
        assert [one[0].item() for one in net] == [0, 0]
        other.step(ONES)
    assert stored(client, name) == [-2, -2]


def test_a_pull_that_is_interrupted_at_its_end_is_no_edit(client, name, net, monkeypatch):
    fill = Destination.fill

    def fill_half(values, keys):
        monkeypatch.undo()
        fill(values, list(keys)[:1])
        raise KeyboardInterrupt

    with client.join(name, 0) as worker, client.join(name, 1) as other:
        _ = RemoteOptimizer(net, worker)
        other.step(ONES)
        monkeypatch.setattr(Destination, "fill", fill_half)
        with pytest.raises(KeyboardInterrupt):
            pull_state_dict(client, name, net)
        other.step(ONES)
    assert stored(client, name) == [-2, -2]


CRASHING = """
import atexit, sys, torch, tensorhold.torch as th, tensorhold

client = tensorhold.connect(sys.argv[1])
net, worker = torch.nn.ParameterList([torch.ones(4), torch.ones(4)]), client.join(sys.argv[2])
th.RemoteOptimizer(net, worker).step()
atexit.register({"worker": worker, "client": client}[sys.argv[3]].close)
net[0].data.fill_(7)
raise ValueError
"""


@pytest.mark.parametrize("closed", ["worker", "client"])
def test_an_exit_handler_drops_the_edits_of_a_crash(client, server, name, net, closed):
    command = [sys.executable, "-c", CRASHING, server.address, name, closed]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    ended = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert "is not stored" in ended.stderr
    assert stored(client, name) == [0, 0]


@pytest.mark.parametrize("how", ["closing", "generator"])
def test_edits_that_a_crash_may_have_left_are_told_of(client, name, net, caplog, how):
    def epochs(worker):
        with worker:
            yield

    worker = client.join(name)
    _ = RemoteOptimizer(net, worker)
    net[0].data.fill_(7)
    if how == "generator":
        next(epochs(worker))
    else:
        with pytest.raises(ValueError, match="crash"), contextlib.closing(worker):
            raise ValueError("crash")
    assert "gets what was set in 0," in caplog.text
    assert stored(client, name) == [7, 0]
