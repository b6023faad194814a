"""PyTorch programs whose threads train, read and save at the same time."""

from __future__ import annotations

import asyncio
import gc
import os
import subprocess
import sys
import threading
from collections import Counter, OrderedDict
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
import torch.distributed.checkpoint as dcp

from tensorhold import Optimizer, TableSpec
from tensorhold.torch import (
    RemoteEmbedding,
    RemoteOptimizer,
    StoreReader,
    StoreWriter,
    _optimizer_state,
    create_from_module,
    pull_state_dict,
)

pytestmark = pytest.mark.long


def _counter():
    layer = torch.nn.Linear(4, 1, bias=False)
    torch.nn.init.zeros_(layer.weight)
    return layer


def _create(client, name, net, consistency):
    optimizer = torch.optim.SGD(net.parameters(), lr=1)
    create_from_module(client, name, net, optimizer=optimizer, consistency=consistency, workers=1)


@pytest.mark.parametrize("consistency", ["bsp", "asp"])
def test_weights_that_are_put_back_while_a_reader_sends_them_do_not_stay(client, name, consistency):
    net = _counter()
    _create(client, name, net, consistency)
    with client.join(name, 0, 1) as worker, ThreadPoolExecutor(1) as reader:
        optimizer = RemoteOptimizer(net, worker)
        sending, put_back = threading.Event(), threading.Event()
        change = worker.core.change

        async def late_change(*arguments):
            await change(*arguments)
            sending.set()
            await asyncio.to_thread(put_back.wait)

        worker.core.change = late_change
        net.weight.data.add_(1000)  # as SAM's ascent
        (-net.weight.sum()).backward()
        pulled = reader.submit(pull_state_dict, client, name)
        assert sending.wait(60)
        net.weight.data.zero_()
        threading.Timer(0.2, put_back.set).start()  # after the step has looked for changes
        optimizer.step()
        pulled.result()
    assert (client.pull(name)["weight"] == 1).all()
    assert (net.weight == 1).all()


@pytest.mark.parametrize("consistency", ["bsp", "asp"])
def test_optimizers_of_one_worker_take_turns(client, name, consistency):
    net = torch.nn.ModuleDict({"actor": _counter(), "critic": _counter()})
    _create(client, name, net, consistency)

    def train(layer, optimizer):
        for _ in range(30):
            optimizer.zero_grad()
            (-layer.weight.sum()).backward()
            optimizer.step()

    with client.join(name, 0, 1) as worker, ThreadPoolExecutor(2) as threads:
        optimizers = [RemoteOptimizer(one.parameters(), worker) for one in net.values()]
        list(threads.map(train, net.values(), optimizers))
    assert all((one == 30).all() for one in (*client.pull(name).values(), *net.parameters()))


def test_a_backward_pass_leaves_the_rows_of_a_running_step_alone(client, name):
    net = torch.nn.ModuleDict({"a": _counter(), "b": _counter()})
    tables = {"rows_" + key: TableSpec(1) for key in net}
    options = {"optimizer": Optimizer("sgd", {"lr": 1}), "consistency": "bsp", "workers": 1}
    model = create_from_module(client, name, net, tables=tables, **options)

    def train(layer, embedding, optimizer):
        for _ in range(100):
            (embedding([0]).sum() + layer.weight.sum()).backward()
            optimizer.step()

    with client.join(name, 0, 1) as worker, ThreadPoolExecutor(2) as threads:
        embeddings = [RemoteEmbedding(client, model.table(one), worker=worker) for one in tables]
        optimizers = [RemoteOptimizer(one.parameters(), worker) for one in net.values()]
        list(threads.map(train, net.values(), embeddings, optimizers))
    assert [client.pull_rows(model.table(one), [0]).item() for one in tables] == [-100, -100]


def test_two_readers_of_the_state_do_not_erase_it(client, name, monkeypatch):
    net = _counter()
    create_from_module(client, name, net, optimizer=torch.optim.Adam(net.parameters()))
    with client.join(name, 0, 1) as worker, ThreadPoolExecutor(1) as monitor:
        optimizer = RemoteOptimizer(net, worker)
        net.weight.sum().backward()
        optimizer.step()
        looking, saved = threading.Event(), threading.Event()
        checksums = _optimizer_state._checksums

        def slowly(states):
            if not looking.is_set():
                looking.set()
                saved.wait(0.5)  # in vain, if the other reader has to wait for this one
            return checksums(states)

        monkeypatch.setattr(_optimizer_state, "_checksums", slowly)
        seen = monitor.submit(optimizer.state.get, net.weight)
        assert looking.wait(60)
        assert optimizer.state_dict()["state"][0]["step"] == 1
        saved.set()
        assert seen.result()["step"] == 1
        net.weight.sum().backward()
        optimizer.step()
        assert optimizer.state[net.weight]["step"] == 2


LAST_SAVE = """
import sys, torch, tensorhold, torch.distributed.checkpoint as dcp
from tensorhold.torch import StoreWriter
with tensorhold.connect(sys.argv[1]) as client:
    writer = StoreWriter(client, sys.argv[2], overwrite=True)
    dcp.save({"w": torch.zeros(1 << 20)}, storage_writer=writer)
    dcp.async_save({"w": torch.ones(1 << 20)}, storage_writer=writer)
"""


def test_an_asynchronous_save_outlives_its_client_and_program(server, client, name):
    command = [sys.executable, "-c", LAST_SAVE, server.address, name]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    subprocess.run(command, env=environment, check=True, timeout=120)
    assert (client.pull(name)["w"] == 1).all()


def test_an_asynchronous_save_logs_its_failure(client, name, caplog):
    saving = dcp.async_save(
        {"w": torch.tensor(torch.nan)}, storage_writer=StoreWriter(client, name)
    )
    assert saving.exception() is not None
    assert f'checkpoint "{name}" was not saved' in caplog.text


def test_dicts_inside_saved_values_keep_their_kind(client, name):
    state = {"kinds": (Counter("aab"), OrderedDict(a=1), {"a": 1})}
    dcp.save(state, storage_writer=StoreWriter(client, name))
    loaded = {"kinds": ()}
    dcp.load(loaded, storage_reader=StoreReader(client, name))
    assert repr(loaded) == repr(state)


def test_no_garbage_is_collected_while_a_join_lists_the_frames(client, name, monkeypatch):
    """That can freeze Python 3.11."""
    frames, collecting = sys._current_frames, []
    monkeypatch.setattr(
        sys, "_current_frames", lambda: collecting.append(gc.isenabled()) or frames()
    )
    client.create_model(name, {"w": (4,)}, optimizer="sgd")
    joining = threading.Thread(target=lambda: client.join(name).close())
    joining.start()
    joining.join()
    assert set(collecting) == {False}
    assert gc.isenabled()
