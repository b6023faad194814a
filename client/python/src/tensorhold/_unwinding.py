"""Whether a call is made while an exception is on its way up, as in a `finally`.

`sys.exc_info()` is the same there as in an `except` that goes on afterwards, such as one that
closes a worker at StopIteration. Only the code of the handler tells them apart.
"""

from __future__ import annotations

import dis
import functools
import sys
import threading
import traceback
from collections.abc import Callable
from types import FrameType, MethodType
from typing import Any, TypeVar, cast

from tensorhold._loop import _bootstrap_frame, _uncaught, is_crash

_JUMPS = frozenset(dis.hasjrel + dis.hasjabs)
_RAISING = ("RERAISE", "RAISE_VARARGS")
_HANDLED = ("POP_EXCEPT", "RETURN_VALUE", "RETURN_CONST")

Close = TypeVar("Close", bound=Callable[..., Any])


def notes_unwinding(close: Close) -> Close:
    """Has an async method look for an exception where it is called.

    Its body may run in another task, as under `asyncio.shield`, and there it sees none.
    """
    return cast(Close, _Noting(close))


class _Noting:
    """It has the attributes by which `inspect` knows a coroutine function."""

    def __init__(self, close: Callable[..., Any]) -> None:
        of_code = "__code__", "__defaults__", "__kwdefaults__"
        functools.update_wrapper(self, close, (*functools.WRAPPER_ASSIGNMENTS, *of_code))
        self._close = close

    def __get__(self, owner: object, kind: type | None = None) -> Callable[..., Any]:
        return self if owner is None else MethodType(self, owner)

    def __call__(self, owner: Any, /, *arguments: Any, **named: Any) -> Any:
        owner._note_unwinding()
        return self._close(owner, *arguments, **named)


def unwinding() -> bool:
    """Whether the caller runs in a handler of a crash that can only end by raising."""
    raised = sys.exc_info()[1]
    trace = None if raised is None else raised.__traceback__
    if trace is None or not is_crash(raised):
        return False
    return not _is_of_parent(trace.tb_frame) and _raises(trace.tb_frame)


def exits_by_crash() -> bool:
    """Whether the caller is an exit handler of a program that an exception has ended."""
    return threading.current_thread() is threading.main_thread() and is_crash(_uncaught())


def _is_of_parent(frame: FrameType) -> bool:
    """Whether multiprocessing has forked this process below a frame, to which it never returns."""
    child = _bootstrap_frame()
    return child is not None and any(one is frame for one, _ in traceback.walk_stack(child))


def _raises(handler: FrameType) -> bool:
    code = list(dis.get_instructions(handler.f_code))
    places = {one.offset: place for place, one in enumerate(code)}
    now = max(place for offset, place in places.items() if offset <= handler.f_lasti)
    if any(one.opname == "WITH_EXCEPT_START" for one in code[max(0, now - 4) : now + 1]):
        return True  # as in contextlib.closing; an `async with` awaits some instructions later
    ahead, seen = [now], set[int]()
    while ahead:
        if (place := ahead.pop()) in seen or (one := code[place]).opname in _RAISING:
            continue
        if one.opname in _HANDLED or place + 1 == len(code):
            return False
        seen.add(place)
        if one.opcode in _JUMPS and not one.opname.startswith("SETUP_"):  # those of other handlers
            ahead.append(places[one.argval])
        if not one.opname.startswith("JUMP") or "_IF_" in one.opname:
            ahead.append(place + 1)
    return True
