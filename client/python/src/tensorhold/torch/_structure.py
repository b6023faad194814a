"""The tensors of a worker's modules, and how they have changed in name, shape or dtype."""

from __future__ import annotations

import warnings
import weakref
from collections.abc import Iterable, Mapping, Set
from contextvars import copy_context
from typing import NamedTuple

import torch

from tensorhold._threads import IN_STATE_DICT
from tensorhold.model import Model
from tensorhold.torch._edits import Edits, Named, has_elements
from tensorhold.torch._loading import held_by
from tensorhold.torch._marks import checksum, is_copy
from tensorhold.worker import Worker


class Structure:
    """A worker's modules as they were when an optimizer was made; warns of what no longer fits.

    Args:
        added: names that a module has got since the model was created of it.
    """

    def __init__(self, worker: Worker, modules: list[Named], added: Set[str]) -> None:
        self._core, self._edits = worker.core, Edits.of(worker)
        self._modules = modules
        self._added = added
        self.first = frozenset(tensors_by_name(modules, worker.model))
        self._first_owners = _owners(modules)
        self._left_out = self._edits.told
        """Names of what the model has no place for, and the program was told of."""

    def is_trained(self, name: str) -> bool:
        """Whether any optimizer of the worker trains a tensor."""
        return name in self._edits.tensors or name in self._edits.outer

    def held(self) -> dict[str, torch.Tensor]:
        """All tensors of the worker, by their names in the model."""
        if IN_STATE_DICT.get():  # a hook of the module asks, which this would call again
            return {}
        edits, model = self._edits, self._core.model
        state = {
            key: one
            for key, one in tensors_by_name(self._modules, model).items()
            if fits(model, key, one)
        }
        return state | (edits.diloco.tensors() if edits.diloco else {}) | edits.tensors

    def moved(self, state: Mapping[str, torch.Tensor]) -> dict[str, str]:
        """Former names of the tensors whose layers were renumbered, by their present names.

        Untrained tensors that only swap their names are stored under the new ones.
        """
        first, now = self._first_owners, _owners(self._modules)
        renumbered = state.keys() != self.first
        former = {
            owner: name
            for name, owner in first.items()
            if owner[0]() is not None
            and now.get(name) != owner
            and (renumbered or self.is_trained(name))
        }
        return {
            name: former[one]
            for name, one in now.items()
            if one in former and first.get(name) != one
        }

    def had(self, name: str) -> bool:
        """Whether a tensor was there in another form, as while it is pruned or parametrized."""
        layer, dot, attribute = name.rpartition(".")
        forms = f"{name}_", f"{layer}{dot}parametrizations.{attribute}."
        return any(one.startswith(forms) and one not in self._core.model for one in self.first)

    def warn_of_unknown(self, state: Mapping[str, torch.Tensor], is_source: bool) -> None:
        """Tells once of tensors whose names the model lacks when an optimizer is made.

        Args:
            is_source: the model was created of this module. What was only added to it since is
                told of when the model is saved.
        """
        model = self._core.model
        unfilled = [name for name in model if name not in self.first]
        stored = {id(one) for name, one in state.items() if name in model}
        unknown = [
            name
            for name, one in state.items()
            if torch.is_tensor(one) and id(one) not in stored and name not in self._left_out
        ]
        if unknown and (unfilled or not is_source):
            self._left_out.update(unknown)
            hint = (
                f"; the module lacks {unfilled[0]}, as if a wrapper renamed it" if unfilled else ""
            )
            warnings.warn(
                f'model "{model.name}" has no {", ".join(unknown[:5])} ({len(unknown)} in all), so '
                f"these are not loaded and not stored{hint}",
                stacklevel=4,
            )

    def warn_of_appeared(self, name: str) -> None:
        warnings.warn(
            f"{name} was added after the optimizer was made, and its present values are not stored "
            f'in model "{self._core.model.name}": call pull_state_dict or push_state_dict',
            stacklevel=2,
        )

    def warn_of_moved(self, former: str, name: str) -> None:
        """Tells once of a tensor that `moved` has named."""
        if name not in self._left_out:
            self._left_out.add(name)
            warnings.warn(
                f'{former} is called {name} now, and model "{self._core.model.name}" keeps the '
                f"former {name}: to store the module as it is now, push its state_dict() under a "
                f"new name",
                stacklevel=2,
            )

    def warn_of_truncated(
        self, state: Mapping[str, torch.Tensor], dtypes: Mapping[str, torch.dtype]
    ) -> None:
        """Tells once of a buffer that began as integers, and has values that these can't hold."""
        for name, first in dtypes.items():
            now = state.get(name)
            if now is None or now.dtype == first or first.is_floating_point or first.is_complex:
                continue
            if name not in self._left_out and not now.to(first).to(now.dtype).equal(now):
                self._left_out.add(name)
                warnings.warn(
                    f'{name} is {now.dtype} now, and model "{self._core.model.name}" stores it '
                    f"truncated to {first}: register it as {now.dtype} before the model is created",
                    stacklevel=2,
                )

    def warn_of_removed(self, state: Mapping[str, torch.Tensor]) -> None:
        """Tells once of tensors that the module has dropped, such as a mask or a merged adapter.

        A trained one that it has under another name is still stored.
        """
        model, edits = self._core.model, self._edits
        absent = [one for one in self.first - state.keys() - self._left_out if one in model]
        if not absent:
            return
        present = self._parameter_ids()
        kept = {name for name, one in edits.trained().items() if id(one) in present}
        kept -= edits.unparametrized(edits.trained())
        if gone := sorted(one for one in absent if model[one].name not in kept):
            self._left_out.update(gone)
            warnings.warn(
                f"the module no longer has {', '.join(gone[:5])} ({len(gone)} in all), and model "
                f'"{model.name}" keeps their earlier values: to store the module as it is now, '
                f"push its state_dict() under a new name",
                stacklevel=2,
            )

    def _parameter_ids(self) -> set[int]:
        return {
            id(one) for module, _ in self._modules for one in torch.nn.Module.parameters(module)
        }

    def warn_of_left_out(self, state: Mapping[str, torch.Tensor], replaced: bool) -> None:
        """Tells once of tensors that have grown, or appeared, since the model was created.

        Args:
            replaced: also of those that stand in the place of a trained one. A step tells of them
                itself, but they may come after the last, as by `load_state_dict(assign=True)`.
        """
        model, edits = self._core.model, self._edits
        tensors = edits.trained()
        trained = {id(one) for one in tensors.values()}
        present = self._parameter_ids()
        reasons: dict[str, str] = {}
        for name, tensor in state.items():
            if name in self._left_out or not isinstance(tensor, torch.Tensor):
                continue
            shape = f'{name} has the shape {list(tensor.shape)} now, and model "{model.name}" has'
            if name not in model:
                is_new = name not in self.first or (replaced and name in self._added)
                if is_new and id(tensor) not in trained:  # else it was renamed
                    reasons[name] = f"{shape} none"
                elif replaced and name not in self.first and "parametrizations" in name.split("."):
                    reasons[name] = f'the parametrization of {name} is newer than "{model.name}"'
            elif not has_elements(tensor):
                reasons[name] = f"{name} is sparse or on the meta device now"
            elif not fits(model, name, tensor):
                reasons[name] = f"{shape} {list(model[name].shape)}, with earlier values"
            elif replaced and _is_untied(tensor, state.get(model.aliases.get(name, name))):
                reasons[name] = f'{name} differs from {model[name].name}, its tie in "{model.name}"'
            elif (
                replaced
                and tensors.get(name, tensor) is not tensor
                and (id(tensors[name]) not in present or id(tensor) in present | trained)
                and not is_copy(tensor, tensors[name])
            ):
                reasons[name] = f'{name} has replaced the tensor that "{model.name}" trains'
        if reasons:
            self._left_out.update(reasons)
            first, *others = reasons
            more = f", nor are {', '.join(others[:5])} ({len(others)} more)" if others else ""
            warnings.warn(
                f"{reasons[first]}: it is not stored{more}; a tensor that keeps its shape and is "
                f"changed in place is",
                stacklevel=2,
            )


def warn_of_overwritten(tensors: Mapping[str, torch.Tensor], edits: Edits) -> None:
    """Tells of successors of trained tensors that a new optimizer has given the model's values."""
    trained = edits.trained()
    if new := [
        name
        for name, one in tensors.items()
        if isinstance(one, torch.nn.Parameter) and trained.get(name, one) is not one
    ]:
        warnings.warn(
            f"the module's new {', '.join(new[:5])} got the stored values of the tensors that they "
            f"have replaced: initialize a layer in place, or after its optimizer is made",
            stacklevel=5,
        )


def _is_untied(tensor: torch.Tensor, first: torch.Tensor | None) -> bool:
    """Whether a tensor has other values than the one that is stored for both."""
    return first is not None and first is not tensor and checksum(first) != checksum(tensor)


def fits(model: Model, name: str, tensor: torch.Tensor) -> bool:
    """Whether the model has a place for a tensor's values."""
    return name in model and tuple(tensor.shape) == model[name].shape and has_elements(tensor)


def tensors_by_name(modules: Iterable[Named], model: Model) -> dict[str, torch.Tensor]:
    """Tensors by their names in the model; the last module that has a name counts.

    Quantized ones, and those of lazy layers that have not run, have no values that it could store.
    """
    context = copy_context()
    context.run(IN_STATE_DICT.set, True)
    return {
        names.get(key, key): one
        for module, names in modules
        for key, one in context.run(held_by, module, model, names).items()
        if not torch.nn.parameter.is_lazy(one) and not getattr(one, "is_quantized", False)
    }


def _owners(modules: Iterable[Named]) -> dict[str, tuple[weakref.ref[torch.nn.Module], str]]:
    """The layer that has each tensor, and its attribute there, by the name in the model."""
    owners = {}
    for module, names in modules:
        for path, layer in module.named_modules(remove_duplicate=False):
            for attribute in [*layer._parameters.keys(), *layer._buffers.keys()]:  # also of scripts
                key = f"{path}.{attribute}" if path else attribute
                owners[names.get(key, key)] = weakref.ref(layer), attribute
    return owners


class Origin(NamedTuple):
    """A tensor's layer, with the ids of that layer's parameters and of the tensor."""

    owner: object = None
    parameters: tuple[int, ...] = ()
    tensor: int = 0

    def replaces(self, former: Origin) -> bool:
        """Whether the program has put another tensor there; a conversion replaces only buffers."""
        return self.owner != former.owner or (
            self.tensor != former.tensor and self.parameters != former.parameters
        )


def origins_of(modules: Iterable[Named]) -> dict[str, Origin]:
    """The origin of each tensor, by its name in the model."""
    return {
        name: Origin(
            owner, tuple(map(id, layer._parameters.values())), id(getattr(layer, owner[1], None))
        )
        for name, owner in _owners(modules).items()
        if (layer := owner[0]()) is not None
    }
