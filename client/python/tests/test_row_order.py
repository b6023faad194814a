"""Pushes of rows that are still under way while the program goes on."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pickle
import threading
import tracemalloc

import numpy as np
import pytest

import tensorhold
from tensorhold import Optimizer, TableSpec
from tensorhold._session import SessionCore
from tensorhold.torch import RemoteEmbedding, RemoteOptimizer, prefetched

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
    session = client._embedding_session().core
    send = session._send

    async def send_late(*args):
        await asyncio.sleep(0.1)
        return await send(*args)

    monkeypatch.setattr(session, "_send", send_late)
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

    client._loop.run(end(client._embedding_session().core))
    words([1]).sum().backward()
    with pytest.raises(tensorhold.SessionExpiredError):
        words.flush()
    words([1]).sum().backward()
    assert (words([1]) == -2).all()


def test_more_embeddings_take_no_more_connections(client, name):
    model = client.create_model(name, {f"t{i}": TableSpec(1) for i in range(30)}, optimizer=SGD)
    embeddings, descriptors = [RemoteEmbedding(client, one) for one in model.tables.values()], []
    for one in embeddings:
        one(range(100)).sum().backward()
        assert (one(range(100)) == -1).all()
        descriptors.append(len(os.listdir("/dev/fd")))
    assert descriptors[-1] < descriptors[0] + 10


def test_a_deleted_model_costs_the_embeddings_of_others_nothing(client, name, table):
    other = client.create_model(name + "-old", {"t": TableSpec(64)}, optimizer=SGD)
    gone, words = RemoteEmbedding(client, other.table("t")), RemoteEmbedding(client, table)
    loss = (words(range(100)) + gone(range(100))).sum()
    client.delete_model(other.name)
    loss.backward()
    with pytest.raises(tensorhold.UnknownError):
        gone.close()
    assert (words(range(100)) == -1).all()


def test_rows_that_a_copy_has_prefetched_age_with_their_table(client, table):
    words, copy = RemoteEmbedding(client, table), RemoteEmbedding(client, table).eval()
    copy.prefetch([1])
    for _ in range(3):
        words([1]).sum().backward()
    assert (copy([1]) == -3).all()


def test_one_long_text_does_not_widen_the_others(table):
    texts = ["a"] * 999 + ["b" * 10_000]
    tracemalloc.start()
    try:
        assert table.checked_keys(texts)[-1] == table.key(texts[-1])
        assert tracemalloc.get_traced_memory()[1] < 4 << 20
    finally:
        tracemalloc.stop()


def test_prefetching_goes_on_after_errors(client, table):
    words = RemoteEmbedding(client, table)
    batches = [([1], np.nan), ([2], 1), ([3], 1), (["a", None], 1), ([4], 1)]
    for ids, factor in prefetched(batches, lambda batch: {words: batch[0]}):
        with contextlib.suppress(tensorhold.InvalidError):
            (words(ids) * factor).sum().backward()
    assert words([1, 2, 3, 4])[:, 0].tolist() == [0, 0, -1, -1]


def test_the_workers_client_waits_for_a_loaded_embedding(client, name, table):
    words = pickle.loads(pickle.dumps(RemoteEmbedding(client, table)))
    with words.client, client.join(name) as worker:
        RemoteOptimizer(words, worker)
        words.client.core.room = 1  # one message at a time
        words(np.arange(20_000)).sum().backward()
        assert client.count_rows(table).rows == 20_000


def test_a_pickled_embedding_has_no_ids(client, table):
    words = RemoteEmbedding(client, table)
    words(["ann@example.org"])
    assert b"ann@" not in pickle.dumps(words)


LONG_ROWS = {"t": TableSpec(1, "constant", {"value": 4})}


@pytest.mark.parametrize("closed", [False, True])
def test_max_norm_writes_nothing_once_its_worker_has_ended(client, name, closed):
    model = client.create_model(name, LONG_ROWS, optimizer=SGD, consistency="bsp", workers=2)
    with client.join(name, 0, 2) as worker:
        rows = RemoteEmbedding(client, model.table("t"), worker=worker, max_norm=1)
        rows([1])
        (worker if closed else client.join(name, 0, 2)).close()
        assert rows([2]).item() == pytest.approx(1)
    assert client.pull_rows(rows.table, [1, 2])[:, 0] == pytest.approx([1, 4])


def test_max_norm_warns_where_ranks_are_not_waited_for(client, name):
    options = {"consistency": "bsp", "workers": 2, "on_straggler": "proceed"}
    model = client.create_model(name, LONG_ROWS, optimizer=SGD, **options)
    with client.join(name, 0, 2) as worker, pytest.warns(UserWarning, match="max_norm writes"):
        RemoteEmbedding(client, model.table("t"), worker=worker, max_norm=1)([1])


def test_prefetching_goes_on_when_admitted_texts_cannot_be_stored(client, name):
    model = client.create_model(name, {"t": TableSpec(1, texts=True, admit_count=2)}, optimizer=SGD)
    words = RemoteEmbedding(client, model.table("t"))
    words(["a"]).backward()
    client.count_rows(words.table)  # waits for the push
    client.delete_model(name)
    assert [*prefetched("bc", lambda text: {words: [text]})] == ["b", "c"]
    with pytest.raises(tensorhold.UnknownError):
        words(["b"])
