"""A lone server goes on with the models and shards that a fault of its disk has not hit."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
from conftest import Server

import tensorhold

pytestmark = pytest.mark.long

MIB = np.ones(1 << 18, "f4")


@pytest.fixture
def lone() -> Iterator[Server]:
    server = Server("--shards=2", "--memory.budget=64MiB")
    try:
        yield server.start()
    finally:
        server.stop()


def flushed(server: Server) -> set[Path]:
    server.command("status", "--checksums")
    return set(server.folder.glob("data/shards/*/db/*.sst"))


def restart_on_bad_disk(server: Server, **fault: object) -> None:
    if not shutil.which("cc"):
        pytest.skip("no C compiler")
    library, source = server.folder / "bad.so", Path(__file__).with_name("bad_disk.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
    server.kill()
    server._environment |= {key: str(one) for key, one in {**fault, "LD_PRELOAD": library}.items()}
    server.start()


def test_a_damaged_row_of_another_version_loses_no_rows_of_a_fork(lone):
    keys, ones = np.arange(500), np.ones((500, 16), "f4")
    with tensorhold.connect(lone.address, deadline=120) as client:
        for name, value in ("a", 1), ("b", 777):
            table = client.create_model(name, {"t": tensorhold.TableSpec(16)}).table("t")
            client.push_rows(table, keys, value * ones)
            client.versions(name).seal("v")
            client.versions(name).seal("later")
            client.push_rows(table, keys, ones, "add")
            files = flushed(lone)
        fork = client.versions("a").fork("v", "f").table("t")
        lone.kill()
        kept = (777 * ones[0]).tobytes()
        for file in files:
            file.write_bytes(file.read_bytes().replace(kept, bytes(len(kept)), 1))
        lone.start()
        with pytest.raises(tensorhold.DamagedError):
            client.pull_rows(table, keys, version="v")
        assert (client.pull_rows(client.model("a").table("t"), keys, version="v") == 1).all()
        client.push_rows(fork, keys, ones, "add")
        assert (client.pull_rows(fork, keys) == 2).all()


def test_a_step_that_is_refused_for_a_damaged_block_counts_once_when_it_is_repeated(lone):
    kinds, sgd = ("asp", "ssp", "bsp"), tensorhold.Optimizer("sgd", {"lr": 1})
    values = {"good": np.tile(100 * MIB, 4), "bad": 777 * MIB}
    gradients = {name: np.ones_like(one) for name, one in values.items()}
    with tensorhold.connect(lone.address, deadline=120) as client:
        for kind in kinds:
            bound = {"staleness": 1} if kind == "ssp" else {}
            client.create_model(kind, values, optimizer=sgd, consistency=kind, workers=1, **bound)
        files = flushed(lone)
        lone.kill()
        kept = values["bad"][:1024].tobytes()
        for file in files:
            file.write_bytes(file.read_bytes().replace(kept, bytes(len(kept))))
        lone.start()
        for kind in kinds:
            with client.join(kind, 0) as worker:
                with pytest.raises(tensorhold.DamagedError):
                    worker.step(gradients)
                client.push(kind, {"bad": values["bad"]})
                assert (worker.step_and_pull(gradients)["good"] == 99).all()
                assert worker.last_step == 1
                assert (worker.step_and_pull(gradients)["good"] == 98).all()


@pytest.mark.parametrize("kind", ["block", "row"])
def test_one_wrong_read_of_a_sound_file_loses_nothing(lone, kind):
    rare, wrong = np.full((1, 16), 1234.567, "f4"), lone.folder / "wrong"
    with tensorhold.connect(lone.address, deadline=60) as client:
        if kind == "row":
            table = client.create_model("m", {"t": tensorhold.TableSpec(16)}).table("t")
            client.push_rows(table, [7], rare)
        else:
            client.create_model("m", {"w": rare})
        (file,) = [one for one in flushed(lone) if rare.tobytes() in one.read_bytes()]
        offset = file.read_bytes().index(rare.tobytes())
        restart_on_bad_disk(lone, BAD_FILE=file, BAD_OFFSET=offset, BAD_ONCE=wrong)
        if kind == "row":
            client.pull_rows(table, np.arange(100, 200))  # its shard looks whether it has any
        wrong.touch()
        pulled = client.pull_rows(table, [7]) if kind == "row" else client.pull("m")["w"]
        assert not wrong.exists()
        assert (pulled == rare).all()
        lone.command("status")


def test_an_unreadable_block_of_another_model_stops_no_flush(lone):
    values = {"w": np.tile(MIB, 8)}
    with tensorhold.connect(lone.address, deadline=60) as client:
        for name in "ab":
            client.create_model(name, values)
        before = flushed(lone)
        client.push("b", values, "add")
        file = max(flushed(lone) - before, key=lambda one: one.stat().st_size)
        restart_on_bad_disk(lone, BAD_FILE=file, BAD_OFFSET=500_000)
        client.push("a", values, "add")
        client.create_model("more than memory", {"w": np.tile(MIB, 160)})
        assert (client.pull("a")["w"] == 2).all()


def test_unreadable_first_rows_leave_the_others_of_their_table_usable(lone):
    keys, ones = np.arange(20_000), np.ones((20_000, 16), "f4")
    with tensorhold.connect(lone.address, deadline=60) as client:
        table = client.create_model("m", {"t": tensorhold.TableSpec(16)}).table("t")
        client.push_rows(table, keys, ones)
        file = max(flushed(lone), key=lambda one: one.stat().st_size)
        restart_on_bad_disk(
            lone, BAD_FILE=file, BAD_OFFSET=file.read_bytes().index(ones[0].tobytes()) + 1000
        )
        client.push_rows(table, keys[-50:], ones[-50:], "add")
        assert (client.pull_rows(table, keys[-50:]) == 2).all()


def test_a_shard_that_cannot_replay_its_log_leaves_the_others_served(lone):
    with tensorhold.connect(lone.address, deadline=120) as client:
        models = [client.create_model(f"m{i}", {"w": MIB[:4]}) for i in range(24)]
        sound = next(one for one in models if list(one.shards()) == [0])
        lone._flags += ("--memory.budget=1GiB",)
        restart_on_bad_disk(lone, BAD_FOLDER="shards/001/")
        client.create_model("more than memory", {"w": np.tile(MIB, 160)})
        lone.kill()
        lone._flags = lone._flags[:-1]
        lone.start()
        assert "did not get past index" in (lone.folder / "log").read_text()
        assert (client.pull(sound)["w"] == 1).all()
