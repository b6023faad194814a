"""Sessions for programs without an event loop of their own."""

from __future__ import annotations

import collections
import concurrent.futures
import contextlib
import threading
from collections.abc import Coroutine, Iterable, Mapping
from typing import Any

import numpy as np

from tensorhold._hyper import Hyper
from tensorhold._loop import LoopThread, Started
from tensorhold._session import SessionCore, Terms
from tensorhold._threads import WorkThread, closes, in_io_thread
from tensorhold._trainers import after_push, before_push, holding
from tensorhold.errors import TensorholdError
from tensorhold.model import Model, codec_of
from tensorhold.tables import Table
from tensorhold.worker import Closing

FAILURES = 1000
"""Limit on failures that a session keeps for a program that never checks its pushes."""


def _copied(given: Any) -> Any:
    """A copy of keys or rows. Lists stay lists: NumPy would convert mixed keys to one type."""
    if isinstance(given, (list, tuple, collections.deque)):
        return [_copied(one) for one in given]
    return given if isinstance(given, (int, str, np.generic)) else np.asanyarray(given).copy()


class Session(Closing):
    """A registration whose pushes are applied exactly once, in the order they were made.

    The end of its `with` block waits for all of them.
    """

    def __init__(self, loop: LoopThread, core: SessionCore) -> None:
        self._loop, self.core = loop, core
        self._lock = threading.RLock()  # a signal handler may close the session
        self._pushes: collections.deque[Started[None]] = collections.deque()
        """In order, from the oldest that was pending when the latest began."""
        self._failed: list[Started[None]] = []
        """Failed pushes whose result was not retrieved."""

    @property
    def id(self) -> int:
        """Its number, unique in the cluster."""
        return self.core.id

    def __enter__(self) -> Session:
        return self

    @closes
    def close(self) -> None:
        """Waits until every push has ended, and ends the session.

        Raises:
            TensorholdError: the first failure of a push whose result was not retrieved.
        """
        self._loop.require_process()
        with self._lock:
            pushes = [*self._failed, *self._pushes]
        try:
            concurrent.futures.wait(pushes)
        finally:
            self.abandon()
        for push in pushes:
            if (failure := push.failure()) is not None:
                raise failure

    @closes
    def abandon(self) -> None:
        """Ends the session at once: pushes that are under way are given up."""
        if not self._loop.loop.is_closed():  # else the process exits, and has ended its pushes
            self._loop.run(self.core.aclose())
        with self._lock:
            for push in (*self._failed, *self._pushes):
                self._loop.failed.pop(push, None)
            self._pushes.clear()
            self._failed.clear()

    def _begin(self, work: Coroutine[Any, Any, None]) -> Started[None]:
        push = self._loop.start_push(work)
        with self._lock, contextlib.suppress(IndexError):  # of such a handler
            self._pushes.append(push)
            while self._pushes and self._pushes[0].done():
                ended = self._pushes.popleft()
                if ended.failure() is not None and len(self._failed) < FAILURES:
                    self._failed.append(ended)
        return push

    def __repr__(self) -> str:
        return f"<tensorhold.Session {self.id}: {self.core.pushed_bytes:,} bytes pushed>"

    def push(
        self,
        model: Model,
        values: Mapping[str, Any],
        operation: str = "assign",
        *,
        index: Mapping[str, Any] | None = None,
        codec: str | None = None,
    ) -> concurrent.futures.Future[None]:
        """Begins a push as `Client.push` makes it; the arrays must stay unchanged till it ends."""
        asked = None if codec is None else codec_of(codec)
        parts = self.core.parts(model, values, index or {}, asked)
        cluster = self.core.cluster
        if not holding(cluster, model, values):
            return self._begin(self.core.push(model, operation, parts))
        if not in_io_thread() and not isinstance(threading.current_thread(), WorkThread):
            # Here, or later pushes of the session could overtake this one.
            self._loop.run(before_push(cluster, model, values))
        given, sliced = dict(values), set(index or ())

        async def push() -> None:
            await self.core.push(model, operation, parts)
            await after_push(cluster, model, given, operation, sliced)

        return self._begin(push())

    def push_rows(
        self,
        table: Table,
        keys: Any,
        values: Any,
        operation: str = "assign",
        hyper: Hyper | None = None,
    ) -> concurrent.futures.Future[None]:
        """Begins a push of rows as `Client.push_rows` makes it; the arrays are not kept.

        Args:
            hyper: hyper-parameters of gradients in place of the model's, as `Worker.step` takes
                them.
        """
        hyper = hyper and {name: dict(options) for name, options in hyper.items()}
        return self._push_own_rows(table, _copied(keys), _copied(values), operation, hyper)

    def _push_own_rows(
        self, table: Table, keys: Any, values: Any, operation: str, hyper: Hyper | None = None,
        terms: Terms | None = None,
    ) -> concurrent.futures.Future[None]:  # fmt: skip
        """The same without copies: the loop's thread reads the arguments later."""
        return self._begin(self.core._push_rows(table, keys, values, operation, hyper, terms))

    def _keep_texts(self, table: Table, keys: Any, terms: Terms) -> concurrent.futures.Future[None]:
        """Begins to store the texts among keys, which `push_rows` does with the rows."""
        return self._begin(self.core._keep_texts(table, keys, terms))


def close_all(sessions: Iterable[Session]) -> None:
    """Waits for the pushes of all sessions and ends them; then raises the first failure."""
    failures = []
    for session in sessions:
        try:
            session.close()
        except TensorholdError as failure:
            failures.append(failure)
    if failures:
        raise failures[0]
