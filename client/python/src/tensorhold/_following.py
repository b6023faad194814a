"""Copies of tables that follow the versions of their model together."""

from __future__ import annotations

import asyncio
import copy
from typing import Any, NamedTuple, Protocol

from tensorhold._catalog import Catalog
from tensorhold._cluster import Cluster
from tensorhold._copy import CopiedRows, read_changed_rows, read_rows
from tensorhold._loop import LoopThread
from tensorhold._model import Model, Table
from tensorhold._waits import logger
from tensorhold.errors import ClosedError, TensorholdError, error

RETRY_SECONDS = 0.5
"""Between attempts to follow."""
ABSENT_SECONDS = 2.0
"""Between looks for a model that has taken the name of a deleted one."""


def report_stop(cluster: Cluster, model: Model) -> TensorholdError:
    """Logs that the task of a copy was cancelled; returns the copy's `failure`."""
    why = (
        f'a copy of "{model.name}" follows no more, since its asyncio.run has ended or its task '
        f"was cancelled: open it anew, or use the blocking client"
    )
    if not cluster.transport.closed and not LoopThread.runs_here():  # there the process exits
        logger.warning("%s", why)
    return error("CANCELLED", why)


class Source(Protocol):
    """A model's `AsyncVersions`, which open copies and so can't be imported here."""

    _cluster: Cluster
    model: Model

    async def _log_if_replaced(self) -> None: ...

    async def _after(self, version: int, wait: bool, tag: str = "") -> list[Any]: ...

    async def _was_deleted(self, version: Any, failure: TensorholdError) -> bool: ...


class Served(Protocol):
    """A `TableCopy`."""

    failure: Exception | None


class State(NamedTuple):
    """What lookups in a copy are answered from."""

    table: Table
    version: Any
    rows: CopiedRows


class Followers:
    """The copies that a client has of a model's tables: all get each version at the same moment.

    They follow the latest version, or a tag. If the model is deleted, they go on with the one that
    then has its name. If one of them doesn't fit that model, all copies of the former stay at their
    version until it is closed; copies that were opened on the new model follow meanwhile.
    """

    def __init__(self, versions: Source, tag: str) -> None:
        self._versions, self._tag = versions, tag
        self._replaced = False
        """Whether the model is another than that of some copies."""
        self.states: dict[Served, State] = {}
        """By copy. Lookups in all of them go on with a new dictionary at one moment."""
        self._task: asyncio.Task[None] | None = None
        self._changes = asyncio.Lock()

    @classmethod
    def of(cls, versions: Source, tag: str) -> Followers:
        """Those of a client that follow the same."""
        known, key = versions._cluster.followers, (versions.model.id, tag)
        followers = known.get(key)
        if not isinstance(followers, cls) or followers._has_stopped():
            followers = known[key] = cls(versions, tag)
        return followers

    def _has_stopped(self) -> bool:
        task = self._task
        return task is not None and (
            task.done() or task.get_loop() is not asyncio.get_running_loop()
        )

    async def begin(self, table: Table) -> tuple[Any, CopiedRows]:
        """The version that the others have, with its rows of a table."""
        async with self._changes:
            if self.states and not self._replaced:
                version = next(iter(self.states.values())).version
                try:
                    return version, await read_rows(self._versions._cluster, table, version.id)
                except TensorholdError as why:
                    if why.reason != "VERSION_UNKNOWN":
                        raise  # else it was deleted
            while True:
                for version in (await self._versions._after(0, True, self._tag))[-1:]:
                    try:
                        rows = await read_rows(self._versions._cluster, table, version.id)
                        await self._change(version)  # the others only wait for a later one
                        return version, rows
                    except TensorholdError as why:
                        if not await self._versions._was_deleted(version, why):
                            raise

    def add(self, served: Served, state: State) -> None:
        self.states = {**self.states, served: state}
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._follow())
            self._task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        if task is self._task and task.cancelled():
            self._tell(report_stop(self._versions._cluster, self._versions.model))

    def remove(self, served: Served) -> None:
        self.states = {one: state for one, state in self.states.items() if one is not served}
        if not self.states and self._task is not None:
            self._task.cancel()
            self._task = None
            known, key = self._versions._cluster.followers, (self._versions.model.id, self._tag)
            if known.get(key) is self:
                del known[key]

    async def _follow(self) -> None:
        while True:
            pause = RETRY_SECONDS
            try:
                known = min(state.version.id for state in self.states.values())
                after = 0 if self._replaced else known
                sealed = await self._versions._after(after, True, self._tag)
                if sealed:
                    async with self._changes:  # a copy that begins meanwhile gets this version
                        await self._change(sealed[-1])
                else:
                    await self._versions._log_if_replaced()
                self._tell(None)
                if not self._replaced:
                    continue
            except ClosedError as why:
                self._tell(why)
                return
            except Exception as why:
                self._tell(why)
                if isinstance(why, TensorholdError) and why.reason == "MODEL_UNKNOWN":
                    pause = 0 if await self._found_again() else ABSENT_SECONDS
            await asyncio.sleep(pause)

    def _tell(self, failure: Exception | None) -> None:
        held = self._held_back()
        for one in self.states:
            one.failure = failure or held.get(one)

    def _held_back(self) -> dict[Served, TensorholdError]:
        """The copies of a former model, with the reason, if one of them doesn't fit this one."""
        model = self._versions.model
        former = {
            one: state.table
            for one, state in self.states.items()
            if state.table.model.id != model.id
        }
        try:
            for table in former.values():
                _require_fit(table, model)
        except TensorholdError as why:
            return dict.fromkeys(former, why)
        return {}

    async def _change(self, version: Any) -> None:
        """Switches the copies to a version; the caller holds `_changes`."""
        held = self._held_back()
        read = {
            one: await self._read(state, version)
            for one, state in self.states.items()
            if one not in held and state.version.id != version.id
        }
        # Some were closed meanwhile.
        self.states = {one: read.get(one, state) for one, state in self.states.items()}
        self._replaced = bool(held)

    async def _read(self, former: State, version: Any) -> State:
        cluster, table = self._versions._cluster, self._versions.model.table(former.table.name)
        if table.id != former.table.id:
            return State(table, version, await read_rows(cluster, table, version.id))
        rows = await read_changed_rows(cluster, table, version.id, former.rows, former.version.id)
        return State(table, version, rows)

    async def _found_again(self) -> bool:
        """Goes on with the model that now has the name of the deleted one, if there is one."""
        versions = copy.copy(self._versions)
        try:
            name = self._versions.model.name
            versions.model = await Catalog(versions._cluster).model(name, loading=False)
        except TensorholdError:
            return False
        if versions.model.id == self._versions.model.id:
            return False  # a server answered that has not heard of the deletion yet
        known = versions._cluster.followers
        known.pop((self._versions.model.id, self._tag), None)
        known.setdefault((versions.model.id, self._tag), self)
        self._versions, self._replaced = versions, True
        return True


def _require_fit(former: Table, model: Model) -> None:
    """Refuses a model that lacks a table of this name and dim."""
    table = model.table(former.name)
    if table.dim != former.dim:
        raise error(
            "SHAPE_INVALID",
            f"{table.name} of {model.name} has rows of {table.dim} values now, not of "
            f"{former.dim}: close its copy, and follow it anew",
        )
