"""How far the ranks of a model had come in a version."""

from __future__ import annotations

import struct
import warnings
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from tensorhold._cluster import Cluster
from tensorhold._loop import all_ended
from tensorhold._model import Model
from tensorhold.v1 import versions_pb2

COUNTER = struct.Struct(">QQII")
"""The last complete step, the latest one, its parts, and how many of them follow."""
PART = struct.Struct(">Iq")
RANK = struct.Struct(">IQQQ")
"""The rank, its session, the steps of earlier sessions, and where its clock began."""
CALL_SECONDS = 5.0


class Clock(NamedTuple):
    """A rank's last complete step on a shard, and the latest of which the shard has anything."""

    whole: int
    begun: int


def clocks(steps: bytes) -> dict[int, Clock]:
    """Those of each rank in a shard's record of a model (docs/formats.md)."""
    if not steps:
        return {}
    found: dict[int, Clock] = {}

    def counter(at: int) -> tuple[int, int, int]:
        whole, latest, _, parts = COUNTER.unpack_from(steps, at)
        return whole, latest, at + COUNTER.size + parts * PART.size

    _, together, at = counter(0)  # BSP: blocks count before their messages have ended
    ranks = int.from_bytes(steps[at : at + 4], "big")
    at += 4
    for _ in range(ranks):
        rank, _, _, base = RANK.unpack_from(steps, at)
        whole, latest, at = counter(at + RANK.size)
        found[rank] = Clock(max(whole, base), max(latest, together, base))
    return found


async def made_steps(cluster: Cluster, model: Model, version: int, step: int) -> list[int]:
    """The last step of each rank that all shards had, as `ModelSpec.made_steps` holds them.

    A restored model or a fork begins after the steps of its specification, which a shard counts for
    a rank from its first worker on.

    Args:
        step: of the version.
    """
    begun = list(model.spec.made_steps)
    bsp, together = model.consistency == "bsp", max(step, *begun, 0)

    async def sealed(shard: int) -> dict[int, Clock]:
        request = versions_pb2.GetSealedStepsRequest(
            model_id=model.id, version=version, shard=shard, catalog_index=model.catalog_index
        )
        method, answer = "Versions/GetSealedSteps", versions_pb2.SealedSteps
        return clocks(
            (await cluster.shard_leader(shard, method, request, answer, CALL_SECONDS)).steps
        )

    shards = await all_ended(*map(sealed, model.shards()))
    ranks = max([len(begun), *(1 + rank for one in shards for rank in one)])
    begun += [0] * (ranks - len(begun))
    steps = [together if bsp else _least(shards, rank, before) for rank, before in enumerate(begun)]
    ahead = [(clock, clock.begun - steps[rank]) for one in shards for rank, clock in one.items()]
    # A shard of an ASP fork leaves out the step that it has whole.
    asp = model.consistency == "asp"
    counts = [by for clock, by in ahead if by > 1 or not asp or clock.begun > clock.whole]
    if (twice := max(counts, default=0)) > 0:
        some = "parts of a step" if twice == 1 else f"up to {twice} steps"
        warnings.warn(
            f'the version of "{model.name}" has {some} on some shards that others lack, so a fork '
            f"or rollback may give some blocks those gradients twice. For an exact one, seal when "
            f"every rank has completed its steps",
            stacklevel=1,
        )
    if bsp:
        return [together] if together else []
    return steps


def _least(shards: Sequence[Mapping[int, Clock]], rank: int, before: int) -> int:
    """The step of a rank that all shards have; `before` where one does not know the rank."""
    return min((one[rank].whole if rank in one else before for one in shards), default=before)
