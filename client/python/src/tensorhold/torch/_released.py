"""Modules between two workers: the next optimizer undoes what the program writes to them then."""

from __future__ import annotations

import weakref
from collections.abc import Iterable, Mapping

import torch

from tensorhold._waits import logger
from tensorhold.model import Model

_Stamp = tuple[int, int]
_RELEASED: weakref.WeakKeyDictionary[torch.nn.Module, tuple[int, dict[str, _Stamp]]]
_RELEASED = weakref.WeakKeyDictionary()
"""The id of each module's last model, and its trained tensors when that worker was closed."""


def _stamp(tensor: torch.Tensor) -> _Stamp:
    return id(tensor), 0 if tensor.is_inference() else tensor._version


def note_released(
    model: Model, module: torch.nn.Module, tensors: Mapping[str, torch.Tensor]
) -> None:
    """Notes that the worker of some tensors is closed."""
    _RELEASED[module] = model.id, {name: _stamp(one) for name, one in tensors.items()}


def take_written(
    model: Model, module: torch.nn.Module | None, tensors: Mapping[str, torch.Tensor]
) -> set[str]:
    """Names of the tensors that were replaced or changed in place since `note_released`."""
    of, stamps = (0, {}) if module is None else _RELEASED.pop(module, (0, {}))
    if of != model.id:
        return set()
    return {name for name in stamps.keys() & tensors if _stamp(tensors[name]) != stamps[name]}


def log_undone(model: Model, names: Iterable[str]) -> None:
    """Tells of such tensors that have got other values from the model."""
    if undone := sorted(names):
        logger.warning(
            "what was written to %s (%d in all) since its last worker was closed is replaced by "
            'the weights of model "%s": load or initialize them after the optimizer is made',
            ", ".join(undone[:5]), len(undone), model.name,
        )  # fmt: skip
