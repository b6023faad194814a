"""The lock by which the threads of a program take turns at a worker's steps and state.

A call may hold it while it waits for a work thread that runs hooks of the program's module, and
these may read the optimizer. So a thread lends its turns to the work that it waits for.
"""

from __future__ import annotations

import contextlib
import threading
import weakref
from contextvars import ContextVar
from typing import Any

_TURNS: dict[int, weakref.ref[Any]] = {}
"""All of this process, by their ids."""

LENT: ContextVar[list[object] | None] = ContextVar("lent_turns", default=None)
"""The turns of the thread that waits for this work. The list is emptied when it waits no more."""


def new_turn() -> contextlib.AbstractContextManager[object]:
    """A reentrant lock."""
    turn = threading.RLock()
    key, turns = id(turn), _TURNS
    turns[key] = weakref.ref(turn, lambda _: turns.pop(key, None))
    return turn


def held() -> list[object]:
    """The turns that the caller has, also by loan."""
    known = [one() for one in _TURNS.copy().values()]
    return [*(LENT.get() or ()), *(one for one in known if one is not None and one._is_owned())]


def to_take(
    turn: contextlib.AbstractContextManager[object],
) -> contextlib.AbstractContextManager[object]:
    """The lock itself, since Ctrl-C within a wrapper would leave it held; nothing if it is lent."""
    return contextlib.nullcontext() if turn in (LENT.get() or ()) else turn
