"""The tensors of a module or a state dict that a pull fills."""

from __future__ import annotations

import json
from collections.abc import Callable, Container, Iterable, Mapping
from functools import partial

import torch

from tensorhold._model import TIED
from tensorhold.errors import error
from tensorhold.model import Model, Parameter
from tensorhold.torch._bulk import are_writes_watched, same
from tensorhold.torch._conversion import (
    LAZY,
    Array,
    require_values,
    tied_names,
    to_numpy,
    torch_dtype,
)
from tensorhold.torch._holders import holders_of_process
from tensorhold.torch._loading import (
    load_copies,
    observer_buffers,
    state_of,
    warn_of_views,
)


class Destination:
    """Tensors that take a model's values: of each parameter one for every name that it has.

    A tensor with several names takes the values of the last, as in `load_state_dict`.

    In a process that trains, no tensor is pulled into: after a failure it would have a part of the
    values, which a worker would send as the program's edit.

    Args:
        into: a module or state dict; None: new tensors.
        dtype: of new floating-point tensors.
        apart: whether `arrays` never share memory with the tensors.
    """

    def __init__(
        self,
        model: Model,
        into: torch.nn.Module | Mapping[str, torch.Tensor] | None,
        strict: bool,
        dtype: torch.dtype | None,
        apart: bool = False,
    ) -> None:
        self._names = {key: [key] for key in model}
        tied = _tied_of(model)
        for alias, first in tied.items():
            self._names[first].append(alias)
        self._load: Callable[[Container[str]], list[torch.Tensor]] | None = None
        if isinstance(into, torch.nn.Module):
            module, into = into, state_of(into)
            for key in observer_buffers(module):  # a copy is loaded, which resizes the buffer
                if key in into and key in model and into[key].shape != model[key].shape:
                    into[key] = into[key].new_empty(model[key].shape)
            self._load = partial(load_copies, module, into)
        self._given = into
        self._dtype = dtype
        warn_of_views(model, into)
        if self._given is not None:
            compare_names(model, set(self._given), strict, set(tied))
        backwards = reversed(list((self._given or {}).items()))
        known = {name: one for name, one in backwards if name in self._names or name in tied}
        self._overridden = set(tied_names(known))
        """Names whose tensor has a later one."""
        self.arrays: dict[str, Array] = {}
        """Memory to pull into, by parameter."""
        self._made: dict[str, torch.Tensor] = {}
        for key in model:
            for one in self._targets(key):
                require_values(key, one)
                if not isinstance(one, LAZY) and tuple(one.shape) != model[key].shape:
                    raise error(
                        "SHAPE_INVALID",
                        f"{key}: value={list(one.shape)} of the target, "
                        f"{list(model[key].shape)} of the model",
                    )
        apart = apart or are_writes_watched()
        trains = bool(holders_of_process())
        for key in model:
            targets = self._targets(key)
            for one in targets:
                if isinstance(one, LAZY):
                    one.materialize(model[key].shape)
            if targets or self._given is None:
                first_of = next(iter(self._written(key)), None)
                staged = apart or (trains and first_of is not None and not first_of.is_inference())
                self._made[key], self.arrays[key] = _place(model[key], first_of, dtype, staged)

    def _targets(self, key: str) -> list[torch.Tensor]:
        given = self._given or {}
        return [given[name] for name in self._names[key] if name in given]

    def _written(self, key: str) -> list[torch.Tensor]:
        """The targets that keep a parameter's values."""
        given = self._given or {}
        names = (name for name in self._names[key] if name not in self._overridden)
        return [given[name] for name in names if name in given]

    def read(self) -> None:
        """Copies the present values to memory that is not the tensors' own."""
        for key, made in self._made.items():
            for target in self._targets(key)[:1]:
                if target.data_ptr() != made.data_ptr():
                    made.copy_(target.detach())

    def lacks(self, key: str) -> bool:
        """Whether a parameter's tensors differ from what was pulled."""
        return not all(same(one.detach(), self._made[key].to(one)) for one in self._written(key))

    @torch.no_grad()
    def fill(self, keys: Iterable[str]) -> None:
        """Copies what was pulled to the tensors that it could not be pulled into."""
        for key in keys:
            for target in self._written(key):
                if target.data_ptr() != self._made[key].data_ptr():
                    target.copy_(self._made[key])
                elif not target.is_inference():  # or backward would use it for an earlier forward
                    torch.autograd.graph.increment_version(target)

    @torch.no_grad()
    def load(self) -> list[torch.Tensor]:
        """Ends the load of a module; returns the entries that were filled through copies."""
        filled = {name for key in self._made for name in self._names[key]}
        return [] if self._load is None else self._load(filled)

    def tensors(self) -> list[torch.Tensor]:
        """Those that take the values, of a module or state dict that was given."""
        return [one for _, one in self.named()]

    def named(self) -> list[tuple[str, torch.Tensor]]:
        """The same with the names of their parameters."""
        return [(key, one) for key in self._made for one in self._targets(key)]

    def state_dict(self) -> dict[str, torch.Tensor]:
        """The tensors by all their names."""
        state: dict[str, torch.Tensor] = {}
        for key, made in self._made.items():
            if self._given is not None:
                given = self._given
                state |= {name: given[name].detach() for name in self._names[key] if name in given}
                continue
            if self._dtype is not None and made.is_floating_point():
                made = made.to(self._dtype)
            state |= dict.fromkeys(self._names[key], made)
        return state


def _place(
    parameter: Parameter, target: torch.Tensor | None, dtype: torch.dtype | None, apart: bool
) -> tuple[torch.Tensor, Array]:
    """A tensor that can be pulled into, the target itself if it can, and its memory."""
    allowed = [torch.float32, torch.float16, torch.bfloat16]
    dtype = dtype if target is None else None
    if not parameter.computable:
        allowed = [torch_dtype(parameter)]
    direct = (
        target is not None
        and target.device.type == "cpu"
        and target.layout == torch.strided
        and target.data_ptr() != 0
        and target.is_contiguous()
        and not (target.is_conj() or target.is_neg())
        and target.dtype in allowed
    )
    if direct:
        assert target is not None
        own = torch.empty(target.shape, dtype=target.dtype, device="cpu") if apart else target
        return own, to_numpy(parameter.name, own)
    wanted = torch_dtype(parameter)
    if dtype in allowed:
        wanted = dtype
    elif dtype is not None or (target is not None and target.dtype != wanted):
        # The codec may have more digits.
        wanted = torch.float32
    made = wanted if parameter.computable else allowed[0]
    fresh = torch.empty(parameter.shape, dtype=made, device="cpu")  # whatever the default device
    return fresh, to_numpy(parameter.name, fresh)


def compare_names(model: Model, names: set[str], strict: bool, tied: set[str]) -> None:
    there = set(model) | tied | (names & set(model.aliases))
    lacking, extra = sorted(there - names), sorted(names - there)
    if strict and (lacking or extra):
        text = [f'the state dict and model "{model.name}" differ']
        if lacking:
            text.append(f"not in the state dict: {', '.join(lacking[:8])} ({len(lacking)} in all)")
        if extra:
            text.append(f"not in the model: {', '.join(extra[:8])} ({len(extra)} in all)")
        raise error("PARAMETER_UNKNOWN", "; ".join(text) + "; strict=False takes what both have")


def _tied_of(model: Model) -> dict[str, str]:
    # Before there were aliases, the other names stood in the metadata.
    return model.aliases | dict(json.loads(model.metadata.get(TIED, "{}")))
