"""Whole models in a serving process, and models that go back or change under their name."""

from __future__ import annotations

import asyncio
import multiprocessing
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import numpy as np
import pytest
import torch
from conftest import Server, until

import tensorhold
from tensorhold import Optimizer, TableSpec
from tensorhold._scan import RowScan
from tensorhold._successor import Successor
from tensorhold.errors import error
from tensorhold.torch import follow

pytestmark = pytest.mark.long

KEYS = np.arange(3000)


def seal(client, name: str, number: int) -> tensorhold.Version:
    """A version in which every value is the number."""
    model = client.model(name)
    client.push(model, {"w": np.full(4, number, np.float32)})
    client.push_rows(model.table("small"), ["ann"], np.full((1, 2), number, np.float32))
    client.push_rows(model.table("large"), KEYS, np.full((len(KEYS), 2), number, np.float32))
    return client.versions(model).seal(f"v{number}")


def values(snapshot: tensorhold.ModelSnapshot) -> set[float]:
    rows = snapshot.lookup("small", ["ann"]), snapshot.lookup("large", KEYS)
    return {float(one) for array in (snapshot["w"], *rows) for one in np.unique(array)}


@pytest.fixture
def model(client, name):
    tables = {"small": TableSpec(2, texts=True), "large": TableSpec(2)}
    return client.create_model(name, {"w": (4,), "count": np.array([7]), **tables})


def test_a_snapshot_has_all_of_a_version(client, model, name):
    seal(client, name, 1)
    seal(client, name, 2)
    first = client.snapshot(name, "v1")
    assert values(first) == {1}
    assert sorted(first) == ["count", "w"]
    assert first["count"].tolist() == [7]
    assert first.lookup("large", [[-5]], default=9).tolist() == [[[9, 9]]]
    with pytest.raises(ValueError, match="read-only"):
        first["w"][0] = 3
    with pytest.raises(KeyError, match='no table "users"'):
        first.lookup("users", [1])


def test_a_copy_goes_back_when_the_latest_version_is_deleted(client, model, name):
    seal(client, name, 1)
    seal(client, name, 2)
    with client.serve(name) as served:
        assert values(served.snapshot) == {2}
        client.versions(name).delete("v2")
        until(lambda: values(served.snapshot) == {1})


def test_weights_and_rows_switch_together_and_follow_a_rollback(client, model, name):
    seal(client, name, 1)
    client.versions(name).tag("v1", "old")
    with client.serve(name) as served:
        pinned, seen = served.snapshot, set()

        def has(number: int) -> bool:
            now = values(served.snapshot)
            seen.add(frozenset(now))
            return now == {number}

        for number in (2, 3):
            seal(client, name, number)
            until(lambda number=number: has(number))
        client.versions(name).tag("v3", "live")
        with client.serve(name, "live") as tagged:
            back = client.roll_back(name, "v2", aside=f"{name}-bad")
            until(lambda: has(2) and values(tagged.snapshot) == {2})
            seal(client, name, 4)
            until(lambda: has(4))
            assert values(tagged.snapshot) == {2}
        assert {len(one) for one in seen} == {1}
        assert values(pinned) == {1}
        assert served.failure is None
    assert client.model(name).id == back.id
    assert list(client.versions(name).tags()) == ["live"]
    assert [one.name for one in client.versions(f"{name}-bad").list()] == ["v1", "v2", "v3"]


@pytest.mark.parametrize("aside", ["", "taken"])
def test_a_rollback_that_is_refused_leaves_nothing(client, model, name, aside):
    seal(client, name, 1)
    taken = aside and client.create_model(f"{name}-taken", {"w": (1,)}).name
    with pytest.raises((tensorhold.InvalidError, tensorhold.ExistsError)):
        client.roll_back(name, "v1", aside=taken)
    assert client.model(name).id == model.id
    assert not [one for one in client.list_models(name) if "-next-" in one.name]


def step(client, name: str, tensors: list[str], rows: dict[str, int]) -> int:
    with client.join(name, 0, 1) as worker:
        gradients = {one: ([5], np.ones((1, dim), np.float32)) for one, dim in rows.items()}
        worker.step({one: np.ones(2, np.float32) for one in tensors}, gradients)
        return worker.last_step


def test_a_model_in_training_gets_a_tensor_a_table_and_other_dims(client, name):
    momentum = Optimizer("sgd", {"lr": 1.0, "momentum": 0.5})
    tables = {"same": TableSpec(2), "wider": TableSpec(2), "narrower": TableSpec(2)}
    options = {"optimizer": momentum, "consistency": "bsp", "workers": 1}
    client.create_model(name, {"w": (2,), **tables}, **options)
    step(client, name, ["w"], dict.fromkeys(tables, 2))
    client.versions(name).seal("monday")
    others = {
        "head": np.full(2, 10, np.float32),
        "new": TableSpec(1),
        "wider": TableSpec(3, "constant", {"value": 7}),
        "narrower": TableSpec(1),
    }
    changed = client.change_model(name, "monday", f"{name}-before", others)
    assert client.snapshot(name, "monday").lookup("wider", [5]).tolist() == [[-1, -1, 7]]
    dims = {one: table.dim for one, table in changed.tables.items()}
    assert step(client, name, ["w", "head"], dims) == 2
    assert {one: array.tolist() for one, array in client.pull(name).items()} == {
        "w": [-2.5, -2.5],
        "head": [9, 9],
    }
    assert {one: client.pull_rows(changed.table(one), [5])[0].tolist() for one in dims} == {
        "same": [-2.5, -2.5],
        "new": [-1],
        "wider": [-2, -2, 6],
        "narrower": [-2],
    }
    assert not [one for one in client.list_models(name) if "-next-" in one.name]
    with pytest.raises(tensorhold.InvalidError, match="w is a parameter of"):
        client.change_model(name, "monday", f"{name}-again", {"w": (3,)})


def test_the_only_table_of_a_model_gets_another_dim(client, name):
    model = client.create_model(name, {"rows": TableSpec(2)})
    client.push_rows(model.table("rows"), KEYS, np.ones((len(KEYS), 2), np.float32))
    client.versions(name).seal("v1")
    changed = client.change_model(name, "v1", f"{name}-before", {"rows": TableSpec(3)})
    assert (client.pull_rows(changed.table("rows"), KEYS) == [1, 1, 0]).all()


@pytest.mark.parametrize(
    ("codec", "dim", "options"),
    [
        ("f32", 3, {"consistency": "bsp", "workers": 1}),
        ("f16", 3, {"durability": "checkpointed"}),
        ("q8_0", 32, {}),
    ],
)
def test_ftrl_goes_on_from_the_rows_of_a_replaced_table(client, name, codec, dim, options):
    ftrl = Optimizer("ftrl", {"alpha": 0.5, "beta": 1, "l1": 0.25, "l2": 4})
    model = client.create_model(name, {"t": TableSpec(2)}, optimizer=ftrl, **options)
    client.push_rows(model.table("t"), [9, 5], np.array([[1, 1], [2, -3]], np.float32))
    client.versions(name).seal("v")
    wider = TableSpec(dim, "constant", {"value": 1}, codec=codec)
    table = client.change_model(name, "v", f"{name}-before", {"t": wider}).table("t")
    assert client.pull_rows(table, [5])[0, :3] == pytest.approx([2, -3, 1], abs=0.03)
    step(client, name, [], {"t": dim})  # at a rate of 1 / ((beta + 1) / alpha + l2)
    assert client.pull_rows(table, [5])[0, :3] == pytest.approx([1.875, -3.125, 0.875], abs=0.03)


@pytest.mark.parametrize("hyper", [{"beta": 0}, {"beta": 1e-8, "l1": 1}])
def test_ftrl_without_beta_keeps_copied_values_that_get_no_gradient(client, name, hyper):
    model = client.create_model(name, {"t": TableSpec(2)}, optimizer=Optimizer("ftrl", hyper))
    client.push_rows(model.table("t"), [5], np.array([[0.85, -0.3]], np.float32))
    client.versions(name).seal("v")
    table = client.change_model(name, "v", f"{name}-before", {"t": TableSpec(3)}).table("t")
    client.push_rows(table, [5], np.array([[0, 0, 1]], np.float32), "gradient")
    assert client.pull_rows(table, [5])[0, :2] == pytest.approx([0.85, -0.3], abs=1e-5)


def change_during(monkeypatch, client, name: str, meanwhile) -> None:
    """Replaces a table, and calls a function while its rows are to be copied."""
    monkeypatch.setattr(Successor, "_copy_rows", lambda *_: asyncio.to_thread(meanwhile))
    client.create_model(name, {"w": (1,), "t": TableSpec(1)}, optimizer="sgd")
    client.versions(name).seal("good")
    client.versions(name).seal("bad")
    client.change_model(name, "bad", f"{name}-before", {"t": TableSpec(2)})


def test_a_change_does_not_undo_a_rollback_that_overtook_it(monkeypatch, client, name):
    roll_back = partial(client.roll_back, name, "good", f"{name}-bad")
    with pytest.raises(tensorhold.ExistsError, match="has taken the name"):
        change_during(monkeypatch, client, name, roll_back)
    assert [one.name for one in client.versions(name).list()] == ["good"]
    assert [one.name for one in client.list_models(f"{name}-")] == [f"{name}-bad"]


def test_a_rate_that_was_set_during_a_change_is_told(monkeypatch, client, name):
    set_rate = partial(client.set_optimizer, name, {"": {"lr": 2}})
    with pytest.warns(UserWarning, match="call set_optimizer again"):
        change_during(monkeypatch, client, name, set_rate)


def test_copies_of_tables_have_one_version_after_theirs_was_deleted(client, model, name):
    seal(client, name, 1)
    seal(client, name, 2)
    versions = client.versions(name)

    def is_freed() -> bool:
        with versions.follow(model.table("large")) as large:
            return large.version.name == "v1"

    with versions.follow(model.table("small")) as small:
        versions.delete("v2")
        until(is_freed)
        assert small.lookup(["ann"]).tolist() == [[1, 1]]


@pytest.mark.parametrize(("hyper", "rows"), [({}, [8, 128, 2]), ({"row": 4}, [4, 4, 2])])
def test_later_tables_have_the_accumulators_of_a_new_model(client, name, hyper, rows):
    client.create_model(name, {"t": TableSpec(4)}, optimizer=Optimizer("adagrad_row", hyper))
    client.versions(name).seal("v")
    own = TableSpec(8, optimizer=Optimizer("", {"row": 2}))
    others = {"t": TableSpec(8), "new": TableSpec(128), "own": own}
    changed = client.change_model(name, "v", f"{name}-before", others)
    assert [one.hyper["row"] for one in changed.tables.values()] == rows


@pytest.mark.parametrize(("kind", "of", "rate"), [("sgd", "a", 0), ("adagrad_row", "", 0.5)])
def test_a_rate_that_a_new_table_may_not_expect_is_told(client, name, kind, of, rate):
    tables = {"a": TableSpec(2), "b": TableSpec(2)}
    client.create_model(name, tables, optimizer=Optimizer(kind, {"lr": 0.5}))
    client.set_optimizer(name, {of: {"lr": 0}})
    client.versions(name).seal("v")
    others = {"new": TableSpec(64), "own": TableSpec(64, optimizer=Optimizer("", {"lr": 1}))}
    with pytest.warns(UserWarning, match=f"^new will step with lr={rate},"):
        client.change_model(name, "v", f"{name}-before", others)


def test_a_copy_holds_its_rows_once_and_twice_while_it_switches(client, name):
    rows = np.ones((len(KEYS), 2048), np.float32)
    table = client.create_model(name, {"t": TableSpec(2048, codec="q4_0")}).table("t")
    versions = client.versions(name)
    for number in (1, 2):
        client.push_rows(table, KEYS, number * rows)
        versions.seal(f"v{number}")
    versions.tag("v1", "live")
    tracemalloc.start()
    try:
        with versions.follow(table, "live") as copy:
            versions.tag("v2", "live")
            until(lambda: copy.version.name == "v2")
            assert tracemalloc.get_traced_memory()[1] < 3 * rows.nbytes
            until(lambda: tracemalloc.get_traced_memory()[0] < 1.7 * rows.nbytes)
    finally:
        tracemalloc.stop()
    assert (copy.lookup(KEYS) == 2).all()


def test_replaced_tables_keep_their_places(client, model, name):
    seal(client, name, 1)
    others = {"new": TableSpec(1), "small": TableSpec(3, texts=True)}
    changed = client.change_model(name, "v1", f"{name}-before", others)
    assert list(changed.tables) == ["small", "large", "small.texts", "new"]


@pytest.mark.parametrize("paused", [False, True])
def test_eviction_stays_as_it_was_after_a_rollback(server, client, name, paused):
    client.create_model(name, {"rows": TableSpec(1, max_rows=1)})
    client.versions(name).seal("v1")
    if paused:
        server.command("eviction", name, "--pause")
    assert client.roll_back(name, "v1", f"{name}-bad").message.eviction_paused == paused


def test_a_copy_says_that_its_tag_stayed_behind(client, model, name):
    seal(client, name, 1)
    seal(client, name, 2)
    versions = client.versions(name)
    versions.tag("v1", "live")
    with client.serve(name, "live") as served:
        client.roll_back(name, "v2", f"{name}-bad")
        until(lambda: served.failure is not None)
        assert 'no tag "live"' in str(served.failure)
        assert values(served.snapshot) == {1}
        client.versions(name).tag("v2", "live")
        until(lambda: values(served.snapshot) == {2} and served.failure is None)


def test_a_copy_says_that_its_client_is_closed(server, client, model, name):
    seal(client, name, 1)
    with tensorhold.connect(server.address) as own:
        served = own.serve(name)
    until(lambda: served.failure is not None)
    assert values(served.snapshot) == {1}


def test_a_forked_process_is_told_that_a_copy_does_not_follow_there(client, model, name):
    seal(client, name, 1)
    with client.serve(name) as served:
        pinned = served.snapshot

        def child() -> None:
            assert values(pinned) == {1}
            with pytest.raises(RuntimeError, match="call serve in this process"):
                _ = served.snapshot

        process = multiprocessing.get_context("fork").Process(target=child)
        process.start()
        process.join()
    assert process.exitcode == 0


def test_a_team_goes_back_with_the_grants_for_its_own_names(monkeypatch):
    server = Server().start()
    try:
        server.command("access", "init")
        token = server.command("access", "token", "create", "team", "--manage=team/*").strip()
        with tensorhold.connect(server.address, token=token) as client:
            client.create_model("team/clicks", {"w": (1,), "rows": TableSpec(1)})
            client.versions("team/clicks").seal("v1")
            client.change_model("team/clicks", "v1", "team/narrow", {"rows": TableSpec(2)})
            monkeypatch.setenv("TENSORHOLD_TOKEN", token)
            server.command("rollback", "team/clicks@v1", "--aside", "team/bad")
            names = [one.name for one in client.list_models()]
        assert names == ["team/bad", "team/clicks", "team/narrow"]
    finally:
        server.stop()


def test_a_followed_table_says_that_it_stays_behind(client, name, caplog):
    model = client.create_model(name, {"t": TableSpec(1)})
    client.versions(model).seal("v")
    with client.versions(model).follow(model.table("t")):
        client.change_model(name, "v", f"{name}-before", {"ads": TableSpec(1)})
        until(lambda: "another model is named" in caplog.text)


def test_serve_says_that_it_waits_for_a_tag(client, model, name, caplog):
    client.versions(model).seal("only")
    with ThreadPoolExecutor(1) as pool:
        opening = pool.submit(client.serve, name, "late")
        try:
            until(lambda: 'has no tag "late" yet' in caplog.text)
        finally:
            client.versions(model).tag("only", "late")
        with opening.result() as served:
            assert served.snapshot.version.name == "only"


@pytest.mark.parametrize(
    ("kind", "of", "option", "value"),
    [("sgd", "a", "weight_decay", 0.5), ("ftrl", "a", "alpha", 0.5), ("adagrad_row", "", "l1", 0)],
)
def test_other_options_that_a_table_may_not_expect_are_told(client, name, kind, of, option, value):
    client.create_model(name, dict.fromkeys("abc", TableSpec(2)), optimizer=kind)
    client.set_optimizer(name, {of: {option: 0.5}})
    client.versions(name).seal("v")
    others = {"b": TableSpec(4), "own": TableSpec(4, optimizer=Optimizer("", {option: 1}))}
    with pytest.warns(UserWarning, match=f"^b will step with {option}={value},"):
        client.change_model(name, "v", f"{name}-before", others)


def test_a_table_of_another_dim_is_followed_anew_beside_its_former_copy(client, model, name):
    seal(client, name, 1)
    former = client.versions(name)
    with former.follow(model.table("large")) as same, former.follow(model.table("small")) as narrow:
        changed = client.change_model(name, "v1", f"{name}-before", {"small": TableSpec(3)})
        client.delete_model(f"{name}-before", flatten=True)
        until(lambda: "follow it anew" in str(narrow.failure))
        with client.versions(name).follow(changed.table("small")) as wide:
            client.versions(name).seal("v2")
            until(lambda: wide.version.name == "v2" and wide.failure is None)
            assert same.version == narrow.version
            assert "follow it anew" in str(same.failure)
            narrow.close()
            until(lambda: same.version == wide.version and same.failure is None)


@pytest.mark.parametrize("whole", [False, True])
def test_a_copy_opens_though_its_first_version_is_deleted(monkeypatch, client, model, name, whole):
    first, versions, changes = seal(client, name, 1), client.versions(name), RowScan.changes

    async def overtaken(scan):
        if scan._version == first.id:
            await versions.core.seal("v2")
            await versions.core.delete("v1")
            raise error("VERSION_UNKNOWN", "as shards answer once they have freed it")
        async for some in changes(scan):
            yield some

    monkeypatch.setattr(RowScan, "changes", overtaken)
    with client.serve(name) if whole else versions.follow(model.table("small")) as copy:
        assert (copy.snapshot if whole else copy).version.name == "v2"


def test_a_version_object_stands_for_itself_and_not_for_its_name(client, model, name):
    first = seal(client, name, 1)
    seal(client, name, 2)
    assert values(client.snapshot(name, first)) == {1}
    assert client.pull_rows(model.table("large"), [0], first).tolist() == [[1, 1]]
    client.roll_back(name, first, f"{name}-bad")
    with pytest.raises(tensorhold.UnknownError, match="of another model"):
        client.snapshot(name, first)


def test_a_copy_of_a_table_says_that_its_client_is_closed(server, client, model, name):
    seal(client, name, 1)
    with tensorhold.connect(server.address) as own:
        copy = own.versions(name).follow(model.table("small"))
    until(lambda: copy.failure is not None)


def test_an_evaluator_that_is_behind_skips_deleted_versions(client, model, name):
    state, versions = {"w": torch.zeros(4)}, client.versions(name)
    seal(client, name, 1)
    followed = follow(client, name, state, strict=False)
    next(followed)
    sealed = [seal(client, name, number) for number in (2, 3, 4)]
    assert next(followed) == sealed[0]
    versions.delete("v3")
    with pytest.raises(tensorhold.UnknownNameError):  # once the shards have dropped it
        until(lambda: not versions.copy(sealed[1]))
    assert (next(followed), state["w"][0]) == (sealed[2], 4)
