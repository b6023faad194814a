"""The memory that the pushes of all streams share."""

from __future__ import annotations

import contextlib
import re
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc
import numpy as np
import pytest
from conftest import Server, until

import tensorhold
from tensorhold.v1 import data_pb2

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def lone() -> Iterator[Server]:
    one = Server("--local-socket", "false", lasting=True)
    try:
        yield one.start()
    finally:
        one.stop()


def taken(server: Server) -> float:
    with urllib.request.urlopen(f"http://{server.http_address}/metrics") as page:
        return float(re.search(rb'memory_used_bytes\{use="pushes"\} (\S+)', page.read())[1])


def pushed(server: Server) -> float:
    with urllib.request.urlopen(f"http://{server.http_address}/metrics") as page:
        return float(re.search(rb"\ntensorhold_push_bytes_total\S* (\S+)", page.read())[1])


def test_ssp_ranks_that_wait_leave_it_to_the_slowest(lone, name):
    ranks, ones = 4, {"w": np.ones(1 << 18, np.float32)}
    sgd = tensorhold.Optimizer("sgd", {"lr": 1})
    with ThreadPoolExecutor(ranks) as threads, contextlib.ExitStack() as opened:
        client = opened.enter_context(tensorhold.connect(lone.address))
        client.create_model(
            name, {"w": (1 << 18,)}, optimizer=sgd, consistency="ssp", staleness=1, workers=ranks
        )
        slow, *fast = (opened.enter_context(client.join(name, one, ranks)) for one in range(ranks))
        for one in fast:
            one.step(ones)
        waiting = [threads.submit(one.step, ones) for one in fast]
        until(lambda: (client.pull(name)["w"] == -2 * len(fast)).all() and taken(lone) == 0)
        assert not any(one.done() for one in waiting)
        slow.step(ones)
        for one in waiting:
            one.result()


def test_compressed_pushes_of_many_streams_are_applied_within_it(lone, name):
    count, elements = 256, 1 << 19
    with (
        tensorhold.connect(lone.address) as client,
        client.session() as session,
        grpc.insecure_channel(lone.address, compression=grpc.Compression.Gzip) as channel,
    ):
        model = client.create_model(
            name, {"w": tensorhold.Tensor((elements,), block_elements=elements)}
        )
        w, payload = model["w"], np.ones(elements, np.float32).tobytes()
        block = data_pb2.BlockHeader(parameter_id=w.id, codec=w.codec, payload_bytes=len(payload))
        push = channel.stream_stream(
            "/tensorhold.v1.Blocks/Push", None, data_pb2.PushResponse.FromString
        )

        def send(seq: int, shard: int) -> bool:
            header = data_pb2.PushHeader(
                session=session.core.id, seq=seq, model_id=model.id, shard=shard, operation="ADD",
                blocks=[block],
            )  # fmt: skip
            request = data_pb2.PushRequest(header=header, payload=payload).SerializeToString()
            try:
                return not next(push(iter([request]))).HasField("error")
            except grpc.RpcError as failure:
                if failure.code() != grpc.StatusCode.UNAVAILABLE:
                    raise
                return False

        shard = next(one for one in range(model.shard_count) if send(1, one))
        with ThreadPoolExecutor(128) as threads:
            sent, most = [threads.submit(send, 2 + i, shard) for i in range(count)], 0.0
            while not all(one.done() for one in sent):
                most = max(most, taken(lone))
        assert 0 < most <= 128 << 20
        assert (client.pull(name)["w"] == 1 + sum(one.result() for one in sent)).all()
        assert taken(lone) == 0


def test_dozens_of_clients_push_large_tensors_at_one_moment(lone, name):
    clients, ones = 32, {"w": np.ones(16 << 20, np.float32)}

    def push(_: int) -> None:
        with tensorhold.connect(lone.address, deadline=120) as own:
            own.push(name, ones, "add")

    with tensorhold.connect(lone.address) as client, ThreadPoolExecutor(clients) as threads:
        client.create_model(name, {"w": ones["w"].shape}, durability="checkpointed")
        before = (lone.folder / "log").read_text().count("not whole")
        list(threads.map(push, range(clients)))
        assert (client.pull(name)["w"] == clients).all()
    assert (lone.folder / "log").read_text().count("not whole") == before


def test_a_large_ssp_step_is_read_while_its_answers_wait(client, name):
    """Unread, the steps of some ranks took all memory for requests."""
    ones, sgd = {"w": np.ones(6 << 20, np.float32)}, tensorhold.Optimizer("sgd", {"lr": 1})
    client.create_model(name, ones, optimizer=sgd, consistency="ssp", staleness=1, workers=2)
    with ThreadPoolExecutor() as threads, client.join(name, 0, 2) as fast:
        with client.join(name, 1, 2):
            fast.step(ones)
            waiting = threads.submit(fast.step, ones)
            until(lambda: (client.pull(name)["w"] == -1).all())
            assert not waiting.done()
        waiting.result()


def test_a_compressed_bsp_step_has_more_means_than_are_under_way_at_once(client, name):
    ones, sgd = {"w": np.ones(24 << 20, np.float32)}, tensorhold.Optimizer("sgd", {"lr": 1})
    client.create_model(name, {"w": ones["w"].shape}, optimizer=sgd, consistency="bsp", workers=1)
    with client.join(name, 0, 1, gradients=tensorhold.GradientCodec("sign1")) as worker:
        worker.step(ones)
    assert (client.pull(name)["w"] == -1).all()
    client.delete_model(name)


def test_a_large_ssp_step_before_its_turn_is_read_once_while_it_waits(name):
    ones, sgd = {"w": np.ones(10 << 20, np.float32)}, tensorhold.Optimizer("sgd", {"lr": 1})
    with ThreadPoolExecutor() as threads, contextlib.ExitStack() as opened:
        server = Server("--local-socket", "false", "--shards", "1", lasting=True)
        opened.callback(server.stop)
        client = opened.enter_context(tensorhold.connect(server.start().address))
        client.create_model(name, ones, optimizer=sgd, consistency="ssp", staleness=1, workers=2)
        slow = opened.enter_context(client.join(name, 1, 2))
        with contextlib.suppress(KeyboardInterrupt), client.join(name, 0, 2) as killed:
            killed.step(ones)
            threads.submit(killed.step, ones)
            until(lambda: (client.pull(name)["w"] == -1).all())
            raise KeyboardInterrupt
        before = pushed(server)
        early = threads.submit(opened.enter_context(client.join(name, 0, 2)).step, ones)
        until(lambda: pushed(server) - before >= ones["w"].nbytes)
        assert (client.pull(name)["w"] == -1).all()
        assert pushed(server) - before == ones["w"].nbytes
        slow.step(ones)
        slow.step(ones)
        early.result()
        assert (client.pull(name)["w"] == -4).all()
