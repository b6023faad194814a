"""Tensors whose values in the store a push has replaced, while the module keeps its own."""

from __future__ import annotations

import torch

from tensorhold.torch._bulk import same
from tensorhold.torch._holders import ORIGINALS, writes


class Pushed:
    """Tells when the program writes to such a tensor.

    Its values may be the same afterwards, as when the trained weights are loaded again. So they
    don't show that the store is to get them.
    """

    def __init__(self) -> None:
        self._noted: dict[str, tuple[torch.Tensor, int, torch.Tensor]] = {}

    def note(self, name: str, tensor: torch.Tensor, values: torch.Tensor) -> None:
        """Notes the values that were pushed in place of a tensor's, unless they are the same."""
        self.forget(name)
        if tensor.shape == values.shape:
            there = values.detach().to("cpu", tensor.dtype)
            if not same(tensor.detach().cpu(), there):
                original = ORIGINALS.get(tensor)
                watched = original if isinstance(original, torch.Tensor) else tensor
                self._noted[name] = watched, writes(watched), there.clone()

    def __contains__(self, name: object) -> bool:
        return name in self._noted

    def forget(self, name: str) -> None:
        self._noted.pop(name, None)

    def take_written(self) -> dict[str, torch.Tensor]:
        """Removes the tensors that were written to since; returns the pushed values by name."""
        return {
            name: values
            for name, (tensor, before, values) in self._noted.copy().items()
            if writes(tensor) != before and self._noted.pop(name, None) is not None
        }
