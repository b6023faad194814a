"""Versions of a model: immutable, named states of it. Sealing one copies nothing."""

from __future__ import annotations

import asyncio
import builtins
import logging
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timezone
from pathlib import Path
from typing import Any

import numpy as np

from tensorhold._arrays import Array, check_out, memory, new_array
from tensorhold._catalog import Catalog, log_if_replaced
from tensorhold._checkpoint import warn_of_lost_pushes
from tensorhold._cluster import Cluster
from tensorhold._copy import CopiedRows, CopyCore
from tensorhold._following import Followers, State
from tensorhold._layout import BACKUP_VERSION
from tensorhold._loop import LoopThread
from tensorhold._pull import BlockPull, Key, Target
from tensorhold._sealed import made_steps
from tensorhold._trainers import before_saving
from tensorhold.codecs import Codec
from tensorhold.engine_folder import Engine, EngineFolder
from tensorhold.errors import TensorholdError, _similar, error
from tensorhold.model import Model, Parameter
from tensorhold.session import nonce
from tensorhold.tables import Table
from tensorhold.v1 import catalog_pb2, data_pb2, types_pb2, versions_pb2

logger = logging.getLogger("tensorhold")

CALL_SECONDS = 30.0
"""Of one answer: a BSP model is sealed at the end of a step."""
BLOCKS = 32
"""That are compared at once, so that memory is bounded."""


@dataclass(frozen=True)
class Version:
    """A version as the catalog lists it.

    Args:
        sealed: when, by the catalog's clock, in UTC.
        step: BSP: the last step that is in it; 0: none, or the model is not BSP.
        model_id: whose parameters it has; each upload over HTTP has its own (`Versions.model_of`).
    """

    name: str
    id: int
    sealed: datetime
    step: int
    model_id: int = field(default=0, compare=False, repr=False)


@dataclass(frozen=True)
class BlockChange:
    """A block that is not the same in two versions.

    Args:
        nbytes: that tell the difference: of the changed elements, or of the whole block.
        largest: difference of an element; nan for dtypes that are not computed with.
    """

    parameter: Parameter
    block: int
    nbytes: int
    largest: float


class AsyncVersions:
    """The versions of a model, for asyncio; see `Versions`."""

    def __init__(self, cluster: Cluster, model: Model) -> None:
        self._cluster = cluster
        self.model = model
        self._successors: dict[int, int] = {}
        """By the id of an edition that is gone, that of another one."""
        self._named = model.id
        """Id of the model that was last seen with its name."""

    async def _of_any_edition(self, method: str, request: Any, answer: Any) -> Any:
        """Asks with the id of an edition that is still there: each goes with its last version."""
        request.model_id = self._successors.get(self.model.id, self.model.id)
        try:
            return await self._cluster.catalog(method, request, answer, CALL_SECONDS)
        except TensorholdError as gone:
            if gone.reason != "MODEL_UNKNOWN":
                raise
            try:
                named = await Catalog(self._cluster).edition(self.model.name, 0)
            except TensorholdError:
                raise gone from None
            if named.message.first_edition != (self.model.message.first_edition or self.model.id):
                raise
        request.model_id = self._successors[self.model.id] = named.id
        return await self._cluster.catalog(method, request, answer, CALL_SECONDS)

    async def seal(self, name: str) -> Version:
        """Names the present state of the model; see `Versions.seal`."""
        await before_saving(self._cluster, self.model.id)
        request = versions_pb2.SealVersionRequest(model_id=self.model.id, name=name, nonce=nonce())
        sealed = await self._cluster.catalog(
            "Versions/SealVersion", request, versions_pb2.Version, CALL_SECONDS
        )
        what = f'version "{name}" of model "{self.model.name}"'
        await warn_of_lost_pushes(self._cluster, self.model.id, what)
        return _version(sealed)

    async def list(self) -> builtins.list[Version]:
        """The versions, oldest first."""
        return await self._after(0, False)

    async def tag(self, version: str, tag: str) -> Version:
        """Points a tag to a version; see `Versions.tag`."""
        if not version:
            raise error("NAME_INVALID", "the version's name is empty")
        return await self._change_tag(version, tag)

    async def delete_tag(self, tag: str) -> None:
        """Deletes a tag; see `Versions.delete_tag`."""
        await self._change_tag("", tag)

    async def _change_tag(self, version: str, tag: str) -> Version:
        request = versions_pb2.TagVersionRequest(tag=tag, version=version)
        return _version(
            await self._of_any_edition("Versions/TagVersion", request, versions_pb2.Version)
        )

    async def tags(self) -> dict[str, Version]:
        """The tags, and the versions that they point to."""
        listed = await self._listed()
        known = {one.id: _version(one) for one in listed.versions}
        return {tag: known[listed.tags[tag]] for tag in sorted(listed.tags)}

    async def _listed(
        self, after: int = 0, wait: bool = False, tag: str = ""
    ) -> versions_pb2.ListVersionsResponse:
        request = versions_pb2.ListVersionsRequest(after=after, wait=wait, tag=tag)
        listed: versions_pb2.ListVersionsResponse = await self._of_any_edition(
            "Versions/ListVersions", request, versions_pb2.ListVersionsResponse
        )
        return listed

    async def _after(self, version: int, wait: bool, tag: str = "") -> builtins.list[Version]:
        """Later versions; of a tag, the one that it points to if that is another."""
        return [_version(one) for one in (await self._listed(version, wait, tag)).versions]

    async def _was_deleted(self, version: Version, failure: TensorholdError) -> bool:
        """Whether a read of a copy failed since its version was deleted; logs that."""
        if failure.reason != "VERSION_UNKNOWN" or version in await self.list():
            return False
        logger.warning(
            "%s@%s was deleted while it was read: reading another", self.model.name, version.name
        )
        return True

    async def get(self, name: Version | str) -> Version:
        """The version of a name; see `Versions.get`."""
        listed = await self._listed()
        known = [_version(one) for one in listed.versions]
        if isinstance(name, Version):
            for version in known:
                if version.id == name.id:
                    return version
            raise error(
                "VERSION_UNKNOWN",
                f'version "{name.name}" was deleted, or is of another model than the one that was '
                f'opened as "{self.model.name}", as after a rollback',
            )
        tagged = listed.tags.get(name, 0)
        for version in known:
            if version.id == tagged or version.name == name:
                return version
        latest = ", ".join(one.name for one in known[-5:]) or "none"
        raise error(
            "VERSION_UNKNOWN",
            f'model "{self.model.name}" has no version "{name}"; its latest: {latest}'
            + _similar(name, [one.name for one in known[:-5]]),
        )

    async def model_of(self, version: Version) -> Model:
        """The model with the parameters of a version; see `Versions.model_of`."""
        if version.model_id in (0, self.model.id):
            return self.model
        edition = await Catalog(self._cluster).edition(self.model.name, version.model_id)
        if edition.id != version.model_id:
            raise error(
                "VERSION_UNKNOWN",
                f'model "{self.model.name}" no longer has the version "{version.name}"',
            )
        return edition

    async def watch(
        self, after: Version | None = None, tag: str = "", *, latest: bool = False
    ) -> AsyncIterator[Version]:
        """Waits for versions; see `Versions.watch`."""
        if after is None:
            known = await self._after(0, False, tag)
            named = [one for one in known if not BACKUP_VERSION.fullmatch(one.name)]
            last = named[-1].id if named else 0
            if latest and named:
                yield named[-1]
        else:
            last = after.id
        while True:
            sealed = await self._after(last, True, tag)
            if not sealed:
                await self._log_if_replaced()
            for version in sealed[-1:] if latest else sealed:
                last = version.id
                yield version

    async def _log_if_replaced(self) -> None:
        self._named = await log_if_replaced(self._cluster, self.model, self._named)

    async def diff(self, old: Version | str, new: Version | str) -> builtins.list[BlockChange]:
        """The blocks that differ; see `Versions.diff`."""
        first_version, last_version = await self.get(old), await self.get(new)
        if first_version.model_id != last_version.model_id:
            raise error(
                "REQUEST_INVALID",
                f'"{first_version.name}" and "{last_version.name}" have tensors and files of '
                "their own, from a load or an upload: compare them with tensorhold diff",
            )
        if last_version.model_id != self.model.id:
            edition = await self.model_of(last_version)
            return await AsyncVersions(self._cluster, edition).diff(old, new)
        before, now = first_version.id, last_version.id
        changed: dict[Key, data_pb2.BlockHeader] = {}
        for parameter in self.model.values():
            # What comes has any length, and is not kept.
            blocks = {(parameter.id, block): Target() for block in range(parameter.blocks)}
            await BlockPull(
                self._cluster, self.model, blocks, 0, version=now, since=before, changed=changed
            ).run()
        keys = sorted(changed)
        changes: builtins.list[BlockChange] = []
        for first in range(0, len(keys), BLOCKS):
            some = keys[first : first + BLOCKS]
            numbers = [key for key in some if self.model.by_id(key[0]).computable]
            then, since = await self._values(numbers, before), await self._values(numbers, now)
            for key in some:
                largest = np.abs(since[key] - then[key]).max() if key in then else np.nan
                parameter = self.model.by_id(key[0])
                nbytes = changed[key].payload_bytes
                changes.append(BlockChange(parameter, key[1], nbytes, float(largest)))
        return changes

    async def _values(self, keys: Iterable[Key], version: int) -> dict[Key, Array]:
        values: dict[Key, Array] = {
            key: np.empty(self.model.by_id(key[0]).elements_in(key[1]), np.float32) for key in keys
        }
        targets = {key: Target(array.nbytes, memory(array)) for key, array in values.items()}
        await BlockPull(self._cluster, self.model, targets, int(Codec.F32), version=version).run()
        return values

    async def fork(self, version: Version | str, name: str, workers: int | None = None) -> Model:
        """Creates a model that starts as a version; see `Versions.fork`."""
        if workers is not None and workers < 0:
            raise error("REQUEST_INVALID", f"workers: value={workers} allowed=0 to 4096")
        request = await self._fork_request(await self.get(version), workers)
        request.spec.name = name
        made = await self._cluster.catalog("Catalog/CreateModel", request, types_pb2.Model)
        return Model(made, self._cluster.map.shard_count)

    async def _fork_request(
        self, sealed: Version, workers: int | None = None
    ) -> catalog_pb2.CreateModelRequest:
        """What creates a fork, but for its name."""
        present = await Catalog(self._cluster).edition(self.model.name, sealed.model_id)
        if present.id != sealed.model_id:
            raise error(
                "MODEL_UNKNOWN",
                f'the model "{self.model.name}" was renamed, and another one has its name: '
                "open it again",
            )
        spec = types_pb2.ModelSpec()
        spec.CopyFrom(present.spec)
        steps = await made_steps(self._cluster, present, sealed.id, sealed.step)
        if workers is not None:
            spec.workers = workers
            if 0 < workers < spec.quorum.size:
                spec.quorum.size = workers
            if self.model.consistency != "bsp" and steps:  # new ranks begin beside the slowest
                steps = steps[: workers or None] + [min(steps)] * (workers - len(steps))
        spec.made_steps[:] = steps
        base = types_pb2.Base(model_id=present.id, version=sealed.id)
        return catalog_pb2.CreateModelRequest(spec=spec, base=base, nonce=nonce())

    async def copy(self, version: Version | str, out: Mapping[str, Array] | None) -> AsyncModelCopy:
        """Pulls a version, for `AsyncModelCopy.update`; see `Versions.copy`."""
        first = await self.get(version) if isinstance(version, str) else version
        model = await self.model_of(first)
        arrays = {
            name: new_array(one, one.shape) for name, one in model.items() if out is None
        } | dict(out or {})
        copy = AsyncModelCopy(AsyncVersions(self._cluster, model), arrays)
        await copy.update(first)
        return copy

    async def follow(self, table: Table, tag: str = "") -> TableCopy:
        """Copies a table, and follows its versions; see `Versions.follow`."""
        version, rows = await Followers.of(self, tag).begin(table)
        return TableCopy(self, table, version, rows, tag)

    async def delete(self, name: str) -> None:
        """Deletes a version; see `Versions.delete`."""
        request = versions_pb2.DeleteVersionRequest(name=name)
        await self._of_any_edition("Versions/DeleteVersion", request, versions_pb2.Version)


class AsyncModelCopy:
    """A copy of a model's tensors, for asyncio; see `ModelCopy`."""

    def __init__(self, versions: AsyncVersions, arrays: Mapping[str, Array]) -> None:
        self.arrays = arrays
        self._begin(versions)

    def _begin(self, versions: AsyncVersions) -> None:
        for name, array in self.arrays.items():
            check_out(versions.model[name], array, versions.model[name].shape)
        self._core = CopyCore(versions._cluster, versions.model, self.arrays)
        self._versions = versions

    async def update(self, version: Version | str) -> set[str]:
        """Gives the arrays the values of another version; see `ModelCopy.update`."""
        to = await self._versions.get(version) if isinstance(version, str) else version
        model = await self._versions.model_of(to)
        if model is not self._versions.model:
            other = set(model) ^ set(self._versions.model)
            if other:
                raise error(
                    "PARAMETER_UNKNOWN",
                    f'version "{to.name}" has other tensors than this copy, such '
                    f"as {min(other)}: make a new copy",
                )
            self._begin(AsyncVersions(self._versions._cluster, model))
        return await self._core.update(to.id)


class TableCopy:
    """A read-only copy of a table in this process's memory, for serving.

    It follows the versions of the table's model: when one is sealed, the rows that have changed are
    fetched in the background, and then lookups switch to all of them at once, those of all tables
    of the model that this client follows. If the model is deleted, it goes on with the one that
    takes its name. While the servers are away, it answers from the version that it has. Lookups may
    run in any number of threads.

    It holds the rows that were written, as f32: once, and twice while it switches.

    Example:
        with client.versions("clicks").follow(table) as users:
            values = users.lookup(["ann", "bob"], default=0)
    """

    def __init__(
        self,
        versions: AsyncVersions,
        table: Table,
        version: Version,
        rows: CopiedRows,
        tag: str = "",
    ) -> None:
        self.failure: Exception | None = None
        """Why its last attempt to follow failed; it tries again."""
        self._loop = asyncio.get_running_loop()
        self._last: State
        """What it had when it was closed."""
        self._followers = Followers.of(versions, tag)
        self._followers.add(self, State(table, version, rows))

    @property
    def _state(self) -> State:
        return self._followers.states.get(self) or self._last

    @property
    def table(self) -> Table:
        """Whose rows it has."""
        return self._state.table

    @property
    def version(self) -> Version:
        """That lookups are answered from."""
        version: Version = self._state.version
        return version

    def __len__(self) -> int:
        """The number of rows."""
        return len(self._state.rows.keys)

    def lookup(self, keys: Any, default: Any = 0.0) -> Array:
        """The rows of some keys, all of one version, as f32 of the keys' shape and the table's dim.

        Args:
            keys: integers, or texts.
            default: what keys without a row get: a number, or a row. None gives NaN.
        """
        table, _, rows = self._state
        return rows.lookup(table.checked_keys(keys), default)

    def close(self) -> None:
        """Stops following. It still answers."""
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._end)

    def _end(self) -> None:
        self._last = self._state  # before it is removed, since lookups go on
        self._followers.remove(self)

    def __enter__(self) -> TableCopy:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _version(message: versions_pb2.Version) -> Version:
    sealed = datetime.fromtimestamp(message.sealed_unix_ms / 1000, timezone.utc)
    return Version(message.name, message.id, sealed, message.step, message.model_id)


class Versions:
    """The versions of a model, as `client.versions("bert")` gives them.

    Example:
        versions = client.versions("bert")
        versions.seal("epoch-1")
        for version in versions.watch():
            evaluate(client.pull("bert", version=version.name))
    """

    def __init__(self, loop: LoopThread, core: AsyncVersions) -> None:
        self._loop = loop
        self.core = core

    def seal(self, name: str) -> Version:
        """Names the present state: of one moment on all shards, for BSP the end of a step.

        Pushes wait for some milliseconds.

        Raises:
            ExistsError: VERSION_EXISTS.
        """
        return self._loop.run(self.core.seal(name))

    def list(self) -> builtins.list[Version]:
        """The versions, oldest first."""
        return self._loop.run(self.core.list())

    def get(self, name: Version | str) -> Version:
        """The version of a name, or the one that a tag of this name points to.

        Raises:
            UnknownError: VERSION_UNKNOWN, naming the latest that there are.
        """
        return self._loop.run(self.core.get(name))

    def model_of(self, version: Version) -> Model:
        """The model with the parameters that it has in a version.

        It is the one that these versions were opened with, unless the model was uploaded to.
        """
        return self._loop.run(self.core.model_of(version))

    def _of(self, edition: Model) -> Versions:
        """The same versions through another edition, for when this one is deleted."""
        return Versions(self._loop, AsyncVersions(self.core._cluster, edition))

    def tag(self, version: str, tag: str) -> Version:
        """Points a tag, such as "production", to a version.

        A tag is a name that can be moved: whoever reads by it gets the one version or the other. A
        version with a tag can't be deleted.

        Args:
            version: its name, or another tag that points to it.

        Raises:
            ExistsError: VERSION_EXISTS: a version has the tag's name.
        """
        return self._loop.run(self.core.tag(version, tag))

    def delete_tag(self, tag: str) -> None:
        """Deletes a tag; its version stays."""
        self._loop.run(self.core.delete_tag(tag))

    def tags(self) -> dict[str, Version]:
        """The tags, and the versions that they point to."""
        return self._loop.run(self.core.tags())

    def watch(
        self, after: Version | None = None, tag: str = "", *, latest: bool = False
    ) -> Iterator[Version]:
        """Yields each version as soon as it is sealed, for as long as it is asked.

        Args:
            after: begin after this one; None: after the latest that there is.
            tag: yield the versions that this tag is moved to instead.
            latest: yield the latest one alone, at once and whenever there is a newer one. Versions
                that are sealed while the caller is busy with another are left out.
        """
        return self._loop.iterate(self.core.watch(after, tag, latest=latest))

    def diff(self, old: Version | str, new: Version | str) -> builtins.list[BlockChange]:
        """The blocks that differ between two versions; `tensorhold diff` also counts rows."""
        return self._loop.run(self.core.diff(old, new))

    def fork(self, version: Version | str, name: str, workers: int | None = None) -> Model:
        """Creates a model that starts as a version, and stores what it changes alone.

        It has the version's weights, optimizer state and steps, so that a worker's `last_step` and
        schedules go on. Its hyper-parameters are those that this model has now.

        Args:
            workers: how many train it; None: as many as this one. A larger quorum is lowered to it.
        """
        return self._loop.run(self.core.fork(version, name, workers))

    def copy(self, version: Version | str, out: Mapping[str, Array] | None = None) -> ModelCopy:
        """Pulls a version; from then on `update` fetches what differs in another one.

        Args:
            out: arrays to pull into, as `Client.pull` takes them; None: new ones of all tensors.
        """
        return ModelCopy(self._loop, self._loop.run(self.core.copy(version, out)))

    def engine_folder(
        self, folder: str | Path, checkpoint: str | Path, engine: Engine
    ) -> EngineFolder:
        """A folder through which an inference engine follows the model by what has changed.

        Args:
            folder: is made if it is not there; goes on from where it was if it is.
            checkpoint: the folder of .safetensors files that the engine starts with: the one that
                the model was loaded from, or an export of any version. If it is replaced, the
                next update has the whole model.
            engine: "vllm" or "sglang".
        """
        return EngineFolder(self, folder, checkpoint, engine)

    def follow(self, table: Table, tag: str = "") -> TableCopy:
        """A copy of a table for serving: of the latest version, and each sealed from then on.

        Waits for the first version if there is none.

        Args:
            tag: follow this tag instead: the version that it points to, and each it is moved to.
        """
        return self._loop.run(self.core.follow(table, tag))

    def delete(self, name: str) -> None:
        """Deletes a version; what only it reaches is freed in the background.

        Raises:
            InvalidError: VERSION_IN_USE: forks stand on it.
        """
        self._loop.run(self.core.delete(name))


class ModelCopy(Mapping[str, Array]):
    """Arrays of a model's tensors, by name, which `update` changes in place to another version.

    Of a block in which little has changed, only the changed elements travel. Each changed block is
    checked against its checksum, and fetched whole if it does not match.

    Example:
        copy = versions.copy("epoch-1")
        for version in versions.watch():
            copy.update(version)
            evaluate(copy["encoder.weight"])
    """

    def __init__(self, loop: LoopThread, core: AsyncModelCopy) -> None:
        self._loop = loop
        self.core = core

    def update(self, version: Version | str) -> set[str]:
        """Gives the arrays the values of another version, later or earlier.

        Returns:
            the names of the tensors that differ.
        """
        return self._loop.run(self.core.update(version))

    def __getitem__(self, name: str) -> Array:
        return self.core.arrays[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self.core.arrays)

    def __len__(self) -> int:
        return len(self.core.arrays)
