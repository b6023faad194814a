"""Gradients that a step takes out of `.grad`, and that the program may hold all the same."""

from __future__ import annotations

import weakref

import torch


class FreedGradient:
    """Where a gradient was. It keeps no memory alive.

    `zero_grad(set_to_none=False)` of torch.optim leaves the same tensors in `.grad`. Programs count
    on that when they clip a flat buffer, or a list of gradients that they have made once.
    """

    def __init__(self, gradient: torch.Tensor) -> None:
        self._tensor = weakref.ref(gradient)
        self._form = gradient.dtype, gradient.device, gradient.shape
        self._storage: weakref.ref[torch.UntypedStorage] | None = None
        if type(gradient) is torch.Tensor and gradient.layout == torch.strided:
            self._storage = weakref.ref(gradient.untyped_storage())
            self._place = gradient.storage_offset(), gradient.shape, gradient.stride()

    def _held(self, dtype: torch.dtype, of: torch.Tensor) -> torch.Tensor | None:
        storage = None if self._storage is None else self._storage()
        if storage is None or self._form != (dtype, of.device, of.shape):
            return None
        held = self._tensor()
        if held is not None:
            return held.detach() if held.grad_fn is not None else held.requires_grad_(False)
        return torch.empty(0, dtype=dtype, device=of.device).set_(storage, *self._place)

    @torch.inference_mode(False)  # backward adds to it
    def zeros(self, of: torch.Tensor) -> torch.Tensor:
        """A gradient of zeros for a parameter: in the same memory, if the program has kept that."""
        dtype = getattr(of, "grad_dtype", None) or of.dtype
        held = self._held(dtype, of)
        if held is None or held.is_inference():
            return torch.zeros_like(of, dtype=dtype)
        return held.zero_()
