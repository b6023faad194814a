"""Closing one of a thread's several workers, whose last step may wait for the others' ends.

A rank with more batches may come to a step of another model first, and wait there for this thread.
Then the rest of the close becomes a part of closing that model's worker.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence

from tensorhold._fate import Fate
from tensorhold._loop import LoopThread, together, uninterrupted
from tensorhold._waits import logger, training_status
from tensorhold.session import WorkerCore
from tensorhold.v1 import training_pb2

POLL_SECONDS = 1.0
CYCLE_MILLIS = 10_000
"""How long both sides have to wait: a process with a thread for each model may only be slow."""


async def close_in_turn(worker: WorkerCore, thread: Fate) -> None:
    """Closes a worker for a thread, which can't step or close its other workers meanwhile."""
    others = [
        one
        for one in list(LoopThread.to_close)
        if isinstance(one, WorkerCore)
        and one.cluster is worker.cluster
        and one.model.id != worker.model.id
        and one._departure.fate is thread
    ]
    if not others or (worker.before_leaving is None and not worker._departure.closes_with):
        await worker.close()
        return
    timeouts = (one.model.spec.straggler_timeout_ms for one in (worker, *others))
    millis = min([CYCLE_MILLIS, *(one // 3 for one in timeouts if one)])
    poll = min(POLL_SECONDS, millis / 2000)
    closing = asyncio.create_task(worker.close())
    try:
        while not (await asyncio.wait([closing], timeout=poll))[0]:
            awaited = await _awaited(worker, others, millis)
            if awaited is not None and not awaited.closed and not closing.done():
                logger.warning(
                    'the last step of "%s" waits for a rank that waits for this one in "%s": the '
                    "worker is closed in the background, at the latest with that model's",
                    worker.model.name,
                    awaited.model.name,
                )
                awaited._departure.closes_with[worker] = closing
                return
    except BaseException:
        closing.cancel()
        await uninterrupted(asyncio.wait([closing]))
        raise
    closing.result()


async def _awaited(
    closing: WorkerCore, others: Sequence[WorkerCore], millis: int
) -> WorkerCore | None:
    """One that holds up a process for which the close waits. Processes are known by labels."""
    held_up: dict[str, WorkerCore] = {}
    for one, status in await _statuses(others):
        ranks = {
            r
            for wait in _waits(status, millis)
            if one.joined.rank in wait.missing
            for r in wait.waiting
        }
        held_up |= dict.fromkeys(_labels(status, ranks), one)
    for one, status in await _statuses([*_with_deferred(closing)] if held_up else []):
        ranks = {
            r
            for wait in _waits(status, millis)
            if one.joined.rank in wait.waiting
            for r in wait.missing
        }
        for label in _labels(status, ranks) & held_up.keys():
            return held_up[label]
    return None


def _with_deferred(worker: WorkerCore) -> Iterator[WorkerCore]:
    yield worker
    for one in worker._departure.closes_with:
        yield from _with_deferred(one)


async def _statuses(
    workers: Sequence[WorkerCore],
) -> Iterator[tuple[WorkerCore, training_pb2.TrainingStatus]]:
    asked = (training_status(one.cluster, one.model.id) for one in workers)
    return zip(workers, await together(*asked), strict=True)


def _waits(status: training_pb2.TrainingStatus, millis: int) -> Iterator[training_pb2.StepWait]:
    return (wait for shard in status.shards for wait in shard.waits if wait.age_ms >= millis)


def _labels(status: training_pb2.TrainingStatus, ranks: set[int]) -> set[str]:
    return {one.label for one in status.sessions if one.rank in ranks}
