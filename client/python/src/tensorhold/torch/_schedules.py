"""Rates for rows that leave without their optimizer's step: under ASP, or with another's."""

from __future__ import annotations

import weakref
from typing import TYPE_CHECKING

from tensorhold._hyper import Hyper
from tensorhold.client import Client
from tensorhold.tables import Table
from tensorhold.worker import Worker

if TYPE_CHECKING:
    from tensorhold.torch.optimizer import RemoteOptimizer

_OPTIMIZERS: weakref.WeakValueDictionary[tuple[str, int], RemoteOptimizer] = (
    weakref.WeakValueDictionary()
)
"""The latest of this process, by cluster and model."""
_IN_USE: weakref.WeakKeyDictionary[Worker, list[weakref.ref[RemoteOptimizer]]] = (
    weakref.WeakKeyDictionary()
)
"""Each worker's optimizers, the latest last, until a later one has any of their tensors."""


def offer(worker: Worker, optimizer: RemoteOptimizer) -> None:
    """Registers an optimizer. An ASP model's tables follow its schedule until its worker ends."""
    names = optimizer._exchange.tensors.keys()
    others = [one for one in beside(optimizer) if names.isdisjoint(one._exchange.tensors)]
    _IN_USE[worker] = [weakref.ref(one) for one in (*others, optimizer)]
    if worker.model.consistency == "asp":
        cluster = worker.core.session.cluster.map.latest.cluster_id
        _OPTIMIZERS[cluster, worker.model.id] = optimizer


def beside(optimizer: RemoteOptimizer) -> list[RemoteOptimizer]:
    """The other optimizers of its worker that were not replaced, the latest last."""
    live = [ref() for ref in _IN_USE.get(optimizer.worker, ())]
    return [one for one in live if one is not None and one is not optimizer]


def present(client: Client, table: Table) -> Hyper | None:
    """What the next gradients of a table's rows are pushed with; None: what the model has."""
    found = _OPTIMIZERS.get((client.core.cluster.map.latest.cluster_id, table.model.id))
    if found is None or found.worker.core.closed:
        return None
    return {table.name: found._hyper_of(table.name)}
