"""The client's own threads, in which code of the program must not wait for the client.

It gets there unasked: as the callback of a future, or as a finalizer, since garbage is collected
in whichever thread allocates.
"""

from __future__ import annotations

import concurrent.futures
import functools
import logging
import sys
import threading
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from typing import Any, ParamSpec

P = ParamSpec("P")

logger = logging.getLogger("tensorhold")
_own = threading.local()

IN_STATE_DICT = ContextVar("in_state_dict", default=False)
"""Set for calls of the client from a module's `state_dict()`, while buffers are compared."""


class IoThread(threading.Thread):
    """A thread that any call may wait for: that of the loop, or of a stream."""


class WorkThread(threading.Thread):
    """One that a single call waits for. It also runs hooks of modules, which may use the client."""


def in_io_thread() -> bool:
    """Whether the caller runs in such a thread, or in one that `Thread.start` may wait for."""
    current = threading.current_thread()
    if not isinstance(current, threading._DummyThread):
        return isinstance(current, IoThread)
    frame = sys._getframe()  # a thread is registered only once it has started
    while frame.f_back is not None:
        frame = frame.f_back
    return frame.f_globals is vars(threading)


def require_free_to_wait() -> None:
    """Raises in a thread that the awaited work may need."""
    if in_io_thread():
        raise RuntimeError(
            "a synchronous call in the client's own thread would wait for itself: make it outside "
            "of callbacks and finalizers"
        )


def wait_for(futures: Iterable[concurrent.futures.Future[Any]]) -> None:
    """Waits until all are done."""
    if pending := [one for one in futures if not one.done()]:
        require_free_to_wait()
        concurrent.futures.wait(pending)


def closes(close: Callable[P, None]) -> Callable[P, None]:
    """Has a method run in the background, and log its failure, in a callback or finalizer."""

    @functools.wraps(close)
    def anywhere(*args: P.args, **kwargs: P.kwargs) -> None:
        works = isinstance(threading.current_thread(), WorkThread)
        if in_io_thread() or (works and not IN_STATE_DICT.get()):
            _close_later(close.__qualname__, lambda: close(*args, **kwargs))
        else:
            close(*args, **kwargs)

    return anywhere


def _close_later(what: str, close: Callable[[], None]) -> None:
    """Closes in the background and in order: a client would give up its sessions' pushes."""
    earlier = getattr(_own, "closing", None)

    def run() -> None:
        if earlier is not None:
            earlier.join()
        try:
            close()
        except Exception as failure:
            logger.warning("%s in a callback or finalizer has failed: %s", what, failure)

    # A daemon: the exit of the process waits for pushes and closes workers by itself.
    later = threading.Thread(target=run, name="tensorhold-close", daemon=True)
    later.start()
    _own.closing = later
