"""The end of a worker: what it still sends, and whether its rank has finished or is missing."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Generic, Protocol, TypeVar

from tensorhold import _rank
from tensorhold._cluster import Cluster
from tensorhold._fate import Fate
from tensorhold._loop import all_ended, uninterrupted
from tensorhold._model import Model
from tensorhold._tenure import Tenure
from tensorhold._unwinding import exits_by_crash, perhaps_unwinding, unwinding
from tensorhold._waits import logger
from tensorhold.v1 import training_pb2


class Leaving(Protocol):
    """What closing needs of a worker; see `session.WorkerCore`."""

    cluster: Cluster
    closed: bool
    last_step: int
    edits: Any
    before_leaving: Callable[[], Awaitable[None]] | None
    _tenure: Tenure

    @property
    def model(self) -> Model: ...

    @property
    def joined(self) -> training_pb2.JoinModelResponse: ...

    def _has_failed(self) -> bool: ...

    def _warn_of_unsent_rows(self) -> None: ...


W = TypeVar("W", bound=Leaving)


class Departure(Generic[W]):
    """Closes a worker. It keeps no reference to it: a worker that is dropped is freed at once.

    Args:
        joined_after: the rank's last step when the worker joined.
        refusals: of the client's checkpoints, when it joined.
    """

    def __init__(self, joined_after: int, refusals: int) -> None:
        self.joined_after, self._refusals = joined_after, refusals
        self.terms: dict[int, int] = {}
        """Of the shards' leaders when it joined."""
        self.has_finished = False
        self.closes_with: dict[W, asyncio.Task[None]] = {}
        """Workers that are being closed, whose last steps may wait until this one has left."""
        self.fate: Fate | None = None
        """Of the thread that made its last step."""
        self._unwinds = self._after_crash = False
        self._handled = ""
        """Name of the exception in whose handler it is closed, if that may pass it on."""

    def note_unwinding(self) -> None:
        """Notes whether the caller closes it in the `finally` of a crash, or in an exit handler."""
        self._after_crash = self._after_crash or exits_by_crash()
        self._unwinds = self._unwinds or unwinding()
        self._handled = self._handled or perhaps_unwinding()

    def log_if_generator(self, worker: Leaving, kind: object) -> None:
        """Tells of the one exception in its `with` block that the program doesn't see."""
        if kind is GeneratorExit and not worker.closed:
            _log_missing(worker, "with a generator that was not run to its end")

    def has_crashed_at_exit(self, worker: Leaving, finished: bool) -> bool:
        """Whether the thread of a worker that is still open was interrupted; logs a doubt."""
        crashed = not finished or bool(self.fate and self.fate.crashed)
        if not crashed and self.fate and self.fate.unknown:
            _log_stored(worker, "a task of a pool has left a worker open")
        return crashed

    async def close(
        self, worker: Leaving, leave: bool, finished: bool, patient: bool, crashed: bool
    ) -> None:
        """See `WorkerCore.close`."""
        if self._after_crash:
            finished, crashed = False, True
        try:
            await self._close(worker, leave, finished, patient, crashed)
        except BaseException as failure:
            await self._end_deferred(wait=self.has_finished and isinstance(failure, Exception))
            raise
        await self._end_deferred(wait=self.has_finished)  # else the others may go on waiting

    async def _end_deferred(self, wait: bool) -> None:
        try:
            if wait:
                await all_ended(*self.closes_with.values())
        finally:
            for worker, task in [one for one in self.closes_with.items() if one[1].cancel()]:
                logger.warning('the last step of "%s" is given up, too', worker.model.name)
                await uninterrupted(asyncio.wait([task]))

    async def _close(
        self, worker: Leaving, leave: bool, finished: bool, patient: bool, crashed: bool
    ) -> None:
        _, send_local_state = worker.cluster.local_state.pop(worker, (0, None))
        try:
            if leave and finished and not crashed and worker.before_leaving is not None:
                await worker.before_leaving()
            elif worker.edits is not None and (diloco := worker.edits.diloco) is not None:
                diloco.log_dropped()
                crashed = crashed or diloco.have_unsent()  # buffers go with those steps
            if leave and not crashed and (self._unwinds or not finished):
                _log_stored(worker, "a worker that has not finished is closed")
            if leave and send_local_state and (not crashed or await worker.edits.survive_crash()):
                await send_local_state()
        except ConnectionError:
            leave = False  # nobody would hear it
            raise
        except asyncio.CancelledError:
            logger.warning(
                'closing a worker was interrupted: "%s" may lack what the module has had since its '
                "last step, or have a part of it; push_state_dict stores the module's values",
                worker.model.name,
            )
            raise
        finally:
            await worker._tenure.end(quietly=not leave)
            if leave:
                await self._leave(worker, finished, patient)
        if worker.edits is not None:
            worker.edits.closed()
        if leave and finished:
            worker._warn_of_unsent_rows()

    async def _leave(self, worker: Leaving, finished: bool, patient: bool) -> None:
        cluster, model, joined = worker.cluster, worker.model, worker.joined
        lost = cluster.unsaved.refusals[model.id] != self._refusals
        lost |= cluster.unsaved.told_since(model.id, self.terms)  # which tells it to join again
        done = finished and not (worker._has_failed() or lost or self._unwinds)
        if finished and not done:
            why = "while an exception is raised" if self._unwinds else "with a step not made"
            _log_missing(worker, why)
        elif done and self._handled and _is_awaited(worker):
            logger.warning(
                'rank %d of "%s" is closed in a handler of %s, and counts as finished even if '
                "that is raised again. A with block leaves it missing then",
                joined.rank, model.name, self._handled,
            )  # fmt: skip
        last_step = worker.last_step
        joined = await worker._tenure.to_leave(None if done else _rank.LEAVE_SECONDS)
        await _rank.leave(cluster, model, joined, last_step, done, patient, self.joined_after)
        self.has_finished = done


def _log_stored(worker: Leaving, why: str) -> None:
    """Tells of edits that are stored although the program may have been interrupted."""
    if worker.edits and (names := worker.edits.changes()):
        logger.warning(
            '%s: "%s" gets what was set in %s, be it an average for validation. A with block '
            "that an exception passes through drops that",
            why, worker.model.name, ", ".join(list(names)[:5]),
        )  # fmt: skip


def _is_awaited(worker: Leaving) -> bool:
    return worker.model.spec.workers > 1 and worker.model.consistency in ("bsp", "ssp")


def _log_missing(worker: Leaving, why: str) -> None:
    if _is_awaited(worker):
        logger.warning(
            'rank %d of "%s" is closed %s: it has not finished, and is missing for the others',
            worker.joined.rank, worker.model.name, why,
        )  # fmt: skip
