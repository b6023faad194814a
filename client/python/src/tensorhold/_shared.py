"""Memory shared with a server on this host: a payload in it does not pass through a socket.

The client creates a file in /dev/shm, which the server maps and unlinks, and divides it into slots.
A request names the slot of its payload, or of its answer's. A slot is free again when the request
was answered. One whose request was not is lost, since the server may still read or write there:
after a quarter of the memory is lost, other memory is shared.
"""

from __future__ import annotations

import contextlib
import errno
import mmap
import os
import secrets
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Sized
from pathlib import Path

import numpy as np

from tensorhold._http2 import Connection
from tensorhold._local import next_answer
from tensorhold._threads import IoThread
from tensorhold._token import Token
from tensorhold.errors import TensorholdError
from tensorhold.v1 import cluster_pb2, data_pb2

FOLDER = Path("/dev/shm")
CHUNK_BYTES = 256 << 10
"""The unit of allocation."""
CHUNKS = 64
LEAST_BYTES = 16 << 10
"""A smaller payload is as fast over the socket."""
MOST_LOST = CHUNKS // 4
SPACE_BYTES = 8 * CHUNKS * CHUNK_BYTES
"""What has to be free: PyTorch's DataLoader ends with a bus error where it finds too little."""
PAUSE_SECONDS = 1.0
"""Between two attempts to share memory."""
SLOT_SECONDS = 0.25
"""How long a push waits for the answer that frees a slot. That costs less than the socket."""


class _Memory:
    """A memory that the server knows by a number."""

    _of_process: weakref.WeakSet[_Memory] = weakref.WeakSet()

    def __init__(self, mapped: mmap.mmap, number: int, connection: Connection) -> None:
        self.mapped, self.number, self.connection = mapped, number, connection
        self.taken = self.lost = 0
        """Chunks, a bit each."""
        self._of_process.add(self)

    @classmethod
    def leave_to_parent(cls) -> None:
        """Unmaps a forked child's copies."""
        for memory in list(cls._of_process):
            with contextlib.suppress(BufferError):  # a thread of the parent was using it
                memory.mapped.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_Memory.leave_to_parent)


class Slot:
    """A part of a shared memory, for one request."""

    def __init__(self, slots: SharedSlots, memory: _Memory, first: int, chunks: int) -> None:
        self._slots, self._memory = slots, memory
        self._offset = self._at = first * CHUNK_BYTES
        """Where it begins, and its next byte to be read or written."""
        self._chunks = chunks

    def room(self, nbytes: int) -> data_pb2.Room:
        """Its name in a request."""
        return data_pb2.Room(memory=self._memory.number, offset=self._offset, bytes=nbytes)

    def _next(self, nbytes: int) -> np.ndarray[tuple[int], np.dtype[np.uint8]]:
        self._at += nbytes
        return np.frombuffer(self._memory.mapped, np.uint8, nbytes, self._at - nbytes)

    # numpy copies without the interpreter's lock.

    def write(self, pieces: Iterable[memoryview]) -> None:
        """Copies pieces into it, one after another."""
        for piece in pieces:
            np.copyto(self._next(piece.nbytes), np.frombuffer(piece, np.uint8))
        self._at = self._offset  # an answer may replace them

    def read(self, target: memoryview) -> None:
        """Fills a view with the next bytes."""
        np.copyto(np.frombuffer(target, np.uint8), self._next(target.nbytes))

    def end(self, *, lost: bool = False) -> None:
        """Gives it back, once.

        Args:
            lost: there was no answer, so the server may still access it.
        """
        if self._chunks:
            chunks, self._chunks = self._chunks, 0
            self._slots.end(self._memory, chunks, lost=lost)


class SharedSlots:
    """Slots of the memory that is shared with one server. Thread-safe.

    Memory is shared when a slot is first asked for, and as long as a call lasts that a thread of
    its own waits for. Until then, and where the system has no such memory, there are none.

    Args:
        connect: opens a connection to the server's Unix domain socket.
    """

    def __init__(self, connect: Callable[[], Connection], token: Token) -> None:
        self._connect, self._token = connect, token
        self._lock = threading.Lock()
        self._freed = threading.Condition(self._lock)
        self._memory: _Memory | None = None
        self._begun = -PAUSE_SECONDS
        self._refused = False

    def ready(self) -> bool:
        """Whether memory is shared now; if not, sharing is started."""
        with self._lock:
            now = time.monotonic()
            if self._memory is None and not self._refused and now - self._begun >= PAUSE_SECONDS:
                self._begun = now
                work = IoThread(
                    target=_share,
                    args=(weakref.ref(self), self._connect, self._token),
                    name="tensorhold-shared-memory",
                    daemon=True,
                )
                with contextlib.suppress(RuntimeError):  # the interpreter exits
                    work.start()
            return self._memory is not None

    def take(
        self, nbytes: int, *, another: bool | Sized = False, patience: float = 0
    ) -> Slot | None:
        """Allocates a slot; None if none is free.

        Args:
            another: whether the caller has one already, or those that it has, which may end while
                it waits: half of the memory is for callers without.
            patience: seconds to wait for one.
        """
        if nbytes < LEAST_BYTES or not self.ready():
            return None
        ends = time.monotonic() + patience
        with self._lock:
            while (slot := self._take(-(-nbytes // CHUNK_BYTES), bool(another))) is None:
                left = ends - time.monotonic()
                if left <= 0 or self._memory is None:
                    break
                self._freed.wait(left)
            return slot

    def _take(self, chunks: int, another: bool) -> Slot | None:
        memory, wanted = self._memory, (1 << chunks) - 1
        if memory is None or (another and memory.taken.bit_count() + chunks > CHUNKS // 2):
            return None
        for first in range(CHUNKS - chunks + 1):  # from the front, which caches have
            if not memory.taken & wanted << first:
                memory.taken |= wanted << first
                return Slot(self, memory, first, wanted << first)
        return None

    def end(self, memory: _Memory, chunks: int, *, lost: bool) -> None:
        """Takes back the chunks of a slot."""
        with self._lock:
            if lost:
                memory.lost |= chunks
            else:
                memory.taken &= ~chunks
                self._freed.notify_all()
            most_lost = memory.lost.bit_count() >= MOST_LOST
            if most_lost and self._memory is memory:
                self._memory = None
        if most_lost:
            memory.connection.close()

    def use(self, memory: _Memory) -> None:
        """Allocates slots in a new memory."""
        with self._lock:
            if not self._refused:
                self._memory = memory
                return
        memory.connection.close()

    def ended(self, connection: Connection | None, *, for_good: bool) -> None:
        """Allocates no slots any more in the memory that was shared by a call."""
        with self._lock:
            self._refused |= for_good
            if self._memory is not None and self._memory.connection is connection:
                self._memory = None

    def close(self) -> None:
        """Shares no memory any more."""
        with self._lock:
            self._refused = True
            memory, self._memory = self._memory, None
        if memory is not None:
            memory.connection.close()


class HeldSlots:
    """The slots of one call's pushes that are not answered, by their numbers.

    Args:
        slots: None: the server is on another host.
    """

    def __init__(self, slots: SharedSlots | None) -> None:
        self._slots = slots
        self._held: dict[int, Slot] = {}
        self._stalled = False
        """Whether a push has waited in vain since the last answer: a rank may be late."""

    def take(self, seq: int, nbytes: int, *, waits: bool) -> Slot | None:
        """A slot for a push; None: it takes the socket."""
        if self._slots is None:
            return None
        patience = SLOT_SECONDS if waits and self._held and not self._stalled else 0
        slot = self._slots.take(nbytes, another=self._held, patience=patience)
        if slot is not None:
            self._held[seq] = slot
        elif patience:
            self._stalled = True
        return slot

    def slot_of(self, seq: int) -> Slot:
        return self._held[seq]

    def answered(self, seq: int) -> None:
        """Frees the slot of a push, if it has one."""
        if (slot := self._held.pop(seq, None)) is not None:
            self._stalled = False
            slot.end()

    def lose(self) -> None:
        """The call has ended; the server may still use the slots."""
        for slot in self._held.values():
            slot.end(lost=True)


def _share(
    owner: weakref.ref[SharedSlots], connect: Callable[[], Connection], token: Token
) -> None:
    """Shares a new memory until its connection is closed, by the server or by the owner."""
    name = f"tensorhold-{secrets.token_hex(16)}"
    refused = False
    connection: Connection | None = None
    try:
        mapped = _create(FOLDER / name)
        connection = connect()
        request = cluster_pb2.ShareMemoryRequest(name=name, bytes=len(mapped))
        connection.begin("Cluster/ShareMemory", token.header())
        connection.message([request.SerializeToString()])
        answer = cluster_pb2.ShareMemoryResponse.FromString(next_answer(connection))
        memory = _Memory(mapped, answer.memory, connection)
        if (slots := owner()) is not None:
            collected = weakref.ref(slots, lambda _: connection.close())
            slots.use(memory)
            del slots
            connection.next_message()
            del collected
    except TensorholdError as failure:
        refused = not failure.retryable
    except OSError:  # no such memory here, or not so much
        refused = True
    finally:
        (FOLDER / name).unlink(missing_ok=True)
        if connection is not None:
            connection.close()
        if (slots := owner()) is not None:
            slots.ended(connection, for_good=refused)


def has_space() -> bool:
    """Whether the system has such memory, and enough to leave most of it to others."""
    try:
        free = os.statvfs(FOLDER)
    except OSError:
        return False
    return free.f_bavail * free.f_frsize >= SPACE_BYTES


def _create(path: Path) -> mmap.mmap:
    if not has_space():
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    file = os.open(path, os.O_CREAT | os.O_EXCL | os.O_RDWR, 0o600)
    try:
        # What is only mapped may turn out not to be there.
        os.posix_fallocate(file, 0, CHUNKS * CHUNK_BYTES)
        return mmap.mmap(file, CHUNKS * CHUNK_BYTES)
    finally:
        os.close(file)
