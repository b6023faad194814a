"""Placement of blocks and rows on shards, and slices of tensors."""

from __future__ import annotations

import contextlib
import math
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from tensorhold.errors import error

BACKUP_VERSION = re.compile(r"checkpoint-[0-9a-f]{32}")
"""Names of versions that a backup seals, reads and deletes: nobody follows these."""

Bounds = tuple[tuple[int, int], ...]
"""For each dimension the first index and the one after the last."""

_MIX = (
    (np.uint64(30), np.uint64(0xBF58476D1CE4E5B9)),
    (np.uint64(27), np.uint64(0x94D049BB133111EB)),
)
_HALF, _LOW = np.uint64(32), np.uint64(0xFFFFFFFF)


def shards_of(parameter_id: int, first: int, count: int, shards: int) -> NDArray[np.int64]:
    """The shard of each of `count` blocks."""
    return shards_of_keys(parameter_id, np.arange(first, first + count), shards)


def shards_of_keys(parameter_id: int, keys: NDArray[np.int64], shards: int) -> NDArray[np.int64]:
    """The shard of each block or row; the hash is part of the protocol (docs/formats.md)."""
    z = keys.astype(np.int64).view(np.uint64)
    z += np.uint64((parameter_id * 0x9E3779B97F4A7C15 + 1) & 0xFFFFFFFFFFFFFFFF)
    for shift, factor in _MIX:
        z ^= z >> shift
        z *= factor
    z ^= z >> np.uint64(31)
    # The upper 64 bits of z · shards, in halves: shards is less than 2^32.
    count = np.uint64(shards)
    low = (z & _LOW) * count
    z >>= _HALF
    z *= count
    z += low >> _HALF
    z >>= _HALF
    return z.view(np.int64)


def shards_of_rows(
    table_id: int, asked: int, keys: NDArray[np.int64], shards: int, pieces: int = 1
) -> NDArray[np.int64]:
    """The shard of each row, times `pieces`, plus the piece of the shard's rows that it is in.

    Args:
        asked: the table's `shards`: how many of the cluster's have rows of it; 0: all.
    """
    if asked == 0 or asked >= shards:
        return shards_of_keys(table_id, keys, shards * pieces)
    first = shards_of_keys(table_id, np.array([-1]), shards)
    piece = shards_of_keys(table_id, keys, asked * pieces)
    return (first + piece // pieces) % shards * pieces + piece % pieces


def bounds_of(index: Any, shape: Sequence[int], name: str) -> tuple[Bounds, list[int]]:
    """NumPy's basic indexing by slices of step 1 and integers.

    Returns:
        bounds of every dimension, and the shape that is left: integers take their dimension away.
    """
    keys = list(index) if isinstance(index, tuple) else [index]
    ellipses = [at for at, one in enumerate(keys) if one is Ellipsis]
    if len(ellipses) > 1:
        raise error("REQUEST_INVALID", f"slice of {name}: at most one ellipsis")
    for at in ellipses:
        keys[at : at + 1] = [slice(None)] * (len(shape) - len(keys) + 1)
    if len(keys) > len(shape):
        raise error(
            "REQUEST_INVALID", f"slice of {name}: value={len(keys)} dimensions limit={len(shape)}"
        )
    bounds, kept = [], []
    for dim, size in enumerate(shape):
        one = keys[dim] if dim < len(keys) else slice(None)
        if isinstance(one, slice):
            try:
                start, stop, step = one.indices(size)
            except (TypeError, ValueError):
                raise error(
                    "REQUEST_INVALID", f"slice of {name}: value={one} allowed=integers, step 1"
                ) from None
            if step != 1:
                raise error("REQUEST_INVALID", f"slice of {name}: step: value={step} allowed=1")
            bounds.append((start, max(start, stop)))
            kept.append(bounds[-1][1] - start)
        else:
            at = _position(one, dim, name)
            if not -size <= at < size:
                raise error(
                    "REQUEST_INVALID",
                    f"slice of {name}: index of dimension {dim}: value={at} "
                    f"allowed={-size}..{size - 1}",
                )
            bounds.append((at % size, at % size + 1))
    return tuple(bounds), kept


def _position(index: Any, dim: int, name: str) -> int:
    """An index as an integer; `int` alone would cut off a fraction, and take a mask for 0 or 1."""
    with contextlib.suppress(TypeError, ValueError, RuntimeError, OverflowError):
        value = index.item() if hasattr(index, "item") else index
        if not isinstance(value, bool) and int(value) == float(value):
            return int(value)
    raise error(
        "REQUEST_INVALID",
        f"slice of {name}: index of dimension {dim}: value={index!r} allowed=an integer, a slice "
        f"or an ellipsis",
    )


def whole(shape: Sequence[int]) -> Bounds:
    """The slice that is all of a tensor."""
    return tuple((0, size) for size in shape)


@dataclass(frozen=True)
class Run:
    """Consecutive elements of a slice in one block, and their offset in the slice."""

    first: int
    count: int
    at: int


def runs(shape: Sequence[int], bounds: Bounds, block_elements: int) -> dict[int, list[Run]]:
    """The runs of a slice by block, in row-major order; a block that is taken whole has one."""
    by_block: dict[int, list[Run]] = {}
    sizes = [stop - start for start, stop in bounds]
    if math.prod(sizes) == 0:
        return by_block
    inner = len(shape)
    length = 1
    while inner > 0:  # dimensions that are taken whole join the run, and one more
        inner -= 1
        length *= sizes[inner]
        if sizes[inner] != shape[inner]:
            break
    strides = [math.prod(shape[dim + 1 :]) for dim in range(len(shape))]
    base = sum(
        start * stride for (start, _), stride in zip(bounds[inner:], strides[inner:], strict=True)
    )
    taken = 0
    for index in np.ndindex(*sizes[:inner]):
        at = base + sum((bounds[dim][0] + i) * strides[dim] for dim, i in enumerate(index))
        left = length
        while left > 0:
            block, first = divmod(at, block_elements)
            here = min(left, block_elements - first)
            by_block.setdefault(block, []).append(Run(first, here, taken))
            taken, at, left = taken + here, at + here, left - here
    return by_block
