"""Large batches, batches whose rows come ahead, TorchRec's interface, and models that grow."""

from __future__ import annotations

import concurrent.futures
from functools import partial

import numpy as np
import pytest
import torch

import tensorhold
from tensorhold import Optimizer, TableSpec
from tensorhold.torch import RemoteEmbedding, RemoteOptimizer, create_from_module, prefetched

SGD = Optimizer("sgd", {"lr": 1.0})


@pytest.mark.parametrize("clip_norm", [0, 1e9])
@pytest.mark.long
def test_a_large_batch_is_one_step_with_a_small_one(client, name, clip_norm):
    tables = {"rows": TableSpec(2, shards=1), "more": TableSpec(2)}
    optimizer = Optimizer("sgd", {"lr": 2.0}, clip_norm=clip_norm)
    options = {"optimizer": optimizer, "consistency": "bsp", "workers": 2, "tables": tables}
    model = create_from_module(client, name, torch.nn.Linear(1, 1), **options)
    sizes = (150_000, 10)

    def train(rank: int) -> None:
        net = torch.nn.Linear(1, 1)
        with client.join(name, rank, 2) as worker:
            rows = RemoteEmbedding(client, model.table("rows"), worker=worker)
            remote = RemoteOptimizer(net, worker)
            (rows(torch.arange(sizes[rank])).sum() + net.bias.sum()).backward()
            remote.step()

    with concurrent.futures.ThreadPoolExecutor() as threads:
        list(threads.map(train, (0, 1)))
    rows = client.pull_rows(model.table("rows"), np.arange(sizes[0]))
    assert (rows[:10] == -2).all()
    assert (rows[10:] == -1).all()


def test_a_batch_beyond_all_slices_is_refused_and_changes_nothing(client, name):
    tables = {"rows": TableSpec(1, shards=1)}
    model = client.create_model(name, tables, optimizer=SGD, consistency="bsp", workers=1)
    many = np.arange(300_000)
    with client.join(name, 0, 1) as worker:
        with pytest.raises(tensorhold.LimitError, match="limit=32768; take smaller batches"):
            worker.step({}, {"rows": (many, np.ones((len(many), 1), np.float32))})
        worker.step({}, {"rows": ([1], np.ones((1, 1), np.float32))})
    assert client.pull_rows(model.table("rows"), [1, 2]).tolist() == [[-1], [0]]


def test_a_change_to_f16_is_refused_if_a_row_would_be_infinite(client, name):
    model = client.create_model(name, {"shows": TableSpec(1)})
    client.push_rows(model.table("shows"), [7], np.full((1, 1), 1e5, "f4"))
    client.versions(model).seal("v")
    with pytest.raises(tensorhold.InvalidError, match="key 7 of shows: value=100000"):
        client.change_model(name, "v", f"{name}-old", {"shows": TableSpec(1, dtype="f16")})
    assert client.model(name).id == model.id


@pytest.mark.long
@pytest.mark.parametrize("durability", ["logged", "checkpointed"])
def test_more_dirty_keys_than_the_heap_holds_are_scanned_and_flushed(
    durability, tmp_path, monkeypatch
):
    monkeypatch.setenv("TENSORHOLD_HEAP", "96m")
    config = {"shards": 1, "memory.budget": "2GiB", "disk.reserve": "1MiB"}
    keys = np.random.default_rng(0).permutation(3_000_000) - 1_000_000
    for first in (True, False):
        with (
            tensorhold.start_server(tmp_path, config=config) as own,
            tensorhold.connect(own.address, deadline=120) as client,
            concurrent.futures.ThreadPoolExecutor() as threads,
        ):
            if first:
                client.create_model("m", {"rows": TableSpec(1)}, durability=durability)
                client.push_rows(client.model("m").table("rows"), keys, keys.astype("f4")[:, None])
            table = client.model("m").table("rows")
            for scan in threads.map(list, [client.scan_rows(table) for _ in range(1 + first)]):
                seen, values = map(np.concatenate, zip(*scan, strict=True))
                assert np.array_equal(seen, np.sort(keys))
                assert np.array_equal(values[:, 0], seen)
            client.checkpoint("m")


def test_a_loader_that_fails_loses_no_prefetched_batch():
    def loader():
        yield from range(3)
        raise OSError("the stream broke")

    batches = prefetched(loader(), lambda _: {})
    assert [next(batches) for _ in range(3)] == [0, 1, 2]
    with pytest.raises(OSError, match="the stream broke"):
        next(batches)


def test_an_unknown_state_codec_is_refused_with_the_allowed_ones():
    with pytest.raises(tensorhold.InvalidError, match='value="bf16" allowed=f32, float8'):
        Optimizer("adam", state_codec="bf16").to_proto()


@pytest.mark.long
def test_a_step_that_exceeds_the_whole_overlay_is_made_also_beside_a_deleted_model():
    small = {"shards": 2, "memory.budget": "64MiB", "disk.reserve": "1MiB"}
    keys, tables = np.arange(11_000), {"few": TableSpec(2), "many": TableSpec(64, shards=1)}
    options = {"consistency": "bsp", "workers": 1, "durability": "checkpointed"}
    rows = {key: (keys, np.ones((len(keys), one.dim), "f4")) for key, one in tables.items()}
    with tensorhold.start_server(config=small) as own, tensorhold.connect(own.address) as client:
        model = client.create_model("m", tables, optimizer=Optimizer("adam", {"lr": 1}), **options)
        with client.join("m", 0, 1) as worker:
            worker.step({}, rows)
            client.versions(model).seal("good")
            worker.step({}, rows)
        model = client.roll_back("m", "good", aside="bad")
        with client.join("m", 0, 1) as worker:
            client.delete_model("bad", flatten=True)
            worker.step({}, rows)
        for table in model.tables.values():
            np.testing.assert_allclose(client.pull_rows(table, keys), -2, rtol=1e-4)


def test_prefetched_rows_lack_one_step_at_most_and_lose_none(client, name):
    tables = {"rows": TableSpec(1)}
    model = client.create_model(name, tables, optimizer=SGD, consistency="bsp", workers=1)
    batches = [torch.tensor([7, 100 + step]) for step in range(6)]
    with client.join(name, 0, 1) as worker:
        rows = RemoteEmbedding(client, model.table("rows"), worker=worker)
        for step, ids in enumerate(prefetched(batches, lambda ids: {rows: ids})):
            assert ids is batches[step]
            pull = rows._fetched.pull
            values = rows(ids)
            assert values.tolist() == pull.result().tolist()
            assert values[0].item() in (-step, 1 - step)
            values.sum().backward()
            worker.step({})
        for _ in prefetched(batches, lambda ids: {rows: ids}):
            worker.step({}, {"rows": ([7], np.ones((1, 1), np.float32))})
            break
        assert rows(batches[0]).tolist() == [[-7], [-1]]


@pytest.mark.parametrize("consistency", ["asp", "bsp"])
def test_exact_prefetching_pulls_all_tables_at_once_and_lacks_no_step(client, name, consistency):
    tables = {"users": TableSpec(1), "items": TableSpec(1)}
    model = client.create_model(name, tables, optimizer=SGD, consistency=consistency, workers=1)
    with client.join(name, 0, 1) as worker:
        joined = worker if consistency == "bsp" else None
        both = [RemoteEmbedding(client, model.table(one), worker=joined) for one in tables]
        batches = prefetched([torch.tensor([7])] * 5, partial(dict.fromkeys, both), exact=True)
        for step, ids in enumerate(batches):
            assert all(one._fetched for one in both)
            values = torch.cat([one(ids) for one in both])
            assert values.tolist() == [[-step], [-step]]
            values.sum().backward()
            if joined:
                worker.step({})
    for one in both:
        one.close()


@pytest.mark.long
def test_prefetched_rows_of_an_asp_model_lack_one_step_at_most(client, name):
    model = client.create_model(name, {"rows": TableSpec(1)}, optimizer=SGD)
    rows = RemoteEmbedding(client, model.table("rows"))
    batches = [torch.arange(20_000)] * 20
    for step, ids in enumerate(prefetched(batches, lambda ids: {rows: ids})):
        values = rows(ids)
        assert set(values.unique().tolist()) <= {-step, 1 - step}
        values.sum().backward()
    rows.close()


@pytest.mark.parametrize("exact", [False, True])
def test_rows_of_a_second_loader_are_pulled_again(client, name, exact):
    table = client.create_model(name, {"t": TableSpec(1)}, optimizer=SGD).table("t")
    rows, other = RemoteEmbedding(client, table), RemoteEmbedding(client, table)
    second = prefetched([[7]] * 2, lambda ids: {rows: ids}, exact=exact)
    next(second)
    rows._fetched.pull.result()
    for _ in range(3):
        other([7]).backward()
    assert [rows([7]).item(), rows(next(second)).item()] == [-3, -3]


def test_a_loader_that_tells_its_end_is_not_read_ahead():
    class Prepared:
        end_of_dataloader = False

        def __iter__(self):
            yield 0
            self.end_of_dataloader = True
            yield 1

    loader = Prepared()
    assert [loader.end_of_dataloader for _ in prefetched(loader, lambda _: {})] == [False, True]


@pytest.mark.long
def test_threads_of_one_embedding_store_all_admitted_texts(client, name):
    spec = TableSpec(1, texts=True, admit_count=2)
    rows = RemoteEmbedding(client, client.create_model(name, {"t": spec}, optimizer=SGD).table("t"))
    batches = [[f"{i} {j}" for j in range(2000)] for i in range(24)]
    with concurrent.futures.ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda ids: rows(ids).sum().backward(), batches * 2))
    rows.flush()
    for ids in batches:
        assert client.pull_texts(rows.table, [*map(rows.table.key, ids)]) == ids


def test_a_refused_push_ends_prefetched_batches(client, name):
    model = client.create_model(name, {"rows": TableSpec(1, dtype="f16")}, optimizer=SGD)
    rows = RemoteEmbedding(client, model.table("rows"))

    def train() -> None:
        for ids in prefetched([torch.tensor([7])] * 4, lambda ids: {rows: ids}):
            (rows(ids).sum() * torch.nan).backward()

    with pytest.raises(tensorhold.InvalidError):
        train()


def test_texts_of_admitted_ids_are_stored_while_batches_are_prefetched(client, name):
    tables = {"rows": TableSpec(1, texts=True, admit_count=2)}
    model = client.create_model(name, tables, optimizer=SGD, consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        rows = RemoteEmbedding(client, model.table("rows"), worker=worker)
        for ids in prefetched([["ann"]] * 6, lambda ids: {rows: ids}):
            rows(ids).sum().backward()
            worker.step({})
        assert client.pull_texts(rows.table, [rows.table.key("ann")]) == ["ann"]


def test_a_collection_of_bags_keeps_no_rows_of_a_refused_batch(client, name):
    pytest.importorskip("torchrec")
    from torchrec.modules.embedding_configs import EmbeddingBagConfig
    from torchrec.sparse.jagged_tensor import KeyedJaggedTensor

    from tensorhold.torch.rec import RemoteEmbeddingBagCollection

    model = client.create_model(name, {"users": TableSpec(1)}, optimizer=SGD)
    bags = RemoteEmbeddingBagCollection(client, model, [EmbeddingBagConfig(9, 1, "users")], True)
    ids, lengths = torch.tensor([7]), torch.tensor([1, 0])
    with pytest.raises(AssertionError, match="weights"):
        bags(KeyedJaggedTensor(["users"], ids, None, lengths))
    assert not bags.embedding_bags[0]._fetched
    assert all(bags.embedding_bags[one.table.name] is one for one in bags.embedding_bags)
    empty = bags(KeyedJaggedTensor(["users"], ids[:0], torch.ones(0), lengths * 0)).values()
    empty.sum().backward()
    assert empty.tolist() == [[0], [0]]


def test_a_layer_that_was_added_to_a_model_is_trained(client, name):
    net = torch.nn.ModuleDict({"body": torch.nn.Linear(1, 1)})
    groups = [{"params": [net.body.weight]}, {"params": [net.body.bias], "lr": 0.5}]
    options = {"optimizer": torch.optim.SGD(groups, lr=1.0), "consistency": "bsp", "workers": 1}
    create_from_module(client, name, net, **options)
    client.versions(name).seal("v1")
    net["head"] = torch.nn.Linear(1, 1, bias=False)
    client.change_model(name, "v1", f"{name}-before", {"head.weight": np.ones((1, 1), np.float32)})
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net, worker)
        net.head.weight.sum().backward()
        remote.step()
    assert client.pull(name)["head.weight"].item() == 0


def test_a_wider_table_gets_a_wider_layer_under_the_same_name(client, name):
    net = torch.nn.ModuleDict({"body": torch.nn.Linear(1, 1), "head": torch.nn.Linear(1, 1, False)})
    first = {"params": [net.body.bias, net.head.weight]}
    local = torch.optim.SGD([first, {"params": [net.body.weight], "lr": 0.5}], lr=1.0)
    tables = {"t": TableSpec(1), "unused": TableSpec(1, texts=True)}
    create_from_module(client, name, net, tables=tables, optimizer=local, workers=1)
    client.versions(name).seal("v1")
    with pytest.raises(tensorhold.UnknownNameError):
        client.change_model(name, "v1", f"{name}-before", {"haed.weight": None})
    wider = {"t": TableSpec(2), "body.weight": np.ones((1, 2))}
    removed = dict.fromkeys(["head.weight", "unused"])
    model = client.change_model(name, "v1", f"{name}-before", wider | removed)
    assert [one.name for one in model.spec.parameters] == ["t", "body.weight", "body.bias"]
    client.delete_model(f"{name}-before", flatten=True)
    wide = torch.nn.ModuleDict({"body": torch.nn.Linear(2, 1)})
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(wide, worker)
        wide.body.weight.sum().backward()
        remote.step()
    assert client.pull(name)["body.weight"].tolist() == [[0.5, 0.5]]
    assert wide.body.bias.equal(net.body.bias)
    client.versions(name).seal("v2")
    client.change_model(name, "v2", f"{name}-with-bias", {"body.bias": None})
    client.change_model(name, "v2", f"{name}-without", {"body.bias": tensorhold.Tensor((1,))})
    assert client.pull(name)["body.bias"].tolist() == [0]


def test_a_change_keeps_codecs_and_tells_who_serves(client, name, caplog):
    client.create_model(name, {"w": tensorhold.Tensor((32,), "bf16", "q8_0")})
    client.versions(name).seal("v")
    client.versions(name).tag("v", "production")
    w = client.change_model(name, "v", f"{name}-1", {"w": np.ones(64, np.float32)})["w"]
    assert (w.dtype, w.codec.label, w.shape) == ("BF16", "q8_0", (64,))
    assert "@production get the model with w removed or replaced" in caplog.text
    swapped = client.change_model(name, "v", f"{name}-2", {"w": None, "t": TableSpec(1)})
    assert [*swapped, *swapped.tables] == ["t"]


@pytest.mark.parametrize("weighted", [False, True])
def test_a_collection_of_bags_trains_as_torchrecs_does(client, name, weighted):
    pytest.importorskip("torchrec")
    from torchrec.models.dlrm import DLRM
    from torchrec.modules.embedding_configs import EmbeddingBagConfig, PoolingType
    from torchrec.modules.embedding_modules import EmbeddingBagCollection
    from torchrec.sparse.jagged_tensor import KeyedJaggedTensor

    from tensorhold.torch.rec import RemoteEmbeddingBagCollection, table_specs

    pooling = PoolingType.SUM if weighted else PoolingType.MEAN
    configs = [
        EmbeddingBagConfig(50, 4, "users"),
        EmbeddingBagConfig(50, 4, "goods", feature_names=["seen", "bought"], pooling=pooling),
    ]
    model = client.create_model(name, table_specs(configs), optimizer=Optimizer("sgd", {"lr": 0.1}))
    ours = RemoteEmbeddingBagCollection(client, model, configs, weighted)
    theirs, all_ids = EmbeddingBagCollection(configs, weighted), np.arange(50)
    for table in model.tables.values():
        initial = torch.from_numpy(client.pull_rows(table, all_ids))
        assert 0 < initial.abs().max() <= 50**-0.5
        theirs.embedding_bags[table.name].weight.data = initial
    nets = []
    for bags in (ours, theirs):
        torch.manual_seed(0)
        nets.append(DLRM(bags, 3, [8, 4], [8, 1]))
    optimizers = [torch.optim.SGD(one.parameters(), lr=0.1) for one in nets]
    for _ in range(10):
        lengths, dense = torch.randint(4, (3 * 6,)), torch.randn(6, 3)
        ids = torch.randint(50, (int(lengths.sum()),))
        weights = torch.rand(len(ids)) if weighted else None
        features = KeyedJaggedTensor(["bought", "users", "seen"], ids, weights, lengths)
        scores = [net(dense, features) for net in nets]
        torch.testing.assert_close(*scores)
        for score, optimizer in zip(scores, optimizers, strict=True):
            optimizer.zero_grad()
            (score - 1).square().sum().backward()
            optimizer.step()
    ours.flush()
    for table in model.tables.values():
        rows = torch.from_numpy(client.pull_rows(table, all_ids))
        torch.testing.assert_close(rows, theirs.embedding_bags[table.name].weight.data)


@pytest.mark.long
def test_a_join_accepts_a_loss_for_the_embeddings_too(spare_server, name, caplog):
    with tensorhold.connect(spare_server.address, deadline=60) as client:
        net = torch.nn.Linear(1, 1)
        options = {"optimizer": SGD, "durability": "checkpointed", "workers": 1}
        model = create_from_module(client, name, net, tables={"rows": TableSpec(1)}, **options)
        net.rows = RemoteEmbedding(client, model.table("rows"))
        client.checkpoint(name)
        for lost in (True, False):
            with client.join(name, 0, 1) as worker:
                remote = RemoteOptimizer(net, worker)
                net.rows(torch.arange(40)).sum().backward()
                remote.step()
                net.rows.flush()
            if lost:
                spare_server.kill()
                spare_server.start()
        assert (client.pull_rows(model.table("rows"), np.arange(40)) == -1).all()
    assert "rows that survived get them twice" in caplog.text
