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
    frame = _handler(raised)
    if raised is None or frame is None:
        return False
    outer = _handler(raised.__context__)
    if False not in _ends(frame) or (outer is frame and _ends(frame, nested=True) == {True}):
        return True
    callers = (one for one, _ in traceback.walk_stack(frame))
    return outer is not None and outer is not frame and outer in callers and _passes_on(outer)


def perhaps_unwinding() -> str:
    """The name of the crash that the caller handles, if the handler raises under a condition."""
    raised = sys.exc_info()[1]
    frame = None if isinstance(raised, StopIteration | StopAsyncIteration) else _handler(raised)
    return type(raised).__name__ if frame is not None and _ends(frame) == {False, True} else ""


def _handler(raised: BaseException | None) -> FrameType | None:
    """The frame of this process that a crash has come up to."""
    trace = None if raised is None else raised.__traceback__
    if trace is None or not is_crash(raised) or _is_of_parent(trace.tb_frame):
        return None
    return trace.tb_frame


def exits_by_crash() -> bool:
    """Whether the caller is an exit handler of a program that an exception has ended."""
    return threading.current_thread() is threading.main_thread() and is_crash(_uncaught())


def _is_of_parent(frame: FrameType) -> bool:
    """Whether multiprocessing has forked this process below a frame, to which it never returns."""
    child = _bootstrap_frame()
    return child is not None and any(one is frame for one, _ in traceback.walk_stack(child))


def _passes_on(frame: FrameType) -> bool:
    """Whether a frame that has had an exception is still in its handler, which raises it again."""
    return _ends(frame, left=True) == {True}


def _ends(handler: FrameType, *, nested: bool = False, left: bool = False) -> set[bool]:
    """Of the ways in which a handler can end, whether they raise.

    Args:
        nested: it may be inside another handler of the frame, which decides then.
        left: the frame may be in no handler. Only what raises again shows that it is.
    """
    code = list(dis.get_instructions(handler.f_code))
    places = {one.offset: place for place, one in enumerate(code)}
    now = max(place for offset, place in places.items() if offset <= handler.f_lasti)
    if any(one.opname == "WITH_EXCEPT_START" for one in code[max(0, now - 4) : now + 1]):
        return {True}  # as in contextlib.closing; an `async with` awaits some instructions later
    ahead, seen, ends = [(now, left)], set[tuple[int, bool]](), set[bool]()
    while ahead:
        if (at := ahead.pop()) in seen:
            continue
        seen.add(at)
        place, left = at
        one = code[place]
        if one.opname in _RAISING:
            ends.add(not left or one.opname == "RERAISE" or one.arg == 0)
        elif one.opname == "POP_EXCEPT" and nested and not left:
            ahead.append((place + 1, True))
        elif one.opname in _HANDLED or place + 1 == len(code):
            ends.add(False)
        else:
            if one.opcode in _JUMPS and not one.opname.startswith("SETUP_"):  # of other handlers
                ahead.append((places[one.argval], left))
            if not one.opname.startswith("JUMP") or "_IF_" in one.opname:
                ahead.append((place + 1, left))
    return ends
