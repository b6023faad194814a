"""Giving a worker's tensors the values that its model has."""

from __future__ import annotations

from collections.abc import Mapping

import torch

from tensorhold import aio
from tensorhold._copy import differing
from tensorhold._loop import LoopThread
from tensorhold.session import WorkerCore
from tensorhold.torch._bulk import same
from tensorhold.torch._conversion import tied_names
from tensorhold.torch._destination import Destination
from tensorhold.torch._holders import tell_pulled


def outdated(core: WorkerCore, loop: LoopThread, tensors: Mapping[str, torch.Tensor]) -> list[str]:
    """Names of the tensors that have to be pulled; none is changed."""
    values = Destination(core.model, tensors, strict=False, dtype=None)
    if core.model.tracks_pulls:
        return list(values.arrays)
    values.read()
    return loop.run(differing(core.cluster, core.model, values.arrays))


def refresh(core: WorkerCore, loop: LoopThread, tensors: Mapping[str, torch.Tensor]) -> list[str]:
    """Pulls the tensors that differ, and returns their names. Most often none does.

    All are pulled if the model has to know which values a worker has.
    """
    # The model may have two parameters for one of the module: it trains the first.
    tied = tied_names({k: one for k, one in tensors.items() if isinstance(one, torch.nn.Parameter)})
    distinct = {key: one for key, one in tensors.items() if key not in tied}
    values = Destination(core.model, distinct, strict=False, dtype=None)
    values.read()
    wrong = loop.run(differing(core.cluster, core.model, values.arrays))
    pulled = list(values.arrays) if core.model.tracks_pulls else wrong
    loop.run(aio.AsyncClient(core.cluster, aio.ROOM).pull(core.model, pulled, out=values.arrays))
    differed = set(wrong)  # the others may be in memory that can't be written
    values.fill([one for one in pulled if one in differed or values.lacks(one)])
    first: dict[str, torch.Tensor] = {}  # only that of a tied parameter's tensors was compared
    values.fill(
        {
            name
            for name, one in values.named()
            if first.setdefault(name, one) is not one and not same(first[name].to(one), one)
        }
    )
    tell_pulled(core.cluster, core.model, values.tensors())  # earlier optimizers train some
    return list(wrong)
