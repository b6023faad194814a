"""State dicts: a module's tensors by name, to a model of the store and back.

Tensors on another device, or that are not contiguous, are copied to contiguous memory of the host
first; others are sent from and received into their own memory. Tied tensors are stored once, under
the first of their names; the others are its aliases, and a pull gives all of them one tensor.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from tensorhold._arrays import checked, push_parts
from tensorhold._existing import warn_of_tensors
from tensorhold._layout import whole
from tensorhold._model import TIED as TIED
from tensorhold._push_check import check_blocks, check_range
from tensorhold._rates import at_base_rate
from tensorhold._specs import parameter_specs, with_codecs
from tensorhold._trainers import before_push, before_saving
from tensorhold.client import Client
from tensorhold.errors import ExistsError, UnknownNameError, error
from tensorhold.model import Model, Optimizer, Parameter, Tensor
from tensorhold.tables import TableSpec
from tensorhold.torch import _table_rows
from tensorhold.torch._creation import existing, optimizers, parameters_of
from tensorhold.torch._holders import (
    before_pull,
    place_of,
    tell_pulled,
    tell_pushed,
    under_own_names,
)
from tensorhold.torch._loading import (
    load_copies,
    observer_buffers,
    state_of,
    warn_of_renamed,
    warn_of_views,
)
from tensorhold.torch._progress import in_portions
from tensorhold.torch._sources import note_filled, remember
from tensorhold.versions import Version

Array = NDArray[Any]
_LAZY = (torch.nn.UninitializedParameter, torch.nn.UninitializedBuffer)
"""Tensors of lazy layers, which have no shape until their first forward pass or load."""

DTYPES: dict[torch.dtype, str] = {
    torch.bool: "bool", torch.uint8: "u8", torch.int8: "i8", torch.int16: "i16",
    torch.float16: "f16", torch.bfloat16: "bf16", torch.int32: "i32", torch.float32: "f32",
    torch.complex64: "c64", torch.float64: "f64", torch.int64: "i64", torch.uint16: "u16",
    torch.uint32: "u32", torch.uint64: "u64", torch.float8_e4m3fn: "f8_e4m3",
    torch.float8_e5m2: "f8_e5m2", torch.float8_e4m3fnuz: "f8_e4m3fnuz",
    torch.float8_e5m2fnuz: "f8_e5m2fnuz", torch.complex128: "c128",
}  # fmt: skip
_TORCH = {label: dtype for dtype, label in DTYPES.items()}
_AS_BITS = {
    torch.bfloat16: torch.uint16,
    torch.float8_e4m3fn: torch.uint8,
    torch.float8_e5m2: torch.uint8,
    torch.float8_e4m3fnuz: torch.uint8,
    torch.float8_e5m2fnuz: torch.uint8,
}


def require_values(name: str, tensor: torch.Tensor) -> None:
    """Raises InvalidError for a tensor on the meta device, which copies would silently skip."""
    if tensor.is_meta:
        raise error(
            "DTYPE_INVALID",
            f"{name} is on the meta device and has no values: give its module memory first, with "
            f'to_empty(device="cpu")',
        )


def to_numpy(name: str, tensor: torch.Tensor) -> Array:
    """A tensor's elements: its own memory where it is contiguous and on the host, else a copy.

    bf16 comes as uint16, 8-bit floats as uint8: their bits.
    """
    if tensor.layout != torch.strided:
        raise error(
            "DTYPE_INVALID",
            f"{name} is sparse ({tensor.layout}): dense parameters take dense tensors; "
            f"use to_dense()",
        )
    if tensor.dtype not in DTYPES:
        allowed = ", ".join(str(known) for known in DTYPES)
        raise error("DTYPE_INVALID", f"{name}: value={tensor.dtype} allowed={allowed}")
    require_values(name, tensor)
    plain = tensor.detach().cpu().resolve_conj().resolve_neg().contiguous()
    bits = _AS_BITS.get(plain.dtype)
    return plain.view(bits).numpy() if bits is not None else plain.numpy()


def _is_float8(parameter: Parameter) -> bool:
    """Whether its arrays have the bits of 8-bit floats."""
    return parameter.dtype.startswith("F8_")


def _to_stored(parameter: Parameter, tensor: torch.Tensor) -> Array:
    """A tensor's elements as they can be pushed to a parameter, which may have another dtype.

    Floats are converted to other floats, and integers to other integers that can hold them.
    """
    if parameter.dtype == "F64" and not tensor.is_complex():
        tensor = tensor.detach().double()
    elif _is_float8(parameter) and tensor.is_floating_point():  # bytes don't tell their format
        tensor = tensor.detach().to(torch_dtype(parameter))
    elif parameter.computable and tensor.is_floating_point():
        if tensor.dtype not in (torch.float16, torch_dtype(parameter)):
            tensor = tensor.detach().float()
    elif parameter.computable and tensor.dtype == torch.bool:
        tensor = tensor.float()
    elif tensor.dtype == torch.bfloat16:  # whose bits would pass for integers
        tensor = tensor.detach().float()
    values = to_numpy(parameter.name, tensor)
    if _is_integer(tensor.dtype) and _is_integer(_TORCH.get(parameter.dtype.lower())):
        converted = values.astype(parameter.numpy_dtype, copy=False)
        if converted is not values and np.array_equal(converted, values):
            return converted
    return values


def _unconverted(parameter: Parameter, dtype: torch.dtype) -> torch.dtype:
    """A tensor's dtype if all its values can be pushed to a parameter; else the parameter's."""
    stored = _TORCH.get(parameter.dtype.lower(), dtype)
    floats = stored.is_floating_point and dtype.is_floating_point
    return dtype if floats or _AS_BITS.get(stored) == dtype else stored


def _is_integer(dtype: torch.dtype | None) -> bool:
    return dtype is not None and not dtype.is_floating_point and not dtype.is_complex


def _require_tensors(state: Mapping[str, Any]) -> None:
    """Raises InvalidError for other entries of a state dict, such as of `get_extra_state`."""
    for name, one in state.items():
        if not isinstance(one, torch.Tensor):
            raise error(
                "DTYPE_INVALID",
                f"{name} of the state dict: value={type(one).__name__} allowed=a tensor; "
                f"torch.distributed.checkpoint with a StoreWriter stores plain values, too",
            )


def torch_dtype(parameter: Parameter) -> torch.dtype:
    """The dtype of a parameter in PyTorch."""
    known = _TORCH.get(parameter.dtype.lower())
    if known is None:
        raise error("DTYPE_INVALID", f"{parameter.name}: PyTorch has nothing for {parameter.dtype}")
    return known


def tied_names(state: Mapping[str, torch.Tensor]) -> dict[str, str]:
    """For every tensor that is another one too, the first name of that one."""
    first: dict[tuple[Any, ...], str] = {}
    tied = {}
    for name, tensor in state.items():
        if isinstance(tensor, _LAZY):
            continue
        if tensor.layout != torch.strided or tensor.numel() == 0 or tensor.is_meta:
            continue
        # Subclasses that wrap other tensors, as quantized ones do, have no address.
        place = place_of(tensor) if tensor.data_ptr() else id(tensor)
        key = place, tensor.is_conj(), tensor.is_neg()
        if first.setdefault(key, name) != name:
            tied[name] = first[key]
    return tied


def _tied_parameters(module: torch.nn.Module) -> dict[str, str]:
    """The names of a module's parameters that have another one as well, with the first of them.

    Buffers are never tied: two that begin as one tensor may become different ones.

    Raises:
        InvalidError: ALIAS_INVALID, two parameters that are trained share memory. The steps of one
            would change the other.
    """
    parameters = dict(parameters_of(module, remove_duplicate=False))
    tied = tied_names(parameters)
    for name, first in tied.items():
        if parameters[name] is not parameters[first] and parameters[name].requires_grad:
            raise error(
                "ALIAS_INVALID",
                f"{first} and {name} are two parameters in the same memory: tie them, so that both "
                f"names have one parameter, or clone one",
            )
    return tied


def _tied_of(model: Model) -> dict[str, str]:
    # Before there were aliases, the other names stood in the metadata.
    return model.aliases | dict(json.loads(model.metadata.get(TIED, "{}")))


def create_from_module(
    client: Client,
    name: str,
    module: torch.nn.Module,
    *,
    codec: str | Sequence[str] = "",
    optimizer: Optimizer | str | torch.optim.Optimizer | None = None,
    tables: Mapping[str, TableSpec] | None = None,
    groups: Iterable[Mapping[str, Any]] = (),
    exist_ok: bool = False,
    progress: bool | None = None,
    **options: Any,
) -> Model:
    """Creates a model of a module's state dict, with its values; nobody sees it before.

    Args:
        codec: stored form of the floating-point tensors; empty: their own dtype's. Vectors, such as
            biases and norms, stay exact under codecs whose elements share a scale. Patterns of
            names have codecs of their own: `("q4_0", "*.embed_tokens.*=q8_0")`; the first that
            matches counts.
        optimizer: steps the parameters that require gradients; buffers and the others take none.
            One of torch.optim gives its kind, its parameter groups and, if it has made steps, its
            state.
        tables: that the model has besides, for a RemoteEmbedding.
        groups: as of torch.optim: `{"params": tensors or names, "weight_decay": 0}` has other
            options than `optimizer` for some parameters. Their order is not stored.
        exist_ok: return the model of that name if there is one, with the values that it has. Any
            number of processes may create it at once then.
        progress: show a bar; None: of long transfers, in a terminal or notebook with tqdm.
        options: as `Client.create_model` takes them: consistency, workers, …

    Raises:
        ExistsError: MODEL_EXISTS; with `exist_ok`, it has other parameters, workers, consistency
            or kind of optimizer. Another dtype, codec, durability or schedule is warned of.
    """
    from tensorhold.torch._groups import layout, warn_of_layout  # these import this module
    from tensorhold.torch._optimizer_state import create_states

    known, own = optimizers(module, optimizer, groups)
    state = state_of(module)
    _require_tensors(state)
    tied = {key: first for key, first in _tied_parameters(module).items() if first in state}
    trained = {key for key, one in parameters_of(module, remove_duplicate=False)
               if one.requires_grad}  # fmt: skip
    if known is not None:
        warn_of_renamed(module, state)
        own |= {key: Optimizer("none") for key in state if key not in trained}
    made: Mapping[Any, Any] = {}
    if isinstance(optimizer, torch.optim.Optimizer):
        made = optimizer.state
        options["metadata"] = layout(optimizer, module, tables or {}) | dict(
            options.get("metadata") or {}
        )
        if tables and known and (rate := optimizer.param_groups[0].get("initial_lr")) is not None:
            tables = {
                key: at_base_rate(one, known.kind, float(rate)) for key, one in tables.items()
            }
    steps = {key: made[one] for key, one in parameters_of(module) if made.get(one)}

    def add_state(model: Model) -> None:
        if steps:
            create_states(client, model, steps)

    model: Model | None = None
    while model is None:
        try:
            model = _create(
                client, name, state, tied, codec, own, tables or {}, progress, add_state,
                optimizer=known, **options,
            )  # fmt: skip
        except ExistsError as exists:
            if exists.reason != "MODEL_EXISTS" or not exist_ok:
                raise
            with contextlib.suppress(UnknownNameError):  # who was storing it has died: take over
                model = existing(
                    client, name, state, tables or {}, known, own if known else {}, options
                )
                warn_of_tensors(parameter_specs(_tensors(state, tied, codec, {})), model.spec)
                if isinstance(optimizer, torch.optim.Optimizer):
                    warn_of_layout(model, options["metadata"])
    remember(model, module)
    return model


def _tensors(
    state: Mapping[str, torch.Tensor],
    tied: Mapping[str, str],
    codec: str | Sequence[str],
    own: Mapping[str, Optimizer],
) -> dict[str, Tensor]:
    tensors: dict[str, Tensor] = {}
    for key, one in state.items():
        if key not in tied:
            dtype = DTYPES[one.dtype]
            optimizer = own.get(key) if dtype in ("f32", "f16", "bf16") else None
            tensors[key] = Tensor(tuple(one.shape), dtype, optimizer=optimizer)
    return with_codecs(codec, tensors)


def _create(
    client: Client,
    name: str,
    state: Mapping[str, torch.Tensor],
    tied: Mapping[str, str],
    codec: str | Sequence[str],
    own: Mapping[str, Optimizer],
    tables: Mapping[str, TableSpec],
    progress: bool | None,
    add_state: Callable[[Model], None],
    **options: Any,
) -> Model:
    arrays = {key: to_numpy(key, one) for key, one in state.items() if key not in tied}
    stored: dict[str, Tensor | TableSpec] = {**tables, **_tensors(state, tied, codec, own)}
    model = client.create_model(name, stored, aliases=tied, loading=True, **options)
    try:
        for key, values in arrays.items():
            check_range(model[key], values)
        for some in in_portions(arrays, f"to {name}", progress):
            client.push(model, {key: arrays[key] for key in some})
        add_state(model)
    except BaseException as failure:
        client._loop.run(client.core._catalog.abandon(model, failure))
        raise
    return client.publish(model)


def push_state_dict(
    client: Client,
    model: Model | str,
    state: Mapping[str, torch.Tensor],
    *,
    strict: bool = True,
    codec: str | Sequence[str] = "",
    create: bool = True,
    progress: bool | None = None,
    allow_nonfinite: bool = False,
) -> Model:
    """Stores a state dict; a model of that name that is not there is created.

    Tensors NAME.keys and NAME.values are assigned to the rows of a table NAME of the model. Its
    other rows stay as they are.

    Args:
        strict: the model's names and the state dict's must be the same; otherwise those that both
            have are pushed.
        codec: of a model that is created, as for `create_from_module`.
        progress: show a bar; None: of long transfers, in a terminal or notebook with tqdm.
        allow_nonfinite: a model that is created takes NaN and infinities, such as those of masks.

    Raises:
        UnknownError: PARAMETER_UNKNOWN, listing what is missing and what is too much.
        InvalidError: DTYPE_INVALID, SHAPE_INVALID, NONFINITE; nothing was pushed.
    """
    if isinstance(model, str):
        try:
            model = client.model(model)
        except LookupError:
            if not create:
                raise
            _require_tensors(state)
            tied = tied_names(state)
            return _create(
                client, str(model), state, tied, codec, {}, {}, progress, lambda _: None,
                allow_nonfinite=allow_nonfinite,
            )  # fmt: skip
    if not strict:
        of_rows = {f"{name}.{part}" for name in model.tables for part in ("keys", "values")}
        state = {key: one for key, one in state.items() if key in model or key in of_rows}
    _require_tensors(state)
    rows = _table_rows.rows_of(model, state)
    state = {key: one for key, one in state.items() if key not in rows}
    tied = tied_names(state)
    _compare(model, set(state), strict, set(tied))
    names: dict[str, str] = {}  # by parameter, the first of its names in the state dict
    for key in filter(model.__contains__, state):
        first = names.setdefault(model[key].name, key)
        if tied.get(key, key) != tied.get(first, first) and not state[key].equal(state[first]):
            raise error(
                "ALIAS_INVALID",
                f'"{key}" is another name of "{first}" in model "{model.name}", and has '
                f"other values in the state dict",
            )
    arrays = {key: _to_stored(model[key], state[key]) for key in names.values()}
    for key, values in arrays.items():
        check_range(model[key], values)
    client._loop.run(before_push(client.core.cluster, model, arrays))
    for place, some in enumerate(in_portions(arrays, f"to {model.name}", progress)):
        if place == 0:  # a push checks only its own portion
            for key in list(arrays)[len(some) :]:
                _check_assignment(model[key], arrays[key])
        client._loop.run(client.core._assign(model, {key: arrays[key] for key in some}))
    tell_pushed(client.core.cluster, model, {name: state[key] for name, key in names.items()})
    _table_rows.push(client, model, rows)
    if rows:
        tell_pushed(client.core.cluster, model, rows)
    return model


def _check_assignment(parameter: Parameter, values: Array) -> None:
    """Raises InvalidError for values that a push would refuse."""
    array, source = checked(parameter, values, parameter.shape)
    check_blocks("assign", push_parts(parameter, whole(parameter.shape), array, source))


def pull_state_dict(
    client: Client,
    model: Model | str,
    into: torch.nn.Module | Mapping[str, torch.Tensor] | None = None,
    *,
    strict: bool = True,
    dtype: torch.dtype | None = None,
    codec: str | None = None,
    version: Version | str | None = None,
    progress: bool | None = None,
    rows: bool | None = None,
) -> dict[str, torch.Tensor]:
    """Gives a model as a state dict.

    Args:
        into: a module or a state dict whose tensors take the values, in place and whatever their
            device and dtype; a tied one takes those of its last name. None: new tensors.
        strict: with `into`, its names and the model's must be the same.
        dtype: of new floating-point tensors; None: the model's own.
        codec: what travels; None: the stored form.
        version: as it was in this one; None: as it is now, with the latest buffers of a module that
            this process trains.
        progress: show a bar; None: of long transfers, in a terminal or notebook with tqdm.
        rows: add the written rows of each table as NAME.keys and NAME.values, which
            `push_state_dict` takes back; None: leave them out, with a warning if the model, or a
            RemoteEmbedding in `into`, has some. Embeddings look up a version's rows after `pin`.

    Raises:
        UnknownError: PARAMETER_UNKNOWN, listing what is missing and what is too much.
        InvalidError: SHAPE_INVALID, DTYPE_INVALID; no tensor of `into` was changed.
    """
    known = present = client.model(model) if isinstance(model, str) else model
    if version is not None:  # once: a tag may be moved between two portions
        versions = client.versions(known)
        sealed = versions.get(version)
        known, version = versions.model_of(sealed), sealed.name
        if rows:
            _table_rows.warn_of_unpinned(known, into, sealed)
    if rows is None:
        _table_rows.warn_left_out(known, into)
    _table_rows.warn_of_related(known, into)
    values = _Destination(known, into, strict, dtype)
    own = under_own_names(client.core.cluster, present, values.named())
    if version is None and into is None:
        client._loop.run(before_saving(client.core.cluster, known.id))
    elif into is not None:
        before_pull(client, present, own, version=version is not None)
    for some in in_portions(values.arrays, f"from {known.name}", progress):
        client.pull(known, some, codec=codec, out=values.arrays, version=version)
    values.fill(values.arrays)
    if isinstance(into, torch.nn.Module):
        note_filled(present, into, values.arrays)
    for filled in own.copy, values.load:  # what loading code changes is the program's edit
        tensors = filled()
        if version is None:
            tell_pulled(client.core.cluster, known, tensors)
    return values.state_dict() | (_table_rows.pull(client, known, version) if rows else {})


class _Destination:
    """Tensors that take a model's values: of each parameter one for every name that it has.

    A tensor with several names takes the values of the last, as in `load_state_dict`.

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
            _compare(model, set(self._given), strict, set(tied))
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
                if not isinstance(one, _LAZY) and tuple(one.shape) != model[key].shape:
                    raise error(
                        "SHAPE_INVALID",
                        f"{key}: value={list(one.shape)} of the target, "
                        f"{list(model[key].shape)} of the model",
                    )
        for key in model:
            targets = self._targets(key)
            for one in targets:
                if isinstance(one, _LAZY):
                    one.materialize(model[key].shape)
            if targets or self._given is None:
                first_of = next(iter(self._written(key)), None)
                if apart and first_of is not None:
                    first_of = torch.empty_like(first_of, device="cpu")
                self._made[key], self.arrays[key] = _place(model[key], first_of, dtype)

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
    parameter: Parameter, target: torch.Tensor | None, dtype: torch.dtype | None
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
        return target, to_numpy(parameter.name, target)
    wanted = torch_dtype(parameter)
    if dtype in allowed:
        wanted = dtype
    elif dtype is not None or (target is not None and target.dtype != wanted):
        # The codec may have more digits.
        wanted = torch.float32
    made = wanted if parameter.computable else allowed[0]
    fresh = torch.empty(parameter.shape, dtype=made, device="cpu")  # whatever the default device
    return fresh, to_numpy(parameter.name, fresh)


def _compare(model: Model, names: set[str], strict: bool, tied: set[str]) -> None:
    there = set(model) | tied | (names & set(model.aliases))
    lacking, extra = sorted(there - names), sorted(names - there)
    if strict and (lacking or extra):
        text = [f'the state dict and model "{model.name}" differ']
        if lacking:
            text.append(f"not in the state dict: {', '.join(lacking[:8])} ({len(lacking)} in all)")
        if extra:
            text.append(f"not in the model: {', '.join(extra[:8])} ({len(extra)} in all)")
        raise error("PARAMETER_UNKNOWN", "; ".join(text) + "; strict=False takes what both have")


def flat_numpy(tensor: torch.Tensor) -> Array:
    """A contiguous tensor of the host as a flat array of its own memory."""
    return np.asarray(tensor.detach().numpy()).reshape(-1)
