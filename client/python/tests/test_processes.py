"""Processes that fork, end without closing anything, or outlive their server."""

from __future__ import annotations

import asyncio
import concurrent.futures
import gc
import multiprocessing
import os
import pickle
import platform
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest
import torch
from conftest import until

import tensorhold
from tensorhold.torch import RemoteEmbedding, RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long

SGD = tensorhold.Optimizer("sgd", {"lr": 1})
ONES = {"w": np.ones(3, np.float32)}


@pytest.fixture
def model(client, name):
    parameters = {**ONES, "t": tensorhold.TableSpec(2)}
    return client.create_model(name, parameters, optimizer="sgd")


def forked(work: Callable[[], None]) -> None:
    """Runs it in a forked child; what it raises is printed there."""
    child = multiprocessing.get_context("fork").Process(target=work)
    child.start()
    child.join(120)
    if child.exitcode is None:
        child.kill()
    assert child.exitcode == 0


def test_a_forked_child_has_answers_by_its_own_client_and_by_the_inherited_one(
    server, client, model, name
):
    client.push(model, ONES, "add")  # opens the client's own session
    client.pull_rows(model.table("t"), [1])

    def anew() -> None:
        with tensorhold.connect(server.address) as own:
            assert own.pull(name)["w"].tolist() == [2, 2, 2]

    def inherited() -> None:
        client.push(model, ONES, "add")
        assert client.pull(name)["w"].tolist() == [3, 3, 3]
        assert client.pull_rows(model.table("t"), [1]).tolist() == [[0, 0]]
        with client.session() as session:
            session.push(model, ONES, "add")

    forked(anew)
    forked(inherited)
    client.push(model, ONES, "add")
    assert client.pull(name)["w"].tolist() == [5, 5, 5]


def test_sessions_and_workers_stay_with_their_process(client, model, name):
    with client.join(name, 0) as worker, client.session() as session:
        pending = session.push(model, ONES, "add")

        def child() -> None:
            for use in (lambda: session.push(model, ONES), lambda: worker.step(ONES)):
                with pytest.raises(RuntimeError, match="is a fork of it"):
                    use()
            with worker, session:
                pass  # closes neither

        forked(child)
        pending.result()
        session.push(model, ONES, "add").result()
        worker.step(ONES)
    np.testing.assert_allclose(client.pull(name)["w"], 3, rtol=1e-2)


def test_a_pickled_client_connects_anew(client, model):
    again, table = pickle.loads(pickle.dumps((client, model.table("t"))))
    with again:
        assert again.core is not client.core
        again.push_rows(table, [1], np.ones((1, 2), np.float32))
    assert client.pull_rows(model.table("t"), [1]).tolist() == [[1, 1]]


class Scaled(torch.utils.data.Dataset):
    def __init__(self, client, name):
        self.client, self.name = client, name

    def __len__(self):
        return 4

    def __getitem__(self, i):
        return torch.from_numpy(self.client.pull(self.name)["w"]) * i


def test_the_workers_of_a_data_loader_pull(client, model, name):
    loader = torch.utils.data.DataLoader(Scaled(client, name), 2, num_workers=2, timeout=120)
    assert [batch[:, 0].tolist() for batch in loader] == [[0, 1], [2, 3]]


def test_a_process_of_multiprocessing_leaves_its_gradients_and_weights(server, client, name):
    """Although it ends without flushing and closing anything."""
    table = client.create_model(f"{name}-rows", {"t": tensorhold.TableSpec(2)}, optimizer=SGD)
    rows = table.table("t")

    def child() -> None:
        own = tensorhold.connect(server.address)
        RemoteEmbedding(own, rows)(torch.arange(50_000)).sum().backward()
        net = torch.nn.Sequential(torch.nn.BatchNorm1d(4), torch.nn.Linear(4, 1))
        create_from_module(own, name, net, optimizer="sgd", consistency="bsp", workers=1)
        optimizer = RemoteOptimizer(net, own.join(name, 0, 1))
        for _ in range(3):
            net(torch.randn(8, 4)).sum().backward()
            optimizer.step()
        torch.nn.init.constant_(net[1].weight, 7)

    forked(child)
    assert (client.pull_rows(rows, range(50_000)) == -1).all()
    stored = client.pull(name)
    assert stored["1.weight"].tolist() == [[7] * 4]
    assert stored["0.num_batches_tracked"] == 3


LEAVES_ALL_OPEN = """
import sys
import threading
import numpy as np, torch, tensorhold
from tensorhold.torch import RemoteOptimizer, create_from_module
client = tensorhold.connect(sys.argv[1])
ones = {"w": np.ones(3, np.float32)}
model = client.create_model(sys.argv[2], {**ones, "t": tensorhold.TableSpec(2)}, optimizer="sgd")
session, worker = client.session(), client.join(model, 0)
session.push(model, ones).result()
worker.step(ones)
client.push_rows(model.table("t"), [1, 2], np.ones((2, 2), np.float32))
scan = client.scan_rows(model.table("t"))
next(scan)
watched = client.versions(model).watch()
print([int(one) for one in torch.utils.data.DataLoader(range(3), 1, num_workers=1)])
net = torch.nn.Linear(4, 1)
create_from_module(client, sys.argv[2] + "-net", net, optimizer="sgd")
optimizer = RemoteOptimizer(net, client.join(sys.argv[2] + "-net", 0))
torch.nn.init.constant_(net.weight, 7)
"""


def ran(program: str, *args: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PYTHONPATH": str(Path(tensorhold.__file__).parents[1])}
    command = [sys.executable, "-c", program, *args]
    return subprocess.run(
        command, env=environment, capture_output=True, text=True, timeout=240, check=False
    )


def test_a_program_that_closes_nothing_ends_without_a_word(server, client, name):
    done = ran(LEAVES_ALL_OPEN, server.address, name)
    assert (done.returncode, done.stdout, done.stderr) == (0, "[0, 1, 2]\n", "")
    assert client.pull(f"{name}-net")["weight"].tolist() == [[7] * 4]


RANK_IN_A_CHILD = """
import multiprocessing, sys, tensorhold

def work(address, name, end):
    tensorhold.connect(address).join(name, 1)
    exec(end)

if __name__ == "__main__":
    child = multiprocessing.get_context(sys.argv[1]).Process(target=work, args=sys.argv[2:])
    child.start()
    child.join()
"""


@pytest.mark.parametrize("method", ["fork", "spawn"])
@pytest.mark.parametrize("end", ["pass", "1 / 0", "sys.exit(1)"])
def test_a_failed_process_of_multiprocessing_is_a_missing_rank(
    server, client, name, tmp_path, method, end
):
    """PyTorch's `spawn` turns an exception into `sys.exit(1)`."""
    patience = 60 if end == "pass" else 3  # a finished rank is waited for 1 s
    client.create_model(
        name, ONES, optimizer=SGD, consistency="bsp", workers=2,
        on_straggler="fail", straggler_timeout=patience,
    )  # fmt: skip
    file = tmp_path / "job.py"
    file.write_text(RANK_IN_A_CHILD)
    with client.join(name, 0) as worker:
        program = f"import runpy; runpy.run_path({str(file)!r}, run_name='__main__')"
        assert ran(program, method, server.address, name, end).returncode == 0
        if end == "pass":
            worker.step(ONES)
        else:
            with pytest.raises(tensorhold.StepError, match="rank 1"):
                worker.step(ONES)


@pytest.mark.parametrize("closes", [False, True])
def test_a_child_does_not_inherit_the_exception_that_its_parent_handles(client, name, closes):
    client.create_model(
        name, ONES, optimizer=SGD, consistency="bsp", workers=2,
        on_straggler="fail", straggler_timeout=20,
    )  # fmt: skip

    def child() -> None:
        worker = client.join(name, 1)
        if closes:
            worker.close()

    def parent() -> None:
        try:
            client.model(f"{name}-missing")
        finally:
            forked(child)

    with client.join(name, 0) as worker:
        with pytest.raises(KeyError):
            parent()
        worker.step(ONES)
    assert not client.pull(name)["w"].any()


def test_a_worker_keeps_the_records_of_its_latest_steps(client, model, name, monkeypatch):
    monkeypatch.setattr("tensorhold.session.RECORDS", 3)
    with client.join(name, 0) as worker:
        for _ in range(5):
            worker.step(ONES)
        assert [one.step for one in worker.records] == [3, 4, 5]


def test_creating_a_model_again_succeeds_after_an_interrupt(client, name, monkeypatch):
    """Ctrl-C came when the server had created it, and its answer was on the way."""
    cluster = client.core.cluster
    whole = cluster.catalog

    async def interrupted(*request):
        await whole(*request)
        raise asyncio.CancelledError

    with monkeypatch.context() as patch:
        patch.setattr(cluster, "catalog", interrupted)
        with pytest.raises(concurrent.futures.CancelledError):
            client.create_model(name, ONES)
    with pytest.raises(tensorhold.TensorholdError, match="is being loaded"):
        tensorhold.connect(cluster.seeds).create_model(name, ONES)
    client.create_model(name, ONES)
    assert client.pull(name)["w"].tolist() == [1, 1, 1]
    with pytest.raises(tensorhold.TensorholdError, match="exists"):
        client.create_model(name, ONES)


FORKS_AFTER_GRPCIO = """
import gc, os, signal, sys, tensorhold

client = tensorhold.connect(sys.argv[1])
client.core.cluster.through_grpcio = True
client.list_models()
gc.disable()
garbage = [client.core.cluster.transport]
garbage.append(garbage)
client.close()
del client, garbage
child = os.fork()
if not child:
    signal.alarm(60)  # it would never end
gc.collect()
if child:
    print(os.waitpid(child, 0)[1])
"""


def test_a_forked_child_collects_what_its_parent_has_left_of_grpcio(server):
    done = ran(FORKS_AFTER_GRPCIO, server.address)
    assert (done.returncode, done.stdout) == (0, "0\n"), done.stderr


KEEPS = """
import os, resource, torch
from tensorhold.torch._allocator import SETTINGS, keep_freed_memory

for setting in SETTINGS:  # they may be there for the servers of tests, and would be respected
    os.environ.pop(setting, None)
keep_freed_memory([torch.ones(2)])
faults = []
for _ in range(24):  # what is allocated behind the first few leaves them too short, by alignment
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    torch.ones(16 << 20)
    faults.append(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
print(sorted(faults)[len(faults) // 2])
"""


@pytest.mark.skipif(platform.libc_ver() < ("glibc", "2.36"), reason="keeps less, or is not glibc")
def test_freed_memory_is_kept_for_the_next_gradients():
    done = ran(KEEPS)
    assert done.returncode == 0, done.stderr
    assert int(done.stdout) < 1000  # of 16,384 pages


def descriptors() -> int:
    return len(os.listdir("/dev/fd"))


def look_up(client, model) -> None:
    client.pull_rows(model.table("t"), [1])


def add(client, model) -> None:
    client.push(model, ONES, "add")
    client.push_rows(model.table("t"), [1], np.ones((1, 2), np.float32), "add")


def train_rows(client, model) -> None:
    RemoteEmbedding(client, model.table("t"))(torch.tensor([2])).sum().backward()


@pytest.mark.parametrize("task", [look_up, add, train_rows])
def test_clients_that_nobody_closes_free_their_connections(client, name, task):
    model = client.create_model(name, {**ONES, "t": tensorhold.TableSpec(2)}, optimizer=SGD)
    before, threads = descriptors(), threading.active_count()
    for _ in range(30):
        task(pickle.loads(pickle.dumps(client)), model)

    def freed() -> bool:
        gc.collect()
        return descriptors() < before + 10 and threading.active_count() < threads + 10

    until(freed)
    made = [30 * (task is add), -30 * (task is train_rows)]  # also the pushes that were under way
    until(lambda: client.pull_rows(model.table("t"), [1, 2])[:, 0].tolist() == made)


def test_workers_and_sessions_outlive_a_client_that_nobody_refers_to(server, client, name):
    model = client.create_model(name, ONES, optimizer=SGD)
    dropped = tensorhold.connect(server.address)
    dropped.push(model, ONES, "add")
    with dropped.session() as session:
        with dropped.join(name, 0) as worker:
            del dropped
            gc.collect()
            worker.step(ONES)
        del worker
        gc.collect()
        session.push(model, ONES, "add").result()
    assert client.pull(model)["w"].tolist() == [2, 2, 2]


def test_a_task_of_a_pool_fails_when_its_client_finds_no_server(spare_server):
    with tensorhold.connect(spare_server.address, deadline=20) as client:
        model = client.create_model("m", {"t": tensorhold.TableSpec(2)})
        client.core.cluster.deadline = 0.5
        spare_server.kill()
        with multiprocessing.get_context("fork").Pool(1) as pool:
            task = pool.apply_async(look_up, (client, model))
            with pytest.raises(tensorhold.UnavailableError):
                task.get(60)
        with pickle.loads(pickle.dumps(pickle.loads(pickle.dumps(client)))) as unused:
            assert spare_server.address in repr(unused)
        with pytest.raises(tensorhold.ClosedError):
            unused.list_models()
