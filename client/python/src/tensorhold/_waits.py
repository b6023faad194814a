"""Whom the steps of a model wait for, and pushes that wait for other ranks."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Iterator

from tensorhold._cluster import Cluster
from tensorhold.v1 import training_pb2

STATUS_SECONDS = 2.0
NOTICE_SECONDS = 2.0
NAMED_RANKS = 64

logger = logging.getLogger("tensorhold")


async def training_status(cluster: Cluster, model_id: int) -> training_pb2.TrainingStatus:
    """The workers and the progress of a model's steps, from the servers that answer."""
    request = training_pb2.GetTrainingStatusRequest(model_id=model_id)
    answers = await asyncio.gather(
        *(
            cluster.transport.unary(
                address,
                "Training/GetTrainingStatus",
                request,
                training_pb2.TrainingStatus,
                min(STATUS_SECONDS, cluster.deadline),
            )
            for address in cluster.map.addresses()
        ),
        return_exceptions=True,
    )
    status = training_pb2.TrainingStatus()
    for one in answers:
        if not isinstance(one, BaseException):
            status.MergeFrom(one)
    return status


def waits(status: training_pb2.TrainingStatus, waiting: int | None = None) -> list[str]:
    """A line for each of the first ranks that a step waits for, with the label of its worker.

    Args:
        waiting: only steps in which this rank waits.
    """
    labels = {
        one.rank: f"{one.label or 'no label'}, heard of {one.heartbeat_age_ms / 1000:.0f} s ago"
        for one in status.sessions
    }
    missing: set[tuple[int, int]] = set()
    dropped: set[int] = set()
    for wait in (wait for shard in status.shards for wait in shard.waits):
        if waiting is None or waiting in wait.waiting:
            if wait.for_memory:
                dropped.add(wait.step)
            else:
                missing.update((wait.step, rank) for rank in wait.missing)
    lines = [
        f"step {step} waits for rank {rank} ({labels.get(rank, 'no live session')})"
        for step, rank in sorted(missing)[:NAMED_RANKS]
    ]
    lines += [f"{len(missing) - len(lines)} more"] * (len(missing) > len(lines))
    return lines + [
        f"step {step} waits for space in a server's training.bsp-buffer" for step in sorted(dropped)
    ]


class StepWaits:
    """Extends the deadlines of a step's pushes while they wait for other ranks.

    A push is acknowledged when all ranks have sent theirs, which may take as long as the model's
    straggler policy allows; the client's deadline is for servers that do not answer. So once it has
    passed, the servers are asked whom the step waits for: once a deadline, for all of its pushes.
    A shard that has answered while the step waited may miss the next poll, as in an election.
    """

    def __init__(self, cluster: Cluster, model_id: int, name: str, rank: int) -> None:
        self._cluster, self._model_id, self._name, self._rank = cluster, model_id, name, rank
        self._asking = asyncio.Lock()
        self._until = 0.0
        """time.monotonic() until which the last answer counts."""
        self._shards: set[int] = set()
        """Shards whose pushes may take until then."""
        self._excused: set[int] = set()
        """Shards that may miss the next poll."""
        self._ended = False
        """Whether the last answer named nobody, and no push was answered since."""
        self._working: dict[int, float] = {}
        """By shard, time.monotonic() of a deadline after its latest answer to a push."""

    def progressed(self, shard: int) -> None:
        """Notes that a push was answered: then the others have a deadline more."""
        self._ended = False
        self._working[shard] = time.monotonic() + self._cluster.deadline

    async def more(self, shard: int) -> float:
        """Seconds that a push to a shard may still take after its deadline; 0: none."""
        async with self._asking:
            left = self._until - time.monotonic()  # read once: it may run out at any moment
            if left <= 0:
                await self._ask()
                left = self._cluster.deadline
        if shard in self._shards:
            return left
        # A shard that works off a large step may be too busy for the poll.
        return max(0.0, self._working[shard] - time.monotonic()) if shard in self._working else 0.0

    async def look(self) -> training_pb2.TrainingStatus:
        """Asks the servers whom the step waits for."""
        status = await training_status(self._cluster, self._model_id)
        if waits(status, self._rank):
            self._excused.update(one.shard for one in status.shards)
        return status

    async def log(self) -> training_pb2.TrainingStatus:
        """Asks the servers whom the step waits for, and logs it."""
        status = await self.look()
        if missing := waits(status, self._rank):
            logger.warning("rank %d of %s: %s", self._rank, self._name, "; ".join(missing))
        return status

    async def _ask(self) -> None:
        excused, self._excused = self._excused, set()
        status = await self.log()
        missing = waits(status, self._rank)
        given_up = self._ended and not missing
        self._shards = set() if given_up else excused | {one.shard for one in status.shards}
        self._ended = not missing and not given_up
        self._until = time.monotonic() + self._cluster.deadline


class WaitNotice:
    """Logs whom a worker's step waits for, well before the client's deadline.

    The delay doubles with each use, so a job whose steps are all slow logs a few lines only.
    """

    def __init__(self) -> None:
        self._seconds = NOTICE_SECONDS

    @contextlib.contextmanager
    def during(self, step: StepWaits, deadline: float) -> Iterator[None]:
        """Logs once, if the block takes longer than the delay; looks after half the deadline."""
        loop = asyncio.get_running_loop()
        pending: list[asyncio.TimerHandle | asyncio.Task[object]] = []

        def ask() -> None:
            self._seconds *= 2
            pending.append(loop.create_task(step.log()))

        def look() -> None:
            pending.append(loop.create_task(step.look()))

        pending.append(loop.call_later(deadline / 2, look))
        if self._seconds < deadline:
            pending.append(loop.call_later(self._seconds, ask))
        try:
            yield
        finally:
            for one in pending:
                one.cancel()
