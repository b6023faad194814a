"""Checkpoints of CHECKPOINTED models, whose latest pushes only the leaders' memory holds."""

from __future__ import annotations

import contextlib
import logging

from tensorhold._cluster import Cluster
from tensorhold._loop import all_ended
from tensorhold._trainers import before_saving
from tensorhold.errors import StaleError, TensorholdError
from tensorhold.v1 import data_pb2

logger = logging.getLogger("tensorhold")


async def checkpoint(cluster: Cluster, model_id: int, catalog_index: int) -> int:
    """Logs what changed of a model on all shards; gives the number of blocks.

    Raises:
        StaleError: OVERLAY_LOST, a leader was lost since this client's last pushes.
    """
    await before_saving(cluster, model_id)

    async def save(shard: int) -> int:
        pushes = cluster.unsaved.of(model_id, shard)
        request = data_pb2.CheckpointRequest(
            model_id=model_id, shard=shard, expect_term=pushes[0], catalog_index=catalog_index
        )
        method, answer = "Blocks/Checkpoint", data_pb2.CheckpointResponse
        try:
            saved = await cluster.shard_leader(shard, method, request, answer, cluster.deadline)
        except StaleError as lost:
            cluster.unsaved.refusals[model_id] += 1
            cluster.unsaved.lost(model_id, shard, int(lost.details.get("term", 0)))
            raise
        cluster.unsaved.saved(model_id, shard, pushes)
        return saved.blocks

    return sum(await all_ended(*map(save, range(cluster.map.shard_count))))


async def warn_of_lost_pushes(cluster: Cluster, model_id: int, sealed: str) -> None:
    """Logs a warning if a leader that held this client's unsaved pushes has a successor.

    Args:
        sealed: names the version that may lack them.
    """
    terms = [cluster.unsaved.of(model_id, shard)[0] for shard in range(cluster.map.shard_count)]
    if not any(terms):
        return
    with contextlib.suppress(TensorholdError):  # the version is sealed
        now = (await cluster.refresh()).shards
        if lost := [shard for shard, term in enumerate(terms) if 0 < term < now[shard].term]:
            logger.warning(
                "%s may lack pushes since the last checkpoint: the leaders of shards %s have "
                "changed. Join again, repeat the steps after last_step, and seal another version",
                sealed,
                lost,
            )
