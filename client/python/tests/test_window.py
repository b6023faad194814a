"""The in-flight window of a session."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest.mock import Mock

import pytest

import tensorhold
from tensorhold._session import SessionCore

REMEMBERED = 1 << 16
"""Pushes of a session that a shard remembers above `acked_below`."""


@pytest.mark.parametrize("size", [0, 4])
def test_window_holds_fewer_small_pushes_than_a_shard_remembers(size):
    async def admitted() -> int:
        session, count = SessionCore(Mock(), 1, 64 << 20), 0

        async def fill() -> None:
            nonlocal count
            while count < REMEMBERED:
                await session._take_window(size, None)
                count += 1

        filling = asyncio.ensure_future(fill())
        await asyncio.sleep(0)  # it runs until the window is full
        filling.cancel()
        return count

    assert 0 < asyncio.run(admitted()) < REMEMBERED


@pytest.mark.parametrize("turns", range(4))
def test_a_cancellation_counts_also_if_an_answer_comes_with_it(turns):
    async def is_cancelled() -> bool:
        session = SessionCore(Mock(), 1, 100)
        await session._take_window(100, None)

        async def send() -> None:
            await session._take_window(100, 60)
            await session._take_window(100, 0.1)

        sending = asyncio.ensure_future(send())
        for turn in range(-3, turns):
            if turn == -1:
                session._give_window(100)
            await asyncio.sleep(0)
        sending.cancel()
        await asyncio.wait([sending])
        return sending.cancelled()

    assert asyncio.run(is_cancelled())


def test_no_module_waits_in_the_way_that_drops_cancellations():
    sources = Path(tensorhold.__file__).parent.rglob("*.py")
    assert [one.name for one in sources if "asyncio.wait_for(" in one.read_text()] == []
