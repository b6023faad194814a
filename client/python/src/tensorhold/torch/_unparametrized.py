"""Trained tensors whose parametrization was removed, as before an export.

PyTorch keeps the object, and gives it the values f(x) in place of x. That is no edit: whoever loads
them under the model's name computes f(f(x)).
"""

from __future__ import annotations

import warnings
from collections.abc import Iterable, Mapping

import torch

from tensorhold.torch._creation import parameters_of


def _is_original(name: str) -> bool:
    return name.endswith(".original") and name.split(".")[-3:-2] == ["parametrizations"]


class Unparametrized:
    """Those of one worker. The model keeps their x, unless they are trained further."""

    def __init__(self) -> None:
        self._trained: set[str] = set()

    def among(
        self, tensors: Mapping[str, torch.Tensor], modules: Iterable[torch.nn.Module]
    ) -> set[str]:
        """Their names, of tensors by their names in the model."""
        names = {name for name in list(tensors) if _is_original(name)} - self._trained
        if not names:
            return names
        keys = [pair for one in modules for pair in parameters_of(one, remove_duplicate=False)]
        plain = {id(one) for _, one in keys} - {id(one) for key, one in keys if _is_original(key)}
        return {name for name in names if id(tensors[name]) in plain}

    def train(self, names: Iterable[str]) -> None:
        """Has the model take their values, since a step goes on from these."""
        if new := sorted(names):
            self._trained.update(new)
            warnings.warn(
                f"{', '.join(new[:5])} is trained without its parametrization, and stored so: load "
                f"it into a module without one, or create a model of the module as it is now",
                stacklevel=1,
            )
