"""Rates for rows of an ASP model, which leave without their optimizer's step."""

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


def offer(worker: Worker, optimizer: RemoteOptimizer) -> None:
    """Has an ASP model's tables follow an optimizer's schedule until its worker ends."""
    if worker.model.consistency == "asp":
        cluster = worker.core.session.cluster.map.latest.cluster_id
        _OPTIMIZERS[cluster, worker.model.id] = optimizer


def present(client: Client, table: Table) -> Hyper | None:
    """What the next gradients of a table's rows are pushed with; None: what the model has."""
    found = _OPTIMIZERS.get((client.core.cluster.map.latest.cluster_id, table.model.id))
    if found is None or found.worker.core.closed:
        return None
    return {table.name: found._hyper_of(table.name)}
