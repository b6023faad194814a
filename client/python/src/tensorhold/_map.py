"""The cluster's map: its servers, and which of them lead."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from collections.abc import Collection, Mapping, Sequence
from functools import partial

from tensorhold._local import use_socket
from tensorhold._loop import in_thread
from tensorhold._sockets import HTTP_1
from tensorhold._transport import Transport
from tensorhold.errors import TensorholdError, error
from tensorhold.v1 import cluster_pb2

MAP_SECONDS = 2.0
"""How long a server has to answer with its map."""
REMAINING_SECONDS = 0.25
"""Wait for remaining replies after the first, when looking for a leader."""
RECENT_SECONDS = 1.0
"""Age up to which the map tells whether a leader was replaced."""


class CachedMap:
    """The map of a cluster, merged from the answers of its servers.

    Each shard has the leader of the highest term that any of them saw.

    Args:
        seeds: `host:port` of some servers; the map names the others.
    """

    def __init__(self, seeds: Sequence[str], transport: Transport) -> None:
        self._seeds, self._transport = seeds, transport
        self.latest = cluster_pb2.ClusterMap()
        self._asking = asyncio.Lock()
        self._asked = 0.0
        """time.monotonic() of the last request for the map."""
        self._unanswered: list[TensorholdError] = []
        """Failures of that request, if no server answered."""

    @property
    def shard_count(self) -> int:
        return self.latest.shard_count

    def addresses(self) -> list[str]:
        """Addresses of the servers in the map."""
        return [server.address for server in self.latest.servers]

    def known_addresses(self) -> list[str]:
        """Addresses of the servers in the map, and the seeds."""
        return list(dict.fromkeys([*self.addresses(), *self._seeds]))

    def _address(self, server_id: str) -> str | None:
        for server in self.latest.servers:
            if server.id == server_id:
                return server.address
        return None

    def leader(self, shard: int) -> str | None:
        """Address of a shard's leader; None if it has none that is known."""
        if shard >= len(self.latest.shards):  # not placed yet
            return None
        return self._address(self.latest.shards[shard].leader)

    def catalog_leader(self) -> str | None:
        """Address of the catalog's leader; None if it has none that is known."""
        return self._address(self.latest.catalog_leader)

    def answered_by(self) -> str | None:
        """Address of a server that answered the last request for the map."""
        return self._address(self.latest.answered_by)

    async def query(self, remaining: float, seconds: float = MAP_SECONDS) -> list[TensorholdError]:
        """Requests the map from all servers once; returns the failures if none answered.

        Concurrent callers share the next answer.

        Args:
            remaining: seconds to wait for remaining replies after the first.
            seconds: how long a server has to answer.
        """
        came = time.monotonic()
        async with self._asking:
            if self._asked > came:
                return self._unanswered
            self._asked = time.monotonic()
            addresses = self.known_addresses()
            method, request = "Cluster/GetClusterMap", cluster_pb2.GetClusterMapRequest()
            asked = {
                asyncio.ensure_future(
                    self._transport.unary(address, method, request, cluster_pb2.ClusterMap, seconds)
                ): address
                for address in addresses
            }
            waiting, failures = set(asked), list[TensorholdError]()
            maps: dict[str, cluster_pb2.ClusterMap] = {}
            try:
                while waiting:
                    done, waiting = await asyncio.wait(
                        waiting,
                        timeout=remaining if maps else None,
                        return_when=asyncio.FIRST_COMPLETED,
                    )
                    if not done:
                        break
                    for one in done:
                        try:
                            maps[asked[one]] = one.result()
                        except TensorholdError as failure:
                            failures.append(failure)
            finally:
                for one in asked:
                    one.cancel()
                    one.add_done_callback(lambda ended: ended.cancelled() or ended.exception())
            self._unanswered = [] if maps else failures
            if maps:
                self.latest = _merge(_of_one_cluster(maps, self.latest.cluster_id))
                if not self._transport.through_grpcio:
                    for address, answer in maps.items():
                        await in_thread(partial(use_socket, self._transport.pool, address, answer))
            else:
                await self._transport.check_handshakes(addresses, MAP_SECONDS)
            return self._unanswered

    async def query_if_old(self) -> None:
        """Requests a map that is not recent again; keeps it if no server answers."""
        if time.monotonic() - self._asked > RECENT_SECONDS:
            with contextlib.suppress(TensorholdError):
                await self.query(REMAINING_SECONDS)

    async def has_other_leader(self, address: str, shards: Collection[int]) -> bool:
        """Whether a recent map names another leader than a server for one of the shards."""
        await self.query_if_old()
        return any(self.leader(shard) not in (None, address) for shard in shards)

    async def has_later_term(self, shard: int, term: int) -> bool:
        """Whether a shard has had another leader since a term, by a recent map."""
        await self.query_if_old()
        return self.latest.shards[shard].term > term

    async def require_possible(self, failures: Sequence[TensorholdError]) -> None:
        """Raises InvalidError if none of the addresses can be that of a server."""
        if all(one.reason == "UNIMPLEMENTED" or HTTP_1 in str(one) for one in failures):
            where = ", ".join(self._seeds)
            raise error(
                "REQUEST_INVALID",
                f"{where}: no server's API; clients take what a server has as listen or advertise, "
                "not as raft.listen, http.listen or metrics.listen",
            )
        for server in self._seeds:
            try:
                host = server.rpartition(":")[0].strip("[]")
                await in_thread(partial(socket.getaddrinfo, host, None))
                return
            except (OSError, UnicodeError) as unknown:
                if getattr(unknown, "errno", None) == socket.EAI_AGAIN:
                    return
        raise error(
            "REQUEST_INVALID", f"the host name can't be resolved: value={', '.join(self._seeds)}"
        )


def _of_one_cluster(
    maps: Mapping[str, cluster_pb2.ClusterMap], known: str
) -> list[cluster_pb2.ClusterMap]:
    """The maps of the known cluster, or else of the one that has all others' addresses as its own.

    Those are of its servers that have lost their disks.
    """
    clusters: dict[str, list[cluster_pb2.ClusterMap]] = {}
    for one in maps.values():
        clusters.setdefault(one.cluster_id, []).append(one)
    if len(clusters) > 1:
        clusters.pop("", None)  # of servers whose catalog is empty yet
    if known in clusters:
        return clusters[known]

    def covers(cluster: str, answer: cluster_pb2.ClusterMap) -> bool:
        own = {server.address for one in clusters[cluster] for server in one.servers}
        asked = (server.address for server in answer.servers if server.id == answer.answered_by)
        return answer.cluster_id in (cluster, "") or not own.isdisjoint(asked)

    whole = [cluster for cluster in clusters if all(covers(cluster, one) for one in maps.values())]
    if len(whole) == 1:
        return clusters[whole[0]]
    each = ", ".join(f"{address} is of {maps[address].cluster_id}" for address in sorted(maps))
    raise error(
        "CLUSTER_MISMATCH", f"the servers are of different clusters: {each}; name those of one"
    )


def _merge(maps: Sequence[cluster_pb2.ClusterMap]) -> cluster_pb2.ClusterMap:
    merged = cluster_pb2.ClusterMap()
    merged.CopyFrom(max(maps, key=lambda one: one.epoch))
    for other in maps:
        for mine, seen in zip(merged.shards, other.shards, strict=False):
            later = seen.term > mine.term or (seen.term == mine.term and not mine.leader)
            if seen.leader and later:
                mine.leader, mine.term = seen.leader, seen.term
        if not merged.catalog_leader:
            merged.catalog_leader = other.catalog_leader
    return merged
