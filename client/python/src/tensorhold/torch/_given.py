"""What a RemoteOptimizer is made of, in whichever form the program gives it."""

from __future__ import annotations

import warnings
from collections.abc import Mapping
from typing import Any

import torch
from torch.nn import Module

from tensorhold.model import Model
from tensorhold.torch._groups import TABLES, laid_out, trained_of, with_tables
from tensorhold.torch._identity import (
    groups_of,
    module_around,
    module_of,
    names_given,
    tensors_of,
    whole_module,
)
from tensorhold.torch._parts import as_said, require_place, unwrapped


def _are_all_of(module: Module, tensors: list[torch.Tensor]) -> bool:
    """Whether they are its parameters, apart from frozen ones such as a teacher's."""
    own = set(Module.parameters(module))
    return own == {one for one in tensors if one in own or one.requires_grad}


class Given:
    """The arguments of a RemoteOptimizer as parameter groups, and the module of their tensors."""

    def __init__(
        self, parameters: Any, model: Model, module: Module | None, names: Mapping[str, str]
    ) -> None:
        self._model = model
        self.groups: list[dict[str, Any]] = []
        self.parts: list[Any] = []
        """What may be modules whose `parameters()` were given."""
        self.module = module
        """None if the tensors belong to none."""
        self.names = names
        """What a tensor of the module is called in the model, where that differs."""
        given = self._read_groups(parameters)
        members = [one for group in self.groups for one in group["params"]]
        tensors, rows = tensors_of(members), any(TABLES in one for one in self.groups)
        if not tensors and not rows and not isinstance(given, Module):
            self._warn_of_nothing()
        self._find_module(given, members, only_rows=rows and not tensors)
        if (
            isinstance(parameters, Module)
            and self.module is not None
            and not rows
            and _are_all_of(self.module, tensors)
        ):
            self.groups = laid_out(model, self.module, self.names) or self.groups
        self.param_names: Mapping[torch.Tensor, str] = names_given(parameters, given, members)
        """Empty unless the tensors came with names."""

    def _read_groups(self, parameters: Any) -> Any:
        """Returns the module whose parameters they are, or else them with no generator left."""
        given = module_of(parameters)
        if isinstance(given, Module):
            self.parts = [given]
            group = with_tables({"params": given}, self._model)
            whole = given is parameters  # else a generator, which is the base class's
            listed = trained_of(given, self._model) if whole else Module.parameters(given)
            self.groups = [group | {"params": list(listed)}]
            return given
        if not isinstance(given, (torch.Tensor, Mapping, set)):
            given = list(given)
            self.parts = [module_of(one.get("params")) for one in given if isinstance(one, dict)]
            given = [with_tables(one, self._model) for one in given]
        self.groups = groups_of(given)
        return given

    def _find_module(self, given: Any, members: list[Any], only_rows: bool) -> None:
        model = self._model
        if self.module is not None:
            self.module = unwrapped(self.module, model, self.names)
            self.names = as_said(members, self.module, model, self.names)
            require_place(self.module, model, self.names)
            return
        self.module, self.names = whole_module(given, members, model, self.names)
        if only_rows:
            self.module, self.names = module_around(self.parts, model, self.names)
        if self.module is None and isinstance(given, Module):
            self.module = given  # an error names what the model lacks

    def _warn_of_nothing(self) -> None:
        if any(one.optimizer for one in self._model.values()):
            warnings.warn(
                f'the optimizer was given no parameters, and trains none of "{self._model.name}": '
                f"a generator or filter() is empty after its first use; make a list of it",
                stacklevel=4,
            )
