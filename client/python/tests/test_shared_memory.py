"""Payloads between a server and clients on its host, through memory that both have."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
import time
from pathlib import Path

import numpy as np
import pytest
from test_processes import forked

import tensorhold
from tensorhold import _shared
from tensorhold._shared import CHUNK_BYTES, CHUNKS, SharedSlots, Slot

pytestmark = pytest.mark.skipif(not _shared.has_space(), reason="little or no shared memory")

ELEMENTS = 3 << 20  # 12 MiB: more than a few slots, and a last block that is not whole
SMALL = 5000


def slots_of(client: tensorhold.Client, address: str) -> SharedSlots:
    """Slots of the memory shared with a server, once it is."""
    slots = client.core.cluster.transport.slots(address)
    assert slots is not None
    ends = time.monotonic() + 60
    while not slots.ready():
        assert time.monotonic() < ends
        time.sleep(0.01)
    return slots


def values(seed: int) -> dict[str, np.ndarray]:
    random = np.random.default_rng(seed)
    return {
        "w": random.standard_normal(ELEMENTS - 7).astype(np.float32),
        "small": random.standard_normal(SMALL).astype(np.float32),
    }


def assert_equal(pulled: dict[str, np.ndarray], expected: dict[str, np.ndarray]) -> None:
    for key, value in expected.items():
        np.testing.assert_array_equal(pulled[key], value)


@pytest.fixture
def moved(monkeypatch) -> dict[str, int]:
    """Bytes that go through slots, read and written."""
    bytes_of = {"read": 0, "write": 0}
    whole = Slot._next

    def counted(slot: Slot, nbytes: int):
        bytes_of[sys._getframe(1).f_code.co_name] += nbytes
        return whole(slot, nbytes)

    monkeypatch.setattr(Slot, "_next", counted)
    return bytes_of


def test_tensors_and_rows_come_as_they_were_pushed(server, name, moved):
    keys = np.random.default_rng(3).permutation(9000)
    with tensorhold.connect(server.address) as client:
        model = client.create_model(name, {**values(0), "t": tensorhold.TableSpec(64)})
        slots = slots_of(client, server.address)
        for seed in range(3):
            pushed = values(seed)
            rows = np.random.default_rng(seed).standard_normal((9000, 64)).astype(np.float32)
            client.push(model, pushed)
            client.push_rows(model.table("t"), keys, rows, "assign")
            assert_equal(client.pull(model), pushed)
            np.testing.assert_array_equal(client.pull_rows(model.table("t"), keys), rows)
            halves = client.pull(model, ["w"], codec="f16")["w"]
            np.testing.assert_array_equal(halves, pushed["w"].astype(np.float16))
        assert min(moved.values()) > 3 * 4 * ELEMENTS // 2
        memory = slots._memory
        assert memory is not None
        assert (memory.taken, memory.lost) == (0, 0)
        maps = Path("/proc/self/maps").read_text()
        # Other clients of this process share memory, too.
        files = {line.split()[5] for line in maps.splitlines() if "/dev/shm/tensorhold-" in line}
        assert files
        assert not any(map(os.path.exists, files))


@pytest.mark.parametrize("codec", ["f32", "q4_0"])
@pytest.mark.long
def test_tensors_with_short_last_blocks_come_each_time(server, name, moved, codec):
    value = (np.arange(300_000) % 16 - 8).astype(np.float32)  # q4_0 has them exactly
    pushed = {f"w{i}": value for i in range(16)}
    spec = tensorhold.Tensor(value.shape, codec=codec)
    with tensorhold.connect(server.address) as client:
        client.create_model(name, dict.fromkeys(pushed, spec))
        client.push(name, pushed)
        slots_of(client, server.address)
        for _ in range(3):
            assert_equal(client.pull(name, codec="f32"), pushed)
    assert moved["read"] > 3 * len(pushed) * value.nbytes // 2


@pytest.mark.parametrize("consistency", ["asp", "bsp"])
@pytest.mark.parametrize("codec", ["f32", "bf16"])
def test_updated_values_take_the_slots_of_gradients_if_they_fit(
    server, name, moved, consistency, codec
):
    gradient = (np.arange(ELEMENTS - 7) % 251).astype(np.float32)  # bf16 has them exactly
    updated = np.zeros_like(gradient)
    sgd = tensorhold.Optimizer("sgd", {"lr": 1})
    with tensorhold.connect(server.address) as client:
        client.create_model(name, {"w": updated}, optimizer=sgd, consistency=consistency, workers=1)
        memory = slots_of(client, server.address)._memory
        with client.join(name, 0, 1, gradients=tensorhold.GradientCodec(codec)) as worker:
            for step in 1, 2, 3:
                worker.step_and_pull({"w": gradient}, {"w": updated})
                np.testing.assert_array_equal(updated, -step * gradient)
        assert moved["read"] > gradient.nbytes if codec == "f32" else moved["read"] == 0
        assert memory is not None
        assert (memory.taken, memory.lost) == (0, 0)


def test_without_such_memory_the_socket_does_it_all(server, name, moved, monkeypatch):
    monkeypatch.setattr(_shared, "FOLDER", Path("/nowhere"))
    with tensorhold.connect(server.address) as client:
        model = client.create_model(name, values(0))
        slots = client.core.cluster.transport.slots(server.address)
        assert slots is not None
        while not slots._refused:
            assert not slots.ready()
            time.sleep(0.01)
        client.push(model, values(1))
        assert_equal(client.pull(model), values(1))
    assert moved == {"read": 0, "write": 0}


def test_many_rows_that_do_not_exist_are_looked_up_over_the_socket(server, name, monkeypatch):
    monkeypatch.setattr(_shared, "FOLDER", Path("/nowhere"))
    with tensorhold.connect(server.address) as client:
        table = client.create_model(name, {"t": tensorhold.TableSpec(64)}).table("t")
        assert (client.pull_rows(table, range(40_000), default=-1) == -1).all()


def test_where_there_is_little_of_it_others_have_it(server, monkeypatch):
    monkeypatch.setattr(_shared, "SPACE_BYTES", 1 << 62)
    with tensorhold.connect(server.address) as client:
        slots = client.core.cluster.transport.slots(server.address)
        assert slots is not None
        while not slots._refused:
            assert not slots.ready()
            time.sleep(0.01)


@pytest.mark.long
def test_a_server_that_has_forgotten_the_memory_gets_another(server, name):
    with tensorhold.connect(server.address, deadline=60) as client:
        model = client.create_model(name, {**values(0), "t": tensorhold.TableSpec(64)})
        memory = slots_of(client, server.address)._memory
        assert memory is not None
        memory.number += 1
        client.push(model, values(1))
        assert_equal(client.pull(model), values(1))
        client.pull_rows(model.table("t"), range(5000))
        assert slots_of(client, server.address)._memory is not memory


@pytest.mark.long
def test_a_cancelled_pull_writes_to_no_array(spare_server, name):
    with tensorhold.connect(spare_server.address, deadline=60) as client:
        model = client.create_model(name, values(0))
        slots = slots_of(client, spare_server.address)
        memory = slots._memory
        assert memory is not None
        out = {"w": np.full(ELEMENTS - 7, 7, np.float32)}
        with spare_server.paused():
            pull = client._loop.start(client.core.pull(model, ["w"], out=out))
            while not memory.taken:
                time.sleep(0.01)
            pull.cancel()
        assert memory.lost
        assert_equal(client.pull(model), values(0))  # the server has gone on
        assert (out["w"] == 7).all()


@pytest.mark.long
def test_pushes_and_pulls_outlive_the_server(spare_server, name):
    with tensorhold.connect(spare_server.address, deadline=120) as client:
        model = client.create_model(name, {"w": np.zeros(ELEMENTS, np.float32)})
        before = slots_of(client, spare_server.address)._memory
        ones = {"w": np.ones(ELEMENTS, np.float32)}
        begun = threading.Event()

        def work() -> None:
            for _ in range(6):
                client.push(model, ones, "add")
                begun.set()
                pulled = client.pull(model)["w"]
                assert (pulled == pulled[0]).all()

        worker = threading.Thread(target=work)
        worker.start()
        begun.wait()
        spare_server.kill()
        spare_server.start()
        worker.join()
        assert (client.pull(model)["w"] == 6).all()
        assert slots_of(client, spare_server.address)._memory is not before


ANOTHER = """
import sys, numpy as np, tensorhold
with tensorhold.connect(sys.argv[1]) as client:
    for _ in range(5):
        client.push(sys.argv[2], {"w": np.ones(int(sys.argv[3]), np.float32)}, "add")
        client.pull(sys.argv[2])
"""


@pytest.mark.long
def test_processes_and_forks_have_memory_of_their_own(server, name):
    with tensorhold.connect(server.address) as client:
        ones = {"w": np.ones(ELEMENTS, np.float32)}
        model = client.create_model(name, ones)
        slots_of(client, server.address)
        environment = {**os.environ, "PYTHONPATH": str(Path(tensorhold.__file__).parents[1])}
        command = [sys.executable, "-c", ANOTHER, server.address, name, str(ELEMENTS)]
        with subprocess.Popen(command, env=environment) as another:
            for _ in range(5):
                client.push(model, ones, "add")
                client.pull(model)

        def child() -> None:
            assert "/dev/shm/tensorhold-" not in Path("/proc/self/maps").read_text()
            slots_of(client, server.address)
            client.push(model, ones, "add")
            assert (client.pull(model)["w"] == 12).all()

        assert another.returncode == 0
        forked(child)
        client.push(model, ones, "add")
        assert (client.pull(model)["w"] == 13).all()


def test_half_of_the_memory_is_for_streams_that_have_none(server, name):
    with tensorhold.connect(server.address) as client:
        slots = slots_of(client, server.address)
        assert slots.take(100) is None  # as fast over the socket
        assert slots.take(CHUNKS * CHUNK_BYTES + 1) is None
        half = slots.take(CHUNKS // 2 * CHUNK_BYTES)
        assert half is not None
        assert slots.take(CHUNK_BYTES, another=True) is None
        other = slots.take(CHUNKS // 2 * CHUNK_BYTES)
        assert other is not None
        assert slots.take(CHUNK_BYTES) is None
        half.end()
        half.end()
        assert slots.take(CHUNK_BYTES) is not None
