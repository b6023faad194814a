"""A worker's hold on its rank: its sessions, and the heartbeats that keep them."""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from copy import copy

from tensorhold._cluster import Cluster
from tensorhold._heartbeat import FIRST_PAUSE_SECONDS, keep_alive
from tensorhold._loop import within
from tensorhold._session import SessionCore, nonce
from tensorhold.errors import ExistsError, SessionExpiredError, TensorholdError, error
from tensorhold.v1 import catalog_pb2, training_pb2


class Tenure:
    """The session that holds a rank. It is replaced when the worker joins again."""

    def __init__(
        self, cluster: Cluster, model_id: int, joined: training_pb2.JoinModelResponse, window: int
    ) -> None:
        self._cluster, self._window = cluster, window
        self.request = training_pb2.JoinModelRequest(model_id=model_id)
        """With which the worker has joined first."""
        self._unanswered: training_pb2.JoinModelRequest | None = None
        """With which it joins again, until the session of the answer is in use or it is refused."""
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
            if (joined := await self._unknown_session()) is not None:
                await keep_alive(self._cluster, joined, self.reports, unnamed)

        self._beat = asyncio.get_running_loop().create_task(beats())
        self._beat.add_done_callback(self._rest)

    async def _unknown_session(self) -> training_pb2.JoinModelResponse | None:
        """That of an unanswered join, which may be why the known one has ended."""
        while self._unanswered is not None:
            try:
                return await self.holder()
            except ConnectionError:
                await asyncio.sleep(FIRST_PAUSE_SECONDS)
            except TensorholdError:
                break  # the next step raises it
        return None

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

    async def holder(self) -> training_pb2.JoinModelResponse:
        """The worker's session as the catalog has it: a join without an answer is completed.

        Raises:
            SessionExpiredError: the worker has lost its rank.
        """
        joined = self.joined
        try:
            return await self._answer() or joined
        except SessionExpiredError:
            if self.joined is joined:
                raise
            return self.joined  # it has ended the session itself meanwhile

    async def _answer(self) -> training_pb2.JoinModelResponse | None:
        """The answer to the unanswered join; None if there is none, and the session lives."""
        asked = self.joined
        try:
            await self._ask()
        except SessionExpiredError:
            if self._unanswered is None or self.joined is not asked:
                raise
            self._unanswered.keep_holder = True  # the same nonce returns the same session
        return None if self._unanswered is None else await self._join(self._unanswered)

    async def _join(self, request: training_pb2.JoinModelRequest) -> training_pb2.JoinModelResponse:
        answer = training_pb2.JoinModelResponse
        try:
            return await self._cluster.catalog("Training/JoinModel", request, answer)
        except (ExistsError, SessionExpiredError) as lost:
            if self._unanswered is request:  # sent again, it could get the rank once that is free
                self._unanswered = None
            raise error("SESSION_EXPIRED", lost.args[0]) from None

    async def renew(self) -> SessionCore:
        """Joins under a new session; returns the former one, which the caller closes.

        Raises:
            SessionExpiredError: another worker has taken the rank.
            ClosedError: the worker was closed, be it meanwhile.
        """
        self._require_open()
        joined = await self._answer()
        if joined is None:
            self._require_open()
            request = self._unanswered = copy(self.request)
            request.rank, request.nonce, request.keep_holder = self.joined.rank, nonce(), False
            request.replaces = self.joined.session  # a successor may have joined since `_ask`
            joined = await self._join(request)
        self._require_open()  # nothing would stop its heartbeats
        self._unanswered = None
        former = self.session
        self._beat.cancel()
        self._hold(joined)
        self.session.continues(former)
        return former

    async def to_leave(self, seconds: float | None) -> training_pb2.JoinModelResponse:
        """The session that has to end for the rank to be free, as far as that is known in time."""
        if self._unanswered is not None:
            with contextlib.suppress(TensorholdError, asyncio.TimeoutError):
                return await within(self.holder(), seconds)
        return self.joined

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
