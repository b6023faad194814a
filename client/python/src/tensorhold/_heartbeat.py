"""Heartbeats of workers, by which they keep their ranks."""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque

from tensorhold._cluster import Cluster
from tensorhold._loop import LoopThread
from tensorhold.errors import TensorholdError
from tensorhold.v1 import training_pb2

BEATS_PER_LEASE = 3
FIRST_PAUSE_SECONDS = 0.25


async def keep_alive(
    cluster: Cluster,
    joined: training_pb2.JoinModelResponse,
    reports: deque[training_pb2.WorkerReport],
    unnamed: bool,
) -> None:
    """Keeps a worker's session alive, until this is cancelled or the session has ended.

    Heartbeats have a thread, an event loop and connections of their own. A worker's loop can be
    busy for longer than its lease: it may be the user's, who computes in it.

    Args:
        reports: are sent with the next heartbeat.
        unnamed: it has named no rank. The joins of its job's other processes may then wait for a
            heartbeat while their ranks' time runs out, so the first ones come soon.
    """
    thread = LoopThread.shared("tensorhold-heartbeats")
    beating = thread.start(_beat(cluster.anew(), joined, reports, unnamed and joined.workers > 1))
    loop, ended = asyncio.get_running_loop(), asyncio.Event()

    def end(_: object) -> None:
        with contextlib.suppress(RuntimeError):  # the worker's loop has been closed
            loop.call_soon_threadsafe(ended.set)

    beating.add_done_callback(end)
    try:
        await ended.wait()
    finally:
        beating.begin_cancel()


async def _beat(
    cluster: Cluster,
    joined: training_pb2.JoinModelResponse,
    reports: deque[training_pb2.WorkerReport],
    soon: bool,
) -> None:
    usual, age = joined.lease_ms / 1000 / BEATS_PER_LEASE, 0.0
    cluster.logs_silence = False  # the worker's own calls do
    try:
        while True:
            pause = min(usual, max(FIRST_PAUSE_SECONDS, age / 4)) if soon else usual
            age += pause
            await asyncio.sleep(pause)
            request = training_pb2.HeartbeatRequest(session=joined.session)
            while reports:
                request.reports.append(reports.popleft())
            try:
                await cluster.catalog("Training/Heartbeat", request, training_pb2.HeartbeatResponse)
            except TensorholdError as failure:
                if failure.reason.startswith("SESSION_"):
                    return  # the next push raises it
    finally:
        await cluster.close()
