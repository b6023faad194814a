"""Tables over many days: workers that join again, warm-ups, admission, and versions."""

from __future__ import annotations

import json
import logging

import numpy as np
import pytest
import torch
from conftest import Server

from tensorhold import Optimizer, TableSpec, Tensor, connect
from tensorhold.torch import (
    DiLoCo,
    RemoteEmbedding,
    RemoteOptimizer,
    create_from_module,
    follow,
    pull_state_dict,
    push_state_dict,
)

SGD = Optimizer("sgd", {"lr": 1.0})
BSP = {"consistency": "bsp", "workers": 1}


@pytest.mark.parametrize("outer", [False, True])
@pytest.mark.parametrize("closed", [False, True])
def test_embeddings_go_on_with_the_worker_that_joins_again(client, name, closed, outer):
    net = torch.nn.Linear(1, 1)
    model = create_from_module(client, name, net, tables={"t": TableSpec(1)}, optimizer=SGD, **BSP)
    with client.join(name, 0, 1) as former:
        net.rows = RemoteEmbedding(client, model.table("t"), worker=former)
        if closed:
            former.close()
        with client.join(name, 0, 1) as worker:
            if outer:
                optimizer = DiLoCo(net, torch.optim.SGD(net.parameters()), worker, every=1)
            else:
                optimizer = RemoteOptimizer(net, worker)
            (net.rows([7]) + net.bias).sum().backward()
            optimizer.step()
    assert client.pull_rows(model.table("t"), [7]) == -1


def test_embeddings_go_with_their_module_to_a_worker_of_another_rank(client, name):
    net, ssp = torch.nn.Linear(1, 1), {"consistency": "ssp", "workers": 2, "staleness": 5}
    model = create_from_module(client, name, net, tables={"t": TableSpec(1)}, optimizer=SGD, **ssp)
    with client.join(name, 0, 2) as former, client.join(name, 1, 2) as worker:
        net.rows = RemoteEmbedding(client, model.table("t"), worker=former)
        optimizer = RemoteOptimizer(net, worker)
        net.rows([7]).sum().backward()
        optimizer.step()
        assert client.pull_rows(model.table("t"), [7]) == -1


def test_rows_that_were_prefetched_and_not_used_expire(client, name):
    table = client.create_model(name, {"t": TableSpec(1)}, optimizer=SGD).table("t")
    rows = RemoteEmbedding(client, table)
    rows.prefetch([1])
    for _ in range(2):
        rows([1, 2]).sum().backward()
    assert rows([1]) == -2


def test_a_replaced_table_tells_of_its_readers_and_its_eviction(client, name, caplog):
    versions = client.versions(client.create_model(name, {"t": TableSpec(1)}, optimizer=SGD))
    versions.tag(versions.seal("v").name, "production")
    client.change_model(name, "v", f"{name}-before", {"t": TableSpec(2, max_rows=100)})
    assert "@production get rows of t with 2 values instead of 1" in caplog.text
    assert "first to be evicted" in caplog.text


def test_an_evaluator_with_max_norm_writes_no_rows(client, name):
    table = client.create_model(name, {"t": TableSpec(1)}, optimizer=SGD, **BSP).table("t")
    client.push_rows(table, [7], np.full((1, 1), 4, np.float32))
    rows = RemoteEmbedding(client, table, max_norm=1).requires_grad_(False)
    assert rows([7]).item() == pytest.approx(1)
    assert client.pull_rows(table, [7]) == 4


def test_rows_that_ftrl_would_undo_are_told(client, name):
    client.create_model(name, {"t": TableSpec(1)}, optimizer="ftrl")
    with pytest.warns(UserWarning, match="next gradients undo"):
        push_state_dict(client, name, {"t.keys": torch.tensor([7]), "t.values": torch.ones(1, 1)})


def test_gradients_for_a_closed_worker_are_told(client, name):
    table = client.create_model(name, {"t": TableSpec(1)}, optimizer=SGD, **BSP).table("t")
    with client.join(name, 0, 1) as worker:
        rows = RemoteEmbedding(client, table, worker=worker)
    looked_up = rows([7])
    with pytest.warns(UserWarning, match="gradients of rows of t are dropped"):
        looked_up.sum().backward()


@pytest.mark.long
def test_an_embedding_over_a_replaced_table_is_told(client, name):
    net = torch.nn.Linear(1, 1)
    model = create_from_module(client, name, net, tables={"t": TableSpec(1)}, optimizer=SGD)
    net.rows = RemoteEmbedding(client, model.table("t"))
    client.versions(name).seal("v")
    client.change_model(name, "v", f"{name}-before", {"t": TableSpec(1, max_rows=100)})
    with pytest.warns(UserWarning, match="looks up t of another model"):
        next(follow(client, name, net, rows=True))
    with client.join(name, 0, 1) as worker, pytest.warns(UserWarning, match="trains t of another"):
        RemoteOptimizer(net, worker)


def test_an_embedding_over_the_model_before_a_rollback_is_told(client, name):
    net = torch.nn.Linear(1, 1)
    model = create_from_module(client, name, net, tables={"t": TableSpec(1)}, optimizer=SGD)
    net.rows = RemoteEmbedding(client, model.table("t"))
    client.versions(name).seal("good")
    client.roll_back(name, "good", aside=f"{name}-bad")
    with client.join(name, 0, 1) as worker, pytest.warns(UserWarning, match="another model"):
        RemoteOptimizer(net, worker)


@pytest.mark.parametrize("switch", ["train", "requires_grad_"])
def test_an_embedding_over_the_base_of_a_fork_is_told_when_it_is_first_trained(
    client, name, switch
):
    net = torch.nn.Linear(1, 1)
    model = create_from_module(client, name, net, tables={"t": TableSpec(1)}, optimizer=SGD)
    net.rows = RemoteEmbedding(client, model.table("t"))
    versions = client.versions(name)
    fork = versions.fork(versions.seal("v"), f"{name}-fork")
    getattr(net.rows, switch)(False)
    with client.join(fork, 0, 1) as worker:
        RemoteOptimizer(net, worker)
        net.rows([7])
        getattr(net.rows, switch)(True)
        with pytest.warns(UserWarning, match="trains t of another model"):
            net.rows([7])


def test_weights_of_a_version_beside_other_rows_are_told(client, name, caplog):
    net = torch.nn.Linear(1, 1)
    model = create_from_module(client, name, net, tables={"t": TableSpec(1)})
    net.rows = RemoteEmbedding(client, model.table("t"))
    for version in "ab":
        client.versions(name).seal(version)
        with pytest.warns(UserWarning, match="look up other rows of t"):
            pull_state_dict(client, model, net, version=version, rows=True)
        net.rows.pin(version)
        pull_state_dict(client, model, net, version=version, rows=True)
    assert "another model is named" not in caplog.text
    client.roll_back(name, "a", f"{name}-bad")
    net.rows.pin("b")
    assert "another model is named" in caplog.text


@pytest.mark.long
def test_a_watch_tells_that_it_stays_behind_after_a_rollback(client, name, monkeypatch):
    def end(message, *_):
        raise LookupError(message)

    versions = client.versions(client.create_model(name, {"t": TableSpec(1)}))
    good = versions.seal("good")
    client.roll_back(name, "good", f"{name}-bad")
    monkeypatch.setattr(logging.getLogger("tensorhold"), "warning", end)
    with pytest.raises(LookupError, match="another model is named"):
        next(versions.watch(good))


@pytest.mark.parametrize("of_model", [None, Optimizer("sgd", {"lr": 0.5})])
def test_a_rate_that_reaches_no_rows_is_told(client, name, of_model):
    client.create_model(name, {"t": TableSpec(1, optimizer=SGD)}, optimizer=of_model, **BSP)
    with client.join(name, 0, 1) as worker:
        optimizer = RemoteOptimizer([{"params": []} | ({"lr": 0.5} if of_model else {})], worker)
        optimizer.param_groups[0]["lr"] = 0.5
        with pytest.warns(UserWarning, match="step without its lr"):
            optimizer.step()


def test_a_state_is_loaded_for_rows_of_another_dim(client, name):
    state = None
    for dim in 2, 4:
        spec = TableSpec(dim, optimizer=Optimizer("adagrad_row", {"lr": 1}))
        model = client.create_model(f"{name}-{dim}", {"t": spec}, **BSP)
        with client.join(model, 0, 1) as worker:
            rows = RemoteEmbedding(client, model.table("t"), worker=worker)
            optimizer = RemoteOptimizer([{"params": rows.parameters()}], worker)
            state = state or optimizer.state_dict()
            optimizer.load_state_dict(state)
            rows([7]).sum().backward()
            optimizer.step()
        np.testing.assert_allclose(client.pull_rows(rows.table, [7]), -np.ones((1, dim)), rtol=1e-5)


@pytest.mark.parametrize("start", [0.0, 0.25])
def test_a_table_does_not_keep_the_rate_at_which_a_warm_up_begins(client, name, start):
    net, own = torch.nn.Linear(1, 1), Optimizer("sgd", {"weight_decay": 0})
    local = torch.optim.SGD(net.parameters(), lr=1, weight_decay=0.5)
    torch.optim.lr_scheduler.LambdaLR(local, lambda step: 1 if step else start)
    tables = {"t": TableSpec(1, optimizer=own)}
    table = create_from_module(client, name, net, tables=tables, optimizer=local, **BSP).table("t")
    with client.join(name, 0, 1) as worker:
        rows, remote = RemoteEmbedding(client, table, worker=worker), RemoteOptimizer(net, worker)
        schedule = torch.optim.lr_scheduler.LambdaLR(remote, lambda step: 1 if step else start)
        for key in range(2):
            rows([key]).sum().backward()
            remote.step()
            schedule.step()
    assert client.pull_rows(table, [0, 1]).tolist() == [[-start], [-1]]


def test_an_added_tensor_does_not_keep_the_rate_at_which_a_warm_up_begins(client, name):
    net = torch.nn.Linear(1, 1)
    local = torch.optim.SGD(net.parameters(), lr=1)
    torch.optim.lr_scheduler.LambdaLR(local, lambda step: step / 10)
    create_from_module(client, name, net, optimizer=local, **BSP)
    client.versions(name).seal("before")
    client.change_model(name, "before", f"{name}-before", {"head": np.zeros(1, np.float32)})
    net.head = torch.nn.Parameter(torch.zeros(1))
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net, worker)
        torch.optim.lr_scheduler.LambdaLR(remote, lambda _: 1)
        assert [group["lr"] for group in remote.param_groups] == [1, 1]


def test_texts_of_all_lookups_of_a_batch_are_kept_once_admitted(client, name):
    tables = {"t": TableSpec(1, texts=True, admit_count=2)}
    table = client.create_model(name, tables, optimizer=SGD).table("t")
    rows = RemoteEmbedding(client, table)
    for _ in range(2):
        (rows(["liked"]) - rows(["other"])).sum().backward()
    rows.close()
    assert client.pull_texts(table, ["liked", "other"]) == ["liked", "other"]


def test_max_norm_admits_no_row(client, name):
    tables = {"t": TableSpec(1, "constant", {"value": 4}, admit_count=3)}
    table = client.create_model(name, tables, optimizer=SGD, workers=1).table("t")
    client.push_rows(table, [2], np.full((1, 1), 8, np.float32))
    rows = RemoteEmbedding(client, table, max_norm=1)
    with pytest.warns(UserWarning, match="longer than max_norm"):
        assert rows([1, 2]).flatten().tolist() == pytest.approx([1, 1])
    rows.close()
    values, written = client.pull_written_rows(table, [1, 2])
    assert written.tolist() == [False, True]
    assert values[1, 0] == pytest.approx(1)


@pytest.mark.parametrize("of_module", [False, True])
def test_other_settings_of_a_table_that_exists_are_told(client, name, of_module):
    def create(**settings):
        tables, options = {"t": TableSpec(1, **settings)}, {"optimizer": SGD, "exist_ok": True}
        if of_module:
            return create_from_module(client, name, torch.nn.Linear(1, 1), tables=tables, **options)
        return client.create_model(name, tables, **options)

    for _ in range(2):
        create(admit_probability=0.1, evict_below_norm=0.1, max_rows=5)
    for other in {"max_rows": 9}, {"admit_count": 3}, {"optimizer": Optimizer("", {"lr": 2})}:
        with pytest.warns(UserWarning, match="of t=.*, and keeps it"):
            create(**other)


def test_a_module_that_follows_versions_is_told_that_its_rows_do_not(client, name):
    net = torch.nn.Linear(1, 1)
    model = create_from_module(client, name, net, tables={"t": TableSpec(1)}, optimizer=SGD)
    net.rows = RemoteEmbedding(client, model.table("t"))
    client.versions(name).seal("first")
    with pytest.warns(UserWarning, match="present rows of t"):
        next(follow(client, name, net))


def warmed_up(client, name: str, start: float) -> None:
    """A model of an optimizer with the rate 1, whose warm-up has begun."""
    net = torch.nn.Linear(1, 1)
    local = torch.optim.SGD(net.parameters(), lr=1)
    torch.optim.lr_scheduler.LambdaLR(local, lambda _: start)
    own = Optimizer("sgd", {"lr": 0.25})
    tables = {"a": TableSpec(1), "b": TableSpec(1), "own": TableSpec(1, optimizer=own)}
    create_from_module(client, name, net, tables=tables, optimizer=local, **BSP)


def rates_at_half(client, name: str, given=lambda net: net, **added) -> list[float]:
    """The base rates of the bias, other tensors and the tables, by a step at half of them."""
    net = torch.nn.Linear(1, 1)
    for key, values in added.items():
        setattr(net, key, torch.nn.Parameter(torch.tensor(values)))
    with client.join(name, 0, 1) as worker:
        tables = [RemoteEmbedding(client, t, worker=worker) for t in worker.model.tables.values()]
        remote = RemoteOptimizer(given(net), worker)
        torch.optim.lr_scheduler.LambdaLR(remote, lambda _: 0.5)

        def values() -> torch.Tensor:
            tensors = [getattr(net, key) for key in ("bias", *added)]
            return torch.cat([*tensors, *(rows([7])[0] for rows in tables)])

        before = values()
        before.sum().backward()
        remote.step()
        return (2 * (before - values())).tolist()


@pytest.mark.parametrize("given", [lambda net: net, lambda net: net.parameters()])
@pytest.mark.parametrize("start", [0.0, 0.25, 1.0])
@pytest.mark.parametrize(
    ("hyper", "right"),
    [
        ({"": {"lr": 2}}, [2, 2, 2, 2]),
        ({"a": {"lr": 2}}, [1, 2, 1, 0.25]),
        ({"b": {"lr": 2}}, [1, 1, 2, 0.25]),
        ({"weight": {"lr": 2}, "bias": {"lr": 2}}, [2, 1, 1, 0.25]),
        ({"a": {"weight_decay": 0.5}}, [1, 1, 1, 0.25]),
        ({"b": {"weight_decay": 0.5}}, [1, 1, 1, 0.25]),
    ],
)
@pytest.mark.long
def test_a_new_schedule_begins_with_the_rates_that_were_set(
    client, name, hyper, right, start, given
):
    warmed_up(client, name, start)
    client.set_optimizer(name, hyper)
    assert rates_at_half(client, name, given) == pytest.approx(right, abs=1e-6)


@pytest.mark.parametrize("start", [0.0, 0.25])
@pytest.mark.long
def test_what_is_added_with_other_options_has_the_base_rate(client, name, start):
    warmed_up(client, name, start)
    client.versions(name).seal("before")
    own = Optimizer("sgd", {"weight_decay": 0.5})
    others = {
        "b": TableSpec(1, optimizer=own),
        "c": TableSpec(1, optimizer=own),
        "head": Tensor((1,), optimizer=own),
    }
    client.change_model(name, "before", f"{name}-before", others)
    assert rates_at_half(client, name, head=[0.0]) == pytest.approx([1, 1, 1, 1, 0.25, 1], abs=1e-6)


def test_rows_of_an_unrelated_model_beside_pulled_weights_are_told(client, name):
    net, tables = torch.nn.Linear(1, 1), {"t": TableSpec(1)}
    create_from_module(client, name, net, tables=tables)
    net.rows = RemoteEmbedding(client, client.create_model(f"{name}-b", tables).table("t"))
    with pytest.warns(UserWarning, match="t of another model"):
        pull_state_dict(client, name, net)


def test_a_new_tensor_that_ftrl_would_undo_is_told(client, name):
    client.versions(client.create_model(name, {"w": (2,)}, optimizer="ftrl")).seal("v")
    with pytest.warns(UserWarning, match="undoes the given values"):
        client.change_model(name, "v", f"{name}-before", {"w": np.ones(4, np.float32)})


@pytest.mark.parametrize(
    "other", [{"admit_count": 0}, {"evict_after": 0}, {"texts": 1}, {"seed": 2}]
)
def test_settings_that_an_existing_table_keeps_are_told(client, name, other):
    net, options = torch.nn.Linear(1, 1), {"admit_count": 3, "evict_after": 900, "seed": 1}
    first, second = ({"t": TableSpec(1, "normal", **options | one)} for one in ({}, other))
    create_from_module(client, name, net, tables=first, optimizer=SGD)
    with pytest.warns(UserWarning, match=f"exists with {next(iter(other))} of t"):
        create_from_module(client, name, net, tables=second, optimizer=SGD, exist_ok=True)


def test_texts_that_a_codec_has_rounded_replace_no_others(client, name):
    table = client.create_model(name, {"t": TableSpec(1, texts=True)}).table("t")
    client.push_rows(table, ["alice"], np.ones((1, 1), np.float32))
    push_state_dict(client, f"{name}-b", pull_state_dict(client, name, rows=True), codec="bf16")
    with pytest.warns(UserWarning, match="garbled"):
        push_state_dict(client, name, pull_state_dict(client, f"{name}-b"))
    assert client.pull_texts(table, ["alice"]) == ["alice"]


@pytest.mark.long
def test_a_table_is_counted_after_many_rollbacks(monkeypatch):
    monkeypatch.setenv("TENSORHOLD_HEAP", "96m")
    server = Server("--shards", "1")
    rows = np.ones((64, 16384), np.float32)  # 4 MiB, a page of a scan
    try:
        with connect(server.start().address) as client:
            model = client.create_model("m", {"t": TableSpec(rows.shape[1])}, optimizer=SGD)
            for day in range(40):
                client.push_rows(model.table("t"), np.arange(day, day + len(rows)), rows + day)
                version = client.versions(model).seal(f"day-{day}")
                model = client.roll_back(model, version, f"m-{day}")
            server.command("status", "--checksums")  # flushes
            assert client.count_rows(model.table("t")).rows == len(rows) + 39
    finally:
        server.stop()


@pytest.mark.long
def test_rows_of_a_rolled_back_model_are_read_from_disk_once(spare_server, name):
    def from_disk() -> int:
        return json.loads(spare_server.run(("status", "--json")).stdout)["servers"][0][
            "rows_from_disk"
        ]

    keys = np.arange(1000)
    rows = np.repeat(keys, 4).reshape(-1, 4).astype(np.float32)
    with connect(spare_server.address) as client:
        model = client.create_model(name, {"t": TableSpec(4)})
        client.push_rows(model.table("t"), keys, rows)
        version = client.versions(model).seal("good")
        client.push_rows(model.table("t"), keys[:10], rows[:10] + 1)
        table = client.roll_back(model, version, f"{name}-bad").table("t")
        spare_server.command("status", "--checksums")  # flushes
        spare_server.kill()
        spare_server.start()
        before = from_disk()
        for _ in range(3):
            assert (client.pull_rows(table, keys) == rows).all()
        assert from_disk() - before == len(keys)
