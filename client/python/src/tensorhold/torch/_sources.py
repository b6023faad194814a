"""The modules that this process has created models of. None is kept alive by that.

A program may put its layers in a container only to create their model, as in
`create_from_module(client, name, nn.ModuleDict({"encoder": encoder, "decoder": decoder}))`.
The container is freed, and was all that said which names the layers have.
"""

from __future__ import annotations

import weakref

import torch

from tensorhold.model import Model
from tensorhold.torch._loading import state_of


class _Outline:
    """Weak references to a module and its layers. One to a tensor would break `swap_tensors`."""

    def __init__(self, module: torch.nn.Module) -> None:
        self.module = weakref.ref(module)
        self._layers = {
            name: _Outline(one) for name, one in module._modules.items() if one is not None
        }

    def is_freed(self) -> bool:
        return self.module() is None and all(one.is_freed() for one in self._layers.values())

    def assembled(self) -> torch.nn.Module:
        """The module, or else a new container of its layers."""
        if (module := self.module()) is None:
            module = torch.nn.Module()
            module._modules.update({name: one.assembled() for name, one in self._layers.items()})
        return module


_OUTLINES: dict[tuple[str, int], _Outline] = {}
"""By name and id of the model."""


def remember(model: Model, module: torch.nn.Module) -> None:
    """Notes that a model was created of a module."""
    for key, one in _OUTLINES.copy().items():
        if one.is_freed():
            _OUTLINES.pop(key, None)
    _OUTLINES[model.name, model.id] = _Outline(module)


def source_of(model: Model) -> torch.nn.Module | None:
    """The module that a model was created of, unless it is freed."""
    outline = _OUTLINES.get((model.name, model.id))
    return None if outline is None else outline.module()


def reassembled(model: Model) -> torch.nn.Module | None:
    """A container in place of that module, if it is freed and its layers have the whole model."""
    outline = _OUTLINES.get((model.name, model.id))
    if outline is None or outline.module() is not None:
        return None
    module = outline.assembled()
    if not set(model) <= state_of(module).keys():
        return None
    outline.module = weakref.ref(module)
    return module
