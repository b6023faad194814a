"""Calls to the leaders of a cluster, with retries."""

from __future__ import annotations

import asyncio
import errno
import logging
import math
import os
import random
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Sequence
from typing import Any, TypeVar

from tensorhold._calls import Call
from tensorhold._loop import uninterrupted
from tensorhold._map import MAP_SECONDS, REMAINING_SECONDS, CachedMap
from tensorhold._model import Model
from tensorhold._pool import Pool
from tensorhold._token import Token
from tensorhold._transport import Transport
from tensorhold._unsaved import UnsavedPushes
from tensorhold.errors import DeadlineError, TensorholdError, error
from tensorhold.tls import Tls, TlsFiles
from tensorhold.v1 import cluster_pb2

SILENT_SECONDS = 1.0
"""Silence after which a leader is checked for having been replaced."""
ATTEMPT_SECONDS = 5.0
NOTICE_SECONDS = 2.0
"""Silence of all servers after which it is logged that they are waited for."""
QUICK_ATTEMPTS = 50
"""Attempts at short intervals: enough for an election or the restart of a server."""

logger = logging.getLogger("tensorhold")
RANDOM = random.SystemRandom()
"""Not the program's generator, whose sequence is the program's own."""

H = TypeVar("H")
M = TypeVar("M")


class Attempts:
    """Retries of one operation, with jittered pauses, until its deadline."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.progress()

    def progress(self) -> None:
        """Restarts the deadline after progress."""
        self._ends, self._failed = time.monotonic() + self._cluster.deadline, 0

    def left(self, most: float = math.inf) -> float:
        """Seconds until the deadline, at most so many."""
        return max(0.001, min(most, self._ends - time.monotonic()))

    async def pause(self) -> bool:
        """Waits before the next attempt; False if the deadline would pass."""
        wait = (0.1 if self._failed < QUICK_ATTEMPTS else 0.4) * (0.5 + RANDOM.random())
        if self._cluster.transport.closed or time.monotonic() + wait > self._ends:
            return False
        self._failed += 1
        await asyncio.sleep(wait)
        return True

    async def after(self, failure: TensorholdError) -> None:
        """Waits before the next attempt, and refreshes the map.

        Raises:
            TensorholdError: the failure, if it is not retryable or the deadline would pass.
        """
        again = failure.retryable or isinstance(failure, DeadlineError)
        if not again or not await self.pause():
            raise failure
        await self._cluster.refresh(self)

    async def next(self) -> None:
        """Like `after`, with a fresh deadline: for work whose parts have their own."""
        self._ends = time.monotonic() + self._cluster.deadline
        if not await self.pause():
            raise error("CANCELLED", "the client is closed")
        await self._cluster.refresh(self)


class Cluster:
    """The state that all calls of a client share. Belongs to one event loop.

    Args:
        servers: `host:port` of any servers of the cluster; the others are found through them.
        deadline: seconds of one operation, all retries included.
        files: of TLS.
        token: shown with each call.
        tls: of the same files, read before.
    """

    def __init__(
        self,
        servers: Sequence[str],
        deadline: float,
        files: TlsFiles,
        token: Token,
        tls: Tls | None = None,
    ) -> None:
        for server in servers:
            host, _, port = server.rpartition(":")
            if not host or "://" in host or not port.isdigit() or not 0 < int(port) < 65536:
                raise error("REQUEST_INVALID", f'server: value="{server}" allowed=HOST:PORT')
        if not servers:
            raise error("REQUEST_INVALID", "servers: at least one HOST:PORT")
        if not deadline > 0:
            raise error("REQUEST_INVALID", f"deadline: value={deadline} allowed=above 0 seconds")
        self.seeds = list(servers)
        self.deadline = deadline
        self.files = files
        self.token = token
        self.transport = Transport(files, token, deadline, tls)
        self.map = CachedMap(self.seeds, self.transport)
        self.unsaved = UnsavedPushes()
        self.local_state: dict[object, tuple[int, Callable[[], Awaitable[None]]]] = {}
        """By worker: the id of its model, and what sends the state that only its process has."""
        self.changed_models: dict[int, Model] = {}
        """By id, those that this client has given other hyper-parameters, as they were then."""
        self.leases: dict[int, asyncio.Task[None]] = {}
        """By id of a model that this client is loading: what renews the lease on its name."""
        self.followers: dict[tuple[int, str], object] = {}
        """By the id of a model and a tag: its copies for serving."""
        self.logs_silence = True
        """Whether it is logged that no server answers."""
        self._silent = False
        """Whether it was logged that no server answers, and none has since."""

    def anew(self) -> Cluster:
        """The same with connections of its own, for another event loop or a forked process."""
        other = Cluster(self.seeds, self.deadline, self.files, self.token, self.transport.tls)
        other.map.latest = self.map.latest
        other.transport.pool = Pool(self.token, self.transport.pool.local)
        return other

    @property
    def through_grpcio(self) -> bool:
        """Whether payloads go through grpcio too."""
        return self.transport.through_grpcio

    @through_grpcio.setter
    def through_grpcio(self, value: bool) -> None:
        self.transport.through_grpcio = value

    async def refresh(
        self,
        attempts: Attempts | None = None,
        remaining: float = REMAINING_SECONDS,
        *,
        await_start: bool = True,
    ) -> cluster_pb2.ClusterMap:
        """Requests the map from every known server, and merges the leaders by their terms.

        Args:
            remaining: seconds to wait for remaining replies after the first.
            await_start: go on trying when every address refuses the connection.
        """
        attempts = attempts or Attempts(self)
        last: TensorholdError | None = None
        began = time.monotonic()
        while failures := await self.map.query(remaining, attempts.left(MAP_SECONDS)):
            if last is None or not isinstance(failures[-1], DeadlineError):
                last = failures[-1]  # the last attempt may have had no time for an answer
            if not self.map.addresses():
                await self.map.require_possible(failures)
            refused = all(os.strerror(errno.ECONNREFUSED) in str(one) for one in failures)
            if (refused and not await_start) or not await attempts.pause():
                why = str(last)
                hint = (
                    "if it uses TLS, name the authority of its certificate: TlsFiles or "
                    "TENSORHOLD_TLS_CA"
                    if not self.files.authority and "connection was lost" in why
                    else "is one running there? `tensorhold server` starts one"
                )
                where = ", ".join(self.map.known_addresses())
                raise error(
                    "UNAVAILABLE", f"no server of the cluster answers ({where}): {why}; {hint}"
                )
            if self.logs_silence and not self._silent and time.monotonic() - began > NOTICE_SECONDS:
                self._silent = True
                where = ", ".join(self.map.known_addresses())
                hint = "" if self.map.addresses() else "; `tensorhold server` starts a server"
                logger.warning(
                    "no answer from %s yet; trying for %g s%s", where, self.deadline, hint
                )
        self._silent = False
        return self.map.latest

    async def answers(
        self,
        call: Call[H],
        address: str,
        shards: Callable[[], Collection[int]],
        limit: float = math.inf,
    ) -> AsyncGenerator[H, None]:
        """Yields the answers of a leader; then the call has ended, and the caller's memory is free.

        The connection to a hung or partitioned server stays open. So the call is cancelled when the
        server is silent and another leads one of the shards, or after `limit` silent seconds.

        Args:
            shards: those with pending requests.
        """
        heard = time.monotonic()
        why: TensorholdError | None = None

        async def watch() -> None:
            nonlocal heard, why
            while why is None:
                await asyncio.sleep(min(SILENT_SECONDS, limit))
                silent = time.monotonic() - heard
                if not shards():
                    heard = time.monotonic()
                elif silent >= limit:
                    why = error("UNAVAILABLE", f"{address} has stopped sending")
                elif silent >= SILENT_SECONDS and await self.map.has_other_leader(
                    address, shards()
                ):
                    why = error("UNAVAILABLE", f"{address} is silent and leads no more")
            call.cancel()

        watching = asyncio.get_running_loop().create_task(watch())
        try:
            async for header in call.headers():
                heard = math.inf  # time that the consumer takes does not count
                yield header
                heard = time.monotonic()
        except TensorholdError as failure:
            raise why or failure from None
        finally:
            watching.cancel()
            call.cancel()
            await uninterrupted(call.ended())

    async def catalog(
        self, method: str, request: Any, answer: type[M], seconds: float = ATTEMPT_SECONDS,
        *, read: bool = False,
    ) -> M:  # fmt: skip
        """Calls the catalog's leader, with retries until the deadline.

        Args:
            read: without a leader, any server may answer from its own copy of the catalog.
        """

        def leader() -> str | None:
            return self.map.catalog_leader() or (self.map.answered_by() if read else None)

        return await self._ask_leader("the catalog", leader, method, request, answer, seconds)

    async def shard_leader(
        self, shard: int, method: str, request: Any, answer: type[M], seconds: float
    ) -> M:
        """Calls the leader of a shard, with retries until the deadline."""
        return await self._ask_leader(
            f"shard {shard}", lambda: self.map.leader(shard), method, request, answer, seconds
        )

    async def _ask_leader(
        self, of: str, leader: Callable[[], str | None],
        method: str, request: Any, answer: type[M], seconds: float,
    ) -> M:  # fmt: skip
        attempts = Attempts(self)
        named: str | None = None
        allowed = seconds
        said = ""  # by a leader that asked for another attempt
        while True:
            address = named or leader()
            try:
                if address is None:
                    raise error("UNAVAILABLE", f"{of} has no leader now")
                limit = seconds if seconds > self.deadline else attempts.left(allowed)
                call = asyncio.ensure_future(
                    self.transport.unary(address, method, request, answer, limit)
                )
                try:
                    while not (await asyncio.wait([call], timeout=SILENT_SECONDS))[0]:
                        await self.map.query_if_old()
                        if leader() not in (None, address):
                            raise error("UNAVAILABLE", f"{address} is silent and leads no more")
                    return call.result()
                finally:
                    call.cancel()
                    call.add_done_callback(lambda one: one.cancelled() or one.exception())
            except TensorholdError as failure:
                if isinstance(failure, DeadlineError):
                    allowed *= 2  # it still leads, and might never answer within that time
                    failure = error(failure.reason, failure.args[0] + said)
                else:
                    said = f"; the attempt before: {failure.args[0]}"
                # Follow the leader that NOT_LEADER names at once, but only one such hint in a row.
                refused = failure.retryable and named is None
                named = failure.details.get("leader") if refused else None
                if not named:
                    await attempts.after(failure)

    async def close(self) -> None:
        for lease in self.leases.values():
            lease.cancel()
        await self.transport.close()
