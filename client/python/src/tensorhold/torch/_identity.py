"""Which tensors of this process are which parameters of a model.

A tensor is known by the object that it is: the module that has it says its name. Order, shapes and
values say nothing of two layers that are alike.
"""

from __future__ import annotations

import contextlib
import gc
import inspect
import types
import warnings
from collections import Counter
from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import chain
from typing import Any

import torch

from tensorhold.errors import UnknownNameError, error
from tensorhold.model import Model
from tensorhold.torch._conversion import require_values
from tensorhold.torch._creation import parameters_of, params_of
from tensorhold.torch._instances import instances
from tensorhold.torch._loading import held_by, state_of
from tensorhold.torch._marks import is_copy
from tensorhold.torch._parts import require_place
from tensorhold.torch._sources import reassembled, source_of, warn_of_stranger

Group = dict[str, Any]

FROZEN = (
    "What is to be trained later must require gradients when the model is created: freeze it "
    "after that"
)


def module_of(parameters: Any) -> Any:
    """The module, if these are its `parameters()` or `named_parameters()`; else what was given.

    Both are generators, which hold the module until they have begun.
    """
    if (
        isinstance(parameters, types.GeneratorType)
        and inspect.getgeneratorstate(parameters) == inspect.GEN_CREATED
        and parameters.__qualname__ in ("Module.parameters", "Module.named_parameters")
    ):
        given = dict(inspect.getgeneratorlocals(parameters))
        module = given.pop("self", None)
        defaults = {"prefix": "", "recurse": True, "remove_duplicate": True}
        if isinstance(module, torch.nn.Module) and given.items() <= defaults.items():
            return module
    return parameters


def groups_of(params: Any) -> list[Group]:
    """What an optimizer of torch.optim takes, as groups with lists of members.

    Raises:
        InvalidError: REQUEST_INVALID, it is something else.
    """
    given: list[Any] = [params] if isinstance(params, torch.Tensor) else list(params)
    if given and isinstance(given[0], dict):
        return [{**one, "params": _members(params_of(one))} for one in given]
    return [{"params": _members(params if isinstance(params, Mapping) else given)}]


def _members(params: Any) -> list[Any]:
    """Tensors, or (name, tensor)."""
    given = [params] if isinstance(params, torch.Tensor) else list(params)
    if isinstance(params, (set, str)) or not all(torch.is_tensor(one) for one in tensors_of(given)):
        raise error(
            "REQUEST_INVALID",
            f"parameters: value={type(params).__name__} allowed=a module, its parameters() or "
            f"named_parameters(), or a list of groups of them",
        )
    return given


def tensors_of(members: Sequence[Any]) -> list[torch.Tensor]:
    """The tensors of members that may have names."""
    return [one[1] if isinstance(one, tuple) else one for one in members]


def names_given(parameters: Any, module: Any, members: Sequence[Any]) -> dict[torch.Tensor, str]:
    """The caller's names of tensors, which torch.optim keeps; none unless all have one.

    Args:
        module: what `module_of` has made of the parameters.
    """
    if getattr(parameters, "__qualname__", "") == "Module.named_parameters" and isinstance(
        module, torch.nn.Module
    ):
        members = list(module.named_parameters())
    named_all = all(isinstance(one, tuple) for one in members)
    return {tensor: name for name, tensor in members} if named_all else {}


def contains(module: torch.nn.Module, part: torch.nn.Module) -> bool:
    """Whether a module is another, or has it. Not by `in`: a metric of torchmetrics equals all."""
    return any(one is part for one in torch.nn.Module.modules(module))


def _live_modules(*first: Any) -> Iterator[tuple[torch.nn.Module, dict[int, str]]]:
    """All modules of this process, with the names of their parameters by id.

    Args:
        first: what may be modules, also such that gc.freeze() hides. Finding the others takes a
            look at every object of the process.
    """

    def candidates() -> Iterator[Any]:
        yield from first
        yield from instances(torch.nn.Module)

    seen: set[int] = set()
    for module in candidates():
        if issubclass(type(module), torch.nn.Module) and id(module) not in seen:
            seen.add(id(module))
            try:
                yield module, {id(one): name for name, one in parameters_of(module)}
            except Exception:  # its constructor has failed, or it has none to show
                continue


def _walked(members: Iterator[Any]) -> list[Any]:
    """The members of a module; none if another thread is building it."""
    try:
        return list(members)
    except (RuntimeError, AttributeError):
        return []


@dataclass(frozen=True)
class _Holder:
    """A module that has the tensors."""

    module: torch.nn.Module
    prefix: str
    """Of its names in the model."""
    called: tuple[str, ...]
    """What the tensors are called in the model."""


def whole_module(
    given: Any, members: Sequence[Any], model: Model, names: Mapping[str, str], steps: bool = True
) -> tuple[torch.nn.Module | None, Mapping[str, str]]:
    """The module that a model was made of, if these are its parameters, and its names in the model.

    A part of a module has other names for them, which the model may have for other parameters. So
    names count of a module that has everything that the model has. If there is none, such as in a
    process that has only a part, there must be one place in the model where they fit, or the caller
    says which: by names that no module of this process has for them.

    Args:
        given: the module, or else.
        members: tensors, or (name, tensor).
        names: what a parameter is called in the model, where that differs.
        steps: whether they are to be trained, and not only loaded.

    Returns:
        None, if they belong to no module that fits.

    Raises:
        UnknownNameError: PARAMETER_UNKNOWN, it can't be told which parameters they are.
    """
    trainable = [one for one in members if tensors_of([one])[0].requires_grad]
    chosen = trainable or list(members)
    wanted = tensors_of(chosen)
    if not wanted:
        return None, names
    said = tuple(names.get(one[0], one[0]) for one in chosen if isinstance(one, tuple))
    whole: list[_Holder] = []
    parts: list[_Holder] = []
    made_of = source_of(model)
    ids, has_buffers = {id(one) for one in wanted}, False
    for module, known in _live_modules(given, made_of):
        if (has_some := not ids.isdisjoint(known)) or any(key in model for key in known.values()):
            # The tensors may be views or copies of its own.
            buffers = _walked(torch.nn.Module.named_buffers(module))
            has_buffers |= any(has_some or key in model for key, _ in buffers)
        if all(id(one) in known for one in wanted):
            own = [names.get(known[id(one)], known[id(one)]) for one in wanted]
            found = [_Holder(module, *one) for one in _places(own, wanted, model)]
            try:
                has = {names.get(key, key) for key in held_by(module, model, names)}
            except Exception:
                if module is given or module is made_of:
                    raise
                continue  # a wrapper that was only found, and may not be complete yet
            is_whole = set(model) <= has and any(not one.prefix for one in found)
            whole += [one for one in found if is_whole and not one.prefix]
            parts += found
            if is_whole and module is made_of:  # its names count, whatever order others have
                whole = [one for one in whole if one.called == whole[-1].called]
                break
    whole = _preferring(given, whole, model)
    container = None if whole or names else reassembled(model)
    if container is not None and ids <= {id(one) for one in torch.nn.Module.parameters(container)}:
        return container, names
    holders = whole or parts
    at_word = (  # no module says these names, so they are the caller's
        not whole
        and len(said) == len(chosen)
        and all(one in model for one in said)
        and not any(one.called == said and not one.prefix for one in parts)
    )
    if at_word:
        holders = [one for one in parts if one.called == said]
    modules = [one.module for one in holders]
    outer = [
        one
        for one in holders
        if not any(other is not one.module and contains(other, one.module) for other in modules)
    ]
    if at_word and len({id(one.module) for one in outer}) > 1:
        return None, names
    stored = list(dict.fromkeys(tuple(model[key].name for key in one.called) for one in outer))
    if len(stored) > 1 or len({id(one.module) for one in outer}) > 1:
        what = next(
            (f"{a} or {b}" for a, b in zip(stored[0], stored[-1], strict=True) if a != b),
            f"{stored[0][0]} of several modules",
        )
        raise error(
            "PARAMETER_UNKNOWN",
            f'a tensor may be {what} of model "{model.name}": give the module that the model was '
            f"made of, as in RemoteOptimizer(parameters, worker, module=net)",
        )
    if not outer:
        if gc.get_freeze_count() and all(isinstance(one, torch.nn.Parameter) for one in wanted):
            raise error(
                "PARAMETER_UNKNOWN",
                "no module has the tensors, but gc.freeze() hides those that were there before it: "
                "make the optimizer first, or give the module, as in RemoteOptimizer(parameters, "
                "worker, module=net)",
            )
        if has_buffers and not parts and not isinstance(given, torch.nn.Module):
            _warn_of_buffers(model)
        return None, names
    found_in, prefix = outer[0].module, outer[0].prefix
    if not at_word:
        require_place(found_in, model, names, prefix)
    if steps and not whole and not names and said != outer[0].called:
        warn_of_stranger(model, zip(outer[0].called, wanted, strict=True))
    if prefix:
        names = {
            key: prefix + names.get(key, key)
            for key in [*state_of(found_in), *keys_by_id(found_in).values()]
        }
    return found_in, names


def _preferring(given: Any, whole: list[_Holder], model: Model) -> list[_Holder]:
    """The given module rather than its traces and copies. A mere list settles no other order."""
    own = [one for one in whole if one.module is given]
    pairs = (zip(one.called, other.called, strict=True) for one in own for other in whole)
    for here, there in chain.from_iterable(pairs):
        if model[here].name != model[there].name:
            if type(given) in (torch.nn.ModuleList, torch.nn.ParameterList):
                return whole
            warnings.warn(
                f'a tensor is taken for {here} of model "{model.name}", and another module has it '
                f"as {there}: say which counts, as in RemoteOptimizer(…, module=net)",
                stacklevel=1,
            )
            break
    return own or whole


def _warn_of_buffers(model: Model) -> None:
    if not all(one._trainable for one in model.values()):
        warnings.warn(
            f'no module has all these tensors under the names of model "{model.name}", so the '
            f"buffers of their layers are neither loaded nor stored: give a module around them, "
            f"such as an nn.ModuleDict; for master weights, module=net",
            stacklevel=6,
        )


def module_around(
    parts: Sequence[Any], model: Model, names: Mapping[str, str]
) -> tuple[torch.nn.Module | None, Mapping[str, str]]:
    """As `whole_module`, of the module that has one of these layers without parameters."""
    wanted, stored = {id(one) for one in parts}, set(model)
    outermost, most = None, 0
    for module, known in _live_modules(reassembled(model), source_of(model)) if stored else ():
        if wanted.isdisjoint(map(id, _walked(torch.nn.Module.modules(module)))):
            continue
        if stored <= {names.get(key, key) for key in held_by(module, model, names)}:
            return module, names
        if len(known) > most:
            outermost, most = module, len(known)
    if outermost is None:
        return None, names
    with contextlib.suppress(UnknownNameError):
        tensors = list(torch.nn.Module.parameters(outermost))
        found = whole_module(outermost, tensors, model, names, steps=False)
        if found[0] is not None:
            return found
    warnings.warn(
        f"the tensors of the {type(outermost).__name__} around the embeddings don't fit model "
        f'"{model.name}", so this optimizer of rows alone does not give them the stored values: '
        f"give it module=, and names= where they differ",
        stacklevel=5,
    )
    return None, names


def _places(
    own: Sequence[str], tensors: Sequence[torch.Tensor], model: Model
) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Where tensors fit into a model: prefixes of their names, and these names with them.

    A tied layer is in several places, of which the model has all but one as other names.
    """
    for name in [*model, *model.aliases]:
        if name != own[0] and not name.endswith(f".{own[0]}"):
            continue
        prefix = name[: len(name) - len(own[0])]
        called = tuple(prefix + one for one in own)
        if all(
            one in model and model[one].shape == tuple(tensor.shape)
            for one, tensor in zip(called, tensors, strict=True)
        ):
            yield prefix, called


def keys_by_id(module: torch.nn.Module | None) -> dict[int, str]:
    """The names of a module's parameters, by their ids."""
    return {} if module is None else {id(one): key for key, one in parameters_of(module)}


def masters_of(
    module: torch.nn.Module | None, names: Mapping[str, str], tensors: Mapping[str, torch.Tensor]
) -> set[torch.Tensor]:
    """Those tensors that are copies of a module's parameters, perhaps with more digits."""
    own = {} if module is None else {names.get(k, k): one for k, one in parameters_of(module)}
    return {one for name, one in tensors.items() if is_copy(own.get(name, one), one)}


def named(
    members: Sequence[Any],
    model: Model,
    module: torch.nn.Module | None,
    names: Mapping[str, str],
    taken: Container[str],
    keys: Mapping[int, str] | None = None,
) -> list[tuple[str, torch.Tensor]]:
    """The members of a group with their names in the model, "" of frozen ones that have none.

    Args:
        module: whose parameters they are; None: of no module.
        taken: names of the model that other groups have.
        keys: the module's `keys_by_id`, if the caller has them.

    Raises:
        UnknownNameError: PARAMETER_UNKNOWN, it can't be told which they are.
    """
    tensors = tensors_of(members)
    known = keys or keys_by_id(module)
    if members and all(isinstance(one, tuple) for one in members):
        # Those of a part of the module are relative to it, or have its own numbers of the layers;
        # those of a wrapper around it, such as DistributedDataParallel, begin with another one.
        others = cache(lambda: set(known.values()))  # seldom needed, and groups may be thousands
        full = [known.get(id(tensor), name) for name, tensor in members]
        given = [
            whole
            if whole == name
            or whole.endswith(f".{name}")
            or names.get(name, name) not in model
            or name in others()
            else name
            for whole, (name, _) in zip(full, members, strict=True)
        ]
        return [(names.get(key, key), one) for key, one in zip(given, tensors, strict=True)]
    if module is not None:
        for one in tensors:
            if id(one) not in known and one.requires_grad:
                raise error(
                    "PARAMETER_UNKNOWN", f"a tensor {list(one.shape)} is no parameter of the module"
                )
        own = (known.get(id(one), "") for one in tensors)
        return [(names.get(key, key), one) for key, one in zip(own, tensors, strict=True)]
    return _by_shape(tensors, model, taken)


def _by_shape(
    tensors: Sequence[torch.Tensor], model: Model, taken: Container[str]
) -> list[tuple[str, torch.Tensor]]:
    """Names of tensors that no module has: only one parameter has the shape of each."""
    free = [one for one in model.values() if one.name not in taken]
    given = Counter(tuple(one.shape) for one in tensors)
    found: list[tuple[str, torch.Tensor]] = []
    for tensor in tensors:
        shape = tuple(tensor.shape)
        alike = [one for one in free if one.shape == shape]
        if not tensor.requires_grad and not any(one._trainable for one in alike):
            found.append(("", tensor))
            continue
        if len(alike) != 1 or given[shape] != 1:
            could = ", ".join(one.name for one in alike[:8]) or "none"
            raise error(
                "PARAMETER_UNKNOWN",
                f"a tensor {list(shape)} without a name belongs to no module of this process that "
                f'has the names of model "{model.name}", which has these of its shape: {could}. '
                f"Give the module, as in RemoteOptimizer(net, worker), module=net beside "
                f"parameters and groups, or (name, tensor) pairs",
            )
        found.append((alike[0].name, tensor))
    warn_of_stranger(model, found)
    return found


def by_first_names(
    model: Model, members: Sequence[tuple[str, torch.Tensor]]
) -> dict[str, torch.Tensor]:
    """Tensors by their names, without aliases unless another tensor has the first name."""
    found = dict(members)
    for name, _ in members:
        if (first := model.aliases.get(name, name)) not in found:
            found[first] = found.pop(name)
    return found


def trained(
    model: Model, members: Sequence[tuple[str, torch.Tensor]], taken: Mapping[str, torch.Tensor]
) -> list[tuple[str, torch.Tensor]]:
    """Tensors with the names under which the store trains them; "" of frozen ones that it can't.

    Args:
        taken: the optimizer's other tensors, by these names. A name has one tensor.

    Raises:
        TensorholdError: it can't train a tensor that requires gradients.
    """
    owners: dict[str, torch.Tensor] = {}
    found: list[tuple[str, torch.Tensor]] = []
    for name, tensor in members:
        stored = _trained_as(model, name, tensor)
        if stored and owners.setdefault(stored, taken.get(stored, tensor)) is not tensor:
            if tensor.requires_grad:
                raise error(
                    "ALIAS_INVALID",
                    f"{name} is another tensor than the one that this optimizer trains as "
                    f'{stored}, and model "{model.name}" has one parameter for both: tie them, '
                    f"change the first in place, or create a model of the module as it is now",
                )
            stored = ""
        found.append((stored, tensor))
    return found


def _trained_as(model: Model, name: str, tensor: torch.Tensor) -> str:
    if not tensor.requires_grad and (name not in model or not model[name]._trainable):
        return ""
    parameter = model[name]
    require_values(name, tensor)
    if tuple(tensor.shape) != parameter.shape:
        raise error(
            "SHAPE_INVALID",
            f"{name}: value={list(tensor.shape)} of the tensor, {list(parameter.shape)} of the "
            f"model",
        )
    if not parameter.computable:
        raise error(
            "OPTIMIZER_INVALID",
            f"{name}: value={parameter.dtype} allowed=F32, F16, BF16 of what the store trains: "
            f"convert the module before its model is created, as by float()",
        )
    if not parameter.optimizer:
        raise error(
            "OPTIMIZER_INVALID",
            f"{name} has no optimizer in the model: it takes no gradients. {FROZEN}",
        )
    return parameter.name
