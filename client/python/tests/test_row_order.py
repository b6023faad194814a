"""Pushes of rows that are still under way while the program goes on."""

from __future__ import annotations

import asyncio
import threading

import numpy as np
import pytest

from tensorhold import Optimizer, TableSpec
from tensorhold.torch import RemoteEmbedding

SGD = Optimizer("sgd", {"lr": 1})


@pytest.mark.parametrize("keys", [np.array([1]), [1], ["ann"]], ids=["array", "list", "texts"])
def test_arguments_of_a_push_can_be_reused_at_once(client, name, keys):
    table = client.create_model(name, {"t": TableSpec(1)}, optimizer=SGD).table("t")
    used, values, hyper = keys.copy(), np.ones((1, 1), np.float32), {"t": {"lr": 0.5}}
    reused = threading.Event()
    with client.session() as session:
        client._loop.loop.call_soon_threadsafe(reused.wait, 20)
        session.push_rows(table, used, values, "gradient", hyper)
        used[0] *= 2
        values[0] = hyper["t"]["lr"] = 7
        reused.set()
    assert client.pull_rows(table, keys).item() == -0.5


def test_calls_of_the_client_come_after_its_backward_passes(client, name, monkeypatch, tmp_path):
    table = client.create_model(name, {"t": TableSpec(1)}, optimizer=SGD).table("t")
    words = RemoteEmbedding(client, table)
    session = words._own_session().core
    send = session.send

    async def send_late(*args):
        await asyncio.sleep(0.1)
        return await send(*args)

    monkeypatch.setattr(session, "send", send_late)
    words([1]).sum().backward()
    assert client.export_rows(table, tmp_path / "t.safetensors") == 1
    words([1]).sum().backward()
    assert client.pull_rows(table, [1]).item() == -2
    words([1]).sum().backward()
    client.evict_rows(table, [1])
    assert words([1]).item() == 0
    words([1]).sum().backward()
    client.push_rows(table, [1], np.ones((1, 1), np.float32))
    assert words([1]).item() == 1


def test_pushes_of_texts_do_not_pile_up_while_rows_are_prefetched(client, name):
    model = client.create_model(name, {"t": TableSpec(1, texts=True)}, optimizer=SGD)
    words = RemoteEmbedding(client, model.table("t"))
    for text in "abc":
        words.prefetch([text])
        words([text])
        assert client.pull_texts(words.table, [text]) == [text]
    assert len(words._pushes) == 1
