"""Modules for which writing to the entries of their state dict is not the whole of a load.

`get_extra_state`, hooks of `state_dict` and the metrics of torchmetrics give entries that are
copies: only `load_state_dict` knows where their values belong. And a load may run code of its own.
"""

from __future__ import annotations

import copy
import itertools
import warnings
from collections.abc import Container, Iterator, Mapping

import torch
from torch.nn.modules.module import _IncompatibleKeys

from tensorhold.model import Model, Parameter
from tensorhold.torch._bulk import same
from tensorhold.torch._creation import parameters_of
from tensorhold.torch._holders import ORIGINALS, place_of


def state_of(module: torch.nn.Module) -> dict[str, torch.Tensor]:
    """A module's state dict, with the parameters themselves if its `state_dict` can give them."""
    try:
        state = module.state_dict(keep_vars=True)
    except TypeError as failure:  # an override may take no arguments
        if "keep_vars" not in str(failure):
            raise
        state = module.state_dict()
    _note_copies(module, state)
    return state


def held_by(
    module: torch.nn.Module, model: Model, names: Mapping[str, str]
) -> dict[str, torch.Tensor]:
    """Its `state_of`, and what that leaves out of the model's tensors, such as frozen ones."""
    state = state_of(module)
    if all(map({names.get(key, key) for key in state}.__contains__, model)):
        return state
    listed = {id(one) for one in state.values()}
    for key, one in itertools.chain(parameters_of(module), _persistent_buffers(module)):
        name = names.get(key, key)
        if id(one) not in listed and name in model and _is_like(model[name], one):
            state.setdefault(key, one)
    return state


def _is_like(stored: Parameter, tensor: torch.Tensor) -> bool:
    """False of a layer that the program has offloaded or quantized."""
    return (
        type(tensor) in (torch.Tensor, torch.nn.Parameter)
        and tensor.layout == torch.strided
        and not tensor.is_meta
        and tuple(tensor.shape) == stored.shape
        and (tensor.is_floating_point() or not stored.computable)
    )


def _persistent_buffers(module: torch.nn.Module) -> Iterator[tuple[str, torch.Tensor]]:
    for prefix, layer in module.named_modules():
        for name, one in layer.named_buffers(prefix, recurse=False):
            if name.rpartition(".")[2] not in layer._non_persistent_buffers_set:
                yield name, one


def _note_copies(module: torch.nn.Module, state: dict[str, torch.Tensor]) -> None:
    """Notes what its copies stand for: they have another address in each state dict."""
    plain = {key: one for key, one in state.items() if type(one) is torch.Tensor}
    buffers = dict(module.named_buffers(remove_duplicate=False)) if plain else {}
    if others := {key: one for key, one in plain.items() if buffers.get(key) is not one}:
        tensors = buffers | dict(parameters_of(module, remove_duplicate=False))
        layers = dict(module.named_modules(remove_duplicate=False))
        for name in copies_in(module, others):
            path, _, key = name.rpartition(".")
            entry = (id(layers[path]), key) if path in layers else (id(module), name)
            ORIGINALS[state[name]] = tensors.get(name, entry)


def warn_of_renamed(module: torch.nn.Module, state: dict[str, torch.Tensor]) -> None:
    """Warns of a parameter that requires gradients, and has none of its names in the state dict."""
    keys = {id(one): key for key, one in state.items()}
    kept = {id(one) for name, one in parameters_of(module, remove_duplicate=False) if name in state}
    for name, one in parameters_of(module):
        if one.requires_grad and id(one) in keys and id(one) not in kept:
            warnings.warn(
                f"the module's state_dict() has {name} as {keys[id(one)]}, so the store can't "
                f"train it: keep the names of named_parameters() there, or give the module "
                f"without its wrapper",
                stacklevel=3,
            )
            return


def warn_of_views(model: Model, wanted: Container[str] | None) -> None:
    """Warns of entries of a loaded file that are parts of others; None: all are wanted."""
    if views := [name for name in model._views if wanted is None or name in wanted]:
        warnings.warn(
            f"the pull leaves out {', '.join(views[:5])} ({len(views)} in all), which are parts or "
            f"other shapes of tensors such as {model._views[views[0]]}: slice or reshape those",
            stacklevel=1,
        )


def observer_buffers(module: torch.nn.Module) -> Iterator[str]:
    """Names of the buffers of quantization, which get their shapes in a forward pass or a load."""
    for prefix, layer in module.named_modules(remove_duplicate=False):
        # By name, since these classes are moving from torch.ao to torchao.
        if any(one.__name__ in ("ObserverBase", "FakeQuantizeBase") for one in type(layer).__mro__):
            yield from (name for name, _ in layer.named_buffers(prefix, recurse=False))


def warn_of_transformed(
    module: torch.nn.Module, state: dict[str, torch.Tensor], trained: Container[str]
) -> None:
    """Warns of a trained parameter that the state dict has in another form."""
    for name, one in parameters_of(module):
        saved = state.get(name) if name in trained else None
        if saved is None or place_of(saved) == place_of(one):
            continue
        is_view = one.numel() > 1 and _memory(saved) == _memory(one)
        if is_view or saved.dtype != one.dtype or not same(saved.cpu(), one.cpu()):
            warnings.warn(
                f"the module's state_dict() converts or changes {name}. The store trains that "
                f"form, and each step puts it in the place of the parameter: convert the state "
                f"dict where it is saved instead",
                stacklevel=1,
            )
            return


def has_post_hooks(module: torch.nn.Module) -> bool:
    """Whether hooks follow a load, which may change tensors."""
    return any(layer._load_state_dict_post_hooks for layer in torch.nn.Module.modules(module))


def _warn_of_skipped(module: torch.nn.Module, filled: list[str]) -> None:
    """Warns of loading code that would have seen a filled entry.

    It can't be run unasked: it may expect another format, reset layers, or replace parameters that
    an optimizer holds.
    """
    for path, layer in module.named_modules():
        reads = _reads_entries(layer) or (not path and _is_programs(layer.load_state_dict))
        if reads and any(name.startswith(path and f"{path}.") for name in filled):
            warnings.warn(
                f"the tensors of a {type(layer).__name__} got the model's values in place, without "
                f"its own code for loading: if it needs that, as to clear a cache, call "
                f"module.load_state_dict(pull_state_dict(client, model))",
                stacklevel=1,
            )
            return


def _reads_entries(layer: torch.nn.Module) -> bool:
    hooks = [getattr(one, "hook", one) for one in layer._load_state_dict_pre_hooks.values()]
    return any(map(_is_programs, [layer._load_from_state_dict, *hooks]))


def _is_programs(code: object) -> bool:
    """PyTorch's own code only converts the entries of its earlier releases."""
    return str(getattr(code, "__module__", "")).partition(".")[0] not in ("torch", "tensorhold")


def load_copies(
    module: torch.nn.Module, state: dict[str, torch.Tensor], filled: Container[str]
) -> list[torch.Tensor]:
    """Has a module load its state dict if an entry that has new values is a copy.

    Otherwise only the hooks are called that follow a load: they may derive other values.

    Args:
        state: its `state_of`.
        filled: names of the entries that have new values.

    Returns:
        The copies that were loaded.
    """
    copies = copies_in(module, state)
    if not any(name in filled for name in copies):
        _warn_of_skipped(module, [name for name in state if name in filled])
        keys = _IncompatibleKeys([name for name in state if name not in filled], [])
        for layer in _in_order_of_loading(module):
            for hook in layer._load_state_dict_post_hooks.values():
                hook(layer, keys)
        return []
    loaded = copy.copy(state)  # with its `_metadata`, the versions of the layers
    for name in copies:
        if name not in filled:  # it may have fewer digits than the module has
            del loaded[name]
    module.load_state_dict(loaded, strict=False)
    return [state[name] for name in copies if name in filled]


def _in_order_of_loading(module: torch.nn.Module) -> Iterator[torch.nn.Module]:
    for child in module._modules.values():
        if child is not None:
            yield from _in_order_of_loading(child)
    yield module


def copies_in(module: torch.nn.Module, state: dict[str, torch.Tensor]) -> set[str]:
    """Names of the entries of a module's state dict that are not in its parameters or buffers."""
    own = {
        _memory(one)
        for one in itertools.chain(
            torch.nn.Module.parameters(module), torch.nn.Module.buffers(module)
        )
    }
    return {name for name, one in state.items() if _memory(one) not in own}


def _memory(entry: object) -> object:
    """What views of a tensor have in common; an entry without plain memory is only itself."""
    plain = type(entry) in (torch.Tensor, torch.nn.Parameter)
    if plain and isinstance(entry, torch.Tensor) and entry.layout == torch.strided:
        return entry.device, entry.untyped_storage().data_ptr()
    return id(entry)
