"""What a step that was not made leaves for its repetition."""

from __future__ import annotations

import warnings
import weakref
from collections.abc import Iterable

import torch


class Attempt:
    """The dense gradients of a step that is about to be sent.

    A refused step leaves them in `.grad`. They tell whether `module.zero_grad()` was called before
    the next one, which can't clear the gradients of rows.
    """

    def __init__(self, tensors: Iterable[torch.Tensor]) -> None:
        self._dense = [(one, weakref.ref(one.grad)) for one in tensors if one.grad is not None]
        self._freed: list[torch.Tensor] = []

    def refused(self) -> None:
        """Notes the gradients that the step has taken with it, as `overlap` does."""
        self._freed = [one for one, _ in self._dense if one.grad is None]

    def is_repeated(self) -> bool:
        """False if gradients were cleared or computed anew; warns if the step has freed them."""
        if self._freed and all(one.grad is None for one in self._freed):
            warnings.warn(
                "step() after a refused step has no gradients: with overlap=True they are gone "
                "once they were sent; run forward and backward again",
                stacklevel=1,
            )
        return all(one.grad is not None and one.grad is had() for one, had in self._dense)
