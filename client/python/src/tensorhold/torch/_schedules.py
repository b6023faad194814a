"""Rates for rows of an ASP model, which leave without their optimizer's step."""

from __future__ import annotations

import itertools
import weakref
from typing import TYPE_CHECKING

from tensorhold._hyper import Hyper
from tensorhold.torch._identity import contains
from tensorhold.worker import Worker

if TYPE_CHECKING:
    from tensorhold.torch._lookup import _Rows
    from tensorhold.torch.optimizer import RemoteOptimizer

_OPTIMIZERS: weakref.WeakValueDictionary[int, RemoteOptimizer] = weakref.WeakValueDictionary()
"""Those of this process's ASP models, the latest last."""
_NUMBERS = itertools.count()


def offer(worker: Worker, optimizer: RemoteOptimizer) -> None:
    """Has an ASP model's tables follow an optimizer's schedule until its worker ends."""
    if worker.model.consistency == "asp":
        _OPTIMIZERS[next(_NUMBERS)] = optimizer


def present(embedding: _Rows) -> Hyper | None:
    """What the next gradients of an embedding are pushed with; None: what the model has."""
    table, cluster = embedding.table, embedding.client.core.cluster.map.latest.cluster_id
    latest_first = [
        one
        for ref in reversed(_OPTIMIZERS.valuerefs())  # a list: other threads may add some
        if (one := ref()) is not None
        and not one.worker.core.closed
        and one.worker.model.id == table.model.id
        and one.worker.core.cluster.map.latest.cluster_id == cluster
    ]
    if len({one.worker for one in latest_first}) > 1:
        worker = max(latest_first, key=lambda one: _affinity(one, embedding)).worker
        latest_first = [one for one in latest_first if one.worker is worker]
    return {table.name: latest_first[0]._hyper_of(table.name)} if latest_first else None


def _affinity(optimizer: RemoteOptimizer, embedding: _Rows) -> tuple[bool, bool]:
    """Whether an optimizer was given a module with the embedding, and whether it has its client."""
    return (
        any(contains(module, embedding) for module in optimizer._given_modules),
        optimizer.worker.core.cluster is embedding.client.core.cluster,
    )
