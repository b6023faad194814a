"""The optimizers that a worker uses side by side: rows leave with the step of any of them."""

from __future__ import annotations

import warnings
import weakref
from collections.abc import Iterable
from typing import TYPE_CHECKING

import torch

from tensorhold.model import Model
from tensorhold.torch._groups import TABLES
from tensorhold.torch._table_rows import looked_up
from tensorhold.worker import Worker

if TYPE_CHECKING:
    from tensorhold.torch.optimizer import RemoteOptimizer

_IN_USE: weakref.WeakKeyDictionary[Worker, list[weakref.ref[RemoteOptimizer]]] = (
    weakref.WeakKeyDictionary()
)
"""Each worker's optimizers, the latest last, until a later one has any of their tensors."""
_STEPPED: weakref.WeakSet[RemoteOptimizer] = weakref.WeakSet()
"""Those that have made a step without dense tensors."""


def register(worker: Worker, optimizer: RemoteOptimizer, parts: Iterable[object]) -> None:
    """Puts a new optimizer in use, in place of those that it replaces.

    Args:
        parts: what may be modules whose `parameters()` it was given.
    """
    names = optimizer._exchange.tensors.keys()
    others = [one for one in beside(optimizer) if names.isdisjoint(one._exchange.tensors)]
    modules = [one for one in parts if isinstance(one, torch.nn.Module)]
    others = [one for one in others if not _is_earlier_phase(one, modules)]
    if others and (effects := _effects_of_several(worker.model)):
        warnings.warn(
            f"{'; '.join(effects)}: use one RemoteOptimizer with a group for each", stacklevel=3
        )
    _IN_USE[worker] = [weakref.ref(one) for one in (*others, optimizer)]


def _effects_of_several(model: Model) -> list[str]:
    """What differs from PyTorch because each optimizer's step is a step of the worker."""
    effects = []
    if counting := [one.name for one in model.tables.values() if one.optimizer == "sparse_adam"]:
        effects.append(
            f"sparse_adam of {', '.join(counting)} counts the steps of all optimizers of a worker, "
            f"so its bias correction runs ahead of SparseAdam's if several step for each batch"
        )
    rules = [model.spec.optimizer, *(one.optimizer for one in model.spec.parameters)]
    if any(one.schedule.hyper.get("model_steps") for one in rules):
        effects.append("a schedule with model_steps counts the steps of all optimizers of a worker")
    if model.spec.optimizer.clip_norm and model.stepped_tables:
        effects.append("clip_norm clips each optimizer's step by itself, the rows with the first")
    return effects


def _is_earlier_phase(optimizer: RemoteOptimizer, modules: list[torch.nn.Module]) -> bool:
    """Whether it has trained only rows, and a later optimizer's modules look up some of them."""
    if optimizer._exchange.tensors or optimizer not in _STEPPED:
        return False
    tables = {name for group in optimizer.param_groups for name in group.get(TABLES, ())}
    return any(tables & looked_up(optimizer.worker.model, one) for one in modules)


def note_step(optimizer: RemoteOptimizer) -> None:
    """Keeps an optimizer of rows alone in use, also if a later one had replaced it."""
    if not optimizer._exchange.tensors:
        _STEPPED.add(optimizer)
        _IN_USE[optimizer.worker] = [weakref.ref(one) for one in (*beside(optimizer), optimizer)]


def beside(optimizer: RemoteOptimizer) -> list[RemoteOptimizer]:
    """The other optimizers of its worker that were not replaced, the latest last."""
    return [one for one in _of(optimizer.worker) if one is not optimizer]


def beside_dilocos(worker: Worker) -> bool:
    """Whether the worker has an optimizer that no DiLoCo has replaced."""
    return any(not one._exchange.in_diloco() for one in _of(worker))


def _of(worker: Worker) -> list[RemoteOptimizer]:
    live = [ref() for ref in _IN_USE.get(worker, ())]
    return [one for one in live if one is not None]
