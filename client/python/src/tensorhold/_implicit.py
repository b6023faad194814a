"""Streams and sessions that a client opens unasked, and that end when nobody refers to it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import weakref

from tensorhold._rows import RowStream
from tensorhold._session import SessionCore

RowStreams = dict[tuple[str, bool], RowStream]

_ENDING: set[asyncio.Task[None]] = set()
"""An event loop does not keep its tasks alive."""


class Implicit:
    """What a client has open that the program has no handle of.

    Their tasks keep them, and with them all connections, for as long as the event loop runs. A
    process of a pool gets a client with each task, and closes none: it would run out of file
    descriptors. What the program has opened itself, such as a worker, outlives its client.
    """

    def __init__(self, client: object) -> None:
        self._process = os.getpid()
        self._streams_of: dict[asyncio.AbstractEventLoop, RowStreams] = {}
        self._sessions: list[SessionCore] = []
        weakref.finalize(client, self._release).atexit = False

    def row_streams(self) -> RowStreams:
        """Those of the running loop: a stream is read by a task of its own loop."""
        loop = asyncio.get_running_loop()
        if loop not in self._streams_of:
            kept = {one: some for one, some in self._streams_of.items() if not one.is_closed()}
            self._streams_of = {**kept, loop: {}}
        return self._streams_of[loop]

    def add(self, session: SessionCore) -> None:
        self._sessions = [*(one for one in self._sessions if not one.loop.is_closed()), session]

    def close_streams(self) -> None:
        for loop, streams in self._streams_of.items():
            for stream in () if loop.is_closed() else streams.values():
                stream.close()

    def _release(self) -> None:
        """Runs in any thread, so it only leaves work to the loops."""
        if self._process != os.getpid():  # they are the parent's
            return
        for loop, streams in self._streams_of.items():
            for stream in streams.values():
                with contextlib.suppress(RuntimeError):  # the loop is closed
                    loop.call_soon_threadsafe(stream.close)
        for session in (one for one in self._sessions if not one.closed):
            with contextlib.suppress(RuntimeError):
                session.loop.call_soon_threadsafe(_end_after_pushes, session)


def _end_after_pushes(session: SessionCore) -> None:
    ending = session.loop.create_task(session.__aexit__())
    _ENDING.add(ending)
    ending.add_done_callback(_ENDING.discard)
