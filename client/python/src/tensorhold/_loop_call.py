"""Streams of many small messages, which the event loop sends and receives itself.

A step over tables has a stream to each shard. Waking two threads of each, which then take turns in
the interpreter, costs more than copying their messages.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import socket
import struct
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Generic, TypeVar

from tensorhold._calls import Receive, Request, as_error, cancelled, parse_message, start_thread
from tensorhold._http2 import DATA, Connection, message_size
from tensorhold._pool import Pool
from tensorhold._sockets import Piece, SocketReader, lost
from tensorhold.errors import TensorholdError

COPIED_BYTES = 256 << 10
"""Larger messages are better left to threads, which don't copy them."""

READ_BYTES = 120 << 10
"""Of one read; the C library would map fresh memory for more."""

H = TypeVar("H")


class _IncompleteError(Exception):
    """The rest of a frame has not arrived."""


class _Arrived(SocketReader):
    """The bytes that a socket has given so far. Reading more than these does not wait."""

    data, at = b"", 0

    def receive(self) -> None:
        try:
            more = self._socket.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError as failure:
            raise lost(failure) from None
        if not more:
            raise lost("the server closed it")
        self.data, self.at = self.data[self.at :] + more, 0

    def read(self, size: int) -> bytes:
        if self.at + size > len(self.data):
            raise _IncompleteError
        self.at += size
        return self.data[self.at - size : self.at]


class PolledConnection(Connection):
    """A connection for one call that never waits: its owner says when the socket is ready."""

    def __init__(self, address: str, path: str | None = None) -> None:
        self.frames = bytearray()
        """What the socket has not taken yet."""
        self.unframed = bytearray()
        """Messages that wait for the server's windows."""
        self._incoming = bytearray()
        """Received messages; the last may be incomplete."""
        super().__init__(address, path)
        self._reader = self._arrived = _Arrived(self.socket)
        self.socket.setblocking(False)

    def _send(self, *pieces: Piece) -> None:
        self.frames += b"".join(pieces)

    def queue(self, messages: Sequence[Sequence[Piece]]) -> None:
        """Copies messages for `flush`."""
        for pieces in messages:
            message = b"".join(pieces)
            self.unframed += struct.pack(">BI", 0, len(message))
            self.unframed += message

    def flush(self) -> bool:
        """Sends what the windows and the socket take; returns whether that was all."""
        while self.unframed and (window := min(self._connection_window, self._stream_window)) > 0:
            size = min(len(self.unframed), window, self._frame_bytes)
            self._connection_window -= size
            self._stream_window -= size
            self.frames += struct.pack(">IBI", size << 8 | DATA, 0, self._stream)
            self.frames += memoryview(self.unframed)[:size]
            del self.unframed[:size]
        if self.frames:
            try:
                del self.frames[: self.socket.send(self.frames)]
            except BlockingIOError:
                pass
            except OSError:  # `poll` reads what the server has sent, which may tell why, to its end
                self.frames.clear()
                with contextlib.suppress(OSError):
                    self.socket.shutdown(socket.SHUT_RDWR)
                return False
        return not (self.frames or self.unframed)

    def poll(self, take: Callable[[bytes], None]) -> bool:
        """Reads once, and hands over the messages that are complete; False if the call has ended.

        Raises:
            TensorholdError: the call has failed.
        """
        arrived = self._arrived
        arrived.receive()
        while arrived.at < len(arrived.data):
            if self._left:
                size = min(self._left, len(arrived.data) - arrived.at)
                self._incoming += arrived.read(size)
                self._left -= size
                self._hand_over(take)
                continue
            before = arrived.at, self._padding
            try:
                trailers = self._read_frame()
            except _IncompleteError:
                arrived.at, self._padding = before
                break
            if trailers is not None:
                if self._incoming:
                    raise lost("a message was cut off")
                self._finish(dict(trailers))
                return False
        self._replenish()
        return True

    def _hand_over(self, take: Callable[[bytes], None]) -> None:
        incoming = self._incoming
        while len(incoming) >= 5 and len(incoming) >= (end := 5 + message_size(incoming)):
            message = bytes(memoryview(incoming)[5:end])
            del incoming[:end]
            take(message)


class LoopCall(Generic[H]):
    """A stream with the methods of `SocketCall`, and no threads but one that connects it.

    The loop must not be kept from running for long: servers end connections that are silent.
    """

    def __init__(
        self,
        pool: Pool,
        address: str,
        method: str,
        header_type: Callable[[], H],
        receive: Receive | None = None,
    ) -> None:
        self._header_type, self._receive = header_type, receive
        self._loop = asyncio.get_running_loop()
        self._requests: collections.deque[Request] = collections.deque()
        self._answers: collections.deque[H] = collections.deque()
        self._arrived = asyncio.Event()
        self._connection: PolledConnection | None = None
        self._blocked = False
        """Whether the loop watches for the socket to take more."""
        self._over = False
        self._failure: TensorholdError | None = None
        start_thread(lambda: self._connect(pool, address, method), f"{method}-connect")

    def _connect(self, pool: Pool, address: str, method: str) -> None:
        connection: PolledConnection | None = None
        try:
            connection = pool.open(PolledConnection, address)
            connection.begin(method, pool.token.header())
            self._loop.call_soon_threadsafe(self._begin, connection)
        except Exception as failure:
            if connection is not None:
                connection.close()
            with contextlib.suppress(RuntimeError):  # the loop has been closed
                self._loop.call_soon_threadsafe(self._end, as_error(failure))

    def _begin(self, connection: PolledConnection) -> None:
        if self._over:
            connection.close()
            return
        self._connection = connection
        self._loop.add_reader(connection.socket.fileno(), self._read, connection)
        self._flush(connection)

    async def write(self, request: Request) -> None:
        """Takes a request to be sent, in order. It must not wait when it is encoded."""
        if not self._over:
            self._requests.append(request)
            if self._connection is not None:
                self._flush(self._connection)

    def _flush(self, connection: PolledConnection) -> None:
        try:
            while connection.flush() and self._requests:
                self._requests.popleft()(connection.queue)
        except Exception as failure:
            self._end(as_error(failure))
            return
        blocked = bool(connection.frames)
        if blocked and not self._blocked:
            self._loop.add_writer(connection.socket.fileno(), self._flush, connection)
        elif self._blocked and not blocked:
            self._loop.remove_writer(connection.socket.fileno())
        self._blocked = blocked

    def _read(self, connection: PolledConnection) -> None:
        try:
            if not connection.poll(self._take):
                self._end(None)
            elif connection.frames or connection.unframed:
                self._flush(connection)
        except Exception as failure:  # also of `receive`
            self._end(as_error(failure))

    def _take(self, message: bytes) -> None:
        self._answers.append(parse_message(message, self._header_type(), self._receive))
        self._arrived.set()

    def _end(self, failure: TensorholdError | None) -> None:
        if self._over:
            return
        self._over, self._failure = True, failure
        self._requests.clear()
        connection, self._connection = self._connection, None
        # A forked child has closed its copy, and shares the loop's selector with its parent.
        if connection is not None and (descriptor := connection.socket.fileno()) >= 0:
            self._loop.remove_reader(descriptor)
            self._loop.remove_writer(descriptor)
            connection.close()
        self._arrived.set()

    async def headers(self) -> AsyncIterator[H]:
        """Headers of the answers, whose payloads were received; raises how the call failed."""
        while self._answers or not self._over:
            if self._answers:
                yield self._answers.popleft()
            else:
                self._arrived.clear()
                await self._arrived.wait()
        if self._failure is not None:
            raise self._failure

    def cancel(self) -> None:
        """Ends the call; `headers` raises UNAVAILABLE."""
        self._end(cancelled())

    async def ended(self) -> None:
        """Returns at once: payloads are copied in the event loop."""
