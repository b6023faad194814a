"""How a thread that has made steps ended, which the exit of its process does not tell."""

from __future__ import annotations

import os
import sys
import threading
import traceback

from tensorhold._loop import is_crash

_POOLS = ("concurrent.futures.thread", "concurrent.futures.process", "multiprocessing.pool")
_OWN = threading.local()


class Fate:
    """Watches the thread that makes it."""

    def __init__(self) -> None:
        self._process = os.getpid()
        self.crashed = False
        frames = (frame for frame, _ in traceback.walk_stack(sys._getframe()))
        self.unknown = any(one.f_globals.get("__name__") in _POOLS for one in frames)
        """Whether it is of a pool, which catches the exceptions of its tasks."""
        thread = vars(threading.current_thread())
        if (report := thread.get("_invoke_excepthook")) is None:
            return

        def noted(ended: threading.Thread) -> None:
            self.crashed = is_crash(sys.exc_info()[1])
            report(ended)

        thread["_invoke_excepthook"] = noted  # threading.excepthook is the program's

    @classmethod
    def here(cls) -> Fate:
        known: Fate | None = getattr(_OWN, "fate", None)
        if known is None or known._process != os.getpid():
            known = _OWN.fate = cls()
        return known
