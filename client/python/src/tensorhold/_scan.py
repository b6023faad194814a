"""Scans of the written rows of a table, and their export to a file."""

from __future__ import annotations

import base64
import collections
import json
import secrets
import tempfile
from collections.abc import AsyncGenerator
from contextlib import aclosing
from pathlib import Path
from typing import IO, Any

import numpy as np
from numpy.typing import NDArray

from tensorhold._calls import Fill
from tensorhold._cluster import Attempts, Cluster
from tensorhold._http2 import MESSAGE_BYTES
from tensorhold._model import Table
from tensorhold.codecs import Codec
from tensorhold.errors import TensorholdError, error
from tensorhold.v1 import rows_pb2, types_pb2

MESSAGES = 4
"""Messages, of about 1 MiB, that are received before they are asked for."""

COPIED = 4 << 20
"""Bytes that a file is copied in."""


class RowScan:
    """A scan of all shards in turn, by ascending key; it resumes after the failure of a server.

    A scan of any size takes the memory of a few messages.

    Args:
        version: id of the version to be read; 0: the table as it is now.
        since: id of another version: only what differs from it is scanned; 0: all rows.
    """

    def __init__(self, cluster: Cluster, table: Table, version: int = 0, since: int = 0) -> None:
        self._cluster, self._table = cluster, table
        self._version, self._since = version, since

    async def values(self) -> AsyncGenerator[tuple[NDArray[np.int64], NDArray[np.float32]], None]:
        """Keys, and their rows of the table's dim."""
        async with aclosing(self.changes()) as changes:
            async for keys, rows, _ in changes:
                if len(keys):  # the last message of a shard may have none
                    yield keys, rows

    async def norms(self) -> AsyncGenerator[tuple[NDArray[np.int64], NDArray[np.float64]], None]:
        """Keys, and the L2 norms of their rows."""
        async with aclosing(self.values()) as values:
            async for keys, rows in values:
                yield keys, np.linalg.norm(rows.astype(np.float64), axis=1)

    async def steps(self) -> AsyncGenerator[tuple[NDArray[np.int64], NDArray[np.float64]], None]:
        """Keys, and the optimizer steps that their rows have made."""
        async with aclosing(self._messages(rows_pb2.SCAN_WHOLE)) as messages:
            async for header, payload in messages:
                keys = np.array(header.keys, np.int64)
                steps = np.ndarray(keys.shape, "<u4", payload, strides=(header.row_bytes,))
                yield keys, steps.astype(np.float64)

    async def changes(
        self,
    ) -> AsyncGenerator[tuple[NDArray[np.int64], NDArray[np.float32], NDArray[np.int64]], None]:
        """Keys and their rows, and the keys of rows that were evicted since the other version."""
        async with aclosing(self._messages(rows_pb2.SCAN_VALUES)) as messages:
            async for header, payload in messages:
                keys = np.array(header.keys, np.int64)
                rows = np.frombuffer(payload, "<f4").reshape(len(keys), self._table.dim)
                yield keys, rows.astype(np.float32), np.array(header.evicted, np.int64)

    async def summary(self) -> rows_pb2.RowSummary:
        """How many rows there are, by norm and by steps."""
        total = rows_pb2.RowSummary()
        async for header, _ in self._messages(rows_pb2.SCAN_SUMMARY):
            part = header.summary
            total.rows += part.rows
            total.zero += part.zero
            total.nonfinite += part.nonfinite
            total.no_steps += part.no_steps
            for into, some in ((total.norms, part.norms), (total.steps, part.steps)):
                for power, count in some.items():
                    into[power] += count
        return total

    async def _messages(
        self, form: Any
    ) -> AsyncGenerator[tuple[rows_pb2.ScanRowsHeader, bytearray], None]:
        model = self._table.model
        for shard in range(self._cluster.map.shard_count):
            request = rows_pb2.ScanRowsRequest(
                model_id=model.id,
                table_id=self._table.id,
                shard=shard,
                form=form,
                codec=Codec.F32 if form == rows_pb2.SCAN_VALUES else 0,  # type: ignore[arg-type]
                catalog_index=model.catalog_index,
                loading=model.loading,
                version=self._version,
                since_version=self._since,
            )
            attempts = Attempts(self._cluster)
            complete = False
            while not complete:
                try:
                    async with aclosing(self._ask(request)) as messages:
                        async for header, payload in messages:
                            yield header, payload
                            request.after = header.last
                            attempts.progress()
                    complete = True
                except TensorholdError as failure:
                    await attempts.after(failure)

    async def _ask(
        self, request: rows_pb2.ScanRowsRequest
    ) -> AsyncGenerator[tuple[rows_pb2.ScanRowsHeader, bytearray], None]:
        """The messages of a shard after the last key received."""
        payloads: collections.deque[bytearray] = collections.deque()

        def receive(header: rows_pb2.ScanRowsHeader, fill: Fill) -> None:
            whole = request.form == rows_pb2.SCAN_WHOLE
            size = (header.row_bytes if whole else 4 * self._table.dim) * len(header.keys)
            if size > MESSAGE_BYTES:
                raise error("PAYLOAD_LENGTH", f"rows of a scan: value={size} limit={MESSAGE_BYTES}")
            payload = bytearray(size)
            fill(memoryview(payload))
            payloads.append(payload)

        leader = self._cluster.map.leader(request.shard)
        if leader is None:
            raise error("UNAVAILABLE", f"shard {request.shard} has no leader now")
        call = self._cluster.transport.call(
            leader,
            "Rows/ScanRows",
            rows_pb2.ScanRowsHeader,
            receive,
            request.SerializeToString(),
            MESSAGES,
        )
        limit = self._cluster.deadline
        answers = self._cluster.answers(call, leader, lambda: [request.shard], limit)
        async with aclosing(answers):
            async for header in answers:
                yield header, payloads.popleft()


async def export(scan: RowScan, table: Table, path: Path) -> int:
    """Writes keys and values as a safetensors file, as `tensorhold export-table` does.

    The header needs the number of rows, so the values are spooled to a temporary file first.
    """
    rows = 0
    keys: list[NDArray[np.int64]] = []
    with tempfile.TemporaryFile(dir=path.parent) as spool:
        async for some, values in scan.values():
            keys.append(some)
            spool.write(values.astype("<f4", copy=False).data)
            rows += len(some)
        # Its own: another process may be writing the same file.
        part = path.with_name(f".{path.name}.{secrets.token_hex(8)}.part")
        try:
            with part.open("wb") as out:
                out.write(_header(table, rows))
                for some in keys:
                    out.write(some.astype("<i8", copy=False).data)
                _copy(spool, out)
            part.replace(path)
        finally:
            part.unlink(missing_ok=True)
    return rows


def _copy(spool: IO[bytes], out: IO[bytes]) -> None:
    spool.seek(0)
    while some := spool.read(COPIED):
        out.write(some)


def _header(table: Table, rows: int) -> bytes:
    """Of docs/formats.md's table in a file; the metadata is what the table is made anew of."""
    spec = types_pb2.ModelSpec()
    spec.CopyFrom(table.model.spec)
    own = next(one for one in spec.parameters if one.id == table.id)
    alone = types_pb2.ParameterSpec()
    alone.CopyFrom(own)
    alone.ClearField("id")
    alone.ClearField("dims")
    if not alone.table.initializer.seed:
        alone.table.initializer.seed = table.placed_as
    del spec.parameters[:]
    spec.parameters.append(alone)
    spec.ClearField("aliases")
    spec.ClearField("metadata")
    spec.ClearField("made_steps")
    end = 8 * rows
    header = {
        "__metadata__": {"tensorhold.table": base64.b64encode(spec.SerializeToString()).decode()},
        "keys": {"dtype": "I64", "shape": [rows], "data_offsets": [0, end]},
        "values": {
            "dtype": "F32",
            "shape": [rows, table.dim],
            "data_offsets": [end, end + 4 * rows * table.dim],
        },
    }
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)
    return len(text).to_bytes(8, "little") + text
