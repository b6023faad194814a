"""All DiLoCos of one worker, as pulls, pushes and its other optimizers see them."""

from __future__ import annotations

from collections.abc import Mapping, Set
from typing import TYPE_CHECKING

import torch

from tensorhold._waits import logger
from tensorhold.model import Model
from tensorhold.torch._holders import Filled

if TYPE_CHECKING:
    from tensorhold.torch.diloco import DiLoCo


class DiLoCos:
    """The DiLoCos of a worker, such as those of a generator and a discriminator.

    Called when the worker leaves, it sends what each has left.
    """

    def __init__(self) -> None:
        self.trained: set[str] = set()
        """Names that any of them trains, and that none may assign as a buffer."""
        self.all: list[DiLoCo] = []
        self.refused: int | None = None
        """Number of the latest outer step, if it was refused, as for a NaN."""
        self.inner_steps = 0
        """Of all of them together."""
        self.stepping = False
        """Whether one of them is calling its inner optimizer."""
        self.in_round = False
        """Whether inner steps were made since another optimizer last ended the round."""

    def add(self, new: DiLoCo) -> None:
        """Adds one whose tensors no other trains."""
        self.all = [*self.all, new]
        self.trained.update(new._tensors)

    def __contains__(self, name: object) -> bool:
        return name in self.trained

    def tensors(self) -> dict[str, torch.Tensor]:
        """Those that any of them trains, by their names in the model."""
        return {name: tensor for one in self.all for name, tensor in [*one._tensors.items()]}

    def have_unsent(self) -> bool:
        """Whether any of their tensors has changed since its last outer step."""
        return any(one._has_changed() for one in self.all)

    def log_dropped(self) -> None:
        """Tells of the inner steps that a worker leaves behind which has not finished."""
        steps = max((one._unsent_steps for one in self.all), default=0)
        if steps:
            logger.warning(
                'a worker of "%s" ends without having finished: its last %d inner steps are not '
                "sent; call sync() before to keep them",
                self.all[0]._worker.model.name, steps,
            )  # fmt: skip

    def end(self, names: Set[str]) -> None:
        """Ends those that train any of these tensors."""
        self.all = [one for one in self.all if names.isdisjoint(one._tensors)]
        self.trained.intersection_update(name for one in self.all for name in one._tensors)

    def pulled(self, filled: Filled, through: Model) -> None:
        """Takes the values of some tensors for the store's: they have just come from there."""
        for one in self.all:
            one._pulled(filled, through)
        tensors = self.tensors().values()
        if self.in_round and tensors and all(map(filled, tensors)):
            pending = any(one._pending is not None for one in self.all)
            self.all[0]._worker.core._kept.forget_accepted(tried=not pending)

    def pushed(self, values: Mapping[str, torch.Tensor]) -> None:
        """Keeps changes that a push has stored from being sent a second time."""
        for one in self.all:
            one._note_pushed(values)
        if self.all:
            worker = self.all[0]._worker
            pending = any(one._pending is not None for one in self.all)
            for name, table in worker.model.tables.items():
                if (
                    keys := values.get(f"{name}.keys")
                ) is not None and f"{name}.keys" not in worker.model:
                    assigned = table.checked_keys(keys.cpu().numpy())
                    worker.core._kept.forget_assigned(name, assigned, tried=not pending)

    def changed(self, values: Mapping[str, torch.Tensor]) -> None:
        """The same for the model's values after a push that adds, or has a slice."""
        for one in self.all:
            one._note_changed(values)

    def abandon(self, names: Set[str]) -> None:
        """Ends those that train any of these tensors, for another worker."""
        for one in self.all:
            if not names.isdisjoint(one._tensors) and (one._unsent_steps or one._has_changed()):
                one._warn_of_unsent("another worker takes over its tensors; call sync() before")
        self.end(names)

    async def __call__(self) -> None:
        if len({(one._every, one._unsent_steps) for one in self.all if one._unsent_steps}) == 1:
            # In the order in which ranks with more batches come to their outer steps.
            self.all = sorted(self.all, key=lambda one: one._stepped_at)
        for one in self.all:
            await one._sync_rest()
        self.in_round = False
