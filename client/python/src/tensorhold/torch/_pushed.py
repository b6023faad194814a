"""Tensors whose values in the store a push has replaced, while the module keeps its own."""

from __future__ import annotations

import torch

from tensorhold._waits import logger
from tensorhold.torch._bulk import same
from tensorhold.torch._holders import ORIGINALS, writes


class Pushed:
    """Tells when the program writes to such a tensor.

    Its values may be the same afterwards, as when the trained weights are loaded again. So they
    don't show that the store is to get them.
    """

    def __init__(self) -> None:
        self._noted: dict[str, tuple[torch.Tensor, int, torch.Tensor | None]] = {}
        """The tensor, its writes so far, and the pushed values if they were a whole assignment."""

    def note(self, name: str, tensor: torch.Tensor, values: torch.Tensor) -> None:
        """Notes the values that were pushed in place of a tensor's, unless they are the same."""
        self.forget(name)
        if tensor.shape == values.shape:
            there = values.detach().to("cpu", tensor.dtype)
            if not same(tensor.detach().cpu(), there):
                self._watch(name, tensor, there.clone())

    def note_changed(self, name: str, tensor: torch.Tensor) -> None:
        """Notes a push that adds, or has a slice."""
        if name not in self._noted:
            self._watch(name, tensor, None)

    def note_unknown(self, name: str, tensor: torch.Tensor) -> None:
        """Notes that the store may have any values: NaN stands for them, which equals none."""
        unknown = torch.tensor(torch.nan, dtype=tensor.dtype, device="cpu")
        self._watch(name, tensor, unknown.expand(tensor.shape))

    def _watch(self, name: str, tensor: torch.Tensor, values: torch.Tensor | None) -> None:
        original = ORIGINALS.get(tensor)
        watched = original if isinstance(original, torch.Tensor) else tensor
        self._noted[name] = watched, writes(watched), values

    def move(self, name: str, to: Pushed) -> None:
        """Leaves a tensor to another one."""
        if (noted := self._noted.pop(name, None)) is not None:
            to._noted[name] = noted

    def __contains__(self, name: object) -> bool:
        return name in self._noted

    def forget(self, name: str) -> None:
        self._noted.pop(name, None)

    def take_written(self) -> dict[str, torch.Tensor]:
        """Removes the tensors that were written to since; returns the pushed values by name."""
        written = {}
        for name, (tensor, before, values) in self._noted.copy().items():
            if writes(tensor) == before or self._noted.pop(name, None) is None:
                continue
            if values is not None:
                written[name] = values.contiguous() if 0 in values.stride() else values
                continue
            if not tensor.requires_grad:  # it is sent whole if it has changed
                continue
            self._watch(name, tensor, None)  # the store's other elements are newer still
            logger.warning(
                "the program has written to %s without pulling what it had added or pushed to a "
                "slice there: only changed values are sent; push_state_dict stores all",
                name,
            )
        return written
