"""The modules that this process has created models of. None is kept alive by that.

A program may put its layers in a container only to create their model, as in
`create_from_module(client, name, nn.ModuleDict({"encoder": encoder, "decoder": decoder}))`.
The container is freed, and was all that said which names the layers have.
"""

from __future__ import annotations

import contextlib
import warnings
import weakref
from collections.abc import Iterable, Iterator

import torch

from tensorhold.model import Model
from tensorhold.torch._loading import state_of
from tensorhold.torch._marks import checksum


class _Outline:
    """Weak references to a module and its layers. One to a tensor would break `swap_tensors`."""

    def __init__(self, module: torch.nn.Module) -> None:
        self.module = weakref.ref(module)
        self._layers = {
            name: _Outline(one) for name, one in module._modules.items() if one is not None
        }
        self.checksums: dict[str, int] = {}
        """Of the tensors that the model was created with, until it has an optimizer."""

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
_FILLED: dict[tuple[str, int], weakref.ref[torch.nn.Module]] = {}
"""Likewise, the latest module that has taken all its values."""


def note_filled(model: Model, module: torch.nn.Module, names: Iterable[str]) -> None:
    """Notes that a module has got these tensors of a model."""
    if set(model) <= set(names):
        key, filled = (model.name, model.id), _FILLED
        filled[key] = weakref.ref(module, lambda _: filled.pop(key, None))


def warn_of_stranger(model: Model, inferred: Iterable[tuple[str, torch.Tensor]]) -> None:
    """Warns if a name that only fits a tensor belongs to another in the model's own module.

    A copy, such as a master weight in float32, has the same values. A fresh stage of a pipeline
    can't be told from a new head, so this is no error.
    """
    filled = _FILLED.get((model.name, model.id), lambda: None)()
    modules = [_plain_tensors(one, model) for one in (filled, source_of(model)) if one is not None]
    for name, tensor in inferred:
        rivals = [one[name] for one in modules if name in one]
        if rivals and not tensor.is_meta and not any(one.equal(tensor.to(one)) for one in rivals):
            warnings.warn(
                f'a tensor {list(tensor.shape)} is taken for {name} of model "{model.name}" since '
                f"it fits there, although the model's module has another: its steps overwrite "
                f"{name}. Train a new tensor with torch.optim; if it is {name}, say so with "
                f"(name, tensor) pairs or names=",
                stacklevel=1,
            )
            return


def remember(model: Model, module: torch.nn.Module) -> None:
    """Notes that a model was created of a module."""
    for key, one in _OUTLINES.copy().items():
        if one.is_freed():
            _OUTLINES.pop(key, None)
    outline = _OUTLINES[model.name, model.id] = _Outline(module)
    outline.checksums = {key: checksum(one) for key, one in _plain_tensors(module, model).items()}


def _plain_tensors(module: torch.nn.Module, model: Model) -> dict[str, torch.Tensor]:
    return {
        name: one
        for name, one in [*module.named_parameters(), *module.named_buffers()]
        if name in model
        and type(one) in (torch.nn.Parameter, torch.Tensor)
        and not one.is_meta
        and one.layout == torch.strided
        and one.untyped_storage().nbytes() > 0  # offloading frees it
    }


@contextlib.contextmanager
def warning_of_undone_writes(model: Model) -> Iterator[None]:
    """Warns if a model's first optimizer puts back the values that it was created with."""
    outline, module = _OUTLINES.get((model.name, model.id)), source_of(model)
    if outline is None or module is None or not outline.checksums:
        yield
        return
    created, outline.checksums = outline.checksums, {}
    tensors = _plain_tensors(module, model)
    written = [key for key, one in tensors.items() if checksum(one) != created.get(key)]
    yield
    if undone := [key for key in written if checksum(tensors[key]) == created.get(key)]:
        warnings.warn(
            f"what the program has set in {', '.join(undone[:5])} ({len(undone)} in all) since "
            f'create_from_module is replaced by the weights of model "{model.name}": load or '
            f"initialize them before that, or after the optimizer is made",
            stacklevel=1,
        )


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
