"""What an outer step of a DiLoCo sends, and where its values arrive."""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Any

import torch


class OuterStep:
    """The tensors as they were when an outer step began; inner steps may go on meanwhile.

    Args:
        stepped: what the inner optimizer had in the steps that are sent.
        work: how many these are, and their samples.
    """

    def __init__(
        self,
        tensors: Mapping[str, torch.Tensor],
        stepped: Container[torch.Tensor] = (),
        work: tuple[int, int] = (0, 0),
    ) -> None:
        self.work = work
        self.sent = {name: on_host(one) for name, one in tensors.items()}
        self.updated = {name: torch.empty_like(one) for name, one in self.sent.items()}
        """Memory for the model's values after the step."""
        self._tensors = tensors
        self._trained = {k for k, one in tensors.items() if one.requires_grad and one in stepped}

    def arrays(self, before: Mapping[str, torch.Tensor]) -> tuple[dict[str, Any], dict[str, Any]]:
        """The pseudo-gradients by name, and memory for the values that are made of them.

        Args:
            before: the values that the inner steps began with.
        """
        idle = self._idle(before)
        return (
            {
                name: None if name in idle else _difference(before[name], sent).numpy()
                for name, sent in self.sent.items()
            },
            {name: one.numpy() for name, one in self.updated.items()},
        )

    def _idle(self, before: Mapping[str, torch.Tensor]) -> set[str]:
        """Names of unchanged, untrained tensors, to which a step of zeros would apply momentum."""
        others = self.sent.keys() - self._trained

        def equal_as(dtype: torch.dtype) -> set[str]:
            return {k for k in others if self.sent[k].equal(before[k].to(dtype).float())}

        changed = others - equal_as(torch.float32)
        rounded = equal_as(torch.float16) | equal_as(torch.bfloat16)
        # A few may look rounded by chance, as a clamped scale, or weights put back to ones.
        telling = changed | (others - rounded)
        if sum(self.sent[k].numel() * (1 if k in rounded else -1) for k in telling) <= 0:
            rounded = {name for name in rounded if not self._tensors[name].requires_grad}
        return (others - changed) | rounded

    def with_later_changes(self) -> dict[str, torch.Tensor]:
        """The model's new values, plus what the tensors have gained since the step began."""
        return {
            name: self.updated[name]
            + _difference(self._tensors[name].to("cpu", torch.float32), sent)
            for name, sent in self.sent.items()
        }


def on_host(tensor: torch.Tensor) -> torch.Tensor:
    """A contiguous copy in float32."""
    return tensor.detach().to("cpu", torch.float32, copy=True).contiguous()


def _difference(one: torch.Tensor, other: torch.Tensor) -> torch.Tensor:
    """It is 0 for equal infinities too, such as those of a mask."""
    return (one - other).masked_fill_(one == other, 0)
