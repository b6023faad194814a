"""The socket transport against peers that do not keep to the protocol."""

from __future__ import annotations

import asyncio
import os
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import grpc
import hpack
import numpy as np
import pytest

import tensorhold
from tensorhold import _http2
from tensorhold._calls import Fill, SocketCall, frame_prefix, read_message
from tensorhold._http2 import Connection
from tensorhold._layout import shards_of
from tensorhold._local import use_socket
from tensorhold._pool import Pool
from tensorhold._token import Token
from tensorhold.errors import error
from tensorhold.v1 import cluster_pb2, data_pb2

pytestmark = pytest.mark.long


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


@pytest.fixture
def peer() -> Iterator[Callable[[bytes], str]]:
    """Listens, and answers whoever connects with the bytes given, then closes."""
    listeners = []

    def start(answer: bytes) -> str:
        listener = socket.create_server(("127.0.0.1", 0))
        listeners.append(listener)

        def serve() -> None:
            accepted, _ = listener.accept()
            with accepted:
                accepted.sendall(answer)
                accepted.shutdown(socket.SHUT_WR)
                while accepted.recv(65536):
                    pass

        threading.Thread(target=serve, daemon=True).start()
        return f"127.0.0.1:{listener.getsockname()[1]}"

    yield start
    for listener in listeners:
        listener.close()


def outcome(address: str) -> tensorhold.TensorholdError:
    def receive(header: data_pb2.PullHeader, fill: Fill) -> None:
        for block in header.blocks:
            fill(memoryview(bytearray(block.payload_bytes)))

    async def call() -> None:
        request = data_pb2.PullRequest(model_id=1).SerializeToString()
        one = SocketCall(Pool(), address, "Blocks/Pull", data_pb2.PullHeader, receive, request)
        async for _ in one.headers():
            pass

    with pytest.raises(tensorhold.TensorholdError) as failed:
        asyncio.run(asyncio.wait_for(call(), 20))
    return failed.value


def message(header: data_pb2.PullHeader, payload: bytes, size: int | None = None) -> bytes:
    body = frame_prefix(header, len(payload)) + payload
    return struct.pack(">BI", 0, len(body) if size is None else size) + body


def trailers(*fields: tuple[str, str]) -> bytes:
    return frame(1, 5, 1, hpack.Encoder().encode([(":status", "200"), *fields]))


ONE_BLOCK = data_pb2.PullHeader(blocks=[data_pb2.BlockHeader(payload_bytes=8)])
HUGE_BLOCKS = data_pb2.PullHeader(blocks=1000 * [data_pb2.BlockHeader(payload_bytes=2**31 - 1)])


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (b"", "UNAVAILABLE"),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n" + b"x" * 100, "UNAVAILABLE"),
        (frame(4, 0, 0), "UNAVAILABLE"),
        (frame(7, 0, 0, bytes(8)), "UNAVAILABLE"),
        (frame(3, 0, 1, bytes(4)), "UNAVAILABLE"),
        (frame(1, 0, 1, b"\x88") + frame(0, 0, 1, b"no continuation"), "UNAVAILABLE"),
        (frame(0, 0, 1, message(ONE_BLOCK, bytes(8))[:-3]), "UNAVAILABLE"),
        (frame(0, 0, 1, message(ONE_BLOCK, bytes(8), 1 << 30)), "CHECKSUM"),
        (frame(0, 0, 1, message(ONE_BLOCK, bytes(7))), "PAYLOAD_LENGTH"),
        (frame(0, 0, 1, message(ONE_BLOCK, bytes(9))), "PAYLOAD_LENGTH"),
        (frame(0, 0, 1, struct.pack(">BI", 0, 12) + b"\xff" * 12), "CHECKSUM"),
        (frame(0, 0, 1, struct.pack(">BI", 0, 6) + b"\x0a\x04\xff\xff\xff\xff"), "INTERNAL"),
        (frame(0, 0, 1, message(HUGE_BLOCKS, bytes(8))), "PAYLOAD_LENGTH"),
        (frame(0, 8, 1), "UNAVAILABLE"),
        (frame(0, 8, 1, b"\3abc"), "UNAVAILABLE"),
        (frame(1, 5, 1, b"\xff\xff\xff\xff\xff\xff"), "UNAVAILABLE"),
        (frame(1, 13, 1, b"\x09\x88"), "UNAVAILABLE"),
        (frame(1, 0, 1, b"\x88") + 9 * frame(9, 0, 1), "UNAVAILABLE"),
        (trailers(("grpc-status", "9" * 9999)), "UNAVAILABLE"),
        (trailers(("grpc-status", "5"), ("grpc-status-details-bin", "/////w")), "NOT_FOUND"),
    ],
    ids=[
        "closes", "speaks-http-1", "says-nothing-more", "goes-away", "resets", "cuts-headers",
        "cuts-a-message", "claims-a-gigabyte", "short-payload", "long-payload", "no-varint",
        "no-protobuf", "claims-gigabytes-of-blocks", "pads-nothing", "pads-too-much",
        "no-hpack", "pads-all",
        "empty-continuations", "no-status", "no-details",
    ],
)  # fmt: skip
def test_a_peer_that_breaks_the_protocol_ends_the_call(peer, answer, reason):
    assert outcome(peer(answer)).reason == reason


@pytest.mark.parametrize(
    "said",
    [
        frame(4, 0, 0, struct.pack(">HI", 5, 0)),
        frame(4, 0, 0, struct.pack(">HI", 5, 16383)),
        frame(4, 0, 0, struct.pack(">HI", 5, 1 << 24)),
        frame(4, 0, 0, struct.pack(">HI", 4, 1 << 31)),
        frame(4, 0, 0, bytes(5)),
        frame(8, 0, 0, bytes(4)),
        frame(8, 0, 0, bytes(2)),
        2 * frame(8, 0, 0, struct.pack(">I", 2**31 - 65536)),
        frame(6, 0, 0, bytes(7)),
    ],
    ids=[
        "frames-of-nothing", "small-frames", "large-frames", "large-window", "cut-settings",
        "window-of-nothing", "cut-window",
        "endless-window", "cut-ping",
    ],
)  # fmt: skip
def test_numbers_that_http2_does_not_allow_end_a_push(said):
    """A frame size of 0 would have the sender make frames of nothing for ever."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        connection = Connection(f"127.0.0.1:{listener.getsockname()[1]}")
        accepted, _ = listener.accept()
    with accepted:
        connection.begin("Push")
        accepted.sendall(said)
        answers = threading.Thread(target=ends, args=(connection,))
        answers.start()
        with pytest.raises(tensorhold.UnavailableError):
            connection.message([bytes(1 << 20)])  # more than the first window: it waits
        answers.join()


def test_large_frames_follow_the_acknowledgement_that_allows_them():
    def serve(accepted: socket.socket, frames: list[tuple[int, int]]) -> None:
        with accepted, accepted.makefile("rb") as reader:
            reader.read(24)
            accepted.sendall(frame(4, 0, 0) + frame(8, 0, 0, struct.pack(">I", 8 << 20)))
            received = 0
            while received < 1 << 20:
                head = reader.read(9)
                size, kind = int.from_bytes(head[:3], "big"), head[3]
                reader.read(size)
                frames.append((kind, size))
                if kind == 0:
                    received += size
                if kind == 0 and received == 65535:  # all that the first window takes
                    settings = struct.pack(">HIHI", 4, 8 << 20, 5, 256 << 10)
                    accepted.sendall(frame(4, 0, 0, settings))

    for _ in range(20):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            connection = Connection(f"127.0.0.1:{listener.getsockname()[1]}")
            accepted, _ = listener.accept()
        frames: list[tuple[int, int]] = []
        peer = threading.Thread(target=serve, args=(accepted, frames))
        peer.start()
        connection.begin("Push")
        answers = threading.Thread(target=ends, args=(connection,))
        answers.start()
        connection.message([bytes(1 << 20)])
        peer.join()
        answers.join()
        first = next(i for i, (kind, size) in enumerate(frames) if kind == 0 and size > 16384)
        assert [kind for kind, _ in frames[:first]].count(4) == 3  # its own, and both answers


def test_calls_of_a_connection_renew_their_own_windows_and_skip_padding(monkeypatch):
    """A server ends a call whose window would exceed 2^31 - 1 bytes."""
    monkeypatch.setattr(_http2, "REPLENISH", 100)
    sent = message(ONE_BLOCK, bytes(8))
    data = b"\3" + sent[:9] + bytes(3), b"\0" + sent[9:]
    ended = hpack.Encoder().encode([(":status", "200"), ("grpc-status", "0")])
    with socket.create_server(("127.0.0.1", 0)) as listener:
        connection = Connection(f"127.0.0.1:{listener.getsockname()[1]}")
        accepted, _ = listener.accept()
    with accepted, accepted.makefile("rb") as reader:
        for stream, messages in ((1, 3), (3, 9)):
            connection.begin("Blocks/Pull")
            connection.half_close()
            one = b"".join(frame(0, 8, stream, part) for part in data)
            accepted.sendall(messages * one + frame(1, 5, stream, ended))
            for _ in range(messages):
                assert connection.next_message() == len(sent) - 5
                received = bytearray(len(sent) - 5)
                connection.fill(memoryview(received))
                assert received == sent[5:]
            assert connection.next_message() is None
        connection.close()
        reader.read(24)
        renewed = {0: 65535 - _http2.WINDOW, 1: 0, 3: 0}
        while head := reader.read(9):
            payload = reader.read(int.from_bytes(head[:3], "big"))
            if head[3] == _http2.WINDOW_UPDATE:
                renewed[int.from_bytes(head[5:], "big")] += int.from_bytes(payload, "big")
    of_message = sum(map(len, data))
    assert 0 < renewed[3] <= 9 * of_message
    assert renewed[1] <= 3 * of_message
    assert renewed[1] + renewed[3] <= renewed[0] <= 12 * of_message


@pytest.mark.skipif(not hasattr(socket, "TCP_USER_TIMEOUT"), reason="Linux has it")
def test_data_to_a_host_that_is_gone_ends_the_connection():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        connection = Connection(f"127.0.0.1:{listener.getsockname()[1]}")
        limit = connection.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT)
        connection.close()
    assert limit == 30_000


def ends(connection: Connection) -> None:
    with pytest.raises(tensorhold.UnavailableError):
        connection.next_message()
    connection.close()


def test_nobody_listens():
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with pytest.raises(tensorhold.UnavailableError, match=str(port)):
        Connection(f"127.0.0.1:{port}")


def test_messages_are_read_as_protobuf_says():
    header = data_pb2.PushHeader(session=3, seq=9)
    encoded = frame_prefix(header, 4) + b"data"
    assert data_pb2.PushRequest.FromString(encoded).payload == b"data"
    alone = len(frame_prefix(header, 0))  # a header without a payload is a message too

    def read(message: bytes) -> tuple[data_pb2.PushHeader, bytes]:
        left, payload = memoryview(message), bytearray(4 if len(message) > alone else 0)

        def fill(target: memoryview) -> None:
            nonlocal left
            target[:], left = left[: target.nbytes], left[target.nbytes :]

        parsed = read_message(
            fill, len(message), data_pb2.PushHeader(), lambda _, take: take(memoryview(payload))
        )
        return parsed, bytes(payload)

    assert read(encoded) == (header, b"data")
    assert read(encoded[:alone]) == (header, b"")
    for cut in {*range(1, len(encoded))} - {alone}:
        with pytest.raises(tensorhold.TensorholdError) as refused:
            read(encoded[:cut])
        assert refused.value.reason in ("CHECKSUM", "PAYLOAD_LENGTH")


def test_shards_are_the_protocols():
    """Against the definition in docs/formats.md, in Python's own integers."""
    mask = (1 << 64) - 1
    for parameter in (1, 12345, 2**63 + 7):
        for shards in (1, 3, 8, 256):
            expected = []
            for block in range(50):
                z = (parameter * 0x9E3779B97F4A7C15 + block + 1) & mask
                z = (z ^ z >> 30) * 0xBF58476D1CE4E5B9 & mask
                z = (z ^ z >> 27) * 0x94D049BB133111EB & mask
                expected.append((z ^ z >> 31) * shards >> 64)
            np.testing.assert_array_equal(shards_of(parameter, 0, 50, shards), expected)


def test_blocks_travel_through_grpcio_as_well(server, name):
    with tensorhold.connect(server.address) as client:
        client.core.cluster.through_grpcio = True
        values = {"w": np.arange(600_000, dtype=np.float32), "ids": np.arange(9)}
        model = client.create_model(name, values)
        pulled = client.push_pull(model, {"w": values["w"]}, "add")
        np.testing.assert_array_equal(pulled["w"], 2 * values["w"])
        np.testing.assert_array_equal(client.pull(model)["ids"], values["ids"])


def test_a_server_on_this_host_is_reached_over_its_socket_and_without_it_over_tcp(server):
    with tensorhold.connect(server.address) as client:
        pool = client.core.cluster.transport.pool
        path = pool.local[server.address]
        assert path.endswith("api.sock")
        assert client.list_models() is not None
        pool.use_path(server.address, path + ".gone")
        assert client.list_models() is not None
        assert pool.local == {}


def test_the_socket_is_used_under_another_name_of_the_server_too(server):
    with tensorhold.connect(server.address.replace("127.0.0.1", "localhost")) as client:
        assert server.address in client.core.cluster.transport.pool.local


def test_the_socket_of_another_server_is_not_used(server):
    with tensorhold.connect(server.address) as client:
        path = client.core.cluster.transport.pool.local[server.address]
    for there, answered_by in [(path, "another"), (path, ""), ("/nowhere", "another"), ("", "")]:
        pool = Pool()
        answer = cluster_pb2.ClusterMap(local_socket=there, answered_by=answered_by)
        use_socket(pool, server.address, answer)
        assert pool.local == {}, there


@pytest.mark.skipif(os.geteuid() != 0, reason="it changes an owner")
def test_a_token_goes_to_no_socket_that_another_user_could_have_set_up(
    server, client, tmp_path, monkeypatch
):
    link = tmp_path / "api.sock"
    link.symlink_to(client.core.cluster.transport.pool.local[server.address])
    os.lchown(link, 65534, -1)
    monkeypatch.setattr("tensorhold._local._answered_by", lambda *_: "same")
    answer = cluster_pb2.ClusterMap(local_socket=str(link), answered_by="same")
    for mode, token, used in [
        (0o755, "secret", True),
        (0o1777, "", True),
        (0o1777, "secret", False),
    ]:
        tmp_path.chmod(mode)
        pool = Pool(Token(token))
        use_socket(pool, server.address, answer)
        assert bool(pool.local) == used
    pool.use_path(server.address, str(link))  # as before the folder changed
    pool.connect(server.address).close()
    assert pool.local == {}


@pytest.mark.skipif(os.geteuid() != 0, reason="it changes an owner")
def test_a_remote_server_is_not_looked_for_at_the_socket_of_another_user(server, tmp_path):
    path, shown = tmp_path / "api.sock", []

    def note(details):
        shown.append(dict(details.invocation_metadata).get("authorization"))

    other = grpc.server(ThreadPoolExecutor(1), [SimpleNamespace(service=note)])
    other.add_insecure_port(f"unix:{path}")
    other.start()
    os.chown(path, 65534, -1)
    answer = cluster_pb2.ClusterMap(local_socket=str(path), answered_by="same")
    use_socket(Pool(Token("secret")), "203.0.113.1:7070", answer)  # nothing is sent to an address
    assert shown == []
    use_socket(Pool(Token("secret")), server.address, answer)
    other.stop(0)
    assert shown == [None]


def test_an_asyncio_client_can_be_used_in_the_next_event_loop(server, name):
    values = np.ones(300_000, np.float32)

    async def begin() -> tensorhold.aio.AsyncClient:
        client = await tensorhold.aio.connect(server.address)
        await client.create_model(name, {"w": values})
        return client

    async def push() -> None:
        await asyncio.wait_for(client.push(name, {"w": 2 * values}), 20)
        assert (await client.pull(name))["w"][0] == 2
        await client.close()

    client = asyncio.run(begin())
    asyncio.run(push())


def test_a_large_request_does_not_wait_for_the_end_of_its_call(server, name):
    tensors = {f"layers.{i}.attention.weight": [8] for i in range(4000)}  # 200 KB
    with tensorhold.connect(server.address, deadline=4) as client:
        assert len(client.create_model(name, tensors)) == 4000


def test_a_leader_that_is_too_slow_for_an_attempt_gets_more_time(client, name, monkeypatch):
    transport = client.core.cluster.transport
    unary = transport.unary

    async def slow(address, method, request, answer, seconds):
        if method == "Catalog/CreateModel" and seconds < 6:
            raise error("DEADLINE_EXCEEDED", "it takes 6 s")
        return await unary(address, method, request, answer, seconds)

    monkeypatch.setattr(transport, "unary", slow)
    assert client.create_model(name, {"w": (1,)}).name == name


def test_rows_that_are_all_missing_travel_through_grpcio(server, name):
    with tensorhold.connect(server.address) as client:
        client.core.cluster.through_grpcio = True  # as with TLS
        table = client.create_model(name, {"rows": tensorhold.TableSpec(2)}).table("rows")
        assert client.pull_written_rows(table, [1, 2])[1].tolist() == [False, False]


def test_green_sockets_are_refused_at_once(server, monkeypatch):
    monkeypatch.setattr(socket.socket, "__module__", "gevent._socket3")
    with pytest.raises(tensorhold.TensorholdError, match="gevent has replaced"):
        tensorhold.connect(server.address)
