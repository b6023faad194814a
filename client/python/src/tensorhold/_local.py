"""Servers on this host, which are quicker to reach over their Unix domain sockets."""

from __future__ import annotations

import os

from tensorhold._http2 import Connection
from tensorhold._pool import Pool
from tensorhold.errors import TensorholdError
from tensorhold.v1 import cluster_pb2

HELLO_SECONDS = 1.0


def use_socket(pool: Pool, address: str, answer: cluster_pb2.ClusterMap) -> None:
    """Has a pool use the socket that a server names in its map, if the server runs on this host."""
    _try_socket(pool, address, answer)
    for server in answer.servers:  # calls go to the advertised address, whatever the caller wrote
        if server.id == answer.answered_by and address in pool.local:
            _try_socket(pool, server.address, answer)


def _try_socket(pool: Pool, address: str, answer: cluster_pb2.ClusterMap) -> None:
    """Uses the socket for one address.

    On another host the path leads nowhere, or to another server with its data at the same place:
    only the server's id tells. Ids are random and never reused. TCP remains if anything fails.
    """
    if address in pool.local or not answer.local_socket or not os.path.exists(answer.local_socket):
        return
    if not pool.trusts(address, answer.local_socket):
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
