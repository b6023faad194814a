"""Tables: rows by key, and embeddings over them, against a real server."""

from __future__ import annotations

import asyncio
import concurrent.futures
import copy
from dataclasses import replace

import numpy as np
import pytest
import torch

import tensorhold
from tensorhold import Optimizer, Table, TableSpec
from tensorhold._layout import shards_of_rows
from tensorhold.torch import (
    RemoteEmbedding,
    RemoteEmbeddingBag,
    RemoteOptimizer,
    create_from_module,
    pull_state_dict,
)

UNIFORM = TableSpec(8, "uniform", {"low": -0.5, "high": 0.5}, seed=7)
SGD = Optimizer("sgd", {"lr": 0.5})
ONE = Optimizer("sgd", {"lr": 1.0})


def table(client, name, spec=UNIFORM, **options) -> Table:
    return client.create_model(name, {"rows": spec}, **options).table("rows")


def test_rows_are_pulled_as_they_were_pushed(client, name):
    rows = table(client, name)
    keys = np.random.default_rng(1).choice(np.iinfo(np.int64).max, 20_000, replace=False)
    keys[:3] = -1, np.iinfo(np.int64).min, 0
    values = np.random.default_rng(2).normal(size=(len(keys), 8)).astype(np.float32)
    client.push_rows(rows, keys, values)
    np.testing.assert_array_equal(client.pull_rows(rows, keys), values)
    shuffled = np.random.default_rng(3).permutation(len(keys)).reshape(100, 200)
    np.testing.assert_array_equal(client.pull_rows(rows, keys[shuffled]), values[shuffled])
    client.push_rows(rows, keys[:5], values[:5], "add")
    np.testing.assert_array_equal(client.pull_rows(rows, keys[:6])[:5], 2 * values[:5])


def test_a_table_may_lie_on_few_shards(client, name):
    # The expected places are those of the Java SDK's RowShardsTest.
    keys = np.arange(-2, 10)
    assert shards_of_rows(77, 3, keys, 8).tolist() == [1, 1, 2, 2, 2, 2, 1, 3, 1, 2, 3, 1]
    assert shards_of_rows(77, 3, keys, 8, 2).tolist() == [3, 2, 5, 4, 5, 4, 2, 7, 3, 5, 6, 2]
    rows = table(client, name, replace(UNIFORM, shards=1))
    keys = np.random.default_rng(1).choice(np.iinfo(np.int64).max, 1000, replace=False)
    values = np.random.default_rng(2).normal(size=(len(keys), 8)).astype(np.float32)
    client.push_rows(rows, keys, values)  # a server refuses keys that it expects elsewhere
    np.testing.assert_array_equal(client.pull_rows(rows, keys), values)


def test_rows_that_were_never_pushed_are_the_initializers(client, name):
    rows, twin = table(client, name), table(client, name + "-twin")
    first = client.pull_rows(rows, range(1000))
    assert np.abs(first).max() <= 0.5
    assert first.std() > 0.2
    np.testing.assert_array_equal(client.pull_rows(twin, range(1000)), first)  # of one seed
    client.push_rows(rows, [3, 998], np.ones((2, 8), np.float32))
    values, written = client.pull_written_rows(rows, [2, 3, 998, 999])
    assert written.tolist() == [False, True, True, False]
    np.testing.assert_array_equal(values, [[0] * 8, [1] * 8, [1] * 8, [0] * 8])


def test_repeated_keys_travel_once(client, name):
    rows = table(client, name, TableSpec(2))
    client.push_rows(rows, [5, 1, 5], np.array([[1, 1], [2, 2], [4, 4]], np.float32))
    assert client.pull_rows(rows, [5, 1, 5]).tolist() == [[4, 4], [2, 2], [4, 4]]
    client.push_rows(rows, [5, 1, 5], np.array([[1, 1], [2, 2], [4, 4]], np.float32), "add")
    assert client.pull_rows(rows, [[5], [1]]).tolist() == [[[9, 9]], [[4, 4]]]


def test_texts_have_the_keys_of_the_java_sdk(client, name):
    rows = table(client, name)
    # The first 8 bytes of SHA-256("abc"), FIPS 180-2, appendix B.1: ba7816bf 8f01cfea.
    assert Table.key("abc") == 0xBA7816BF8F01CFEA - (1 << 64)
    client.push_rows(rows, Table.keys(["king", "queen"]), np.ones((2, 8), np.float32))
    for texts in (["queen", "knave"], np.array(["queen", "knave"])):
        assert client.pull_written_rows(rows, texts)[1].tolist() == [True, False]


def test_texts_are_looked_up_and_stay_readable(client, name):
    rows = table(client, name, replace(UNIFORM, texts=True), optimizer=SGD)
    long = "é" * 40
    client.push_rows(rows, ["king", "王", long], np.ones((3, 8), np.float32))
    client.push_rows(rows, [7], np.ones((1, 8), np.float32))
    RemoteEmbedding(client, rows)(["queen"]).sum().backward()
    keys = [*Table.keys(["king", "王", long, "queen"]), 7]
    for known in (rows, client.model(name).table("rows")):
        assert client.pull_texts(known, keys) == ["king", "王", "é" * 30 + "…", "queen", None]
    found = client.pull_rows(rows, [["king", "kign"]], default=np.arange(8))
    assert found.tolist() == [[[1] * 8, list(range(8))]]
    assert client.pull_rows(rows, ["kign"], default=-1).tolist() == [[-1] * 8]
    with pytest.raises(tensorhold.InvalidError, match="SHAPE_INVALID"):
        client.pull_rows(rows, ["kign"], default=[1, 2])


@pytest.mark.parametrize("consistency", ["asp", "bsp"])
def test_texts_of_refused_ids_are_not_kept(client, name, consistency):
    spec = TableSpec(2, admit_count=3, texts=True)
    options = {"consistency": consistency, "workers": 1}
    rows = table(client, name, spec, optimizer=SGD, **options)
    with client.join(name, 0) as worker:
        words = RemoteEmbedding(client, rows, worker=worker if consistency == "bsp" else None)
        for batch in range(3):
            words([*(f"once {batch} {i}" for i in range(20)), "often"]).sum().backward()
            if consistency == "bsp":
                worker.step({})
        words.flush()
    assert client.pull_texts(rows, ["often"]) == ["often"]
    assert client.count_rows(rows).rows == client.count_rows(rows.texts).rows == 1


def test_texts_of_a_step_stay_readable(client, name):
    rows = table(
        client, name, TableSpec(2, texts=True), optimizer=SGD, consistency="bsp", workers=1
    )
    with client.join(rows.model) as worker:
        worker.step({}, rows={"rows": (["king"], np.ones((1, 2), np.float32))})
    assert client.pull_texts(rows, ["king", "queen"]) == ["king", None]


def test_models_have_tables_beside_tensors(client, name):
    model = client.create_model(name, {"w": (3,), "rows": TableSpec(4, codec="q8_0")})
    assert list(model) == ["w"]
    assert "rows of 4 f32 as q8_0, zeros" in repr(model)
    with pytest.raises(LookupError, match="has no table"):
        model.table("w")
    with pytest.raises(LookupError, match="that is a table"):
        model["rows"]
    with client.session() as session:
        pushes = [
            session.push(model, {"w": np.ones(3, np.float32)}, "add"),
            session.push_rows(model.table("rows"), [1], np.ones((1, 4), np.float32), "add"),
        ]
        for push in pushes:
            push.result()
    np.testing.assert_array_equal(client.pull(model)["w"], 1)
    np.testing.assert_allclose(client.pull_rows(model.table("rows"), [1]), 1, rtol=1e-2)


def test_rows_are_part_of_a_workers_step(client, name):
    model = client.create_model(name, {"w": (3,), "rows": TableSpec(2)}, optimizer=ONE)
    with client.join(model, rank=0) as worker:
        ones = np.ones((3, 2), np.float32)
        worker.step({"w": np.ones(3, np.float32)}, {"rows": ([1, 2, 3], ones)})
        worker.step({"w": np.ones(3, np.float32)}, {"rows": ([1, 9, 1], ones)})
        with pytest.raises(tensorhold.InvalidError, match="NaN"):
            worker.step({"w": np.ones(3, np.float32)}, {"rows": ([1], ones[:1] * np.nan)})
        assert worker.last_step == 2
        worker.abandon()
    with client.join(model, rank=0) as again:
        assert again.last_step == 2
        again.core.last_step = 1  # as one that does not know that its step was made
        again.step({"w": np.ones(3, np.float32)}, {"rows": ([5], ones[:1])})
        again.step({"w": np.ones(3, np.float32)}, {"rows": ([], ones[:0])})
    rows = client.pull_rows(model.table("rows"), [1, 2, 3, 9, 5])
    assert rows[:, 0].tolist() == [-3, -1, -1, -1, 0]
    np.testing.assert_array_equal(client.pull(model)["w"], -3)


def test_a_scan_gives_every_row_once(client, name):
    rows = table(client, name, optimizer=SGD)
    keys = np.random.default_rng(1).choice(np.iinfo(np.int64).max, 50_000, replace=False)
    values = np.random.default_rng(2).normal(size=(len(keys), 8)).astype(np.float32)
    client.push_rows(rows, keys, values)
    batches = list(client.scan_rows(rows))
    assert len(batches) >= 4  # shards
    scanned = np.concatenate([some for some, _ in batches])
    order = np.argsort(scanned)
    np.testing.assert_array_equal(scanned[order], np.sort(keys))
    np.testing.assert_array_equal(
        np.concatenate([some for _, some in batches])[order], values[np.argsort(keys)]
    )
    for _ in range(40):  # more than a server does at once: one that is left gives its room back
        next(client.scan_rows(rows))
    client.push_rows(rows, keys[:10], values[:10], "gradient")
    client.push_rows(rows, keys[10:12], np.zeros((2, 8), np.float32))
    summary = client.count_rows(rows)
    assert (summary.rows, summary.zero) == (50_000, 2)
    assert summary.steps == {0: 10}
    assert sum(summary.norms.values()) == 49_998
    empty = table(client, name + "-empty")
    assert list(client.scan_rows(empty)) == []
    assert client.count_rows(empty).rows == 0


@pytest.mark.long
def test_an_exported_table_is_read_by_safetensors_and_imported_by_the_command(
    server, client, name, tmp_path
):
    rows = table(client, name)
    keys = np.arange(-500, 500)
    client.push_rows(rows, keys, np.repeat(keys[:, None], 8, 1).astype(np.float32))
    path = tmp_path / "rows.safetensors"
    begun = tmp_path / ".rows.safetensors.part"  # by another process
    begun.write_text("rows")
    assert client.export_rows(rows, path) == 1000
    assert begun.read_text() == "rows"
    assert sorted(one.name for one in tmp_path.iterdir()) == [begun.name, path.name]
    server.command("import-table", str(path), name + "-again")
    again = client.model(name + "-again").table("rows")
    asked = np.arange(-510, 510)  # those that were never written are equal, too
    np.testing.assert_array_equal(client.pull_rows(again, asked), client.pull_rows(rows, asked))
    with pytest.raises(FileNotFoundError):
        client.export_rows(rows, tmp_path / "nowhere" / "rows.safetensors")


def test_the_asyncio_client_has_rows(server, name):
    async def work() -> None:
        async with await tensorhold.aio.connect(server.address) as client:
            rows = (await client.create_model(name, {"rows": UNIFORM})).table("rows")
            await asyncio.gather(
                *(client.push_rows(rows, [i], np.full((1, 8), i, np.float32)) for i in range(200))
            )
            pulled = await asyncio.gather(*(client.pull_rows(rows, [i, 199]) for i in range(200)))
            for i, one in enumerate(pulled):
                assert one[:, 0].tolist() == [i, 199]

    asyncio.run(work())


def test_unsigned_keys_have_rows_of_their_own(client, name):
    rows = table(client, name, TableSpec(1))
    keys = np.array([7, 2**63 + 7, 2**64 - 1], np.uint64)  # as hashes are
    client.push_rows(rows, keys, np.array([[1], [2], [3]], np.float32))
    assert client.pull_rows(rows, keys).flatten().tolist() == [1, 2, 3]
    assert client.pull_rows(rows, keys.tolist()).flatten().tolist() == [1, 2, 3]
    assert client.pull_rows(rows, keys.view(np.int64)).flatten().tolist() == [1, 2, 3]


@pytest.mark.parametrize(
    ("keys", "values", "reason"),
    [
        ([1.5], np.ones((1, 8), np.float32), "KEYS_INVALID"),
        (["\udc80"], np.ones((1, 8), np.float32), "KEYS_INVALID"),
        (["king", 1], np.ones((2, 8), np.float32), "KEYS_INVALID"),
        ([["king", "queen"], ["knave"]], np.ones((2, 8), np.float32), "KEYS_INVALID"),
        ([1], np.ones((1, 8), np.float64), "DTYPE_INVALID"),
        ([1], np.ones((1, 7), np.float32), "SHAPE_INVALID"),
        ([1, 2], np.ones((1, 8), np.float32), "SHAPE_INVALID"),
        ([1], np.full((1, 8), np.nan, np.float32), "NONFINITE"),
    ],
    ids=["fractions", "surrogate", "texts-and-numbers", "ragged", "f64", "dim", "count", "nan"],
)
def test_bad_rows_change_nothing(client, name, keys, values, reason):
    rows = table(client, name, TableSpec(8))
    with pytest.raises(tensorhold.InvalidError) as refused:
        client.push_rows(rows, keys, values)
    assert refused.value.reason == reason
    assert not client.pull_written_rows(rows, [1, 2])[1].any()


def embedding_steps(rows_of, local, batches):
    """Trains a remote and a local embedding on the same batches; gives both results."""
    rule = torch.optim.SGD(local.parameters(), lr=0.5)
    for batch in batches:
        rule.zero_grad()
        outs = [rows_of(*batch), local(*batch)]
        torch.testing.assert_close(outs[0], outs[1])
        for out in outs:
            (out.sin().sum() / 10).backward()
        rule.step()
    rows_of.flush()


def test_an_embedding_trains_the_rows_of_its_batches(client, name):
    rows = table(client, name, optimizer=SGD)
    remote = RemoteEmbedding(client, rows)
    assert "rows of 8" in repr(remote)
    local = torch.nn.Embedding.from_pretrained(
        torch.from_numpy(client.pull_rows(rows, range(50))), freeze=False
    )
    random = torch.Generator().manual_seed(1)
    batches = [(torch.randint(0, 40, (6, 5), generator=random),) for _ in range(20)]
    embedding_steps(remote, local, batches)
    pulled, written = client.pull_written_rows(rows, range(50))
    seen = sorted({int(one) for (batch,) in batches for one in batch.reshape(-1)})
    assert np.flatnonzero(written).tolist() == seen  # others were not touched
    np.testing.assert_allclose(pulled[seen], local.weight.detach().numpy()[seen], atol=1e-5)
    remote.eval()
    remote(torch.tensor([1]))
    remote.close()


@pytest.mark.parametrize("mode", ["sum", "mean", "max"])
def test_a_bag_trains_the_rows_of_its_batches(client, name, mode):
    rows = table(client, name, optimizer=SGD)
    remote = RemoteEmbeddingBag(client, rows, mode)
    local = torch.nn.EmbeddingBag.from_pretrained(
        torch.from_numpy(client.pull_rows(rows, range(30))), freeze=False, mode=mode
    )
    ids = torch.randint(0, 30, (24,), generator=torch.Generator().manual_seed(2))
    offsets = torch.tensor([0, 3, 3, 10])
    embedding_steps(remote, local, [(ids, offsets), (ids.reshape(6, 4),), (ids, offsets)])
    np.testing.assert_allclose(
        client.pull_rows(rows, range(30)), local.weight.detach().numpy(), atol=1e-5
    )
    remote.close()


def test_a_step_has_more_distinct_rows_than_a_message_may_have(client, name):
    model = client.create_model(
        name, {"rows": TableSpec(1, shards=1)}, optimizer=SGD, consistency="bsp", workers=4
    )

    def work(rank):
        with client.join(name, rank, 4) as worker:
            keys = np.arange(20_000) + 20_000 * rank
            worker.step({}, rows={"rows": (keys, np.ones((len(keys), 1), np.float32))})

    with concurrent.futures.ThreadPoolExecutor(4) as ranks:
        list(ranks.map(work, range(4)))
    assert (client.pull_rows(model.table("rows"), range(80_000)) == -0.5 / 4).all()


@pytest.mark.long
def test_embeddings_of_two_ranks_make_the_steps_of_their_mean(client, name):
    """A row that one rank has and the other not is averaged with zeros, as under DDP."""
    model = create_from_module(
        client, name, torch.nn.Linear(8, 3), optimizer=SGD, consistency="bsp", workers=2,
        tables={"rows": replace(UNIFORM, optimizer=Optimizer("adagrad", {"lr": 0.1}))},
    )  # fmt: skip
    rows = model.table("rows")
    local, words = torch.nn.Linear(8, 3), torch.nn.Embedding(60, 8)
    pull_state_dict(client, name, local)
    words.weight.data = torch.from_numpy(client.pull_rows(rows, range(60)))
    nets = [copy.deepcopy(local) for _ in range(2)]

    def loss(net, rows_of, rank, step):
        made = torch.Generator().manual_seed(2 * step + rank)
        return net(rows_of(torch.randint(0, 50, (6, 2), generator=made))).square().mean()

    def work(rank):
        with client.join(name, rank, 2) as worker:
            remote = RemoteOptimizer(nets[rank].named_parameters(), worker)
            embedding = RemoteEmbedding(client, rows, worker=worker)
            for step in range(20):
                remote.zero_grad()
                loss(nets[rank], embedding, rank, step).backward()
                remote.step()
            embedding.close()

    with concurrent.futures.ThreadPoolExecutor(2) as ranks:
        list(ranks.map(work, range(2)))
    rules = [
        torch.optim.SGD(local.parameters(), lr=0.5),
        torch.optim.Adagrad(words.parameters(), lr=0.1),  # rows without a gradient stay
    ]
    for step in range(20):
        for rule in rules:
            rule.zero_grad()
        (sum(loss(local, words, rank, step) for rank in range(2)) / 2).backward()
        for rule in rules:
            rule.step()
    np.testing.assert_allclose(
        client.pull_rows(rows, range(60)), words.weight.detach().numpy(), atol=1e-5
    )
    assert not client.pull_written_rows(rows, range(50, 60))[1].any()
    torch.testing.assert_close(nets[0].weight, local.weight, atol=1e-5, rtol=0)
    reader = RemoteEmbedding(client, rows)
    with pytest.raises(tensorhold.InvalidError, match=r"call eval\(\) to look rows up alone"):
        reader(torch.tensor([1]))
    assert reader.eval()(torch.tensor([1])).tolist() == client.pull_rows(rows, [1]).tolist()


def test_padding_is_zeros_and_takes_no_gradient(client, name):
    rows = table(client, name, optimizer=SGD)
    remote = RemoteEmbedding(client, rows, padding_idx=0)
    out = remote(torch.tensor([[0, 4], [0, 0]]))
    assert not out[0, 0].any()
    assert out[0, 1].any()
    out.sum().backward()
    remote.flush()
    assert client.pull_written_rows(rows, [0, 4])[1].tolist() == [False, True]
    remote.close()


def test_a_prefetched_batch_is_as_it_was_then(client, name):
    rows = table(client, name, TableSpec(8), optimizer=SGD)
    remote = RemoteEmbedding(client, rows)
    ids = torch.tensor([1, 2])
    remote.prefetch(ids)
    remote._fetched.pull.result()
    client.push_rows(rows, [1, 2], np.ones((2, 8), np.float32))
    assert not remote(ids).any()
    assert remote(ids).all()
    remote.close()


def test_a_gradient_that_is_refused_is_heard_of(client, name):
    rows = table(client, name, optimizer=SGD)
    remote = RemoteEmbedding(client, rows)
    (remote(torch.tensor([1])) * float("nan")).sum().backward()
    with pytest.raises(tensorhold.InvalidError, match="NONFINITE"):
        remote.flush()
    remote(torch.tensor([1])).sum().backward()
    remote.close()
    with pytest.raises(tensorhold.InvalidError, match="no optimizer"):
        RemoteEmbedding(client, table(client, name + "-plain"))(torch.tensor([1]))
    with pytest.raises(tensorhold.InvalidError, match="int64"):
        remote(torch.tensor([1.5]))


@pytest.mark.parametrize("consistency", ["asp", "bsp"])
@pytest.mark.parametrize("own_groups", [False, True])
def test_rows_follow_the_schedule_of_the_dense_layers(client, name, consistency, own_groups):
    net = torch.nn.Linear(4, 1)
    tables = {
        "shared": tensorhold.TableSpec(1),
        "own": tensorhold.TableSpec(1, optimizer=tensorhold.Optimizer("sgd", {"lr": 0.2})),
    }
    sgd = tensorhold.Optimizer("sgd", {"lr": 1.0})
    options = {"consistency": consistency, "workers": 1, "tables": tables}
    create_from_module(client, name, net, optimizer=sgd, **options)
    with client.join(name, 0, 1) as worker:
        joined = None if consistency == "asp" else worker
        words = {
            key: RemoteEmbedding(client, worker.model.table(key), worker=joined) for key in tables
        }
        groups = [{"params": [one], "lr": 0.1} for one in net.parameters()] if own_groups else net
        optimizer = RemoteOptimizer(groups, worker, module=net)
        schedule = torch.optim.lr_scheduler.StepLR(optimizer, 1, gamma=0.5)
        for _ in range(3):
            (net(torch.ones(1, 4)).sum() + sum(one([7]).sum() for one in words.values())).backward()
            optimizer.step()
            schedule.step()
        for key, rate in {"shared": 1.0, "own": 0.2}.items():
            words[key].flush()
            row = client.pull_rows(worker.model.table(key), [7])
            assert row[0, 0] == pytest.approx(-rate * (1 + 0.5 + 0.25))


def test_ids_that_come_once_get_no_row(client, name):
    spec = tensorhold.TableSpec(1, admit_count=3, max_rows=1000, optimizer=SGD)
    rows = client.create_model(name, {"rows": spec}).table("rows")
    words = RemoteEmbedding(client, rows)
    for step in range(3):
        words(torch.tensor([7, 100 + step])).sum().backward()
    words.flush()
    assert client.pull_written_rows(rows, [7, 100, 101, 102])[1].tolist() == [True] + 3 * [False]


def test_rows_are_pulled_in_a_second_loop_while_the_first_is_idle(server, client, name):
    rows = client.create_model(name, {"rows": TableSpec(2)}).table("rows")
    client.push_rows(rows, [7], np.ones((1, 2), np.float32))
    first = asyncio.new_event_loop()
    shared = first.run_until_complete(tensorhold.aio.connect(server.address, deadline=5))
    try:
        for run in first.run_until_complete, asyncio.run, first.run_until_complete:
            assert run(shared.pull_rows(rows, [7])).tolist() == [[1, 1]]
    finally:
        first.run_until_complete(shared.close())
        first.close()


def test_a_model_of_tables_alone_is_true(client, name):
    model = table(client, name).model
    assert len(model) == 0
    assert model
