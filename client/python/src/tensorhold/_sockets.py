"""Sockets to servers: connecting them, sending without copies, receiving into given memory."""

from __future__ import annotations

import os
import socket
import weakref
from collections.abc import Sequence
from typing import Any

from tensorhold.errors import TensorholdError, error

Piece = Any
"""Anything with a buffer: bytes, memoryview, a contiguous array."""

CONNECT_SECONDS = 5.0
SMALL = 4096

_TCP_OPTIONS = {
    # Keepalive notices a dead host on idle connections, the user timeout while data is sent.
    "TCP_KEEPIDLE": 20,
    "TCP_KEEPINTVL": 10,
    "TCP_KEEPCNT": 1,
    "TCP_USER_TIMEOUT": 30_000,
}

_of_process: weakref.WeakSet[socket.socket] = weakref.WeakSet()
"""Sockets of all connections, for a fork to close its copies."""

HTTP_1 = "it answers in HTTP/1"
"""Why a connection to the port of a console, or of another web server, is lost."""


def lost(why: object) -> TensorholdError:
    """The error of a connection that can't be used any more."""
    return error("UNAVAILABLE", f"the connection was lost: {why}")


def require_real_sockets() -> None:
    """Refuses green ones: they wait in a read that is to return at once, beyond any deadline."""
    library = socket.socket.__module__.partition(".")[0]
    if library in ("gevent", "eventlet"):
        raise error(
            "FAILED_PRECONDITION",
            f"{library} has replaced Python's sockets, and the client needs real ones and threads: "
            f"use it in a process that is not monkey-patched, such as gunicorn's gthread worker",
        )


def connect(address: str, path: str | None = None) -> socket.socket:
    """Connects to a server.

    Args:
        address: `host:port`.
        path: of the server's Unix domain socket, to be used instead.

    Raises:
        UnavailableError: nothing listens there.
    """
    try:
        made = _over_tcp(address) if path is None else _over_path(path)
    except (OSError, UnicodeError) as failure:  # the latter for a name that is too long
        raise error("UNAVAILABLE", f"{path or address}: {failure}") from None
    _of_process.add(made)
    return made


def _over_tcp(address: str) -> socket.socket:
    host, _, port = address.rpartition(":")
    made = socket.create_connection((host.strip("[]"), int(port)), CONNECT_SECONDS)
    made.settimeout(None)
    made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    made.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in _TCP_OPTIONS.items():
        if hasattr(socket, option):
            made.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
    return made


def _over_path(path: str) -> socket.socket:
    made = socket.socket(socket.AF_UNIX)
    try:
        made.settimeout(CONNECT_SECONDS)
        made.connect(path)
        made.settimeout(None)
    except OSError:
        made.close()
        raise
    return made


def _leave_to_parent() -> None:
    """Closes a forked child's copies of all sockets; the connections stay the parent's."""
    for one in list(_of_process):
        one.close()  # without a shutdown, which would end the parent's


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_leave_to_parent)


def send(to: socket.socket, pieces: Sequence[Piece]) -> None:
    """Sends pieces one after another, without copying them."""
    views = [memoryview(piece).cast("B") for piece in pieces if memoryview(piece).nbytes]
    try:
        while views:
            sent = to.sendmsg(views[:512])
            while views and sent >= views[0].nbytes:
                sent -= views.pop(0).nbytes
            if sent:
                views[0] = views[0][sent:]
    except OSError as failure:
        raise lost(failure) from None


class SocketReader:
    """Reads from a socket: small pieces through a buffer, others straight into their memory."""

    def __init__(self, of: socket.socket) -> None:
        self._socket = of
        self._buffer = bytearray(SMALL)
        self._at = self._end = 0

    @property
    def empty(self) -> bool:
        """Whether the buffer has no bytes."""
        return self._at == self._end

    def fill(self, view: memoryview) -> None:
        """Fills a view with the next bytes of the socket."""
        try:
            while view.nbytes:
                if self._at < self._end:
                    here = min(view.nbytes, self._end - self._at)
                    view[:here] = memoryview(self._buffer)[self._at : self._at + here]
                    self._at += here
                    view = view[here:]
                elif view.nbytes >= SMALL:
                    got = self._socket.recv_into(view, view.nbytes, socket.MSG_WAITALL)
                    if got == 0:
                        raise lost("the server closed it")
                    view = view[got:]
                else:
                    self._at, self._end = 0, self._socket.recv_into(self._buffer)
                    if self._end == 0:
                        raise lost("the server closed it")
        except OSError as failure:
            raise lost(failure) from None

    def read(self, size: int) -> bytes:
        """The next bytes of the socket."""
        if self._at + size <= self._end:
            self._at += size
            return bytes(self._buffer[self._at - size : self._at])
        data = bytearray(size)
        self.fill(memoryview(data))
        return bytes(data)
