"""Elements that were sent to the store without an answer."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Mapping

import numpy as np
import torch

from tensorhold.errors import InvalidError
from tensorhold.session import WorkerCore


class Doubts:
    """The store may have them, lack them, or get them later.

    So they are the program's until they are sent again, whatever it has put there meanwhile.
    """

    def __init__(self, core: WorkerCore) -> None:
        self._core = core
        self._elements: dict[str, torch.Tensor] = {}

    def __contains__(self, name: object) -> bool:
        return name in self._elements

    def beside(self, name: str, elements: torch.Tensor) -> torch.Tensor:
        """A mask of a tensor's elements, with those that are in doubt."""
        doubted = self._elements.get(name)
        return elements if doubted is None else elements | doubted

    async def end_pushes(self, names: Iterable[str]) -> None:
        """Keeps unanswered pushes from being applied after the store is read.

        A shard refuses them once it has a later one of their session, which here adds nothing.
        """
        model = self._core.model
        zeros = {one: np.zeros(model[one].shape, np.float32) for one in names if one in self}
        if zeros:
            await self._core._require_rank()
            await self._core.change(zeros, "add")

    @contextlib.contextmanager
    def sending(self, elements: Mapping[str, torch.Tensor]) -> Iterator[None]:
        """Around a push of elements: they are in doubt afterwards, unless it was refused."""
        new = elements.keys() - self._elements.keys()
        self._elements.update(elements)
        try:
            yield
        except InvalidError:
            self.forget(new)
            raise

    def forget(self, names: Iterable[str]) -> None:
        """Notes that it is known again what the store has."""
        for name in names:
            self._elements.pop(name, None)
