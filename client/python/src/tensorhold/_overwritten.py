"""Keeping the payload of a push out of the memory that its answer is received into."""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from tensorhold._blocks import BlockPart


class Overwritten:
    """The memory of contiguous arrays that updated values are received into.

    A payload in it is copied: a push whose answer breaks off is sent again, with the same bytes.
    """

    def __init__(self, arrays: Iterable[NDArray[Any]]) -> None:
        spans = sorted(_span(one) for one in arrays if one.size)
        self._starts = [start for start, _ in spans]
        self._ends = list(itertools.accumulate((end for _, end in spans), max))

    def _touches(self, array: NDArray[Any]) -> bool:
        if not self._starts:
            return False
        start, end = _span(array)
        before = bisect.bisect_left(self._starts, end)
        return before > 0 and self._ends[before - 1] > start

    def apart(self, flat: NDArray[np.float32]) -> NDArray[np.float32]:
        """A contiguous array, or its copy."""
        return flat.copy() if self._touches(flat) else flat

    def part_apart(self, part: BlockPart) -> BlockPart:
        """The part of a push, or its copy."""
        if any(self._touches(np.frombuffer(one, np.uint8)) for one in part.pieces):
            return replace(part, pieces=[memoryview(b"".join(part.pieces))])
        return part


def _span(array: NDArray[Any]) -> tuple[int, int]:
    start: int = array.__array_interface__["data"][0]
    return start, start + array.nbytes
