"""Versions: sealing, reading, comparing, following and forking them; and what a pull tells."""

from __future__ import annotations

import asyncio
import contextlib
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import numpy as np
import pytest
import torch
from safetensors.numpy import save_file

import tensorhold
from tensorhold import TableSpec, Tensor
from tensorhold.torch import follow

BLOCKS = 4
ELEMENTS = 256 * BLOCKS


def test_a_version_stays_as_it_was(client, name):
    ids = np.arange(10)
    model = client.create_model(
        name, {"w": Tensor([ELEMENTS], block_elements=256), "half": Tensor([3], "bf16"), "ids": ids}
    )
    versions = client.versions(name)
    assert versions.list() == []
    client.push(model, {"w": np.ones(ELEMENTS, np.float32)})
    first = versions.seal("first")
    assert versions.get("first") == first
    client.push(model, {"w": np.float32([3, -4])}, index={"w": np.s_[256:258]})
    client.push(model, {"ids": ids + 1})
    versions.seal("second")
    client.push(model, {"w": np.zeros(ELEMENTS, np.float32)})

    assert (client.pull(name, ["w"], version="first")["w"] == 1).all()
    second = client.pull(model, version="second")
    assert second["w"][255:259].tolist() == [1, 3, -4, 1]
    assert not client.pull(name, ["w"])["w"].any()
    numbers, raw = versions.diff("first", "second")
    assert (numbers.parameter.name, numbers.block, numbers.largest) == ("w", 1, 5)
    assert numbers.nbytes == 8
    assert (raw.parameter.name, raw.nbytes) == ("ids", 80)
    assert np.isnan(raw.largest)

    with pytest.raises(tensorhold.ExistsError, match="first"):
        versions.seal("first")
    with pytest.raises(tensorhold.UnknownError, match="its latest: first, second"):
        client.pull(name, version="third")
    fork = versions.fork("first", f"{name}-fork")
    assert (client.pull(fork, ["w"])["w"] == 1).all()
    with pytest.raises(tensorhold.InvalidError, match="stands on it"):
        versions.delete("first")
    client.delete_model(fork.name)
    versions.delete("first")
    assert [one.name for one in versions.list()] == ["second"]


def test_rows_of_a_version_stay_as_they_were(client, name):
    model = client.create_model(name, {"rows": TableSpec(2)})
    table, versions = model.table("rows"), client.versions(name)
    client.push_rows(table, [1, 2], np.ones((2, 2), np.float32))
    versions.seal("first")
    client.push_rows(table, [2, 3], np.ones((2, 2), np.float32), "add")
    assert client.pull_rows(table, [3, 2, 1])[:, 0].tolist() == [1, 2, 1]
    assert client.pull_rows(table, [3, 2, 1], version="first")[:, 0].tolist() == [0, 1, 1]
    assert client.pull_written_rows(table, [3, 2], version="first")[1].tolist() == [False, True]
    scanned = [key for keys, _ in client.scan_rows(table, version="first") for key in keys]
    assert sorted(scanned) == [1, 2]
    assert client.count_rows(table, version="first").rows == 2
    assert client.count_rows(table).rows == 3
    fork = versions.fork("first", f"{name}-fork").table("rows")
    client.push_rows(fork, [1], np.ones((1, 2), np.float32), "add")
    assert client.pull_rows(fork, [1, 2, 3])[:, 0].tolist() == [2, 1, 0]
    with pytest.raises(tensorhold.UnknownError, match="its latest: first"):
        client.pull_rows(table, [1], version="second")


@pytest.mark.parametrize("consistency", ["bsp", "ssp", "asp"])
def test_a_fork_goes_on_after_the_steps_of_its_version(client, name, consistency):
    halves = {"size": 1, "gamma": 0.5, "model_steps": 1}
    sgd = tensorhold.Optimizer("sgd", {"lr": 1}, schedule="step", schedule_hyper=halves)
    ranks, one = 1 if consistency == "bsp" else 2, {"w": np.ones(8, np.float32)}
    ssp = {"staleness": 5} if consistency == "ssp" else {}
    client.create_model(
        name, {"w": [8]}, optimizer=sgd, consistency=consistency, workers=ranks, **ssp
    )
    for rank in range(ranks):
        with client.join(name, rank, ranks) as worker:
            for _ in range(2 + rank):
                worker.step(one)
    forks = [name]
    for _ in range(2):  # the second is a fork of the first, which nobody has trained
        versions = client.versions(forks[-1])
        versions.seal("v")
        forks.append(versions.fork("v", f"{forks[-1]} fork").name)
    for fork in forks[1:]:
        for rank in range(ranks):
            before = client.pull(fork)["w"][0]
            with client.join(fork, rank, ranks) as worker:
                assert worker.last_step == 2 + rank
                worker.step(one)
            assert before - client.pull(fork)["w"][0] == 0.5 ** (2 + rank)


def kill_within_step(client, name):
    """A job of one worker that has sent a part of its second step; the names of its tensors."""
    names = [f"w{i}" for i in range(12)]  # on several shards
    ones = {each: np.ones(8, np.float32) for each in names}
    sgd = tensorhold.Optimizer("sgd", {"lr": 1})
    client.create_model(
        name, {each: [8] for each in names}, optimizer=sgd, consistency="bsp", workers=1
    )
    with contextlib.suppress(KeyboardInterrupt), client.join(name, 0, 1) as worker:
        worker.step(ones)
        step = worker.begin(worker.plan([[worker.model[each]] for each in names]))
        worker.send(step, 0, {"w0": ones["w0"]})
        while client.pull(name, ["w0"])["w0"][0] != -2:
            pass
        raise KeyboardInterrupt
    return names


def test_a_job_that_was_killed_in_the_middle_of_a_step_can_be_sealed(client, name):
    names = kill_within_step(client, name)
    ones = {each: np.ones(8, np.float32) for each in names}
    assert client.versions(name).seal("v").step == 1
    with pytest.warns(UserWarning, match="parts of a step on some shards"):
        fork = client.versions(name).fork("v", f"{name} fork").name
    for model in name, fork:
        with client.join(model, 0, 1) as worker:
            assert worker.last_step == 1
            worker.step(ones)
    weights = client.pull(name)
    assert {weights[each][0] for each in names} == {-2}


@pytest.mark.long
def test_a_killed_job_does_not_keep_the_next_version_out(server, client, name, tmp_path):
    names = kill_within_step(client, name)
    file = str(tmp_path / "next.safetensors")
    assert server.run(("export", name, file)).returncode == 0
    before = client.pull(name)
    done = server.run(("load", file, "--name", name, "--seal", "v"))
    assert done.returncode == 0, done.stderr
    after = client.versions(name).copy("v")
    assert all((after[each] == before[each]).all() for each in names)


def test_versions_are_waited_for(server, client, name):
    client.create_model(name, {"w": [3]})
    versions = client.versions(name)
    old = versions.seal("old")
    seen = []

    def follow():
        for version in versions.watch():
            seen.append(version.name)
            if len(seen) == 2:
                return

    follower = threading.Thread(target=follow)
    follower.start()
    names = []
    while not seen:  # it may begin after the first of them
        names.append(f"v{len(names)}")
        versions.seal(names[-1])
    versions.seal("last")
    follower.join(60)
    assert len(seen) == 2
    assert "old" not in seen

    async def missed():
        async with await tensorhold.aio.connect(server.address) as other:
            return await anext((await other.versions(name)).watch(old))

    assert asyncio.run(missed()).name == names[0]


def test_nobody_follows_the_versions_of_a_backup(client, name):
    client.create_model(name, {"w": [3]})
    versions = client.versions(name)
    old = versions.seal("old")
    backup = versions.seal(f"checkpoint-{0:032x}")
    followed, watched = follow(client, name, {"w": torch.empty(3)}), versions.watch(latest=True)
    assert next(followed) == next(watched) == old
    new = versions.seal("new")
    assert next(followed) == next(watched) == next(versions.watch(old)) == new
    assert versions.list() == [old, backup, new]
    overtaken, latest = versions.seal("overtaken"), versions.seal("latest")
    assert next(watched) == latest
    assert next(followed) == overtaken


def test_versions_that_nobody_watches_any_more_are_let_go(client, name, monkeypatch):
    client.create_model(name, {"w": [3]})
    versions = client.versions(name)
    old = versions.seal("old")
    versions.seal("new")
    watched = [versions.watch(old), versions.watch(old)]
    assert [next(one).name for one in watched] == ["new", "new"]

    async def let_go():
        watched.pop()
        collector = threading.Thread(target=watched.pop)  # as one that the loop has just started
        collector.start()
        collector.join(60)
        return collector.is_alive()

    failures = []
    monkeypatch.setattr(sys, "unraisablehook", failures.append)
    assert not client._loop.run(let_go())  # in the client's own thread, as its garbage collection
    assert failures == []


def test_a_tag_is_moved_from_version_to_version(client, name):
    model = client.create_model(name, {"w": [3], "rows": TableSpec(1)})
    versions = client.versions(model)
    assert versions.tags() == {}
    for value in (1, 2):
        client.push(model, {"w": np.full(3, value, np.float32)})
        client.push_rows(model.table("rows"), [value], np.full((1, 1), value, np.float32))
        versions.seal(f"v{value}")
    first = versions.tag("v1", "live")
    with versions.follow(model.table("rows"), tag="live") as served:
        assert (served.version, len(served)) == (first, 1)
        moves = versions.watch(after=first, tag="live")
        for version, count in (("v2", 2), ("v1", 1)):
            moved = versions.tag(version, "live")
            assert (next(moves), versions.get("live")) == (moved, moved)
            assert (client.pull(model, ["w"], version="live")["w"] == count).all()
            assert client.versions(name).copy("live")["w"][0] == count
            while served.version != moved:
                assert served.failure is None
                time.sleep(0.01)
            assert len(served) == count
    with pytest.raises(tensorhold.InvalidError, match='it is tagged "live"'):
        versions.delete("v1")
    with pytest.raises(tensorhold.ExistsError, match="a tag needs a name of its own"):
        versions.tag("v1", "v2")
    versions.delete_tag("live")
    assert versions.tags() == {}
    with pytest.raises(tensorhold.UnknownError, match="live"):
        versions.delete_tag("live")


@pytest.mark.parametrize("workers", [1, 3])
@pytest.mark.parametrize("consistency", ["bsp", "ssp"])
def test_a_fork_is_trained_by_another_number_of_workers(client, name, consistency, workers):
    options = {"consistency": consistency, "staleness": int(consistency == "ssp")}
    client.create_model(name, {"w": [1]}, optimizer="sgd", workers=2, **options)
    gradient = {"w": np.ones(1, np.float32)}

    def steps(model, count, made):
        with ExitStack() as stack:
            ranks = [stack.enter_context(client.join(model, rank, count)) for rank in range(count)]
            assert [rank.last_step for rank in ranks] == count * [made]
            with ThreadPoolExecutor(count) as pool:
                for _ in range(2):
                    list(pool.map(lambda rank: rank.step(gradient), ranks))

    steps(name, 2, 0)
    versions = client.versions(name)
    versions.seal("monday")
    assert versions.fork("monday", f"{name} as it was").spec.workers == 2
    versions.fork("monday", f"{name} fork", workers=workers)
    steps(f"{name} fork", workers, 2)
    with pytest.raises(tensorhold.InvalidError, match="workers"):
        versions.fork("monday", f"{name} none", workers=-1)


def test_copies_of_several_tables_switch_together(client, name):
    sizes = {"users": 10, "items": 50_000}
    model = client.create_model(name, {table: TableSpec(4) for table in sizes})

    def seal(number):
        for table, size in sizes.items():
            client.push_rows(model.table(table), range(size), np.full((size, 4), number, "f4"))
        return client.versions(name).seal(f"day-{number}")

    seal(1)
    served = [client.versions(name).follow(model.table(table)) for table in sizes]
    looks = []
    last = seal(2)
    while served[1].version != last:
        looks.append([one.lookup([1])[0, 0].item() for one in served])
        assert served[0].failure is None
        time.sleep(0.001)
    assert [one.lookup([1])[0, 0].item() for one in served] == [2, 2]
    assert sum(users != items for users, items in looks) <= 1  # one may fall between
    served[0].close()
    last = seal(3)
    while served[1].version != last:
        time.sleep(0.01)
    assert [one.lookup([1])[0, 0].item() for one in served] == [2, 3]


def test_a_copy_goes_on_with_the_model_that_takes_the_name(client, name):
    table = client.create_model(name, {"rows": TableSpec(1)}).table("rows")
    versions = client.versions(name)
    for version, value in (("good", 1), ("bad", 666)):
        client.push_rows(table, [7, value], np.full((2, 1), value, np.float32))
        versions.seal(version)
    with versions.follow(table) as served:
        assert served.lookup([7, 1, 666]).flatten().tolist() == [666, 1, 666]
        other = client.create_model(f"{name} again", {"rows": TableSpec(1)})
        client.push_rows(other.table("rows"), [7, 1], np.ones((2, 1), np.float32))
        last = client.versions(other).seal("as it was")
        client.rename_model(other, name, aside=f"{name} before")
        assert served.version.name == "bad"  # it has opened the other one
        client.delete_model(f"{name} before")
        while served.version != last:
            time.sleep(0.01)
        assert served.lookup([7, 1, 666]).flatten().tolist() == [1, 1, 0]
        client.push_rows(served.table, [7], np.full((1, 1), 2, np.float32))
        last = client.versions(name).seal("next")
        while served.version != last:
            time.sleep(0.01)
        assert served.lookup([7]) == 2


@pytest.mark.long
def test_a_file_becomes_the_next_version(server, client, name, tmp_path):
    def load(run, version, **tensors):
        path = tmp_path / f"{version}.safetensors"
        save_file(tensors, path)
        return run("load", str(path), "--name", name, "--seal", version)

    frozen = np.arange(4, dtype=np.float32)
    for night in range(3):
        head = np.full(3, night, np.float32)
        load(server.command, f"night{night}", head=head, frozen=frozen)
    versions = client.versions(name)
    assert [one.name for one in versions.list()] == ["night0", "night1", "night2"]
    assert {tag: one.name for tag, one in versions.tags().items()} == {"main": "night2"}
    assert client.pull(name, ["head"], version="night1")["head"].tolist() == [1, 1, 1]
    assert [one.parameter.name for one in versions.diff("night1", "night2")] == ["head"]

    with client.join(name, rank=0):
        refusal = load(server.refusal, "again", head=np.zeros(3, np.float32), frozen=frozen)
    assert "it can be written once that has left" in refusal
    assert client.pull(name, ["head"])["head"].tolist() == [2, 2, 2]

    load(server.command, "wider", head=np.full(5, 3, np.float32), frozen=frozen)
    assert client.pull(name, ["head"])["head"].tolist() == [3] * 5
    assert client.pull(name, ["head"], version="night2")["head"].tolist() == [2, 2, 2]


def test_a_model_takes_the_place_of_another(client, name):
    first = client.create_model(name, {"w": np.ones(3, np.float32)})
    second = client.create_model(f"{name} next", {"w": np.zeros(3, np.float32)})
    with pytest.raises(tensorhold.ExistsError):
        client.rename_model(second, name)
    assert client.rename_model(second, name, aside=f"{name} before").name == name
    assert client.pull(name)["w"].tolist() == [0, 0, 0]
    for former in (first, f"{name} before"):
        assert client.pull(former)["w"].tolist() == [1, 1, 1]
    client.versions(first).seal("v")
    with pytest.raises(tensorhold.UnknownError, match="another one has its name"):
        client.versions(first).fork("v", f"{name} fork")


def test_a_copy_follows_the_versions_by_what_has_changed(client, name):
    w, ids = np.random.default_rng(0).random(ELEMENTS, np.float32), np.arange(10)
    tensors = {
        "w": Tensor([ELEMENTS], block_elements=256),
        "q": Tensor([ELEMENTS], codec="q8_0", block_elements=256),
        "still": [3],
        "ids": ids,
    }
    model = client.create_model(name, tensors)
    versions = client.versions(model)
    client.push(model, {"w": w, "q": w})
    versions.seal("first")
    copy = versions.copy("first")
    client.push(model, {"w": np.float32([3, -4])}, index={"w": np.s_[256:258]})
    client.push(model, {"q": -w, "ids": ids + 1})
    versions.seal("second")

    def holds(version):
        pulled = client.pull(model, version=version)
        return all((copy[key] == one).all() for key, one in pulled.items())

    assert holds("first")
    assert copy.update("second") == {"w", "q", "ids"}
    assert holds("second")
    copy["w"][300] = 9  # by someone else, in a block that differs: it comes whole
    assert copy.update("first") == {"w", "q", "ids"}
    assert holds("first")
    client.push(model, {"w": w, "q": w, "ids": ids})
    versions.seal("as the first")
    assert copy.update("as the first") == {"q", "ids"}  # whose blocks come whole
    assert holds("as the first")
    halves = versions.copy("second", {"q": np.empty(ELEMENTS, np.float16)})
    halves.update("first")
    assert (halves["q"] == client.pull(model, ["q"], version="first")["q"].astype("f2")).all()


@pytest.mark.parametrize("rule", ["rate", "delay"])
def test_gradients_say_what_they_were_computed_at(client, name, rule):
    kind = {"staleness_aware_rate": True} if rule == "rate" else {"delay_compensation": 0.25}
    client.create_model(name, {"w": [2]}, optimizer=tensorhold.Optimizer("sgd", {"lr": 1}), **kind)
    one = {"w": np.ones(2, np.float32)}
    with client.join(name, 0) as a, client.join(name, 1) as b:
        for worker in (a, b):
            client.pull(worker.model)
        assert a.step_and_pull(one)["w"].tolist() == [-1, -1]
        b.step(one)  # has not seen that
        stale = -1.5 if rule == "rate" else -1 - (1 + 0.25 * (-1 - 0))
        assert client.pull(name)["w"].tolist() == [stale, stale]
        client.pull(b.model)
        b.step(one)  # has seen all
        assert client.pull(name)["w"].tolist() == [stale - 1, stale - 1]


@pytest.mark.long
def test_more_seals_than_the_cluster_makes_at_once_are_all_made(server, name):
    with tensorhold.connect(server.address, deadline=120) as patient:
        versions = patient.versions(patient.create_model(name, {"w": [1]}))
        names = [f"v{number}" for number in range(100)]
        with ThreadPoolExecutor(len(names)) as pool:
            assert [one.name for one in pool.map(versions.seal, names)] == names
