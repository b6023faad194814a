"""The in-flight window of a session."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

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
