"""Entries of a module's state dict that are copies, so that writing to them changes nothing.

`get_extra_state`, hooks of `state_dict` and the metrics of torchmetrics give such entries. Only the
module's `load_state_dict` knows where their values belong.
"""

from __future__ import annotations

import copy
import itertools
import warnings
from collections.abc import Container, Iterator

import torch
from torch.nn.modules.module import _IncompatibleKeys

from tensorhold.torch._creation import parameters_of


def state_of(module: torch.nn.Module) -> dict[str, torch.Tensor]:
    """A module's state dict, with the parameters themselves if its `state_dict` can give them."""
    try:
        return module.state_dict(keep_vars=True)
    except TypeError as failure:  # an override may take no arguments
        if "keep_vars" not in str(failure):
            raise
    return module.state_dict()


def warn_of_renamed(module: torch.nn.Module, state: dict[str, torch.Tensor]) -> None:
    """Warns of a parameter that requires gradients, and has none of its names in the state dict."""
    keys = {id(one): key for key, one in state.items()}
    kept = {id(one) for name, one in parameters_of(module, remove_duplicate=False) if name in state}
    for name, one in parameters_of(module):
        if one.requires_grad and id(one) in keys and id(one) not in kept:
            warnings.warn(
                f"the module's state_dict() has {name} as {keys[id(one)]}, so the store can't "
                f"train it: keep the names of named_parameters() there",
                stacklevel=3,
            )
            return


def observer_buffers(module: torch.nn.Module) -> Iterator[str]:
    """Names of the buffers of quantization, which get their shapes in a forward pass or a load."""
    for prefix, layer in module.named_modules(remove_duplicate=False):
        # By name, since these classes are moving from torch.ao to torchao.
        if any(one.__name__ in ("ObserverBase", "FakeQuantizeBase") for one in type(layer).__mro__):
            yield from (name for name, _ in layer.named_buffers(prefix, recurse=False))


def load_copies(
    module: torch.nn.Module, state: dict[str, torch.Tensor], filled: Container[str]
) -> list[torch.Tensor]:
    """Has a module load its state dict if an entry that has new values is a copy.

    Otherwise only the hooks are called that follow a load: they may derive other values.

    Args:
        state: its `state_of`.
        filled: names of the entries that have new values.

    Returns:
        The parameters that have got new values through their copies.
    """
    copies = copies_in(module, state)
    if not any(name in filled for name in copies):
        for layer in reversed(list(module.modules())):  # inner ones first, as a load does
            for hook in layer._load_state_dict_post_hooks.values():
                hook(layer, _IncompatibleKeys([], []))
        return []
    loaded = copy.copy(state)  # with its `_metadata`, the versions of the layers
    for name in copies:
        if name not in filled:  # it may have fewer digits than the module has
            del loaded[name]
    module.load_state_dict(loaded, strict=False)
    return [one for name, one in parameters_of(module) if name in copies and name in filled]


def copies_in(module: torch.nn.Module, state: dict[str, torch.Tensor]) -> set[str]:
    """Names of the entries of a module's state dict that are not in its parameters or buffers."""
    own = {_memory(one) for one in itertools.chain(module.parameters(), module.buffers())}
    return {name for name, one in state.items() if _memory(one) not in own}


def _memory(entry: object) -> object:
    """What views of a tensor have in common; an entry without plain memory is only itself."""
    plain = type(entry) in (torch.Tensor, torch.nn.Parameter)
    if plain and isinstance(entry, torch.Tensor) and entry.layout == torch.strided:
        return entry.device, entry.untyped_storage().data_ptr()
    return id(entry)
