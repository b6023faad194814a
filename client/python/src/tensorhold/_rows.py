"""Pulls and pushes of table rows, which are sorted by shard and split into messages."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from dataclasses import dataclass
from itertools import accumulate, pairwise
from typing import Any

import numpy as np
from numpy.typing import NDArray

from tensorhold._arrays import memory, warn_if_masked
from tensorhold._calls import Call, Fill, crc32c, put_keys
from tensorhold._cluster import Attempts, Cluster
from tensorhold._layout import shards_of_rows
from tensorhold._loop import within
from tensorhold._loop_call import COPIED_BYTES
from tensorhold._model import Table
from tensorhold._pull import pull_missing
from tensorhold._push import PUSH_ROWS, Push
from tensorhold._shared import Slot
from tensorhold.codecs import Codec
from tensorhold.errors import TensorholdError, error, of_status
from tensorhold.v1 import data_pb2, rows_pb2, types_pb2

MESSAGE_ROWS = 1 << 14
MESSAGE_BYTES = 1 << 20

MEAN_ROWS = 1 << 16
MEAN_BYTES = 6 << 20
"""All ranks' messages of one part of a step become one entry of the log."""

Keys = NDArray[np.int64]
Values = NDArray[np.float32]


def rows_of_message(table: Table) -> int:
    """Maximum number of rows in a message."""
    return max(1, min(MESSAGE_ROWS, MESSAGE_BYTES // (4 * table.dim)))


def pending_key(table: Table) -> tuple[str, int]:
    """Key in `Cluster.local_state` of the pushes that embeddings have under way to a table."""
    return "rows", table.id


def step_grid(ranks: int) -> tuple[int, int]:
    """Number of pieces of a table's rows on a shard in a step of all ranks, and of slices of each.

    A row's slice depends on its key alone, so ranks need not coordinate, and a limit on the slice
    of one rank makes those of all ranks fit one log entry. Part of the protocol.
    """
    pieces = max(1, -(-ranks // 2))
    return pieces, max(1, min(8, 32 // pieces))


def _distinct(keys: Keys) -> Keys:
    """As `np.unique` of one or more keys, which hashes since NumPy 2.3, and is slower for it."""
    rising = np.sort(keys, axis=None)
    return rising[np.append(True, rising[1:] != rising[:-1])]


def _step_messages(table: Table, asked: Keys, shards: int, ranks: int, one: bool) -> int:
    """How many messages a shard gets of one rank's rows: one, or as many as a piece has slices.

    Under SSP more, if that is what it takes.

    Args:
        one: the step has told the shards already that it is one.
    """
    pieces, slices = step_grid(ranks)
    most = min(MEAN_ROWS, MEAN_BYTES // (8 + 4 * table.dim)) // max(2, ranks)
    if len(asked) <= most:
        return 1
    distinct = _distinct(asked)
    for cut in (1,) if one else (1, slices):
        places = shards_of_rows(table.placed_as, table.shards, distinct, shards, pieces * cut)
        largest = int(np.bincount(places).max())
        if largest <= most:
            return cut
    if table.model.consistency == "ssp" and not one:  # no mean has to fit a log entry
        return _fitting_pieces(table, distinct, shards, most)
    early = ", or begin to send the step when its rows are there (no overlap)" if one else ""
    raise error(
        "LIMIT",
        f"rows of {table.name} that one of {ranks} ranks sends together, of "
        f"{shards * pieces * cut} slices of a step: value={largest} limit={most}; take smaller "
        f"batches or rounds of DiLoCo, or more shards{early}",
    )


def _fitting_pieces(table: Table, asked: Keys, shards: int, most: int) -> int:
    """Number of pieces that a shard's rows are cut into, so that each fits a message."""
    if len(asked) <= most:
        return 1
    pieces, distinct = 1, _distinct(asked)
    while len(distinct) > most:
        places = shards_of_rows(table.placed_as, table.shards, distinct, shards, pieces)
        if np.bincount(places).max() <= most:
            break
        pieces *= 2
    return pieces


class RowBatch:
    """Distinct keys, sorted by shard and then by key.

    Args:
        pieces: number of parts that the rows of a shard are split into, each sorted as a shard.
    """

    def __init__(self, table: Table, asked: Keys, shards: int, pieces: int = 1) -> None:
        distinct, inverse = asked.reshape(-1), None
        if not (distinct[1:] > distinct[:-1]).all():  # those of embeddings rise
            distinct, inverse = np.unique(distinct, return_inverse=True)
        shard = shards_of_rows(table.placed_as, table.shards, distinct, shards, pieces)
        # NumPy sorts integers of up to 16 bits by counting.
        order = shard.astype(np.min_scalar_type(shards * pieces)).argsort(kind="stable")
        rank = np.empty_like(order)
        rank[order] = np.arange(len(order))
        self.keys: Keys = distinct[order]
        self.places = rank if inverse is None else rank[inverse]
        """Index in `keys` of each of the caller's keys."""
        self.starts = [0, *accumulate(np.bincount(shard, minlength=shards * pieces).tolist())]
        """Index of each shard's first key, and the end."""


@dataclass(eq=False)
class _Request:
    """A pending pull."""

    rows: Values
    slot: Slot | None
    """For the answer."""
    shards: list[int]
    done: asyncio.Future[rows_pb2.PullRowsHeader]


class RowStream:
    """A stream to one server for any number of concurrent pulls, matched by their ids."""

    def __init__(self, cluster: Cluster, address: str, small: bool) -> None:
        self._cluster, self._address, self._small = cluster, address, small
        self._requests: dict[int, _Request] = {}
        """By id; one that was abandoned stays until its answer has come."""
        self._last_id = 0
        self._call: Call[Any] | None = None
        self._reader: asyncio.Task[None] | None = None

    async def pull(self, request: rows_pb2.PullRowsRequest, rows: Values) -> Sequence[int]:
        """Fills `rows` from the start with those that exist; returns positions of the missing."""
        loop = asyncio.get_running_loop()
        if self._call is None:
            self._call = self._cluster.transport.call(
                self._address,
                "Rows/PullRows",
                rows_pb2.PullRowsHeader,
                self._receive,
                small=self._small,
            )
            self._reader = loop.create_task(self._read(self._call))
        self._last_id += 1
        request.id = self._last_id
        slots = self._cluster.transport.slots(self._address)
        slot = None if slots is None else slots.take(rows.nbytes)
        if slot is not None:
            request.room.CopyFrom(slot.room(rows.nbytes))
        one = _Request(rows, slot, [some.shard for some in request.shards], loop.create_future())
        self._requests[request.id] = one
        encoded = request.SerializeToString()
        await self._call.write(lambda send: send([[encoded]]))
        return (await one.done).missing

    async def _read(self, call: Call[Any]) -> None:
        def shards() -> set[int]:
            return {shard for one in self._requests.values() for shard in one.shards}

        failure = error("UNAVAILABLE", "the server ended the stream")
        try:
            async for header in self._cluster.answers(call, self._address, shards):
                done = self._requests.pop(header.id).done
                if done.done():
                    continue
                if header.HasField("error"):
                    done.set_exception(of_status(header.error))
                else:
                    done.set_result(header)
        except TensorholdError as why:
            failure = why
        finally:
            self._call = None
            requests, self._requests = self._requests, {}
            for one in requests.values():
                if one.slot is not None:
                    one.slot.end(lost=True)
                if not one.done.done():
                    one.done.set_exception(failure)

    def _receive(self, header: rows_pb2.PullRowsHeader, fill: Fill) -> None:
        """Receives the rows of an answer, in a thread of the call."""
        one = self._requests.get(header.id)
        if one is None:
            raise error("UNAVAILABLE", f"the server answered what was not asked: id={header.id}")
        retryable = False
        if header.HasField("error"):
            retryable = of_status(header.error).retryable
        else:
            limit, missing = len(one.rows), set(header.missing)
            if len(missing) < len(header.missing) or max(missing, default=-1) >= limit:
                raise error("PAYLOAD_LENGTH", f"rows are missing that were not asked for: {limit=}")
            rows = memory(one.rows[: limit - len(missing)])
            if header.in_room and one.slot is not None:
                one.slot.read(rows)
            else:
                fill(rows)
        if one.slot is not None:
            one.slot.end(lost=retryable)

    def close(self) -> None:
        if self._reader is not None:
            self._reader.cancel()


async def pull_rows(
    cluster: Cluster,
    streams: dict[tuple[str, bool], RowStream],
    table: Table,
    keys: Keys,
    omitted: bool,
    version: int = 0,
) -> tuple[Values, NDArray[np.bool_]]:
    """Pulls rows in the order of the keys, and which of them were written before.

    Args:
        streams: that are open, by server and by whether they are for small pulls.
        omitted: rows that were never written are zeros, instead of their initial values, which
            count as written.
        version: id of the version to be read; 0: the table as it is now.
    """
    batch = RowBatch(table, keys, cluster.map.shard_count)
    rows = np.empty((len(batch.keys), table.dim), np.float32)
    written = np.ones(len(batch.keys), np.bool_)
    missing = [(0, len(batch.keys))]
    attempts = Attempts(cluster)

    def requests() -> list[Awaitable[None]]:
        asked = [one for run in sorted(missing) for one in _by_leader(cluster, table, batch, *run)]
        missing.clear()
        return [ask(*one) for one in asked]

    async def ask(address: str | None, shards: Sequence[rows_pb2.ShardRows], first: int) -> None:
        end = first + sum(some.count for some in shards)
        try:
            if address is None:
                raise error("UNAVAILABLE", f"shard {shards[0].shard} has no leader now")
            way = address, rows.nbytes <= COPIED_BYTES
            stream = streams.setdefault(way, RowStream(cluster, *way))
            request = rows_pb2.PullRowsRequest(
                model_id=table.model.id,
                table_id=table.id,
                shards=shards,
                codec=Codec.F32,  # type: ignore[arg-type]
                unseen=rows_pb2.UNSEEN_OMITTED if omitted else rows_pb2.UNSEEN_INITIAL,
                catalog_index=table.model.catalog_index,
                loading=table.model.loading,
                version=version,
            )
            put_keys(request, batch.keys[first:end])
            part = rows[first:end]
            lacking = list(await within(stream.pull(request, part), attempts.left()))
        except asyncio.TimeoutError:
            raise error("DEADLINE_EXCEEDED", f"rows of {table.name} did not come in time") from None
        except TensorholdError:
            missing.append((first, end))
            raise
        if lacking:
            there = np.ones(len(part), np.bool_)
            there[lacking] = False
            part[there] = part[: len(part) - len(lacking)].copy()
            part[~there] = 0
            written[first:end] = there

    await pull_missing(attempts, requests)
    return rows.take(batch.places, axis=0), written[batch.places]


def _by_leader(
    cluster: Cluster, table: Table, batch: RowBatch, first: int, end: int
) -> list[tuple[str | None, list[rows_pb2.ShardRows], int]]:
    """Splits keys of a batch into requests: leader, shards, and index of the first key."""
    requests: list[tuple[str | None, list[rows_pb2.ShardRows], int]] = []
    free = 0
    for shard, start in enumerate(batch.starts[:-1]):
        at, stop = max(first, start), min(end, batch.starts[shard + 1])
        leader = cluster.map.leader(shard)
        while at < stop:
            if free == 0 or requests[-1][0] != leader:
                requests.append((leader, [], at))
                free = rows_of_message(table)
            count = min(free, stop - at)
            requests[-1][1].append(rows_pb2.ShardRows(shard=shard, count=count))
            free, at = free - count, at + count
    return requests


class RowPush(Push):
    """A push of a message of rows of one shard; the header is copied.

    Args:
        factors: of its step, if it has any.
        payload: False: the values were sent before.
        pieces: of the `step_grid` of its step.
    """

    def __init__(
        self,
        header: rows_pb2.PushRowsHeader,
        values: Values,
        factors: data_pb2.StepFactors | None = None,
        payload: bool = True,
        pieces: int = 1,
    ) -> None:
        own = rows_pb2.PushRowsHeader()
        own.CopyFrom(header)
        own.without_payload = not payload
        if factors is not None:
            own.factors.CopyFrom(factors)
        sent = values.nbytes if payload else 0
        super().__init__(own, PUSH_ROWS, sent, sent)
        named = own.pieces
        first, count, of = named.first, named.count, named.of or 1
        # The pieces that end in it, also if it names their slices
        self.contents = (first + count) * pieces // of - first * pieces // of
        self._values = values

    def payload(self) -> Sequence[memoryview]:
        data = memory(self._values)
        self.header.crc32c = crc32c(data)
        return [data] if self.nbytes else []


RowMessage = tuple[rows_pb2.PushRowsHeader, Values]


def checked_rows(table: Table, keys: object, values: Any) -> tuple[Keys, Values]:
    """Keys, and a row of f32 for each.

    Raises:
        InvalidError: KEYS_INVALID, DTYPE_INVALID, SHAPE_INVALID.
    """
    asked = table.checked_keys(keys)
    warn_if_masked(keys, f"keys of {table.name}")
    warn_if_masked(values, f"rows of {table.name}")
    try:
        given = np.asarray(values, np.float32 if isinstance(values, list | tuple) else None)
    except (TypeError, ValueError, RuntimeError) as failure:
        raise error(
            "DTYPE_INVALID",
            f"rows of {table.name}: value={type(values).__name__} allowed=a NumPy array, or what "
            f"NumPy can convert: {failure}",
        ) from None
    if given.dtype not in (np.float32, np.float16):
        raise error(
            "DTYPE_INVALID",
            f"rows of {table.name}: value={given.dtype} allowed=float32, float16; convert them "
            f"with astype",
        )
    if given.shape != (*asked.shape, table.dim) and (given.shape != (table.dim,) or np.ndim(keys)):  # type: ignore[arg-type]
        raise error(
            "SHAPE_INVALID",
            f"rows of {table.name}: value={list(given.shape)} "
            f"allowed={[*asked.shape, table.dim]} (the keys' shape, then {table.dim})",
        )
    return asked.reshape(-1), np.asarray(given, np.float32).reshape(-1, table.dim)


def row_of(table: Table, default: Any) -> Values:
    """A row of a table, which may be given by one value.

    Raises:
        InvalidError: SHAPE_INVALID, DTYPE_INVALID.
    """
    row = np.asarray(default)
    if row.dtype.kind not in "fiu":
        raise error("DTYPE_INVALID", f"default: value={row.dtype} allowed=numbers")
    if row.shape not in ((), (table.dim,)):
        raise error(
            "SHAPE_INVALID", f"default: value={list(row.shape)} allowed=a number, [{table.dim}]"
        )
    return row.astype(np.float32)


def row_messages(
    table: Table, keys: object, values: Any, operation: int, shards: int,
    every_shard: bool = False, ranks: int = 0, begun: bool = False,
    common: rows_pb2.PushRowsHeader | None = None,
) -> list[RowMessage]:  # fmt: skip
    """The messages of a push of rows. Repeated keys are summed; of weights the last counts.

    Args:
        every_shard: of a worker's step: each shard gets a message, even if it is empty.
        ranks: of a BSP or SSP step, in which a shard gets one message unless the rows are too
            many; 0: of none.
        begun: other messages of that step have said that a shard gets one.
        common: further fields of all headers.

    Raises:
        InvalidError: as of `checked_rows`.
        LimitError: the rows do not fit the messages of a step.
    """
    asked, flat = checked_rows(table, keys, values)
    most = rows_of_message(table)
    pieces, cut = 1, 1
    if ranks:
        cut = _step_messages(table, asked, shards, ranks, begun)
        pieces, most = step_grid(ranks)[0] * cut, max(1, len(asked))
    elif every_shard:
        pieces = cut = _fitting_pieces(table, asked, shards, most)
    batch = RowBatch(table, asked, shards, cut)
    weights = operation == types_pb2.GRADIENT and table.optimizer == "average"
    if operation == types_pb2.ASSIGN or weights or len(batch.keys) == len(flat):
        last = np.empty(len(batch.keys), np.intp)
        last[batch.places] = np.arange(len(flat))
        rows = flat.take(last, axis=0)  # much quicker than assigning rows by an index
    else:
        rows = np.zeros((len(batch.keys), table.dim), np.float32)
        np.add.at(rows, batch.places, flat)
    like = _header(table, operation)
    if every_shard:
        like.pieces.of, like.pieces.count = pieces, pieces // cut
    if common is not None:
        like.MergeFrom(common)
    made = []
    for piece in range(shards * cut):
        start, stop = batch.starts[piece], batch.starts[piece + 1]
        for first in range(start, max(stop, start + every_shard), most):
            end = min(stop, first + most)
            header = rows_pb2.PushRowsHeader()
            header.CopyFrom(like)
            header.shard = piece // cut
            put_keys(header, batch.keys[first:end])
            if piece % cut:
                header.pieces.first = piece % cut * (pieces // cut)
            made.append((header, rows[first:end]))
    return made


def eviction_messages(table: Table, keys: object, shards: int) -> list[RowMessage]:
    """The messages that evict rows; they have no values."""
    warn_if_masked(keys, f"keys of {table.name}")
    batch, made = RowBatch(table, table.checked_keys(keys), shards), []
    for shard, (start, stop) in enumerate(pairwise(batch.starts)):
        for first in range(start, stop, rows_of_message(table)):
            header = _header(table, types_pb2.EVICT)
            header.shard = shard
            put_keys(header, batch.keys[first : min(stop, first + rows_of_message(table))])
            made.append((header, np.empty(0, np.float32)))
    return made


def _header(table: Table, operation: int) -> rows_pb2.PushRowsHeader:
    return rows_pb2.PushRowsHeader(
        model_id=table.model.id,
        table_id=table.id,
        operation=operation,  # type: ignore[arg-type]
        codec=Codec.F32,  # type: ignore[arg-type]
        catalog_index=table.model.catalog_index,
        loading=table.model.loading,
    )
