"""Looking after tables from Python: settings, top rows, evictions, texts, pinned evaluators."""

from __future__ import annotations

import numpy as np
import pytest
import torch

import tensorhold
from tensorhold import Optimizer, TableSpec
from tensorhold.torch import (
    RemoteEmbedding,
    RemoteOptimizer,
    create_from_module,
    follow,
    prefetched,
    pull_state_dict,
    push_state_dict,
)

SGD = Optimizer("sgd", {"lr": 1.0})


def table_of(client, name, spec, **options):
    return client.create_model(name, {"t": spec}, **{"optimizer": SGD, **options}).table("t")


def ones(count):
    return np.ones((count, 1), np.float32)


def test_a_table_describes_its_admission_and_eviction(client, name):
    table = table_of(client, name, TableSpec(1, admit_count=3, max_rows=100_000_000))
    assert table.admission["admit_count"] == 3
    assert table.eviction["max_rows"] == 100_000_000
    assert "max_rows=100000000" in repr(table.model)
    assert client.pause_eviction(name).eviction_paused
    assert "eviction paused" in repr(client.model(name))
    assert not client.pause_eviction(name, False).eviction_paused


@pytest.mark.parametrize(("optimizer", "dtype"), [("sgd", "f32"), ("adam", "bf16")])
def test_top_rows_are_those_of_a_sorted_table(client, name, optimizer, dtype):
    table = table_of(client, name, TableSpec(3, dtype=dtype), optimizer=optimizer)
    assert [one.size for one in client.top_rows(table)] == [0, 0]
    rng, keys, steps = np.random.default_rng(0), np.arange(-200, 200), np.zeros(400)
    for _ in range(6):
        some = rng.random(400) < 0.5
        gradients = rng.standard_normal((some.sum(), 3), np.float32)
        client.push_rows(table, keys[some], gradients, "gradient")
        steps += some
    client.versions(name).seal("then")
    norms = np.linalg.norm(client.pull_rows(table, keys).astype(np.float64), axis=1)
    client.push_rows(table, keys, np.full((400, 3), 9, np.float32), "gradient")
    for by, scores in ("steps", steps), ("norm", norms):
        best = np.argsort(-scores, kind="stable")[:20]
        found = client.top_rows(table, 20, by, "then")
        assert [one.tolist() for one in found] == [keys[best].tolist(), scores[best].tolist()]
    assert len(client.top_rows(table, 1000)[0]) == 400
    with pytest.raises(tensorhold.InvalidError, match="allowed=steps, norm"):
        client.top_rows(table, by="age")


def test_texts_of_evicted_rows_are_pruned_and_return_with_their_rows(client, name):
    table = table_of(client, name, TableSpec(1, texts=True, max_rows=1000))
    texts = ["ann", "bob", "cat"]
    client.push_rows(table, texts, ones(3))
    client.evict_rows(table, ["bob", "cat", "bob", "nobody"])
    assert client.pull_written_rows(table, texts)[1].tolist() == [True, False, False]
    assert client.prune_texts(table) == 2
    assert client.pull_texts(table, texts) == ["ann", None, None]
    client.push_rows(table, ["bob"], ones(1))
    assert client.prune_texts(table) == 0
    assert client.pull_texts(table, texts) == ["ann", "bob", None]
    with pytest.raises(tensorhold.InvalidError, match="no eviction"):
        client.prune_texts(table_of(client, f"{name}-kept", TableSpec(1, texts=True)))


def test_texts_that_a_checkpointed_model_has_lost_are_stored_again(client, name):
    table = table_of(client, name, TableSpec(1, texts=True), durability="checkpointed")
    client.push_rows(table, ["ann"], ones(1))
    client.evict_rows(table.texts, ["ann"])
    assert client.pull_texts(table, ["ann"]) == [None]
    client.push_rows(table, ["ann"], ones(1))
    assert client.pull_texts(table, ["ann"]) == ["ann"]


def test_texts_of_a_converted_state_dict_are_refused(client, name):
    table = table_of(client, name, TableSpec(1, texts=True))
    client.push_rows(table, ["ann"], ones(1))
    state = pull_state_dict(client, name, rows=True)
    state["t.texts.values"] = state["t.texts.values"].bfloat16()
    with pytest.raises(tensorhold.InvalidError, match="texts of keys"):
        push_state_dict(client, name, state)
    assert client.pull_texts(table, ["ann"]) == ["ann"]


def test_the_model_that_a_rollback_set_aside_can_be_deleted(client, name):
    client.push_rows(table_of(client, name, TableSpec(1)), [7], ones(1))
    client.versions(name).seal("good")
    back = client.roll_back(name, "good", f"{name}-bad")
    with pytest.raises(tensorhold.TensorholdError, match="VERSION_IN_USE"):
        client.delete_model(f"{name}-bad")
    client.delete_model(f"{name}-bad", flatten=True)
    assert [one.name for one in client.list_models(name)] == [name]
    assert client.pull_rows(back.table("t"), [7]).item() == 1


def test_pinned_embeddings_have_the_rows_of_their_version(client, name):
    net = torch.nn.Linear(1, 1)
    table = create_from_module(client, name, net, tables={"t": TableSpec(1)}, optimizer=SGD).table(
        "t"
    )
    net.rows = rows = RemoteEmbedding(client, table).eval()
    versions = follow(client, name, net, rows=True)
    for number in 1, 2:
        client.push_rows(table, [7], number * ones(1))
        client.versions(name).seal(f"v{number}")
        client.push_rows(table, [7], 9 * ones(1))
        assert next(versions).name == f"v{number}"
        assert rows([7]).item() == number
    for number, ids in enumerate(prefetched([[7]] * 2, lambda ids: {rows: ids}), 1):
        assert rows.pin(f"v{number}")(ids).item() == number
    with pytest.raises(tensorhold.InvalidError, match="pinned"):
        rows.train()([7])
    assert rows.pin(None)([7]).item() == 9


def test_weights_beside_the_rows_of_the_model_that_was_set_aside_are_told(client, name):
    net = torch.nn.Linear(1, 1)
    model = create_from_module(client, name, net, tables={"t": TableSpec(1)}, optimizer=SGD)
    net.rows = RemoteEmbedding(client, model.table("t")).eval()
    client.versions(name).seal("good")
    client.roll_back(name, "good", f"{name}-bad")
    with pytest.warns(UserWarning, match="looks up t of another model"):
        pull_state_dict(client, name, net)
    with pytest.warns(UserWarning, match="looks up t of another model"):
        next(follow(client, name, net, rows=True))


def test_a_copy_looks_up_a_single_text(client, name):
    table = table_of(client, name, TableSpec(1))
    client.push_rows(table, ["ann"], ones(1))
    client.versions(name).seal("one")
    snapshot = client.snapshot(name, "one")
    assert snapshot.lookup("t", "ann").tolist() == client.pull_rows(table, "ann").tolist()
    assert snapshot.lookup("t", "bob", default=7).tolist() == [7]


@pytest.mark.long
def test_a_table_of_a_model_with_tied_weights_is_exported_alone(server, client, name, tmp_path):
    model = client.create_model(name, {"t": TableSpec(1), "w": ones(1)}, aliases={"tied": "w"})
    client.push_rows(model.table("t"), [7], ones(1))
    client.export_rows(model.table("t"), tmp_path / "t.safetensors")
    server.command("import-table", str(tmp_path / "t.safetensors"), f"{name}-again")
    assert client.pull_rows(client.model(f"{name}-again").table("t"), [7]).item() == 1


def test_a_new_rate_of_a_table_that_a_schedule_overrides_is_told(client, name):
    net, tables = torch.nn.Linear(1, 1), {"t": TableSpec(1, optimizer=Optimizer("sgd", {"lr": 2}))}
    create_from_module(
        client, name, net, tables=tables, optimizer=SGD, consistency="bsp", workers=1
    )
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer(net, worker)
        optimizer.param_groups[0]["lr"] = 0.5
        client.set_optimizer(name, {"t": {"lr": 0}})
        with pytest.warns(UserWarning, match="t follows the schedule from lr=2"):
            optimizer.step()


def test_a_forward_of_prefetched_rows_stores_admitted_texts(client, name):
    table = table_of(client, name, TableSpec(1, texts=True, admit_count=2))
    words = RemoteEmbedding(client, table)
    for text in "ann", "ann", "bob":
        words.prefetch([text])
        words([text]).sum().backward()
    assert client.pull_texts(table, ["ann"]) == ["ann"]


def test_a_forward_of_prefetched_rows_reports_a_refused_push(client, name):
    words = RemoteEmbedding(client, table_of(client, name, TableSpec(1)))
    (words([1]) * torch.nan).sum().backward()
    client.versions(name).seal("after")  # waits for the push
    words.prefetch([2])
    with pytest.raises(tensorhold.InvalidError, match="NaN"):
        words([2])


def test_integers_are_keys_in_any_container(client, name):
    table = table_of(client, name, TableSpec(1))
    for keys in np.array([7, -1], object), [7, np.uint64(2**64 - 1)], [np.int64(7), 2**64 - 1]:
        assert table.checked_keys(keys).tolist() == [7, -1]
    for keys in [2**64], [-(2**63) - 1], [1, None], [1, 2.0], np.array([True], object):
        with pytest.raises(tensorhold.InvalidError, match="keys of t"):
            table.checked_keys(keys)


@pytest.mark.parametrize(
    ("other", "told"),
    [
        ({"optimizer": Optimizer("adam")}, "optimizer of t=sgd"),
        ({"initializer": "truncated_normal"}, "initializer of t=normal"),
        ({"hyper": {"std": 0.5}}, "std of t=0.1"),
        ({"codec": "f16"}, "codec of t=f32"),
    ],
)
def test_a_table_that_exists_says_that_it_is_of_another_kind(client, name, other, told):
    same = {"initializer": "normal", "hyper": {"std": 0.1}}
    table_of(client, name, TableSpec(1, **same))
    table_of(client, name, TableSpec(1, **same, codec="f32", optimizer=SGD), exist_ok=True)
    table_of(client, name, TableSpec(1), exist_ok=True)
    with pytest.warns(UserWarning, match=told):
        table_of(client, name, TableSpec(1, **same | other), exist_ok=True)


def test_limits_of_eviction_may_be_whole_floats(client, name):
    with pytest.raises(tensorhold.InvalidError, match=r"evict_after: value=0\.5"):
        table_of(client, name, TableSpec(1, evict_after=0.5))
    table = table_of(client, name, TableSpec(1, max_rows=1e8, evict_after=86400.0))
    assert table.eviction.items() >= {"max_rows": 10**8, "evict_after": 86400}.items()


def test_a_table_without_an_optimizer_is_looked_up_and_not_trained(client, name):
    table = table_of(client, name, TableSpec(1), optimizer=None)
    client.push_rows(table, [7], ones(1))
    embedding = RemoteEmbedding(client, table)
    with pytest.raises(tensorhold.InvalidError, match="has no optimizer"):
        embedding([7])
    assert embedding.requires_grad_(False)([7]).tolist() == [[1]]


def test_an_embedding_takes_tensors_of_unsigned_hashes(client, name):
    table = client.create_model(name, {"t": TableSpec(1, "normal")}).table("t")
    words = RemoteEmbedding(client, table).eval()
    for ids in np.array([2**63 + 5, 1], np.uint64), np.array([2**31 + 5, 1], np.uint32):
        assert words(torch.from_numpy(ids)).tolist() == client.pull_rows(table, ids).tolist()
