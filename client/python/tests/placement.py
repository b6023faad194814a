"""Where tensors lie. That follows from their ids, so from the tests that a server had before."""

from __future__ import annotations

import tensorhold
from tensorhold._layout import shards_of


def shard_of(tensor: tensorhold.Parameter) -> int:
    """The shard of a tensor's first block."""
    return int(shards_of(tensor.placed_as, 0, 1, tensor.model.shard_count)[0])


def names_by_shard(model: tensorhold.Model) -> list[list[str]]:
    """The tensors of each shard that has a first block, from the lowest shard on."""
    names: dict[int, list[str]] = {}
    for name in model:
        names.setdefault(shard_of(model[name]), []).append(name)
    return [names[shard] for shard in sorted(names)]
