"""Calls whose messages are a header and a payload: over sockets of their own, or through grpcio.

On the wire a message is what proto/ says: field 1 is the header, field 15 the payload. grpcio
copies a payload several times, in a thread that all calls share. A `SocketCall` has the kernel read
it from the caller's memory, and write it there.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import functools
import queue
import threading
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, Generic, Protocol, TypeVar

import google_crc32c
import grpc
import numpy as np
from numpy.typing import NDArray

from tensorhold._http2 import Connection
from tensorhold._pool import Pool
from tensorhold._sockets import Piece
from tensorhold._threads import IoThread
from tensorhold.errors import TensorholdError, error, of_rpc

IN_FLIGHT = 3
"""Requests of a call that has several: the server works on some while the client reads others."""

H = TypeVar("H")
H_co = TypeVar("H_co", covariant=True)

Fill = Callable[[memoryview], None]
"""Fills a view with the next bytes of a message."""

Receive = Callable[[Any, Fill], None]
"""Receives the payload of an answer, given its header. All of the payload has to be taken."""

Send = Callable[[Sequence[Sequence[Piece]]], None]
"""Sends messages, each given in pieces, and has read these when it returns."""

Request = Callable[[Send], None]
"""Encodes messages when it is their turn, in any thread, and sends those that are not withdrawn."""


def crc32c(data: Any, before: int = 0) -> int:
    """CRC-32C of a buffer, or of all that was before it and of it."""
    return int(google_crc32c.extend(before, np.frombuffer(data, np.uint8)))


def fill_block(block: Any, target: memoryview, fill: Fill) -> None:
    """Receives a block, and verifies its checksum."""
    fill(target)
    if block.has_crc and crc32c(target) != block.crc32c:
        what = f"block {block.block} of parameter {block.parameter_id}"
        raise error("CHECKSUM", f"{what} arrived damaged")


def as_error(raised: BaseException) -> TensorholdError:
    """The exception itself if it is a TensorholdError, else an INTERNAL one."""
    if isinstance(raised, TensorholdError):
        return raised
    return error("INTERNAL", f"{type(raised).__name__}: {raised}")


def frame_prefix(header: Any, payload_bytes: int) -> bytes:
    """A message up to its payload."""
    encoded = header.SerializeToString()
    prefix = b"\x0a" + _varint(len(encoded)) + encoded
    return prefix + b"\x7a" + _varint(payload_bytes) if payload_bytes else prefix


def put_keys(message: Any, keys: NDArray[np.int64]) -> None:
    """Adds to the `keys` of a message, without a Python integer for each."""
    tag = _varint(message.KEYS_FIELD_NUMBER << 3 | 2)
    message.MergeFromString(tag + _varint(keys.nbytes) + keys.astype("<i8", copy=False).tobytes())


@functools.lru_cache(4096)
def _varint(value: int) -> bytes:
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def read_message(fill: Fill, size: int, header: H, receive: Receive | None) -> H:
    """Reads a message of `size` bytes into a header and what takes the payload.

    Args:
        receive: None: the message has no payload, and is the header itself.

    Raises:
        DamagedError: CHECKSUM, the message is malformed.
        InvalidError: PAYLOAD_LENGTH, the payload does not match the header.
    """
    left = size

    def take(target: memoryview) -> None:
        nonlocal left
        if target.nbytes > left:
            raise error("PAYLOAD_LENGTH", f"a message is short: value={size}")
        left -= target.nbytes
        fill(target)

    def read(count: int) -> bytes:
        if count > left:
            raise error("CHECKSUM", "a message ends in the middle of a field")
        data = bytearray(count)
        take(memoryview(data))
        return bytes(data)

    def varint() -> int:
        value = 0
        for shift in range(0, 70, 7):
            byte = read(1)[0]
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
        raise error("CHECKSUM", "a message is not protobuf: a varint of more than 10 bytes")

    parsed: Any = header
    if receive is None:
        parsed.ParseFromString(read(left))
        return header
    payload = 0
    while left and not payload:
        tag, length = varint(), varint()
        if tag == 0x0A:
            parsed.ParseFromString(read(length))
        elif tag == 0x7A:
            payload = length
        else:
            raise error("CHECKSUM", f"a message has no such field: tag value={tag}")
    in_room = getattr(header, "in_room", 0)  # the payload is in shared memory
    expected = 0 if in_room else sum(one.payload_bytes for one in getattr(header, "blocks", ()))
    if payload != left or expected > payload:  # checked before memory is allocated for it
        raise error(
            "PAYLOAD_LENGTH", f"a payload has {left} bytes: expected={max(expected, payload)}"
        )
    receive(header, take)
    if left:
        raise error("PAYLOAD_LENGTH", f"a payload has {left} bytes too many")
    return header


def parse_message(message: bytes, header: H, receive: Receive | None) -> H:
    """`read_message` of one that is in memory."""
    if receive is not None:
        return read_message(_from_memory(memoryview(message)), len(message), header, receive)
    parsed: Any = header
    parsed.ParseFromString(message)
    return header


def start_thread(work: Callable[[], None], name: str) -> None:
    """Starts a thread of a call."""
    try:
        IoThread(target=work, name=f"tensorhold-{name}", daemon=True).start()
    except RuntimeError as exiting:  # no thread begins while the interpreter exits
        raise error("CANCELLED", str(exiting)) from None


class Call(Protocol[H_co]):
    """A streaming call; `SocketCall` explains the methods."""

    async def write(self, request: Request) -> None: ...

    def headers(self) -> AsyncIterator[H_co]: ...

    def cancel(self) -> None: ...

    async def ended(self) -> None: ...


class GrpcCall(Generic[H]):
    """A call through grpcio, with the methods of `SocketCall`.

    Answers wait at the server until they are asked for.
    """

    def __init__(
        self,
        channel: grpc.aio.Channel,
        method: str,
        header_type: Callable[[], H],
        receive: Receive | None,
        request: bytes | None,
        metadata: Sequence[tuple[str, str]] = (),
    ) -> None:
        self._header_type, self._receive = header_type, receive
        path = f"/tensorhold.v1.{method}"
        self._call = (
            channel.stream_stream(path)(metadata=metadata)
            if request is None
            else channel.unary_stream(path)(request, metadata=metadata)
        )
        self._cancelled = False
        self._fault: TensorholdError | None = None

    async def write(self, request: Request) -> None:
        encoded: list[bytes] = []
        try:
            request(lambda messages: encoded.extend(map(b"".join, messages)))
        except Exception as failure:
            self._fault = as_error(failure)
            self.cancel()
        # `headers` raises why the call has ended.
        with contextlib.suppress(grpc.RpcError, grpc.aio.UsageError, asyncio.InvalidStateError):
            for message in encoded:
                await self._call.write(message)

    async def headers(self) -> AsyncIterator[H]:
        try:
            async for message in self._call:
                yield parse_message(message, self._header_type(), self._receive)
        except grpc.RpcError as failure:
            raise self._fault or of_rpc(failure) from None
        except asyncio.CancelledError:
            if self._cancelled:  # the call was cancelled, not the reading task
                raise self._fault or cancelled() from None
            raise

    def cancel(self) -> None:
        self._cancelled = True
        self._call.cancel()

    async def ended(self) -> None:
        """Returns at once: payloads are copied in the event loop."""


def _from_memory(left: memoryview) -> Fill:
    def fill(target: memoryview) -> None:
        nonlocal left
        target[:], left = left[: target.nbytes], left[target.nbytes :]

    return fill


class SocketCall(Generic[H]):
    """A call on a connection of its own. One thread receives answers, another sends requests.

    Both access the caller's memory: after `cancel`, `ended` returns when neither does any more.

    Args:
        header_type: of the answers.
        receive: takes their payloads, in the thread that receives; None: they have none.
        request: the only one, whose connection is used again; None: `write` takes any number.
        ahead: answers that are received before they are asked for; None: any number.
        following: gives the next request after each answer, and at the beginning for all but one of
            those in flight; None ends them. Called by the thread that receives.
    """

    def __init__(
        self,
        pool: Pool,
        address: str,
        method: str,
        header_type: Callable[[], H],
        receive: Receive | None = None,
        request: bytes | None = None,
        ahead: int | None = None,
        following: Callable[[], bytes | None] | None = None,
    ) -> None:
        self._following = following
        self._pool, self._address, self._method = pool, address, method
        self._header_type, self._receive, self._request = header_type, receive, request
        self._loop = asyncio.get_running_loop()
        self._requests: queue.SimpleQueue[Request | None] = queue.SimpleQueue()
        self._answers: collections.deque[H | TensorholdError | None] = collections.deque()
        self._arrived = asyncio.Event()
        self._room = None if ahead is None else threading.Semaphore(ahead)
        self._lock = threading.Lock()
        self._connection: Connection | None = None
        self._cancelled = False
        self._threads = 0
        """Number of threads that may use the caller's memory."""
        self._unused = asyncio.Event()
        self._fault: TensorholdError | None = None
        start_thread(self._run, f"{method}-receive")

    async def write(self, request: Request) -> None:
        """Takes a request to be sent, in order."""
        self._requests.put(request)

    async def headers(self) -> AsyncIterator[H]:
        """Headers of the answers, whose payloads were received; raises how the call failed."""
        while True:
            while not self._answers:
                self._arrived.clear()
                await self._arrived.wait()
            one = self._answers.popleft()
            if one is None:
                return
            if isinstance(one, TensorholdError):
                raise one
            yield one
            if self._room is not None:
                self._room.release()

    def cancel(self) -> None:
        """Ends the call; `headers` raises UNAVAILABLE."""
        with self._lock:
            self._cancelled = True
            if self._connection is not None:
                self._connection.close()
            if not self._threads:
                self._unused.set()
        self._requests.put(None)
        if self._room is not None:
            self._room.release()
        self._answers.append(cancelled())
        self._arrived.set()

    async def ended(self) -> None:
        """Returns, after `cancel`, when no thread accesses the caller's memory any more."""
        await self._unused.wait()

    def _tell_loop(self, work: Callable[[], None]) -> None:
        with contextlib.suppress(RuntimeError):  # the loop has been closed
            self._loop.call_soon_threadsafe(work)

    def _answer(self, what: H | TensorholdError | None) -> None:
        self._answers.append(what)
        if len(self._answers) == 1:  # otherwise the loop is already being woken
            self._tell_loop(self._arrived.set)

    def _leave(self) -> None:
        with self._lock:
            self._threads -= 1
            unused = self._cancelled and not self._threads
        if unused:
            self._tell_loop(self._unused.set)

    def _open(self) -> tuple[Connection, bool]:
        """A connection on which the call has begun: a new one where an idle one was cut.

        Returns:
            also whether the request has been sent: a large one needs a thread that reads meanwhile.
        """
        while True:
            connection, used = (
                (self._pool.connect(self._address), False)
                if self._request is None
                else self._pool.take(self._address)
            )
            try:
                connection.begin(self._method, self._pool.token.header())
                sent = self._request is not None and (
                    self._following is not None or connection.takes(self._request)
                )
                if sent:
                    self._send_request(connection)
            except TensorholdError:
                connection.close()
                if not used:
                    raise
            else:
                return connection, sent

    def _send_request(self, connection: Connection) -> None:
        assert self._request is not None
        connection.message([self._request])
        if self._following is None:
            connection.half_close()

    def _run(self) -> None:
        try:
            connection, sent = self._open()
        except TensorholdError as failure:
            self._answer(failure)
            return
        with self._lock:
            if self._cancelled:
                connection.close()
                return
            self._connection, self._threads = connection, 1 if sent else 2
        if not sent:
            start_thread(lambda: self._send(connection), f"{self._method}-send")
        ending: TensorholdError | None = None
        try:
            for _ in range(IN_FLIGHT - 1):
                self._follow(connection)
            while (size := connection.next_message()) is not None:
                header = self._header_type()
                if self._room is not None:
                    self._room.acquire()
                answer = read_message(connection.fill, size, header, self._receive)
                self._follow(connection)
                self._answer(answer)
        except Exception as failure:  # also of `receive`
            ending = as_error(failure)
            if not connection.reusable:  # it is after a refusal
                connection.close()
        self._requests.put(None)
        with self._lock:
            self._connection = None  # `cancel` must not close it in the pool
        self._pool.give(connection)
        self._leave()
        self._answer(self._fault or ending)

    def _follow(self, connection: Connection) -> None:
        """Sends the next request, or ends them."""
        if self._following is not None:
            request = self._following()
            if request is None:
                self._following = None
                connection.half_close()
            else:
                connection.message([request])

    def _send(self, connection: Connection) -> None:
        if self._request is not None:
            with contextlib.suppress(TensorholdError):  # the receiving thread reports it
                self._send_request(connection)
            self._leave()
            return
        try:
            while (request := self._requests.get()) is not None:
                request(connection.messages)
        except TensorholdError:
            pass  # the receiving thread reports how the call ended
        except Exception as failure:
            self._fault = as_error(failure)
        finally:
            connection.close()
            self._leave()


def cancelled() -> TensorholdError:
    """The error of a call after `cancel`."""
    return error("UNAVAILABLE", "the call was cancelled")
