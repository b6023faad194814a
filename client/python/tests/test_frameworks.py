"""Loops of other libraries train with a RemoteOptimizer: their examples, in short form."""

from __future__ import annotations

import importlib
import re
import shutil
from pathlib import Path

import pytest
import torch

import tensorhold.torch as th

EXAMPLES = Path(__file__).resolve().parents[1] / "examples"
pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore")]  # those of the libraries


@pytest.fixture
def example(server, client, monkeypatch, tmp_path):
    """Imports one, to run in a folder of its own."""
    monkeypatch.syspath_prepend(str(EXAMPLES))
    monkeypatch.chdir(tmp_path)
    yield importlib.import_module
    for entry in client.list_models():
        if entry.name in ("trainer", "accelerate", "lightning"):
            client.delete_model(entry.name)


@pytest.fixture
def torch_optim(monkeypatch):
    """Makes the steps of an example in this process, when it is called."""

    def replace():
        def adamw(net, worker):
            return torch.optim.AdamW(net.parameters(), lr=worker.model.hyper["lr"])

        monkeypatch.setattr(th, "RemoteOptimizer", adamw)

    return replace


def falls(losses):
    assert float(losses[-1]) < 0.7 * float(losses[0]), losses


def logged(history):
    """Loss and learning rate of each ten steps, and the loss of each evaluation."""
    return [[one[key] for key in ("loss", "learning_rate", "eval_loss") if key in one]
            for one in history if "train_runtime" not in one]  # fmt: skip


def test_the_trainer_of_hugging_face(example, server, torch_optim):
    pytest.importorskip("transformers")
    train = example("huggingface_trainer").train
    whole = logged(train(0, 1, server.address, 40))
    shutil.rmtree("trainer/0/checkpoint-40")
    resumed = logged(train(0, 1, server.address, 40))  # from step 20
    torch_optim()
    shutil.rmtree("trainer")
    expected = logged(train(0, 1, server.address, 40))
    assert len(expected) == 6
    for one, other in zip(whole + resumed, expected + expected, strict=True):
        assert one == pytest.approx(other, rel=1e-3)


def test_two_workers_of_hugging_face(example, server, quick_start, capfd):
    pytest.importorskip("transformers")
    th.launch(example("huggingface_trainer").train, 2, server.address, 60)
    falls(re.findall(r"'loss': '([\d.]+)'", capfd.readouterr().out))


def test_accelerate(example, server, torch_optim):
    pytest.importorskip("accelerate")
    train = example("accelerate_loop").train
    losses = train(server.address, 2)
    falls(losses)
    torch_optim()
    assert losses == pytest.approx(train(server.address, 2), rel=1e-3)


def test_accelerate_saves_the_weights_of_the_example(example, server, monkeypatch, tmp_path):
    accelerate = pytest.importorskip("accelerate")
    monkeypatch.setattr(accelerate.Accelerator, "print", lambda own, _: own.save_state(tmp_path))
    example("accelerate_loop").train(server.address, 1)
    assert {"model.safetensors", "optimizer.bin"} <= {one.name for one in tmp_path.iterdir()}


def test_two_workers_of_accelerate(example, server, quick_start, capfd):
    accelerate = pytest.importorskip("accelerate")
    train = example("accelerate_loop").train
    accelerate.state.AcceleratorState._reset_state(reset_partial_state=True)  # that of other tests
    accelerate.debug_launcher(train, (server.address, 5), num_processes=2)
    falls(re.findall(r"loss ([\d.]+)", capfd.readouterr().out))


def test_lightning(example, server, torch_optim):
    pytest.importorskip("lightning")
    train = example("lightning_module").train
    losses = train(0, 1, server.address, 2)
    falls(losses)
    torch_optim()
    assert losses == pytest.approx(train(0, 1, server.address, 2), rel=1e-3)


def test_two_workers_of_lightning(example, server, quick_start, capfd):
    pytest.importorskip("lightning")
    th.launch(example("lightning_module").train, 2, server.address, 2)
    printed = re.findall(r"rank \d: loss ([\d.]+), then ([\d.]+)", capfd.readouterr().out)
    assert len(printed) == 2
    falls(printed[0])
