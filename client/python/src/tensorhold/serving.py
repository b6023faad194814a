"""Whole models in this process's memory, for serving."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any

from tensorhold._arrays import Array
from tensorhold._catalog import Catalog
from tensorhold._cluster import Cluster
from tensorhold._copy import CopiedRows, read_changed_rows, read_rows
from tensorhold._following import report_stop
from tensorhold._tensors import pull_tensors
from tensorhold.errors import ClosedError, TensorholdError, error
from tensorhold.model import Model
from tensorhold.tables import Table
from tensorhold.versions import AsyncVersions, Version

logger = logging.getLogger("tensorhold")

RETRY_SECONDS = 0.5
"""Between attempts to follow."""


class ModelSnapshot(Mapping[str, Array]):
    """A version of a whole model: its tensors by name, as read-only arrays, and its tables' rows.

    It never changes and asks no server, so any number of threads may read it.
    """

    def __init__(
        self,
        model: Model,
        version: Version,
        tensors: Mapping[str, Array],
        rows: Mapping[str, CopiedRows],
    ) -> None:
        self.model, self.version = model, version
        self._tensors, self._rows = tensors, rows
        for array in tensors.values():
            array.flags.writeable = False

    @classmethod
    async def _read(
        cls, versions: AsyncVersions, version: Version, former: ModelSnapshot | None = None
    ) -> ModelSnapshot:
        """Reads a version; rows that `former` has of an earlier one do not travel again."""
        cluster, model = versions._cluster, await versions.model_of(version)
        tensors = await pull_tensors(cluster, model, None, None, {}, version.id)
        texts = [table.texts for table in model.tables.values()]
        rows = {
            name: await cls._read_rows(cluster, table, version, former)
            for name, table in model.tables.items()
            if table not in texts
        }
        return cls(model, version, tensors, rows)

    @staticmethod
    async def _read_rows(
        cluster: Cluster, table: Table, version: Version, former: ModelSnapshot | None
    ) -> CopiedRows:
        if former is None or former.model.id != table.model.id:
            return await read_rows(cluster, table, version.id)
        before = former._rows[table.name]
        return await read_changed_rows(cluster, table, version.id, before, former.version.id)

    def lookup(self, table: str, keys: Any, default: Any = 0.0) -> Array:
        """Rows of a table, as f32 of the keys' shape and the table's dim.

        Args:
            keys: integers, or texts.
            default: what keys without a row get: a number, or a row. None gives NaN.
        """
        known = self.model.table(table)
        if table not in self._rows:
            raise error("PARAMETER_UNKNOWN", f"{table} has texts, not rows: see Client.pull_texts")
        return self._rows[table].lookup(known.checked_keys(keys), default)

    def __getitem__(self, name: str) -> Array:
        return self._tensors[self.model[name].name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._tensors)

    def __len__(self) -> int:
        return len(self._tensors)

    def __bool__(self) -> bool:
        return True  # also that of a model of tables alone

    __hash__ = object.__hash__

    def __eq__(self, other: object) -> bool:
        return self is other

    def __repr__(self) -> str:
        rows = "".join(f", {len(one.keys):,} rows of {name}" for name, one in self._rows.items())
        return f"<ModelSnapshot {self.model.name}@{self.version.name}: {len(self)} tensors{rows}>"


class _Name:
    """What a name stands for: a version of whichever model has it."""

    def __init__(self, cluster: Cluster, model: Model, tag: str) -> None:
        self._cluster, self._tag = cluster, tag
        self._versions = AsyncVersions(cluster, model)
        self._last = 0
        """Id of the model's version that was read last."""

    async def next(self, former: ModelSnapshot | None) -> ModelSnapshot | None:
        """Its version, if that is another within a few seconds."""
        await self._moved()
        sealed = await self._versions._after(self._last, True, self._tag)
        if not sealed and await self._last_is_deleted():
            sealed = await self._versions._after(0, True)
        if await self._moved():
            return None
        if not sealed:
            if former is not None and not self._last:
                lacking = f'tag "{self._tag}"' if self._tag else "version"
                raise error(
                    "VERSION_UNKNOWN",
                    f'another model is named "{self._versions.model.name}" now, and has no '
                    f'{lacking}: "{former.version.name}" of the former is served until it has',
                )
            return None
        try:
            read = await ModelSnapshot._read(self._versions, sealed[-1], former)
        except TensorholdError as why:
            if former is None and await self._versions._was_deleted(sealed[-1], why):
                return None
            raise
        self._last = read.version.id
        return read

    async def _last_is_deleted(self) -> bool:
        """Whether the latest version is now an earlier one. A tag's version can't be deleted."""
        if self._tag or not self._last:
            return False
        return not await self._versions._after(self._last - 1, True)

    async def _moved(self) -> bool:
        """Goes on with the model that has the name now; returns whether that is another."""
        catalog, known = Catalog(self._cluster), self._versions.model
        listed = await catalog.list_models(known.name, False)
        if any(one.name == known.name and one.id == known.id for one in listed):
            return False
        self._versions = AsyncVersions(self._cluster, await catalog.model(known.name, False))
        self._last = 0
        return True


class ServingCopy:
    """A whole model in this process's memory, which follows a name; see `Client.serve`.

    Example:
        with client.serve("clicks") as served:
            now = served.snapshot  # once for each request: all of it is of one version
            score = now.lookup("users", ["ann"]) @ now["top.weight"].T
    """

    def __init__(self, name: _Name, first: ModelSnapshot) -> None:
        self._snapshot = first
        self._process: int | None = os.getpid()
        """In which it follows; None once it is closed."""
        self.failure: Exception | None = None
        """Why its last attempt to follow failed; it tries again until its client is closed."""
        self._loop = asyncio.get_running_loop()
        self._task = self._loop.create_task(self._follow(name))
        self._task.add_done_callback(partial(self._ended, name))

    def _ended(self, name: _Name, task: asyncio.Task[None]) -> None:
        if task.cancelled() and self._process is not None:
            self.failure = report_stop(name._cluster, name._versions.model)

    @classmethod
    async def _open(cls, cluster: Cluster, model: Model, tag: str) -> ServingCopy:
        name, first = _Name(cluster, model, tag), None
        if not await AsyncVersions(cluster, model)._after(0, False, tag):
            lacking = f'tag "{tag}"' if tag else "version"
            logger.warning('model "%s" has no %s yet: serve waits for it', model.name, lacking)
        while first is None:
            first = await name.next(None)
        return cls(name, first)

    @property
    def snapshot(self) -> ModelSnapshot:
        """The version that it has now. Whoever keeps it is pinned to that version.

        Raises:
            RuntimeError: in a forked process, where it would stay at one version for ever.
        """
        if self._process not in (None, os.getpid()):
            raise RuntimeError(
                f"this copy follows its model in process {self._process}, and process "
                f"{os.getpid()} is a fork of it: call serve in this process; a snapshot that was "
                f"taken before the fork can be used"
            )
        return self._snapshot

    async def _follow(self, name: _Name) -> None:
        while True:
            try:
                self._snapshot = await name.next(self._snapshot) or self._snapshot
                self.failure = None
            except ClosedError as why:
                self.failure = why
                return
            except Exception as why:
                self.failure = why
                await asyncio.sleep(RETRY_SECONDS)

    def close(self) -> None:
        """Stops following. It keeps the version that it has."""
        process, self._process = self._process, None
        if process == os.getpid():
            with contextlib.suppress(RuntimeError):  # the loop has been closed
                self._loop.call_soon_threadsafe(self._task.cancel)

    def __enter__(self) -> ServingCopy:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
