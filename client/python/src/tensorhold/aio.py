"""The client for asyncio; `tensorhold.Client` is the same for programs without it.

async with await tensorhold.aio.connect("127.0.0.1:7070") as client:
    values = await client.pull("bert")
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import sys
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from tensorhold import _texts, _upkeep
from tensorhold._arrays import Array, fill_aliases
from tensorhold._arrays import memory as memory_of
from tensorhold._catalog import Catalog
from tensorhold._checkpoint import checkpoint
from tensorhold._cluster import Cluster
from tensorhold._existing import require_same
from tensorhold._hyper import Hyper
from tensorhold._implicit import Implicit, RowStreams
from tensorhold._loop import is_crash
from tensorhold._map import MAP_SECONDS
from tensorhold._overwritten import Overwritten
from tensorhold._rows import Keys, pull_rows, row_of
from tensorhold._scan import RowScan, export
from tensorhold._sharing import stored_bytes
from tensorhold._specs import enum_of, parameter_specs
from tensorhold._successor import Successor
from tensorhold._tensors import pull_slice, pull_tensors, updated_arrays
from tensorhold._token import Token
from tensorhold._trainers import (
    REPLACEABLE,
    after_backward,
    after_push,
    before_push,
    send_unsent,
    trainers,
)
from tensorhold._unwinding import notes_unwinding
from tensorhold.errors import ExistsError, TensorholdError, UnknownNameError, error
from tensorhold.model import Model, Optimizer, Parameter, Quorum, Tensor, codec_of
from tensorhold.serving import ModelSnapshot, ServingCopy
from tensorhold.session import SessionCore, WorkerCore, this_process
from tensorhold.tables import Table, TableSpec
from tensorhold.tls import TlsFiles
from tensorhold.v1 import catalog_pb2, cluster_pb2, rows_pb2, types_pb2
from tensorhold.versions import AsyncVersions, Version

ROOM = 64 << 20

ModelOrName = Model | str


async def connect(
    servers: str | Sequence[str],
    deadline: float = 30.0,
    in_flight: int = ROOM,
    tls: TlsFiles | None = None,
    token: str | os.PathLike[str] | None = None,
) -> AsyncClient:
    """Connects to the cluster of any servers; see `tensorhold.connect`."""
    given = servers.split(",") if isinstance(servers, str) else servers
    names = list(given) if isinstance(given, Iterable) else [given]
    if not all(isinstance(one, str) for one in names):
        raise error("REQUEST_INVALID", f'servers: value={servers!r} allowed="HOST:PORT", or a list')
    if in_flight < 1 << 20:
        raise error("REQUEST_INVALID", f"in_flight: value={in_flight} allowed=at least 1 MiB")
    files = TlsFiles.from_environment() if tls is None else tls
    cluster = Cluster([name.strip() for name in names], deadline, files, Token(token))
    client = AsyncClient(cluster, in_flight)
    # A script may have started its server a moment ago. A prompt or notebook has `sys.ps1`.
    await_start = deadline != 30.0 or not hasattr(sys, "ps1")
    try:
        await client.cluster.refresh(remaining=MAP_SECONDS, await_start=await_start)
    except BaseException:
        await client.close()
        raise
    return client


class AsyncClient:
    """A connection to a cluster. Follows its leaders, and retries what is safe to retry.

    All methods raise TensorholdError. It can be used in one `asyncio.run` after another; sessions
    and workers end with theirs, and copies for serving stop following.
    """

    def __init__(self, cluster: Cluster, room: int) -> None:
        self.cluster = cluster
        self._catalog = Catalog(cluster)
        self.room = room
        """Bytes of pushes of a session that may wait for their acknowledgement."""
        self._sessions: list[SessionCore] = []
        self._workers: list[WorkerCore] = []
        self._own: asyncio.Task[SessionCore] | None = None
        """Opens the session of its pushes, which belongs to one event loop."""
        self._implicit = Implicit(self)

    @property
    def _row_streams(self) -> RowStreams:
        return self._implicit.row_streams()

    def _in_child(self) -> AsyncClient:
        """The same client with connections and a session of its own, as for a forked process."""
        return AsyncClient(self.cluster.anew(), self.room)

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, kind: object, *details: object) -> None:
        if kind is not None:
            await self._leave(finished=False, crashed=is_crash(*details[:1]))
        await self.close()

    async def _leave(self, finished: bool, crashed: bool = False) -> list[BaseException | None]:
        """Has its workers leave their models, as `WorkerCore.close` does; returns the failures."""
        workers = (worker.close(finished=finished, crashed=crashed) for worker in self._workers)
        return await asyncio.gather(*workers, return_exceptions=True)

    def _note_unwinding(self) -> None:
        for worker in self._workers:
            worker._note_unwinding()

    @notes_unwinding
    async def close(self) -> None:
        """Ends its sessions and connections; workers leave their models.

        Pushes that are under way are given up: to have them applied, close their session before.
        """
        self._note_unwinding()
        ended = await self._leave(finished=True)
        loop = asyncio.get_running_loop()
        await asyncio.gather(*(one.aclose() for one in self._sessions if one.loop is loop))
        self._implicit.close_streams()
        await self.cluster.close()
        for failure in ended:
            if isinstance(failure, BaseException):
                raise failure

    # Models

    async def create_model(
        self,
        name: str,
        parameters: Mapping[str, Tensor | TableSpec | Sequence[int] | Array],
        *,
        optimizer: Optimizer | str | None = None,
        consistency: str = "asp",
        workers: int = 0,
        staleness: int = 0,
        on_straggler: str = "",
        straggler_timeout: float = 0,
        staleness_aware_rate: bool = False,
        delay_compensation: float = 0,
        delay_steps: int = 0,
        durability: str = "logged",
        allow_nonfinite: bool = False,
        metadata: Mapping[str, str] | None = None,
        aliases: Mapping[str, str] | None = None,
        loading: bool = False,
        quorum: Quorum | int | None = None,
        exist_ok: bool = False,
    ) -> Model:
        """Creates a model; see `tensorhold.Client.create_model`."""
        spec = types_pb2.ModelSpec(
            name=name,
            parameters=parameter_specs(parameters),
            durability=enum_of(types_pb2.Durability, "durability", durability),
            consistency=enum_of(types_pb2.Consistency, "consistency", consistency),
            workers=workers,
            staleness=staleness,
            on_straggler=enum_of(types_pb2.StragglerPolicy, "on_straggler", on_straggler),
            straggler_timeout_ms=round(1000 * straggler_timeout),
            staleness_aware_rate=staleness_aware_rate,
            allow_nonfinite=allow_nonfinite,
            metadata=dict(metadata or {}),
        )
        arrays = {key: value for key, value in parameters.items() if isinstance(value, np.ndarray)}
        if quorum is not None:
            rounds = quorum if isinstance(quorum, Quorum) else Quorum(quorum)
            spec.quorum.CopyFrom(rounds.to_proto())
            if spec.consistency == types_pb2.ASP:
                spec.consistency = types_pb2.QUORUM
        if delay_compensation or delay_steps:
            spec.delay_compensation.steps = delay_steps
            setattr(spec.delay_compensation, "lambda", delay_compensation)  # a keyword of Python
        dims = {tensor.name: tensor.dims for tensor in spec.parameters}
        for alias, of in (aliases or {}).items():
            spec.aliases.add(name=alias, of=of, dims=dims.get(of, ()))
        if optimizer is not None:
            known = Optimizer(optimizer) if isinstance(optimizer, str) else optimizer
            spec.optimizer.CopyFrom(known.to_proto())
        while True:
            try:
                return await self._create(spec, arrays, loading)
            except ExistsError as exists:
                if exists.reason != "MODEL_EXISTS":
                    raise
                if not exist_ok:
                    text = (
                        f"{exists.args[0]}; create_model and create_from_module take exist_ok=True"
                    )
                    raise error(exists.reason, text, exists.details) from None
            with contextlib.suppress(UnknownNameError):  # who was storing it has died: take over
                existing = await self.wait_for_model(name)
                require_same(spec, existing.spec)
                return existing

    async def _create(
        self, spec: types_pb2.ModelSpec, arrays: Mapping[str, Array], loading: bool
    ) -> Model:
        model = await self._catalog.create(spec, loading=loading or bool(arrays))
        if not arrays:
            return model
        try:
            await self.push(model, arrays)
        except BaseException as failure:
            await self._catalog.abandon(model, failure)
            raise
        try:
            return model if loading else await self.publish(model)
        except BaseException:
            self._catalog.end_lease(model)
            raise

    async def publish(self, model: Model) -> Model:
        """Makes a model visible that was being loaded; a CHECKPOINTED one is logged first."""
        if model.checkpointed:
            await self.checkpoint(model)
        return await self._catalog.publish(model)

    async def set_optimizer(self, model: ModelOrName, hyper: Hyper) -> Model:
        """Changes hyper-parameters of a model; see `tensorhold.Client.set_optimizer`."""
        return await self._catalog.set_optimizer(await self._known(model), hyper)

    async def model(self, name: str, loading: bool = False) -> Model:
        """The model of a name; `loading` finds one that is still being loaded, too."""
        return await self._catalog.model(name, loading)

    async def wait_for_model(self, name: str) -> Model:
        """The model of a name, as soon as it is there, or the error that it is not in time."""
        return await self._catalog.wait_for_model(name)

    async def list_models(
        self, prefix: str = "", loading: bool = False
    ) -> list[catalog_pb2.ListModelsResponse.Entry]:
        """Models whose names begin so, in order."""
        return await self._catalog.list_models(prefix, loading)

    async def delete_model(
        self, name: str, loading: bool = False, *, flatten: bool = False
    ) -> None:
        """Deletes a model; see `tensorhold.Client.delete_model`."""
        deleted = await self._catalog.delete_model(name, loading, flatten)
        for worker in trainers(self.cluster, deleted):
            worker._note_replaced()

    async def rename_model(self, model: ModelOrName, name: str, aside: str = "") -> Model:
        """Renames a model; see `tensorhold.Client.rename_model`."""
        return await self._catalog.rename_model((await self._known(model)).id, name, aside)

    async def roll_back(self, model: ModelOrName, version: Version | str, aside: str) -> Model:
        """Takes a model back to a version; see `tensorhold.Client.roll_back`."""
        return await self.change_model(model, version, aside, {})

    async def change_model(
        self, model: ModelOrName, version: Version | str, aside: str, parameters: Mapping[str, Any]
    ) -> Model:
        """Gives a model other parameters; see `tensorhold.Client.change_model`."""
        successor = Successor(await self.versions(model), await self.own_session(), aside)
        return await successor.take_over(version, parameters)

    async def snapshot(self, model: ModelOrName, version: Version | str) -> ModelSnapshot:
        """A version in this process's memory; see `tensorhold.Client.snapshot`."""
        versions = await self.versions(model)
        return await ModelSnapshot._read(versions, await versions.get(version))

    async def serve(self, name: str, tag: str = "") -> ServingCopy:
        """A whole model that follows its name; see `tensorhold.Client.serve`."""
        return await ServingCopy._open(self.cluster, await self._known(name), tag)

    async def versions(self, model: ModelOrName) -> AsyncVersions:
        """The versions of a model; see `tensorhold.Client.versions`."""
        return AsyncVersions(self.cluster, await self._known(model))

    async def cluster_map(self) -> cluster_pb2.ClusterMap:
        """The cluster's map, asked for now."""
        return await self.cluster.refresh(remaining=MAP_SECONDS)

    async def checkpoint(self, model: ModelOrName) -> int:
        """Logs what changed of a CHECKPOINTED model on all shards; gives the number of blocks.

        Raises:
            StaleError: OVERLAY_LOST, a leader was lost since this client's last pushes, which may
                be missing. Workers join again, and go on after `last_step`.
        """
        known = await self._known(model)
        return await checkpoint(self.cluster, known.id, known.catalog_index)

    async def stored_bytes(self) -> int:
        """Bytes of all that is stored; see `tensorhold.Client.stored_bytes`."""
        return await stored_bytes(self.cluster)

    async def _known(self, model: ModelOrName) -> Model:
        return model if isinstance(model, Model) else await self.model(model)

    # Values

    async def pull(
        self,
        model: ModelOrName,
        names: Iterable[str] | None = None,
        *,
        codec: str | None = None,
        out: Mapping[str, Array] | None = None,
        version: Version | str | None = None,
    ) -> dict[str, Array]:
        """Pulls tensors; see `tensorhold.Client.pull`."""
        known = await self._known(model)
        state = 0
        if version is not None:
            versions = await self.versions(known)
            sealed = await versions.get(version)
            known, state = await versions.model_of(sealed), sealed.id
        return await pull_tensors(self.cluster, known, names, codec, out or {}, state)

    async def pull_slice(
        self, parameter: Parameter, index: Any, *, codec: str | None = None,
        out: Array | None = None,
    ) -> Array:  # fmt: skip
        """Pulls a slice of a tensor; see `tensorhold.Client.pull_slice`."""
        return await pull_slice(self.cluster, parameter, index, codec, out)

    async def push(
        self,
        model: ModelOrName,
        values: Mapping[str, Any],
        operation: str = "assign",
        *,
        index: Mapping[str, Any] | None = None,
        codec: str | None = None,
    ) -> None:
        """Pushes tensors or slices; see `tensorhold.Client.push`."""
        known = await self._known(model)
        session = await self.own_session()
        asked = None if codec is None else codec_of(codec)
        parts = session.parts(known, values, index or {}, asked)
        await before_push(self.cluster, known, values)
        await session.push(known, operation, parts)
        await after_push(self.cluster, known, values, operation, index or ())

    async def _assign(self, model: Model, values: Mapping[str, Array]) -> None:
        """Pushes tensors for a caller that sees to the process's trainers itself."""
        session = await self.own_session()
        await session.push(model, "assign", session.parts(model, values, {}, None))

    async def push_pull(
        self,
        model: ModelOrName,
        values: Mapping[str, Any],
        operation: str = "add",
        *,
        codec: str | None = None,
        out: Mapping[str, Array] | None = None,
    ) -> dict[str, Array]:
        """Pushes tensors and gives them as they are then; see `tensorhold.Client.push_pull`."""
        known = await self._known(model)
        session = await self.own_session()
        asked = None if codec is None else codec_of(codec)
        parts = session.parts(known, values, {}, asked)
        into = updated_arrays(known, values, out or {})
        places = {known[name].id: memory_of(array) for name, array in into.items()}
        parts = list(map(Overwritten(into.values() if out else ()).part_apart, parts))
        await before_push(self.cluster, known, values)
        await session.push(known, operation, parts, session.updated_into(known, places))
        await after_push(self.cluster, known, values, operation)
        fill_aliases(known, into)
        return into

    # Rows of tables

    async def _version(self, table: Table, version: Version | str | None) -> int:
        """The id of a version; 0 for the present rows, once they have this client's gradients."""
        if version is None:
            await after_backward(self.cluster, table)
            return 0
        return (await (await self.versions(table.model)).get(version)).id

    async def pull_rows(
        self, table: Table, keys: Any, version: Version | str | None = None, *, default: Any = None
    ) -> Array:
        """Pulls rows; see `tensorhold.Client.pull_rows`."""
        if default is not None:
            rows, written = await self.pull_written_rows(table, keys, version)
            rows[~written] = row_of(table, default)
            return rows
        asked = table.checked_keys(keys)
        return await self._rows_at(table, asked, await self._version(table, version))

    async def _rows_at(self, table: Table, keys: Keys, version: int) -> Array:
        rows, _ = await pull_rows(self.cluster, self._row_streams, table, keys, False, version)
        return rows.reshape(*keys.shape, table.dim)

    async def pull_texts(
        self, table: Table, keys: Any, version: Version | str | None = None
    ) -> list[str | None]:
        """Gives the texts of keys; see `tensorhold.Client.pull_texts`."""
        asked = table.checked_keys(keys).reshape(-1)
        if table.texts is None:
            return [None] * len(asked)
        await after_backward(self.cluster, table)
        return _texts.decoded(await self.pull_rows(table.texts, asked, version))

    async def pull_written_rows(
        self, table: Table, keys: Any, version: Version | str | None = None
    ) -> tuple[Array, Array]:
        """Pulls rows that were pushed to; see `tensorhold.Client.pull_written_rows`."""
        asked = table.checked_keys(keys)
        state = await self._version(table, version)
        rows, written = await pull_rows(self.cluster, self._row_streams, table, asked, True, state)
        return rows.reshape(*asked.shape, table.dim), written.reshape(asked.shape)

    async def push_rows(
        self, table: Table, keys: Any, values: Any, operation: str = "assign"
    ) -> None:
        """Pushes rows; see `tensorhold.Client.push_rows`."""
        await after_backward(self.cluster, table)
        session = await self.own_session()
        await session.push_rows(table, keys, values, operation)

    def scan_rows(
        self, table: Table, version: Version | str | None = None
    ) -> AsyncIterator[tuple[Array, Array]]:
        """Walks over the rows that were ever pushed to; see `tensorhold.Client.scan_rows`."""
        return self._scan_rows(table, version)

    async def _scan_rows(
        self, table: Table, version: Version | str | None
    ) -> AsyncIterator[tuple[Array, Array]]:
        scan = RowScan(self.cluster, table, await self._version(table, version))
        async with contextlib.aclosing(scan.values()) as rows:
            async for some in rows:
                yield some

    async def count_rows(
        self, table: Table, version: Version | str | None = None
    ) -> rows_pb2.RowSummary:
        """Counts the rows that were ever pushed to; see `tensorhold.Client.count_rows`."""
        state = await self._version(table, version)
        return await RowScan(self.cluster, table, state).summary()

    async def top_rows(
        self, table: Table, count: int = 10, by: str = "steps", version: Version | str | None = None
    ) -> tuple[Array, Array]:
        """Finds the most trained or longest rows; see `tensorhold.Client.top_rows`."""
        state = await self._version(table, version)
        return await _upkeep.top_rows(RowScan(self.cluster, table, state), table, count, by)

    async def evict_rows(self, table: Table, keys: Any) -> None:
        """Evicts rows; see `tensorhold.Client.evict_rows`."""
        await after_backward(self.cluster, table)
        await (await self.own_session()).evict_rows(table, keys)

    async def pause_eviction(self, name: str, paused: bool = True) -> Model:
        """Pauses or resumes eviction; see `tensorhold.Client.pause_eviction`."""
        return await self._catalog.pause_eviction(name, paused)

    async def prune_texts(self, table: Table) -> int:
        """Removes the texts of evicted rows; see `tensorhold.Client.prune_texts`."""
        await after_backward(self.cluster, table)
        session = await self.own_session()
        return await _upkeep.prune_texts(self.cluster, self._row_streams, session, table)

    async def export_rows(self, table: Table, path: str | Path) -> int:
        """Writes a table to a file; see `tensorhold.Client.export_rows`."""
        await after_backward(self.cluster, table)
        return await export(RowScan(self.cluster, table), table, Path(path))

    # Sessions

    async def open_session(self, label: str = "") -> SessionCore:
        """Opens a session for pushes that are no steps of a worker."""
        request = catalog_pb2.OpenSessionRequest(label=label or this_process())
        opened = await self.cluster.catalog(
            "Catalog/OpenSession", request, catalog_pb2.OpenSessionResponse
        )
        session = SessionCore(self.cluster, opened.session, self.room)
        self._sessions = [one for one in self._sessions if not one.closed] + [session]
        return session

    async def _open_implicit(self, label: str = "") -> SessionCore:
        session = await self.open_session(label)
        self._implicit.add(session)
        return session

    async def own_session(self) -> SessionCore:
        """The session of this client's pushes, from the first of them until the client is freed."""
        loop = asyncio.get_running_loop()
        if self._own is not None and self._own.get_loop() is not loop:  # of an earlier asyncio.run
            self._own = None
            self._sessions = [one for one in self._sessions if one.loop is loop]
        own = self._own
        if own is None or (own.done() and (own.cancelled() or own.exception() is not None)):
            own = self._own = loop.create_task(self._open_implicit())
        session = await asyncio.shield(own)
        await session._renew(this_process())
        return session

    async def join(
        self,
        model: ModelOrName,
        rank: int | None = None,
        workers: int = 0,
        *,
        label: str = "",
        lease: float = 15.0,
        take_over: bool = True,
    ) -> WorkerCore:
        """Registers a worker of a model; see `tensorhold.Client.join`."""
        known = await self._known(model)
        if known.consistency == "quorum":  # what others pull must not make its gradients on time
            known = Model(known.message, known.shard_count)
        with contextlib.suppress(TensorholdError):  # the rank may be taken from a worker here
            await send_unsent(self.cluster, known.id, REPLACEABLE)
        worker = await WorkerCore.join(
            self.cluster,
            known,
            rank,
            workers,
            label or this_process(),
            lease,
            take_over,
            self.room,
        )
        self._workers = [*self._workers, worker]
        worker._on_close = self._forget_closed
        return worker

    def _forget_closed(self) -> None:
        self._workers = [one for one in self._workers if not (one.closed or one._is_replaced)]


__all__ = ["AsyncClient", "connect"]
