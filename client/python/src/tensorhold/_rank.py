"""Taking up a rank on the shards, and giving it back to the catalog."""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from tensorhold._cluster import Cluster
from tensorhold._loop import together, within
from tensorhold._model import Model
from tensorhold._two_phase import is_two_phase
from tensorhold._waits import logger
from tensorhold.errors import ExistsError, TensorholdError
from tensorhold.v1 import training_pb2

CALL_SECONDS = 5.0
LEAVE_SECONDS = 2.0
"""Least timeout for telling the catalog that a worker leaves."""


class Claimed(NamedTuple):
    """What the shards have of a rank."""

    last_step: int
    """The last one that they have in common."""
    terms: dict[int, int]
    open_steps: list[training_pb2.OpenStep]


async def claim(
    cluster: Cluster, model: Model, joined: training_pb2.JoinModelResponse, withdraws: bool = False
) -> Claimed:
    """Claims the rank on every shard; one that `withdraws` a step learns what they have of it."""
    request = training_pb2.ClaimRankRequest(
        model_id=model.id, session=joined.session, catalog_index=joined.catalog_index
    )

    async def on_shard(shard: int) -> training_pb2.ClaimRankResponse:
        own = training_pb2.ClaimRankRequest(shard=shard, with_open_step=withdraws)
        own.MergeFrom(request)
        answer = training_pb2.ClaimRankResponse
        return await cluster.shard_leader(shard, "Training/ClaimRank", own, answer, CALL_SECONDS)

    shards = model.shards()
    claims = await together(*map(on_shard, shards))
    last = min((claim.last_step for claim in claims), default=0)
    if is_two_phase(model) and not model.checkpointed and not withdraws:
        # No step can be made before one whose factors a shard has.
        last = max([last, *(claim.begun_step - 1 for claim in claims)])
    terms = dict(zip(shards, (claim.term for claim in claims), strict=True))
    return Claimed(last, terms, [one.open_step for one in claims if one.HasField("open_step")])


def log_missed(
    cluster: Cluster,
    model: Model,
    joined: training_pb2.JoinModelResponse,
    last_step: int,
    terms: dict[int, int],
) -> None:
    """Tells a worker that has joined of lost pushes, and of steps that were made without it."""
    if lost := [one for one in terms if 0 < cluster.unsaved.of(model.id, one)[0] < terms[one]]:
        logger.warning(
            'model "%s" may have lost this client\'s pushes since the last checkpoint: the '
            "leaders of shards %s have changed. Rank %d goes on after step %d; repeat lost "
            "pushes that were no steps, too. If a checkpoint or seal was cut short, some blocks "
            "have these already and get them twice: roll back to a version for exact values",
            model.name,
            lost,
            joined.rank,
            last_step,
        )
    if (joined.finished_step or joined.finished_at_start) and joined.finished_step < last_step:
        logger.warning(
            'steps %d to %d of model "%s" were made without rank %d, whose worker was closed. '
            "One that stays open between epochs is waited for",
            joined.finished_step + 1,
            last_step,
            model.name,
            joined.rank,
        )


async def leave(
    cluster: Cluster,
    model: Model,
    joined: training_pb2.JoinModelResponse,
    last_step: int,
    finished: bool,
    patient: bool,
    joined_after: int,
) -> None:
    """Ends the session. If no server answers, its lease does, and the rank is missing."""
    request = training_pb2.LeaveRequest(
        session=joined.session,
        finished=finished,
        last_step=last_step if finished else 0,
        without_steps=finished and last_step == joined_after,
    )
    waiting = model.consistency in ("bsp", "ssp")
    awaited = finished and waiting and joined.workers > 1
    seconds = max(LEAVE_SECONDS, joined.lease_ms / 1000 if finished and patient else 0)
    try:
        # The others' steps outlast an outage for the client's deadline, and so does the call.
        await within(
            cluster.catalog("Training/Leave", request, training_pb2.LeaveResponse),
            None if awaited else seconds,
        )
    except (TensorholdError, asyncio.TimeoutError) as failure:
        if awaited and not isinstance(failure, ExistsError):  # else the rank has a successor
            logger.warning(
                'rank %d of model "%s" could not tell the servers that it has finished, and '
                "other ranks may wait for it: join under it and close again",
                joined.rank,
                model.name,
            )
