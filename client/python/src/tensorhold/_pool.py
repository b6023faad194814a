"""Connections that are used again, call after call."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from pathlib import Path
from typing import TypeVar

from tensorhold._http2 import Connection
from tensorhold._socket_paths import is_trusted
from tensorhold._token import Token
from tensorhold.errors import TensorholdError, error

IDLE_CONNECTIONS = 16
"""Connections to one server that wait for their next call."""

C = TypeVar("C", bound=Connection)


class Pool:
    """Connections that wait for their next call, by server."""

    def __init__(self, token: Token | None = None, local: Mapping[str, str] = {}) -> None:
        self.token = token or Token("")
        self._idle: dict[str, list[Connection]] = {}
        self.local = dict(local)
        """Paths of the Unix domain sockets of servers on this host, by their addresses."""
        self._lock = threading.Lock()
        self._closed = False

    def take(self, address: str) -> tuple[Connection, bool]:
        """A connection, and whether it was used before."""
        with self._lock:
            idle = self._idle.get(address, [])
            while idle:
                connection = idle.pop()
                if connection.quiet:
                    return connection, True
                connection.close()
        return self.connect(address), False

    def connect(self, address: str) -> Connection:
        """A new connection, over a Unix domain socket if the server has one on this host."""
        return self.open(Connection, address)

    def open(self, kind: type[C], address: str) -> C:
        """The same of another kind."""
        path = self.local.get(address)
        if path is not None:
            try:
                return self.open_local(kind, address, path)
            except TensorholdError:
                self.local.pop(address, None)
        return kind(address)

    def open_local(self, kind: type[C], address: str, path: str) -> C:
        """A connection to a socket, which may have been replaced since the last one."""
        if not self.trusts(address, path):
            raise error("UNAVAILABLE", f"another user may be listening at {path}")
        return kind(address, path)

    def trusts(self, address: str, path: str) -> bool:
        """Whether the token, if there is one, may be shown at the socket of a server."""
        return not self.token.header() or is_trusted(Path(path), address)

    def use_path(self, address: str, path: str) -> None:
        """Has new connections to a server use its Unix domain socket."""
        with self._lock:
            self.local[address] = path
            idle = self._idle.pop(address, [])
        for connection in idle:
            connection.close()

    def give(self, connection: Connection) -> None:
        with self._lock:
            idle = self._idle.setdefault(connection.address, [])
            if connection.reusable and not self._closed and len(idle) < IDLE_CONNECTIONS:
                idle.append(connection)
                return
        connection.close()

    def close(self) -> None:
        with self._lock:
            self._closed = True
            idle = [one for some in self._idle.values() for one in some]
            self._idle.clear()
        for connection in idle:
            connection.close()
