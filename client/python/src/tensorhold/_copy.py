"""Copies of a model's tensors and tables that follow its versions by what has changed."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import aclosing
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from tensorhold._arrays import NATIVE, Array, memory, pull_targets
from tensorhold._calls import crc32c
from tensorhold._cluster import Cluster
from tensorhold._layout import whole
from tensorhold._loop import in_thread
from tensorhold._model import Model, Table
from tensorhold._pull import BlockPull, Key, Target
from tensorhold._scan import RowScan
from tensorhold.codecs import Codec
from tensorhold.errors import TensorholdError
from tensorhold.v1 import data_pb2

_PORTION_BYTES = 1 << 20
"""Of rows that are copied from one version to the next at once."""


class CopyCore:
    """The stored bytes of blocks, and the arrays that they are decoded into.

    An array that holds elements as they are stored is the only copy of them.

    Args:
        arrays: by the names of their parameters.
    """

    def __init__(self, cluster: Cluster, model: Model, arrays: Mapping[str, Array]) -> None:
        self._cluster, self._model = cluster, model
        self._version = 0
        """Id of the version that all blocks are of; 0: they are not of one."""
        self._names = list(arrays)
        self._blocks: dict[Key, memoryview] = {}
        self._targets: dict[Key, list[Target]] = {}
        """One for each array: a tied tensor may have several."""
        for name, array in arrays.items():
            parameter = model[name]
            targets = pull_targets(parameter, whole(parameter.shape), parameter.codec, array)
            for key, target in targets.items():
                self._blocks[key] = target.memory or memoryview(bytearray(target.nbytes or 0))
                self._targets.setdefault(key, []).append(target)

    async def update(self, version: int) -> set[str]:
        """Gives the arrays the values of a version; returns the names of those that it changed."""
        since, self._version = self._version, 0
        try:
            changed, wrong = await self._pull(version, since, self._blocks.keys())
        except TensorholdError as why:
            if not since or why.reason != "VERSION_UNKNOWN":
                raise
            changed, wrong = await self._pull(version, 0, self._blocks.keys())  # that was deleted
        if wrong:  # the array was changed by others: these blocks come whole
            await self._pull(version, 0, wrong)
        self._version = version
        own = {self._model.by_id(parameter).name for parameter, _ in changed}
        return own | {name for name in self._names if self._model[name].name in own}

    async def _pull(
        self, version: int, since: int, keys: Collection[Key]
    ) -> tuple[Collection[Key], set[Key]]:
        changed: dict[Key, data_pb2.BlockHeader] = {}
        wrong: set[Key] = set()

        def apply(key: Key, payload: memoryview) -> None:
            header = changed.get(key)
            if header is None:
                return
            block = self._blocks[key]
            _write(header, payload, block, self._model.by_id(key[0]).elements_in(key[1]))
            if header.has_crc and crc32c(block) != header.crc32c:
                wrong.add(key)
                return
            for target in self._targets[key]:
                if target.memory and target.memory is not block:
                    target.memory[:] = block
                if target.done is not None:
                    target.done(block)

        targets = {key: Target(done=partial(apply, key)) for key in keys}
        await BlockPull(
            self._cluster, self._model, targets, 0, version=version, since=since, changed=changed
        ).run()
        return changed.keys(), wrong


async def differing(cluster: Cluster, model: Model, arrays: Mapping[str, Array]) -> list[str]:
    """The names of arrays that don't have the values of their parameters; no values travel."""
    own: dict[Codec, dict[Key, int]] = {}
    for name, array in arrays.items():
        parameter = model[name]
        codec = NATIVE[array.dtype] if parameter.computable else Codec.RAW
        size = codec.bytes(parameter.block_elements, parameter.width)
        for block in range(parameter.blocks):
            part = memory(array)[block * size : (block + 1) * size]
            own.setdefault(codec, {})[parameter.id, block] = crc32c(part)
    found: set[str] = set()
    for codec, checksums in own.items():
        headers: dict[Key, data_pb2.BlockHeader] = {}
        asked = 0 if codec is Codec.RAW else int(codec)
        targets = {key: Target() for key in checksums}
        await BlockPull(cluster, model, targets, asked, changed=headers, checksums=True).run()
        found |= {
            model.by_id(key[0]).name for key, crc in checksums.items() if headers[key].crc32c != crc
        }
    return [name for name in arrays if model[name].name in found]


class CopiedRows:
    """The rows of a table at a version. They never change, so any thread may read them.

    Args:
        keys: distinct, in any order.
        values: a row for each.
    """

    def __init__(self, keys: NDArray[np.int64], values: NDArray[np.float32]) -> None:
        self._places = keys.argsort(kind="stable")
        """Of each of the sorted keys' rows. Sorting the rows would take their memory again."""
        self.keys, self._values = keys[self._places], values

    def find(self, keys: NDArray[np.int64]) -> tuple[NDArray[np.int64], NDArray[np.bool_]]:
        """The index of each key in `keys`, and whether it is there: if not, it is another's."""
        at = np.searchsorted(self.keys, keys).astype(np.int64)
        np.minimum(at, max(0, len(self.keys) - 1), out=at)
        found = self.keys[at] == keys if len(self.keys) else np.zeros(keys.shape, bool)
        return at, found

    def lookup(self, keys: NDArray[np.int64], default: Any) -> NDArray[np.float32]:
        """The rows of keys of any shape; `default`, a number or a row, for those without one."""
        dim = self._values.shape[1]
        values = np.empty((keys.size, dim), np.float32)
        at, found = self.find(keys.reshape(-1))
        values[found] = self._values[self._places[at[found]]]
        values[~found] = default
        return values.reshape(*keys.shape, dim)

    def updated(
        self, keys: NDArray[np.int64], values: bytearray, evicted: NDArray[np.int64]
    ) -> CopiedRows:
        """The rows with others added or replaced, in any order, and without those evicted.

        Args:
            values: the others as f32. It grows by the rows that stay, and belongs to the result.
        """
        if not len(keys) and not len(evicted):
            return self
        at, found = self.find(np.concatenate([keys, evicted]))
        kept = np.ones(len(self.keys), bool)
        kept[at[found]] = False
        places, dim = self._places[kept], self._values.shape[1]
        portion = max(1, _PORTION_BYTES // (4 * dim))
        for first in range(0, len(places), portion):
            values += self._values[places[first : first + portion]].data
        rows = np.frombuffer(values, np.float32).reshape(-1, dim)
        return CopiedRows(np.concatenate([keys, self.keys[kept]]), rows)


async def read_rows(
    cluster: Cluster, table: Table, version: int, before: CopiedRows | None = None, since: int = 0
) -> CopiedRows:
    """The rows of a version: all, or those of another version with what has changed since."""
    keys, values = [np.empty(0, np.int64)], bytearray()
    evicted = [np.empty(0, np.int64)]
    async with aclosing(RowScan(cluster, table, version, since).changes()) as changes:
        async for some, rows, gone in changes:
            keys.append(some)
            values.extend(rows.data)
            evicted.append(gone)
    old = before or CopiedRows(keys[0], np.empty((0, table.dim), np.float32))

    def merge() -> CopiedRows:
        return old.updated(np.concatenate(keys), values, np.concatenate(evicted))

    return await in_thread(merge)  # the loop has other things to do


async def read_changed_rows(
    cluster: Cluster, table: Table, version: int, before: CopiedRows, since: int
) -> CopiedRows:
    """The rows of a version, given those of another: by the changes, if the servers have them."""
    if since <= version:
        try:
            return await read_rows(cluster, table, version, before, since)
        except TensorholdError as why:
            if why.reason not in ("CHANGES_GONE", "VERSION_UNKNOWN"):
                raise
    return await read_rows(cluster, table, version)


def _write(
    header: data_pb2.BlockHeader, payload: memoryview, block: memoryview, elements: int
) -> None:
    """Writes a block, or those of its elements that came: none if all have their values again."""
    if not header.runs:
        if payload:
            block[:] = payload
        return
    width, came, at = block.nbytes // elements, 0, 0
    for gap, length in zip(header.runs[::2], header.runs[1::2], strict=True):
        at += width * gap
        block[at : at + width * length] = payload[came : came + width * length]
        at, came = at + width * length, came + width * length
