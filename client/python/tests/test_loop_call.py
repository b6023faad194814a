"""Streams that the event loop serves itself, whose bytes come and go in pieces of any size."""

from __future__ import annotations

import asyncio
import random
import select
import socket
import struct
import threading
from collections.abc import Iterator

import hpack
import numpy as np
import pytest

from tensorhold import TableSpec, TensorholdError, _http2
from tensorhold._http2 import CONTINUATION, DATA, HEADERS, PING, SETTINGS, WINDOW_UPDATE, _frame
from tensorhold._loop_call import LoopCall, PolledConnection
from tensorhold._pool import Pool
from tensorhold.v1 import data_pb2


def address_of(listener: socket.socket) -> str:
    return f"127.0.0.1:{listener.getsockname()[1]}"


def pieces(data: bytes, draw: random.Random, most: int) -> Iterator[bytes]:
    while data:
        size = draw.randint(1, most)
        yield data[:size]
        data = data[size:]


def prefixed(messages: list[bytes]) -> bytes:
    return b"".join(struct.pack(">BI", 0, len(one)) + one for one in messages)


def trailers(status: int) -> bytes:
    block = hpack.Encoder().encode([(":status", "200"), ("grpc-status", str(status))])
    return _frame(HEADERS, 1, 1, block[:3]) + _frame(CONTINUATION, 4, 1, block[3:])


def frames_from(peer: socket.socket) -> Iterator[tuple[int, int, bytes]]:
    """Kind, stream and payload of what a client sends."""
    with peer.makefile("rb") as reader:
        reader.read(len(_http2.PREFACE))
        while head := reader.read(9):
            first, _, stream = struct.unpack(">IBI", head)
            yield first & 0xFF, stream, reader.read(first >> 8)


@pytest.mark.parametrize("seed", range(20))
def test_answers_are_whole_however_frames_and_reads_cut_them(seed, monkeypatch):
    monkeypatch.setattr(_http2, "REPLENISH", 0)
    draw = random.Random(seed)
    messages = [draw.randbytes(draw.choice((0, 1, 7, 90))) for _ in range(30)]
    wire, counted, pings = b"", 0, []
    for piece in pieces(prefixed(messages), draw, 60):
        padding = draw.choice((None, 0, 11))
        payload = piece if padding is None else bytes([padding]) + piece + bytes(padding)
        pings.append(draw.randbytes(8))
        wire += _frame(DATA, 0 if padding is None else 8, 1, payload)
        wire += _frame(PING, 0, 0, pings[-1])
        counted += len(payload)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        connection = PolledConnection(address_of(listener))
        peer, _ = listener.accept()
    peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.begin("Rows/PullRows")
    received: list[bytes] = []
    going = []
    with peer:
        for piece in pieces(wire + trailers(0), draw, 1 + seed):
            peer.sendall(piece)
            select.select([connection.socket], [], [], 20)
            going.append(connection.poll(received.append))
        assert connection.flush()
        connection.close()
        sent = list(frames_from(peer))
    assert received == messages
    assert going.index(False) == len(going) - 1
    assert [payload for kind, _, payload in sent if kind == PING] == pings
    renewed = (payload for kind, stream, payload in sent if (kind, stream) == (WINDOW_UPDATE, 1))
    assert sum(int.from_bytes(one, "big") for one in renewed) == counted


async def exchange(address: str, messages: list[bytes]) -> list[int]:
    call = LoopCall(Pool(), address, "Rows/PushRows", data_pb2.PushResponse)
    for one in messages:
        await call.write(lambda send, one=one: send([[one[:3], memoryview(one)[3:]]]))
    return [answer.seq async for answer in call.headers()]


@pytest.mark.parametrize("window", [50_000, 1 << 30], ids=["window-is-full", "socket-is-full"])
def test_requests_go_on_when_the_server_takes_more(window):
    draw = random.Random(0)
    messages = [draw.randbytes(size) for size in (5, 12 << 20, 0, 70_000)]
    expected, received, excess = prefixed(messages), bytearray(), []

    def serve() -> None:
        with listener.accept()[0] as peer:
            peer.sendall(_frame(SETTINGS, 0, 0, b""))
            allowed, more = 65535, struct.pack(">I", window)
            for kind, _, payload in frames_from(peer):
                if kind != DATA:
                    continue
                received.extend(payload)
                excess.append(max(len(received) - allowed, len(payload) - 16384))
                if len(received) == len(expected):
                    answer = prefixed([data_pb2.PushResponse(seq=7).SerializeToString()])
                    peer.sendall(_frame(DATA, 0, 1, answer) + trailers(0))
                elif len(received) == allowed:
                    allowed += window
                    peer.sendall(b"".join(_frame(WINDOW_UPDATE, 0, of, more) for of in (0, 1)))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        assert asyncio.run(asyncio.wait_for(exchange(address_of(listener), messages), 60)) == [7]
    assert received == expected
    assert max(excess) == 0


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (b"", "UNAVAILABLE"),
        (trailers(5), "NOT_FOUND"),
        (_frame(DATA, 0, 1, prefixed([b"\x10\x01"])[:-1]) + trailers(0), "UNAVAILABLE"),
        (_frame(DATA, 0, 1, struct.pack(">BI", 0, 1 << 30)), "CHECKSUM"),
    ],
    ids=["closes", "refuses", "cuts-a-message", "claims-a-gigabyte"],
)
def test_a_stream_ends_while_requests_wait(answer, reason):
    def serve() -> None:
        with listener.accept()[0] as peer:
            peer.sendall(answer)
            peer.shutdown(socket.SHUT_WR)
            list(frames_from(peer))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        with pytest.raises(TensorholdError) as failed:
            asyncio.run(asyncio.wait_for(exchange(address_of(listener), [bytes(1 << 20)]), 60))
    assert failed.value.reason == reason


def test_streams_of_few_rows_take_no_threads(client, name):
    table = client.create_model(name, {"rows": TableSpec(64)}).table("rows")
    keys = np.arange(40_000)
    values = np.random.default_rng(0).random((len(keys), 64), np.float32)
    before = set(threading.enumerate())
    with client.session() as session:
        session.push_rows(table, keys[:100], values[:100]).result()
        session.push_rows(table, keys, values).result()  # large ones on the same streams
        np.testing.assert_array_equal(client.pull_rows(table, keys[::50]), values[::50])
        names = [one.name for one in set(threading.enumerate()) - before]
    assert not [one for one in names if one.endswith(("Rows-send", "Rows-receive"))]
