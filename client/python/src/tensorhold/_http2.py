"""The subset of HTTP/2 that a gRPC call needs, over a socket of its own, without copies.

A connection carries one call at a time, so that TCP does the flow control of what is received; a
call that ended well leaves its connection to the next. What is received goes straight from the
kernel to the memory it belongs to, and payloads are sent without a copy.

RFC 9113 (HTTP/2), RFC 7541 (HPACK, by the hpack package), and gRPC's PROTOCOL-HTTP2.md.
"""

from __future__ import annotations

import base64
import binascii
import collections
import contextlib
import socket
import struct
import threading
from collections.abc import Iterable, Sequence
from urllib.parse import unquote

import hpack

from tensorhold._sockets import HTTP_1, Piece, SocketReader, connect, lost, send
from tensorhold.errors import TensorholdError, error, of_trailers

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = (
    0, 1, 3, 4, 6, 7, 8, 9,
)  # fmt: skip
END_STREAM = ACK = 1
END_HEADERS = 4
PADDED = 8
PRIORITY = 32

_SIZES = {RST_STREAM: 4, PING: 8, WINDOW_UPDATE: 4}
"""Bytes of frames that have no other size."""

WINDOW = 2**31 - 1
REPLENISH = 1 << 29
FRAME_BYTES = 4 << 20
MESSAGE_BYTES = 8 << 20
HEADER_BLOCK_BYTES = 64 << 10

_ALLOWED = {4: (0, WINDOW), 5: (16384, 2**24 - 1)}
"""Least and most of a setting: the initial window, and the size of frames."""

_SETTINGS = struct.pack(">HIHIHI", 2, 0, 4, WINDOW, 5, FRAME_BYTES)  # no push, window, frame size


def _broken(what: str, value: object, allowed: object) -> TensorholdError:
    return lost(f"the server does not keep to HTTP/2: {what}: value={value} allowed={allowed}")


class Connection:
    """A connection to one server, for one call at a time.

    Args:
        address: `host:port`.
        path: of the server's Unix domain socket, to be used instead.
    """

    def __init__(self, address: str, path: str | None = None) -> None:
        self.address = address
        self.socket = connect(address, path)
        self._reader = SocketReader(self.socket)
        self._encoder, self._decoder = hpack.Encoder(), hpack.Decoder()
        self._sending = threading.Lock()
        self._windows = threading.Condition()
        self._connection_window = self._initial_window = 65535
        self._stream_window = 0
        self._frame_bytes = 16384
        self._left = self._padding = 0  # bytes of the DATA frame that is being read
        self._received = self._of_call = 0  # bytes that the peer's windows lack
        self._ended = self._half_closed = True
        self._stream = -1
        self.closed = False
        self._send(
            PREFACE
            + _frame(SETTINGS, 0, 0, _SETTINGS)
            + _frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", WINDOW - 65535))
        )

    def begin(self, method: str, metadata: Sequence[tuple[str, str]] = ()) -> None:
        """Opens a stream for a call."""
        self._stream += 2
        self._ended = self._half_closed = False
        self._left = self._of_call = 0
        with self._windows:
            self._stream_window = self._initial_window
        fields = [
            (":method", "POST"), (":scheme", "http"), (":path", f"/tensorhold.v1.{method}"),
            (":authority", self.address), ("te", "trailers"), ("content-type", "application/grpc"),
            ("user-agent", "tensorhold-python"), *metadata,
        ]  # fmt: skip
        self._send(_frame(HEADERS, END_HEADERS, self._stream, self._encoder.encode(fields)))

    # Sending

    def takes(self, request: bytes) -> bool:
        """Whether a request can be sent at once, though nobody reads what the peer sends."""
        with self._windows:
            return len(request) + 5 <= min(self._connection_window, self._stream_window)

    def _send(self, *pieces: Piece) -> None:
        with self._sending:
            send(self.socket, pieces)

    def message(self, pieces: Sequence[Piece]) -> None:
        """Sends a message."""
        self.messages([pieces])

    def messages(self, messages: Iterable[Sequence[Piece]]) -> None:
        """Sends messages, in frames as large as the server takes; waits for its windows."""
        views: collections.deque[memoryview] = collections.deque()
        left = 0
        for pieces in messages:
            own = [memoryview(piece).cast("B") for piece in pieces if memoryview(piece).nbytes]
            size = sum(view.nbytes for view in own)
            views += memoryview(struct.pack(">BI", 0, size)), *own
            left += 5 + size
        while left:
            with self._windows:
                while self._connection_window <= 0 or self._stream_window <= 0:
                    if self.closed or self._ended:
                        raise lost("the call has ended")
                    self._windows.wait()
                size = min(left, self._connection_window, self._stream_window)
                self._connection_window -= size
                self._stream_window -= size
            left -= size
            out: list[Piece] = []
            while size:
                frame = min(size, self._frame_bytes)
                size -= frame
                out.append(struct.pack(">IBI", frame << 8 | DATA, 0, self._stream))
                while frame:
                    take = views[0][:frame]
                    out.append(take)
                    frame -= take.nbytes
                    if take.nbytes == views[0].nbytes:
                        views.popleft()
                    else:
                        views[0] = views[0][take.nbytes :]
            self._send(*out)

    def half_close(self) -> None:
        """Ends the stream of requests."""
        if not self._ended:
            self._send(_frame(DATA, END_STREAM, self._stream, b""))
            self._half_closed = True

    # Receiving

    def _next_frame(self) -> list[tuple[str, str]] | None:
        """Reads to the next bytes of DATA; gives the trailers if the stream ends instead."""
        while not self._left:
            if (trailers := self._read_frame()) is not None:
                return trailers
        return None

    def _read_frame(self) -> list[tuple[str, str]] | None:
        """Reads a frame, or only the head of one with DATA; gives the trailers if it has them.

        Nothing but `_padding` changes before its last read, so that it can be tried again.
        """
        if self._padding:
            self._reader.read(self._padding)
            self._padding = 0
        head = self._reader.read(9)
        if head[:7] == b"HTTP/1.":
            raise lost(HTTP_1)
        first, flags, stream = struct.unpack(">IBI", head)
        size, kind, stream = first >> 8, first & 0xFF, stream & WINDOW
        if kind == DATA and stream == self._stream:
            if size > FRAME_BYTES:
                raise _broken("bytes of a frame", size, f"0..{FRAME_BYTES}")
            if flags & PADDED:
                self._padding = self._reader.read(1)[0] if size else 0
                if self._padding >= size:
                    raise _broken("bytes of padding", self._padding, f"less than {size}")
            self._received += size
            self._of_call += size
            self._left = size - 1 - self._padding if flags & PADDED else size
            if flags & END_STREAM:
                raise lost("a call ended without a status")
            return None
        if size > max(HEADER_BLOCK_BYTES, 16384):
            raise lost(f"a frame of {size} bytes")
        payload = self._reader.read(size)
        if size != _SIZES.get(kind, size):
            raise _broken(f"bytes of a frame of type {kind}", size, _SIZES[kind])
        if kind == HEADERS:
            fields = self._fields(payload, flags, stream)
            if stream == self._stream and flags & END_STREAM:
                return fields
        elif kind == RST_STREAM and stream == self._stream:
            raise lost(f"the server reset the call: {int.from_bytes(payload, 'big')}")
        elif kind == GOAWAY:
            raise lost("the server goes down")
        elif kind == SETTINGS and not flags & ACK:
            self._settings(payload)
        elif kind == PING and not flags & ACK:
            self._send(_frame(PING, ACK, 0, payload))
        elif kind == WINDOW_UPDATE:
            more = int.from_bytes(payload, "big") & WINDOW
            if more == 0:
                raise _broken("a window's increment", 0, f"1..{WINDOW}")
            with self._windows:
                if stream == 0:
                    self._connection_window += more
                elif stream == self._stream:
                    self._stream_window += more
                self._check_windows()
                self._windows.notify_all()
        return None

    def _check_windows(self) -> None:
        window = max(self._connection_window, self._stream_window)
        if window > WINDOW:
            raise _broken("a window", window, f"at most {WINDOW}")

    def _fields(self, payload: bytes, flags: int, stream: int) -> list[tuple[str, str]]:
        padding = payload[:1] if flags & PADDED else b"\0"
        start = bool(flags & PADDED) + 5 * bool(flags & PRIORITY)
        if not padding or start + padding[0] > len(payload):
            raise _broken("bytes of padded headers", len(payload), "what they are padded with")
        payload = payload[start : len(payload) - padding[0]]
        while not flags & END_HEADERS:
            head = self._reader.read(9)
            size, flags = int.from_bytes(head[:3], "big"), head[4]
            same = head[3] == CONTINUATION and int.from_bytes(head[5:], "big") & WINDOW == stream
            if not same or size == 0 or len(payload) + size > HEADER_BLOCK_BYTES:
                raise lost("headers that do not end")
            payload += self._reader.read(size)
        try:
            return [(str(key), str(value)) for key, value in self._decoder.decode(payload)]
        except hpack.HPACKError as failure:
            raise lost(f"headers that can't be read: {failure}") from None

    def _settings(self, payload: bytes) -> None:
        if len(payload) % 6:
            raise _broken("bytes of settings", len(payload), "a multiple of 6")
        settings = list(struct.iter_unpack(">HI", payload))
        for key, value in settings:
            least, most = _ALLOWED.get(key, (0, value))
            if not least <= value <= most:
                raise _broken(f"setting {key}", value, f"{least}..{most}")
        # First the acknowledgement: until it is read, the old frame size is the largest allowed.
        self._send(_frame(SETTINGS, ACK, 0, b""))
        with self._windows:
            for key, value in settings:
                if key == 1:  # the table that the server decodes our headers with
                    self._encoder.header_table_size = min(value, 4096)
                elif key == 4:
                    self._stream_window += value - self._initial_window
                    self._initial_window = value
                elif key == 5:
                    self._frame_bytes = value
            self._check_windows()
            self._windows.notify_all()

    def fill(self, view: memoryview) -> None:
        """Fills a view with the next bytes of the call's messages."""
        while view.nbytes:
            if self._left == 0 and self._next_frame() is not None:
                raise lost("a message was cut off")
            here = min(view.nbytes, self._left)
            self._reader.fill(view[:here])
            self._left -= here
            view = view[here:]

    def next_message(self) -> int | None:
        """Length of the next message; None: the call has ended well.

        Raises:
            TensorholdError: the call has failed.
        """
        if self._left == 0:
            trailers = self._next_frame()
            if trailers is not None:
                self._ended = True
                with self._windows:
                    self._windows.notify_all()
                self._finish(dict(trailers))
                return None
        self._replenish()
        head = bytearray(5)
        self.fill(memoryview(head))
        return message_size(head)

    def _replenish(self) -> None:
        if self._received > REPLENISH:
            # The stream's window lacks only what came on it, the connection's that of calls before.
            for stream, more in ((0, self._received), (self._stream, self._of_call)):
                if more:
                    self._send(_frame(WINDOW_UPDATE, 0, stream, struct.pack(">I", more)))
            self._received = self._of_call = 0

    @staticmethod
    def _finish(trailers: dict[str, str]) -> None:
        code = trailers.get("grpc-status", "")
        if not code.isascii() or not code.isdigit() or len(code) > 2:
            raise lost(f"no gRPC status, HTTP status {trailers.get(':status')}")
        status = int(code)
        if status:
            encoded = trailers.get("grpc-status-details-bin", "")
            try:
                details = base64.b64decode(encoded + "=" * (-len(encoded) % 4))
            except binascii.Error:
                details = b""
            raise of_trailers(status, unquote(trailers.get("grpc-message", "")), details)

    @property
    def reusable(self) -> bool:
        """Whether its call has ended on both sides."""
        return self._ended and self._half_closed and not self.closed

    @property
    def quiet(self) -> bool:
        """Whether the server has neither closed it nor sent anything since its last call."""
        try:
            self.socket.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except BlockingIOError:
            return self._reader.empty
        except OSError:
            pass
        return False

    def close(self) -> None:
        with self._windows:
            self.closed = True
            self._windows.notify_all()
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)
        self.socket.close()


def message_size(head: bytearray) -> int:
    """The length of a message, from the five bytes before it."""
    size: int
    compressed, size = struct.unpack_from(">BI", head)
    if compressed or size > MESSAGE_BYTES:
        raise error("CHECKSUM", f"a message of {size} bytes, {compressed=}")
    return size


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload
