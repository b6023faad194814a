"""Entries of a module's state dict that are copies, so that writing to them changes nothing.

`get_extra_state`, hooks of `state_dict` and the metrics of torchmetrics give such entries. Only the
module's `load_state_dict` knows where their values belong.
"""

from __future__ import annotations

import copy
import itertools
from collections.abc import Container

import torch


def load_copies(
    module: torch.nn.Module, state: dict[str, torch.Tensor], filled: Container[str]
) -> None:
    """Has a module load its state dict if an entry that has new values is a copy.

    Args:
        state: its `state_dict(keep_vars=True)`.
        filled: names of the entries that have new values.
    """
    copies = copies_in(module, state)
    if not any(name in filled for name in copies):
        return
    loaded = copy.copy(state)  # with its `_metadata`, the versions of the layers
    for name in copies:
        if name not in filled:  # it may have fewer digits than the module has
            del loaded[name]
    module.load_state_dict(loaded, strict=False)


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
