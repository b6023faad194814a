"""Pushes of rows that are still under way while the program goes on."""

from __future__ import annotations

import asyncio
import pickle
import threading

import numpy as np
import pytest

import tensorhold
from tensorhold import Optimizer, TableSpec
from tensorhold._session import SessionCore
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


@pytest.fixture
def table(client, name):
    return client.create_model(name, {"t": TableSpec(64, texts=True)}, optimizer=SGD).table("t")


def test_closing_waits_for_all_embeddings_though_one_has_failed(client, server, table):
    trainer, ids = tensorhold.connect(server.address, in_flight=1 << 20), np.arange(20_000)
    (RemoteEmbedding(trainer, table)([1]) * np.nan).sum().backward()
    RemoteEmbedding(trainer, table)(ids).sum().backward()
    with pytest.raises(tensorhold.InvalidError, match="NONFINITE"):
        trainer.close()
    assert (client.pull_rows(table, ids) == -1).all()


def test_a_later_backward_pass_does_not_hide_a_failure(server, table):
    trainer = tensorhold.connect(server.address)
    words = RemoteEmbedding(trainer, table)
    first, second = words([1]), words([2])
    (first * np.nan).sum().backward()
    assert trainer.count_rows(table).rows == 0
    second.sum().backward()
    with pytest.raises(tensorhold.InvalidError, match="NONFINITE"):
        trainer.close()


def test_a_failure_of_the_last_backward_pass_is_logged(client, table, caplog):
    words = RemoteEmbedding(client, table)
    (words([1]) * np.nan).sum().backward()
    client.versions(table.model).seal("last")
    with pytest.raises(tensorhold.InvalidError):
        words.close()
    assert "NONFINITE" in caplog.text


def test_an_embedding_replaces_a_session_that_shards_have_forgotten(client, table):
    words = RemoteEmbedding(client, table)
    words([1]).sum().backward()
    words.flush()

    async def end(session: SessionCore) -> None:
        async with SessionCore(session.cluster, session.id, 1 << 20) as same:
            same.numbers = session.numbers  # its end is told to the same shards

    client._loop.run(end(words._own_session().core))
    words([1]).sum().backward()
    with pytest.raises(tensorhold.SessionExpiredError):
        words.flush()
    words([1]).sum().backward()
    assert (words([1]) == -2).all()


def test_a_pickled_embedding_has_no_ids(client, table):
    words = RemoteEmbedding(client, table)
    words(["ann@example.org"])
    assert b"ann@" not in pickle.dumps(words)
