"""The upkeep of tables: their largest rows, evictions by hand, and texts without a row."""

from __future__ import annotations

from contextlib import aclosing

import numpy as np
from numpy.typing import NDArray

from tensorhold._cluster import Cluster
from tensorhold._model import Table
from tensorhold._rows import Keys, RowStream, pull_rows
from tensorhold._scan import RowScan
from tensorhold._session import SessionCore
from tensorhold.errors import error


async def top_rows(
    scan: RowScan, table: Table, count: int, by: str
) -> tuple[Keys, NDArray[np.float64]]:
    """Keys and scores of the best rows, in falling order; of equal ones the lowest keys first."""
    if by not in ("steps", "norm"):
        raise error("REQUEST_INVALID", f'by: value="{by}" allowed=steps, norm')
    if count < 1:
        raise error(
            "REQUEST_INVALID", f"count of rows of {table.name}: value={count} allowed=from 1"
        )
    keys, scores = np.empty(0, np.int64), np.empty(0, np.float64)
    async with aclosing(scan.steps() if by == "steps" else scan.norms()) as rows:
        async for some, theirs in rows:
            keys, scores = np.concatenate([keys, some]), np.concatenate([scores, theirs])
            if len(keys) > 2 * count:  # a large count is not sorted again for each message
                keys, scores = _best(keys, scores, count)
    return _best(keys, scores, count)


def _best(keys: Keys, scores: NDArray[np.float64], count: int) -> tuple[Keys, NDArray[np.float64]]:
    order = np.lexsort((keys, -scores))[:count]
    return keys[order], scores[order]


async def prune_texts(
    cluster: Cluster, streams: dict[tuple[str, bool], RowStream], session: SessionCore, table: Table
) -> int:
    """Evicts the texts of keys without a row; returns their number."""
    if table.texts is None or not table.eviction:
        raise error(
            "REQUEST_INVALID",
            f"table {table.name}: value={'no eviction' if table.texts else 'no texts'} allowed=a "
            f"table with texts and an eviction; clients of others store each text only once",
        )
    pruned = 0
    async with aclosing(RowScan(cluster, table.texts).values()) as texts:
        async for keys, values in texts:
            gone = ~(await pull_rows(cluster, streams, table, keys, True))[1]
            keys, values = keys[gone], values[gone]
            await session.evict_rows(table.texts, keys)
            _, back = await pull_rows(cluster, streams, table, keys, True)  # pushed to meanwhile
            await session.push_rows(table.texts, keys[back], values[back], "assign")
            pruned += int((~back).sum())
    return pruned
