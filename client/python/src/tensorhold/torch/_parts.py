"""Parts of a module, whose names may be those of other layers of the model.

nn.Sequential, nn.ModuleList and nn.ParameterList count what they are made of from 0, whatever
numbers it had before: experts 2 and 3 of 4 are 0 and 1 in a process that has only these.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import torch

from tensorhold.errors import error
from tensorhold.model import Model
from tensorhold.torch._creation import parameters_of
from tensorhold.torch._loading import held_by, state_of

_COUNTED = torch.nn.Sequential, torch.nn.ModuleList, torch.nn.ParameterList
_NUMBER = re.compile(r"(?<![^.])(\d+)(?![^.])")

Layers = dict[str, dict[int, list[str]]]
"""Ends of names behind a number, by what stands before it, and by the number."""


def unwrapped(module: torch.nn.Module, model: Model, names: Mapping[str, str]) -> torch.nn.Module:
    """The module inside of wrappers such as DistributedDataParallel that has the model's names."""
    inner = module
    while not _is_whole(inner, model, names):
        children = list(inner.children())
        if len(children) != 1:
            return _part_inside(module, model, names)
        inner = children[0]
    return inner


def _part_inside(
    module: torch.nn.Module, model: Model, names: Mapping[str, str]
) -> torch.nn.Module:
    """A part of the model without PyTorch's own wrappers, unless the model has their names."""
    if not any(names.get(key, key) in model for key in held_by(module, model, names)):
        for name, child in module.named_children():
            wraps = isinstance(module, torch.nn.parallel.DistributedDataParallel)
            if wraps or name == "_orig_mod":  # of torch.compile
                return _part_inside(child, model, names)
        whole = [one for one in torch.nn.Module.modules(module) if _is_whole(one, model, names)]
        if len(whole) == 1:  # beside embeddings, say
            return whole[0]
    return module


def _is_whole(
    module: torch.nn.Module, model: Model, names: Mapping[str, str], prefix: str = ""
) -> bool:
    return set(model) <= {names.get(key, prefix + key) for key in state_of(module)}


def require_place(
    module: torch.nn.Module, model: Model, names: Mapping[str, str], prefix: str = ""
) -> None:
    """Refuses a part of a module if one of its layers may be a later one of the model.

    Args:
        names: what single ones are called in the model, which counts.
        prefix: of the module's names in the model.

    Raises:
        UnknownNameError: PARAMETER_UNKNOWN, it may be.
    """
    if _is_whole(module, model, names, prefix):
        return
    state = state_of(module)
    own = _layers(
        prefix + key
        for key, one in state.items()
        if key not in names
        and prefix + key in model
        and model[prefix + key].shape == tuple(getattr(one, "shape", ()))
    )
    stored = _layers(model)
    for path, part in module.named_modules():
        if isinstance(part, _COUNTED):
            start = f"{prefix}{path}." if path else prefix
            present, places = own.get(start, {}), stored.get(start, {})
            for here, there in _later(start, len(part), present, places, model):
                raise error(
                    "PARAMETER_UNKNOWN",
                    f'a tensor may be {here} or {there} of model "{model.name}", since this '
                    f"process has only a part of what the model was made of: give all of it, as in "
                    f"RemoteOptimizer(parameters, worker, module=net), or what the model calls "
                    f'them, as in names={{"{here.removeprefix(prefix)}": ...}}',
                )


def _layers(names: Iterable[str]) -> Layers:
    found: Layers = defaultdict(lambda: defaultdict(list))
    for name in names:
        for number in _NUMBER.finditer(name):
            found[name[: number.start()]][int(number[0])].append(name[number.end() :])
    return found


def _later(
    start: str,
    count: int,
    own: Mapping[int, list[str]],
    places: Mapping[int, list[str]],
    model: Model,
) -> Iterator[tuple[str, str]]:
    """Names of a layer's tensor, and of a later one that it may be, with room for those behind."""
    end = max(places, default=-1) + 1
    placed = False
    for number in reversed(range(count)):
        if number not in own:
            if placed:
                end -= 1  # it has no tensors, and a place
            continue
        for later in range(end - 1, number, -1):
            pairs = [(f"{start}{number}{one}", f"{start}{later}{one}") for one in own[number]]
            if all(there in model and _alike(model, here, there) for here, there in pairs):
                yield from (one for one in pairs if model[one[0]].name != model[one[1]].name)
        end, placed = number, True


def _alike(model: Model, one: str, other: str) -> bool:
    return model[one].shape == model[other].shape


def as_said(
    members: Sequence[Any], module: torch.nn.Module, model: Model, names: Mapping[str, str]
) -> Mapping[str, str]:
    """What a part of a module is called in the model, if the caller says it of its parameters.

    What the layers of these have besides, such as buffers, is beside them in the model, too.

    Args:
        members: tensors, or (name, tensor).
        names: what single ones are called in the model.
    """
    known: dict[int, str] = {id(one): key for key, one in parameters_of(module)}
    said: dict[str, str] = {}
    layers: dict[str, set[str]] = defaultdict(set)
    pairs: list[tuple[str, torch.Tensor]] = [one for one in members if isinstance(one, tuple)]
    for name, tensor in pairs:
        own = known.get(id(tensor), name)
        stored = names.get(name, name)
        if own == name or own.endswith(f".{name}") or stored not in model:
            continue  # a name of the module, or of a part of it
        said[own] = stored
        mine, theirs = own.split("."), stored.split(".")
        while mine and theirs and mine[-1] == theirs[-1]:
            mine.pop()
            theirs.pop()
            layers[".".join([*mine, ""])].add(".".join([*theirs, ""]))
    beside: dict[str, str] = {}
    for layer in sorted((one for one, places in layers.items() if len(places) == 1), key=len):
        for key in state_of(module):  # inner layers come last, and count
            if key.startswith(layer):
                beside[key] = next(iter(layers[layer])) + key.removeprefix(layer)
    return {**beside, **said, **names}
