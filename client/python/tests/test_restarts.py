"""A server that is killed and started again: whatever clients had under way ends well, once.

All cases share one restart. Each is a generator that yields three times: when it is prepared, when
it has something under way, and while the server is down.
"""

from __future__ import annotations

import asyncio
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import TestCase

import numpy as np
import pytest
import torch
from conftest import LAUNCH, ROOT, Server, watching
from test_histories import histories
from test_training import backward, data, difference, network

import tensorhold
from tensorhold import Optimizer, TableSpec
from tensorhold._steps import StepCore
from tensorhold.torch import RemoteOptimizer, create_from_module
from tensorhold.v1 import data_pb2

pytestmark = pytest.mark.long


def pushes_and_scans(address: str, name: str) -> Iterator[None]:
    ones, rows = np.ones(300_000, np.float32), np.ones((8000, 256), np.float32)
    with tensorhold.connect(address, deadline=60) as client:
        model = client.create_model(name, {"w": 0 * ones, "rows": TableSpec(256)})
        table = model.table("rows")
        client.push_rows(table, range(8000), rows)
        assert client.pull_rows(table, [7])[0, 0] == 1
        scan = client.scan_rows(table)
        scanned = [next(scan)[0]]
        with client.session() as session:
            yield
            for _ in range(10):
                session.push(model, {"w": ones}, "add")
            yield
            for _ in range(10):
                session.push(model, {"w": ones}, "add")
            session.push_rows(table, range(8000), rows, "add")
            yield
        assert (client.pull(model)["w"] == 20).all()
        assert (client.pull_rows(table, range(8000)) == 2).all()
        scanned += [keys for keys, _ in scan]
        assert sorted(np.concatenate(scanned).tolist()) == list(range(8000))


def tensor_that_others_left_out(address: str, name: str) -> Iterator[None]:
    ones = np.ones((200, 256), np.float32)
    shapes = dict.fromkeys("ab", tensorhold.Tensor(ones.shape, block_elements=256))
    with tensorhold.connect(address, deadline=60) as client:
        model = client.create_model(name, shapes, optimizer="sgd", consistency="bsp", workers=2)
        first, second = (client.join(name, rank, lease=600) for rank in (0, 1))
        step = first.begin(first.plan([[model["a"]], [model["b"]]]))
        first.send(step, 0, {"a": ones})
        second.step({"a": ones})
        yield from (None, None, None)
        with pytest.raises(tensorhold.InvalidError, match="different blocks or tables in step 1"):
            first.complete(step, {1: {"b": ones}})


class Training:
    """A worker beside PyTorch's own optimizer."""

    def __init__(self, client: tensorhold.Client, name: str, clip: float | None) -> None:
        self.net, self._mirror, self._clip = network(), network(), clip
        rule = Optimizer("adam", clip_norm=clip)
        create_from_module(client, name, self.net, optimizer=rule, consistency="bsp", workers=1)
        self.worker = client.join(name, 0, 1, lease=600)
        self.remote = RemoteOptimizer(self.net.named_parameters(), self.worker)
        self._local = torch.optim.Adam(self._mirror.parameters(), lr=1e-3)

    def backward(self, step: int) -> None:
        backward(self.net, *data(step))
        backward(self._mirror, *data(step))
        if self._clip is not None:
            torch.nn.utils.clip_grad_norm_(self._mirror.parameters(), self._clip)
        self._local.step()

    def fail(self) -> None:
        weights = [p.detach().clone() for p in self.net.parameters()]
        with pytest.raises(tensorhold.DeadlineError, match="may have been applied"):
            self.remote.step()
        assert all(map(torch.equal, weights, self.net.parameters()))

    def check(self) -> None:
        assert self.worker.last_step == 3
        assert difference(self.net, self._mirror) < 1e-6


def retried_steps(address: str, name: str) -> Iterator[None]:
    """Of two models, one of which takes two phases for a step; and a push that is given up."""
    ones = np.ones(300_000, np.float32)
    with tensorhold.connect(address, deadline=60) as client:
        model = client.create_model(name, {"w": 0 * ones})
        trainings = [Training(client, f"{name}-{clip}", clip) for clip in (None, 0.05)]
        for one in trainings:
            one.backward(0)
            one.remote.step()
        session = client.session()
        client.core.cluster.deadline = 3
        yield
        yield
        push = session.push(model, {"w": ones}, "add")
        for one in trainings:
            one.backward(1)
        failing = [threading.Thread(target=one.fail) for one in trainings]
        for thread in failing:
            thread.start()
        with pytest.raises(tensorhold.UnavailableError, match=address):
            client.pull(model)
        with pytest.raises(tensorhold.DeadlineError, match="may have been applied"):
            push.result(60)
        for thread in failing:
            thread.join()
        assert all(one.worker.unfinished is not None for one in trainings)
        yield
        client.core.cluster.deadline = 60
        for one in trainings:
            one.remote.step()
            one.backward(2)
            one.remote.step()
            one.check()
        assert not client.pull(model)["w"].any()
        client.push(model, {"w": ones}, "add")
        assert (client.pull(model)["w"] == 1).all()


def parts_that_were_answered(address: str, name: str) -> Iterator[None]:
    """One rank sends the rest of a step when the first part, which it lost, has been answered."""
    gradients = {tensor: np.ones(3, np.float32) for tensor in "abcdef"}
    rule = Optimizer("sgd", clip_norm=1)
    with tensorhold.connect(address, deadline=60) as client:
        model = client.create_model(name, gradients, optimizer=rule, consistency="bsp", workers=2)
        one, other = (client.join(name, rank, 2, lease=600) for rank in range(2))
        plan = other.plan([[model[tensor]] for tensor in gradients])
        buckets = {i: {tensor: gradients[tensor]} for i, tensor in enumerate(gradients)}

        def begin() -> StepCore:
            step = other.begin(plan)
            other.send(step, 0, buckets[0])
            ends = time.monotonic() + 60
            while not step.taken:
                assert time.monotonic() < ends
                time.sleep(0.01)
            return step

        yield
        waiting = threading.Thread(target=lambda: one.complete(one.begin(plan), buckets))
        waiting.start()
        begin()
        yield
        yield
        other.complete(begin(), {i: some for i, some in buckets.items() if i})
        waiting.join()
        assert (one.last_step, other.last_step) == (1, 1)


def lost_overlays(address: str, name: str) -> Iterator[None]:
    """All shards lose theirs; whoever learns of it, by a push or a checkpoint, does so once."""
    ones = np.ones(4 << 18, np.float32)
    with tensorhold.connect(address, deadline=60) as client:
        pushed, saved = (
            client.create_model(name + end, {"w": ones.shape}, durability="checkpointed")
            for end in ("-pushed", "-saved")
        )
        for model in (pushed, saved):
            client.push(model, {"w": ones}, "add")
            client.checkpoint(model)
            client.push(model, {"w": ones}, "add")  # until the next checkpoint in memory alone
        yield
        yield
        yield
        with pytest.raises(tensorhold.StaleError) as lost:
            client.push(pushed, {"w": ones[:9]}, "add", index={"w": np.s_[:9]})
        assert lost.value.reason == "OVERLAY_LOST"
        client.push(pushed, {"w": ones}, "add")
        client.push(pushed, {"w": ones}, "add")
        assert (client.pull(pushed)["w"] == 3).all()
        with pytest.raises(tensorhold.StaleError) as lost:
            client.checkpoint(saved)
        assert lost.value.reason == "OVERLAY_LOST"
        assert client.checkpoint(saved) == 0
        assert (client.pull(saved)["w"] == 1).all()


def overlays_of_several_models(address: str, name: str) -> Iterator[None]:
    """A session learns of each model's loss, and of no loss where it has pushed nothing."""
    ones = {"w": np.ones(4096, np.float32)}
    spread = {"w": tensorhold.Tensor((4096,), block_elements=256)}
    with tensorhold.connect(address, deadline=60) as client, client.session() as other:
        logged = client.create_model(name, spread)
        first, second, untouched = (
            client.create_model(f"{name}-{n}", spread, durability="checkpointed") for n in range(3)
        )
        for model in (logged, first, second):
            client.push(model, ones, "add")
        other.push(logged, ones, "add").result()
        yield
        yield
        yield
        client.push(logged, ones, "add")
        for model in (first, second):
            with pytest.raises(tensorhold.StaleError, match="OVERLAY_LOST"):
                client.push(model, ones, "add")
        other.push(untouched, ones, "add").result()


def version_without_lost_steps(address: str, name: str) -> Iterator[None]:
    """A version that lacks acknowledged pushes is warned of, and a checkpoint is still refused."""
    with tensorhold.connect(address, deadline=60) as client:
        model = client.create_model(name, {"w": (4,)}, durability="checkpointed")
        client.push(model, {"w": np.ones(4, np.float32)}, "add")
        yield
        yield
        yield
        with TestCase().assertLogs("tensorhold") as logs:
            client.versions(model).seal("final")
        assert any('version "final"' in line for line in logs.output)
        with pytest.raises(tensorhold.StaleError, match="OVERLAY_LOST"):
            client.checkpoint(model)


def join_after_a_loss(address: str, name: str) -> Iterator[None]:
    """No checkpoint reports the loss after a join, so the join does, once."""
    with tensorhold.connect(address, deadline=60) as client:
        model = client.create_model(name, {"w": (4,)}, durability="checkpointed")
        client.push(model, {"w": np.ones(4, np.float32)})
        yield from (None, None, None)
        with TestCase().assertLogs("tensorhold") as logs:
            client.join(name).close()
            client.join(name).close()
        assert sum("may have lost" in line for line in logs.output) == 1
        client.checkpoint(model)


def served_tables(address: str, name: str) -> Iterator[None]:
    """A copy for serving answers meanwhile, from one version at a time."""
    keys, ones = np.arange(2000), np.ones((2000, 8), np.float32)
    with tensorhold.connect(address, deadline=60) as client:
        model = client.create_model(name, {"rows": TableSpec(8)})
        table, versions = model.table("rows"), client.versions(name)
        client.push_rows(table, [*keys, 5000], np.ones((2001, 8), np.float32))
        versions.seal("v1")
        copy = versions.follow(table)
        assert (copy.version.name, len(copy)) == ("v1", 2001)
        assert copy.lookup(["ann", "bob"], default=range(8)).tolist() == 2 * [[*range(8)]]
        met, ends = [1.0], threading.Event()

        def look() -> None:
            while not ends.wait(0.001):
                values = copy.lookup(keys[:64])
                if (values != values[0, 0]).any():
                    met.append(-1)
                elif met[-1] != values[0, 0]:
                    met.append(float(values[0, 0]))

        thread = threading.Thread(target=look)
        thread.start()
        yield
        client.push_rows(table, keys, 2 * ones)
        versions.seal("v2")
        yield
        assert copy.lookup([[3, 9999]], default=np.nan).shape == (1, 2, 8)
        yield
        client.push_rows(table, keys, 3 * ones)
        versions.seal("v3")
        while copy.version.name != "v3" or met[-1] in (1, 2):
            time.sleep(0.01)
        ends.set()
        thread.join()
        copy.close()
        assert (copy.lookup(keys) == 3).all()
        assert met in ([1, 2, 3], [1, 3])


def finished_ranks(address: str, name: str) -> Iterator[None]:
    """A rank has finished while no server could be told: the other goes on alone."""
    ones = {"w": np.ones(3, np.float32)}
    with tensorhold.connect(address, deadline=60) as client:
        client.create_model(
            name,
            {"w": (3,)},
            optimizer="sgd",
            consistency="bsp",
            workers=2,
            on_straggler="fail",
            straggler_timeout=20,
        )
        finished, other = (client.join(name, rank, 2, lease=600) for rank in range(2))
        stepping = threading.Thread(target=finished.step, args=(ones,))
        stepping.start()
        other.step(ones)
        stepping.join()
        yield
        yield
        closing = threading.Thread(target=finished.close)
        closing.start()
        yield
        other.step(ones)
        closing.join()
        assert other.last_step == 2


def closing(address: str, name: str) -> Iterator[None]:
    """Nobody answers the goodbyes; the deadline would be longer than any test's."""
    client = tensorhold.connect(address, deadline=100_000)
    client.create_model(name, {"w": (3,)}, optimizer="sgd", consistency="bsp", workers=1)
    worker, session = client.join(name, 0, 1, lease=3), client.session()
    worker.step({"w": np.ones(3, np.float32)})
    session.push(client.model(name), {"w": np.ones(3, np.float32)}, "add").result()
    yield
    yield
    for one in (worker, session, client):
        one.close()
    yield


def watched_versions(address: str, name: str) -> Iterator[None]:
    """The command `watch` tells an engine that starts late, and is there when a server is again."""
    with tensorhold.connect(address, deadline=60) as client, TemporaryDirectory() as folder:
        client.create_model(name, {"w": (3,)})
        client.versions(name).seal("v1")
        engine = Path(folder, "engine")
        tell = f"test -e {engine} && echo told"
        options = ("--out", f"{folder}/w.safetensors", "--timeout", "5", "--run", tell)
        with watching(address, name, *options) as process:
            assert process.stdout.readline() == "v1\n"
            yield
            yield
            assert any("trying again" in line for line in process.stderr)
            engine.touch()
            assert any(line == "told\n" for line in process.stderr)
            yield
            client.versions(name).seal("v2")
            assert process.stdout.readline() == "v2\n"


def steps_that_one_shard_has_kept(address: str, name: str) -> Iterator[None]:
    gradients = {f"w{i}": np.ones(1, np.float32) for i in range(16)}
    options = {"consistency": "bsp", "workers": 1, "durability": "checkpointed"}
    with tensorhold.connect(address) as client:
        model = client.create_model(name, gradients, optimizer="sgd", **options)
        with client.join(name, 0, 1) as worker:
            for _ in range(3):
                worker.step(gradients)
        request = data_pb2.CheckpointRequest(model_id=model.id, shard=model.shards()[0])
        call = "Blocks/Checkpoint", request, data_pb2.CheckpointResponse, 30
        client._loop.run(client.core.cluster.shard_leader(request.shard, *call))
    yield from (None, None, None)
    with tensorhold.connect(address) as client:
        versions = client.versions(name)
        versions.seal("uneven")
        with pytest.warns(UserWarning, match="up to 3 steps on some shards"):
            versions.fork("uneven", f"{name}-uneven")
        command = ["bash", "-c", LAUNCH.format(root=ROOT), "tensorhold", "checkpoint", name]
        with TemporaryDirectory() as archive:
            done = subprocess.run(
                [*command, archive, "-s", address], check=True, capture_output=True, text=True
            )
        assert "up to 3 steps on some shards" in done.stderr
        with client.join(name, 0, 1) as worker:
            while worker.last_step < 3:
                worker.step(gradients)
        versions.seal("even")
        versions.fork("even", f"{name}-even")  # a warning would be an error


def rank_whose_checkpoint_is_refused(address: str, name: str) -> Iterator[None]:
    """It has steps to repeat, so the other does not make them alone when it is closed."""
    ones = {"w": np.ones(3, np.float32)}
    options = {"consistency": "bsp", "workers": 2, "durability": "checkpointed"}
    with tensorhold.connect(address, deadline=60) as client:
        client.create_model(
            name, ones, optimizer="sgd", on_straggler="fail", straggler_timeout=4, **options
        )
        saving, other = (client.join(name, rank, 2, lease=600) for rank in range(2))
        with ThreadPoolExecutor(2) as threads:
            list(threads.map(lambda one: one.step(ones), (saving, other)))
        yield from (None, None, None)
        with pytest.raises(tensorhold.StaleError):
            client.checkpoint(name)
        again = client.join(name, 1, 2)
        saving.close()
        with pytest.raises(tensorhold.StepError, match="STEP_FAILED"):
            again.step(ones)


def change_whose_values_are_lost(address: str, name: str) -> Iterator[None]:
    copied, restarted = threading.Event(), Future()
    with tensorhold.connect(address, deadline=60) as client:
        model = client.create_model(name, {"t": TableSpec(1)}, durability="checkpointed")
        client.push_rows(model.table("t"), [7], np.ones((1, 1), np.float32))
        client.versions(name).seal("v")
        session = client._loop.run(client.core.own_session())
        push_rows = session.push_rows

        async def push_and_wait(*args) -> None:
            await push_rows(*args)
            copied.set()
            await asyncio.wrap_future(restarted)

        session.push_rows = push_and_wait
        change = name, "v", f"{name}-before", {"t": TableSpec(2)}
        first = client._loop.start(client.core.change_model(*change))
        assert copied.wait(60)
        yield from (None, None, None)
        restarted.set_result(None)
        with pytest.raises(tensorhold.StaleError):
            first.result()
        assert [one.id for one in client.list_models(name)] == [model.id]
        assert client.pull_rows(client.change_model(*change).table("t"), [7]).tolist() == [[1, 0]]


ALL = (
    change_whose_values_are_lost,
    rank_whose_checkpoint_is_refused,
    steps_that_one_shard_has_kept,
    finished_ranks,
    tensor_that_others_left_out,
    pushes_and_scans,
    retried_steps,
    parts_that_were_answered,
    lost_overlays,
    overlays_of_several_models,
    version_without_lost_steps,
    join_after_a_loss,
    served_tables,
    closing,
    watched_versions,
    histories,
)
CASES = {one.__name__: one for one in ALL}


@pytest.fixture(scope="module")
def restarted(spare_server: Server) -> dict[str, Iterator[None]]:
    """The cases, after the server was killed and started again."""
    cases = {name: case(spare_server.address, name) for name, case in CASES.items()}
    for phase in ("prepare", "begin", "down"):
        if phase == "down":
            spare_server.kill()
        for case in cases.values():
            next(case)
    spare_server.start()
    return cases


@pytest.mark.parametrize("case", CASES)
def test_what_was_under_way_ends_well(restarted, case):
    assert next(restarted[case], "ended") == "ended"
