"""How far the ranks of a model had come in a version."""

from __future__ import annotations

import struct
import warnings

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


def clocks(steps: bytes) -> dict[int, int]:
    """The last complete step of each rank in a shard's record of a model (docs/formats.md)."""
    if not steps:
        return {}
    found: dict[int, int] = {}

    def counter(at: int) -> tuple[int, int]:
        whole, _, _, parts = COUNTER.unpack_from(steps, at)
        return whole, at + COUNTER.size + parts * PART.size

    _, at = counter(0)
    ranks = int.from_bytes(steps[at : at + 4], "big")
    at += 4
    for _ in range(ranks):
        rank, _, _, base = RANK.unpack_from(steps, at)
        whole, at = counter(at + RANK.size)
        found[rank] = max(whole, base)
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

    async def sealed(shard: int) -> dict[int, int]:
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
    steps = [
        together if bsp else min((one.get(rank, before) for one in shards), default=before)
        for rank, before in enumerate(begun)
    ]
    twice = max((made - steps[rank] for one in shards for rank, made in one.items()), default=0)
    if twice > 1:
        warnings.warn(
            f'the version of "{model.name}" has up to {twice} steps on some shards that others '
            f"lack. A fork or rollback may give their blocks these steps twice: complete them "
            f'in "{model.name}" first, and seal it again',
            stacklevel=1,
        )
    if bsp:
        return [together] if together else []
    return steps
