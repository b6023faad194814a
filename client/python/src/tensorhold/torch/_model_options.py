"""Hyper-parameters that a model gets while an optimizer of PyTorch trains it."""

from __future__ import annotations

import contextlib
import time
import warnings
from collections.abc import Iterable

from tensorhold._catalog import Catalog
from tensorhold._hyper import Hyper
from tensorhold._loop import Started
from tensorhold.errors import TensorholdError
from tensorhold.model import Model
from tensorhold.worker import Worker

PERIOD_SECONDS = 10.0
"""Least time between two requests of rank 0 for the model's hyper-parameters."""


class ModelOptions:
    """Warns when `set_optimizer` has made steps differ from what `param_groups` shows.

    A step carries only the options that differ from the model as the worker joined it. The groups
    don't take over the model's later ones: ranks would learn of them at different steps, their
    schedules would derive different rates, and a BSP step fails on those.

    Changes by the worker's own client are seen at the next step. Rank 0 polls for those of others,
    and no step waits for the answer.
    """

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._latest = worker.model
        self._asking: Started[None] | None = None
        self._next = 0.0
        self._told: set[tuple[str, float]] = set()

    def check(self, names: Iterable[str], sent: Hyper) -> None:
        """Warns once of each value that a step of these tensors takes from the changed model."""
        joined, latest = self._worker.model, self._model()
        if latest.catalog_index == joined.catalog_index:
            return
        pairs = [(name, joined[name].hyper, latest[name].hyper) for name in names]
        pairs += [(key, one.hyper, latest.tables[key].hyper) for key, one in joined.tables.items()]
        for name, shown, used in pairs:
            for key, value in used.items():
                if shown.get(key, value) == value or (key, value) in self._told:
                    continue
                own = sent.get(name, sent[""]).get(key)
                if own not in (None, value) and name in joined.tables:  # no group may show it
                    self._told.add((key, value))
                    warnings.warn(
                        f"{name} follows the schedule from {key}={shown[key]:g}, not from the "
                        f'{value:g} of set_optimizer: join model "{joined.name}" again by its name',
                        stacklevel=1,
                    )
                elif own is None:
                    self._told.add((key, value))
                    warnings.warn(
                        f"{name} steps with {key}={value:g} since set_optimizer changed model "
                        f'"{joined.name}", and the optimizer still shows {shown[key]:g}: set the '
                        f"new value in param_groups, or join the model again by its name",
                        stacklevel=1,
                    )

    def _model(self) -> Model:
        """The latest description of the model that is known."""
        worker = self._worker
        idle = self._asking is None or self._asking.done()
        if worker.rank == 0 and idle and time.monotonic() >= self._next:
            self._next = time.monotonic() + PERIOD_SECONDS
            self._asking = worker._loop.start(self._ask())
        own = worker.core.cluster.changed_models.get(worker.model.id, self._latest)
        return max(self._latest, own, key=lambda one: one.catalog_index)

    async def _ask(self) -> None:
        model = self._worker.model
        with contextlib.suppress(TensorholdError):  # steps report what is wrong with the servers
            found = await Catalog(self._worker.core.cluster).edition(model.name, model.id)
            if found.id == model.id:
                self._latest = found
