"""Servers on this host, which are quicker to reach over their Unix domain sockets."""

from __future__ import annotations

import os
import socket
from pathlib import Path

from tensorhold._http2 import Connection
from tensorhold._pool import Pool
from tensorhold.errors import TensorholdError
from tensorhold.v1 import cluster_pb2

HELLO_SECONDS = 1.0


def use_socket(pool: Pool, address: str, answer: cluster_pb2.ClusterMap) -> None:
    """Has a pool use the socket that a server names in its map, if the server runs on this host.

    On another host the path leads nowhere, or to another server with its data at the same place:
    only the server's id tells. Ids are random and never reused. TCP remains if anything fails.
    """
    if address in pool.local or not answer.local_socket or not os.path.exists(answer.local_socket):
        return
    if pool.token.header() and not _is_trusted(Path(answer.local_socket), address):
        return
    try:
        connection = Connection(address, answer.local_socket)
    except TensorholdError:
        return
    try:
        if _answered_by(connection) == answer.answered_by != "":
            pool.use_path(address, answer.local_socket)
    except TensorholdError:
        pass
    finally:
        connection.close()


def _is_trusted(path: Path, address: str) -> bool:
    """Whether each part in a shared folder belongs to this user, root, or the folder's owner.

    If a remote server has its data below a folder such as /tmp, any user of this host can listen
    at that path and claim the server's id. So can the user whose home it is here: another user's
    socket counts only for a server whose address is of this host.
    """
    try:
        if path.stat().st_uid not in (os.geteuid(), 0):
            _require_this_host(address.rpartition(":")[0].strip("[]"))
        real = Path(os.path.realpath(path, strict=True))
        for part in (path, *path.parents, real, *real.parents):
            folder = part.parent.stat()
            trusted = (os.geteuid(), 0, folder.st_uid)
            if folder.st_mode & 0o022 and part.lstat().st_uid not in trusted:
                return False
    except OSError:
        return False
    return True


def _require_this_host(host: str) -> None:
    """Raises OSError unless a socket can be bound to the address of a host."""
    family, kind, _, _, place = socket.getaddrinfo(host, 0, type=socket.SOCK_DGRAM)[0]
    with socket.socket(family, kind) as probe:
        probe.bind(place)


def _answered_by(connection: Connection) -> str:
    """Id of the server behind a connection. It may be another cluster's, so it gets no token."""
    connection.socket.settimeout(HELLO_SECONDS)
    connection.begin("Cluster/GetClusterMap", [])
    connection.message([cluster_pb2.GetClusterMapRequest().SerializeToString()])
    connection.half_close()
    return cluster_pb2.ClusterMap.FromString(next_answer(connection)).answered_by


def next_answer(connection: Connection) -> bytes:
    """The next message of the connection's call, whole."""
    received = bytearray(connection.next_message() or 0)
    connection.fill(memoryview(received))
    return bytes(received)
