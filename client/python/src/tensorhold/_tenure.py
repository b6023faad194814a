"""A worker's hold on its rank: its sessions, and the heartbeats that keep them."""

from __future__ import annotations

import asyncio
from collections import deque

from tensorhold._cluster import Cluster
from tensorhold._heartbeat import keep_alive
from tensorhold._session import SessionCore, nonce
from tensorhold.errors import ExistsError, SessionExpiredError, error
from tensorhold.v1 import catalog_pb2, training_pb2


class Tenure:
    """The session that holds a rank. It is replaced when the worker joins again."""

    def __init__(
        self, cluster: Cluster, model_id: int, joined: training_pb2.JoinModelResponse, window: int
    ) -> None:
        self._cluster, self._window = cluster, window
        self.request = training_pb2.JoinModelRequest(model_id=model_id)
        """The latest join request, repeated to join again."""
        self._rejoining = False
        """Whether its answer was not received."""
        self.reports: deque[training_pb2.WorkerReport] = deque(maxlen=64)
        self._aside: SessionCore | None = None
        self._opening = asyncio.Lock()
        self._hold(joined)

    def _hold(self, joined: training_pb2.JoinModelResponse) -> None:
        """Switches to the session that holds the rank now, and begins its heartbeats."""
        self.joined = joined
        self.session = SessionCore(self._cluster, joined.session, self._window)
        self.session.of_worker = True
        self._begin_heartbeats()

    def _begin_heartbeats(self) -> None:
        async def beats() -> None:
            unnamed = not self.request.HasField("rank")
            await keep_alive(self._cluster, self.joined, self.reports, unnamed)

        self._beat = asyncio.get_running_loop().create_task(beats())
        self._beat.add_done_callback(self._rest)

    def _rest(self, beat: asyncio.Task[None]) -> None:
        """Frees the threads of a worker that has lost its rank: a rerun cell never closes it."""
        if not beat.cancelled():
            for session in filter(None, (self.session, self._aside)):
                session._end_idle_calls()

    @property
    def is_beating(self) -> bool:
        return not self._beat.done()

    def resume_heartbeats(self) -> None:
        """Begins them anew if the program has cancelled all tasks of its loop."""
        if self._beat.cancelled() and self.session.loop.is_running():
            self._begin_heartbeats()

    async def _ask(self) -> None:
        held = training_pb2.HeartbeatRequest(session=self.joined.session)
        await self._cluster.catalog("Training/Heartbeat", held, training_pb2.HeartbeatResponse)

    async def require(self) -> None:
        """Raises SessionExpiredError if the worker has lost its rank."""
        joined = self.joined
        try:
            await self._ask()
        except SessionExpiredError:
            if self.joined is joined and not self._rejoining:  # else it ended the session itself
                raise

    async def renew(self) -> SessionCore:
        """Joins under a new session; returns the former one, which the caller closes.

        Raises:
            SessionExpiredError: another worker has taken the rank.
            ClosedError: the worker was closed, be it meanwhile.
        """
        request = self.request
        request.keep_holder = False
        try:
            await self._ask()
        except SessionExpiredError:
            if not self._rejoining:
                raise
            # The rank may be held by the answer to this request, which an interrupt has lost: the
            # same nonce returns the same session, and no other holder is replaced.
            request.keep_holder = True
        self._require_open()
        if not self._rejoining:
            request.rank, request.nonce = self.joined.rank, nonce()
            request.replaces = self.joined.session  # a successor may have joined since `_ask`
            self._rejoining = True
        try:
            joined = await self._cluster.catalog(
                "Training/JoinModel", request, training_pb2.JoinModelResponse
            )
        except ExistsError as taken:
            raise error("SESSION_EXPIRED", taken.args[0]) from None
        self._require_open()  # nothing would stop its heartbeats; without them its lease ends
        self._rejoining = False
        former = self.session
        self._beat.cancel()
        self._hold(joined)
        self.session.continues(former)
        return former

    def _require_open(self) -> None:
        if self.session.closed:  # the worker counts as closed earlier, before its last step
            raise error("CANCELLED", "the session is closed")

    async def aside(self) -> SessionCore:
        """The session of pushes that are no steps, opened with the first of them."""
        async with self._opening:
            if self._aside is None:
                request = catalog_pb2.OpenSessionRequest(label=self.request.label)
                answer = catalog_pb2.OpenSessionResponse
                opened = await self._cluster.catalog("Catalog/OpenSession", request, answer)
                self._aside = SessionCore(self._cluster, opened.session, self._window)
                self._aside._reports_losses = False
            await self._aside._renew(self.request.label)
            return self._aside

    async def end(self, quietly: bool) -> None:
        """Ends heartbeats and sessions; `quietly`: no shard is told of that."""
        self._beat.cancel()
        await self.session.aclose()
        if self._aside is not None:
            self._aside.of_worker = quietly
            await self._aside.aclose()
