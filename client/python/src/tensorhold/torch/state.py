"""State dicts: a module's tensors by name, to a model of the store and back.

Tensors on another device, or that are not contiguous, are copied to contiguous memory of the host
first; others are sent from and received into their own memory. Tied tensors are stored once, under
the first of their names; the others are its aliases, and a pull gives all of them one tensor.
"""

from __future__ import annotations

import contextlib
import itertools
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import numpy as np
import torch

from tensorhold._existing import warn_of_tensors
from tensorhold._model import TIED
from tensorhold._push_check import check_range
from tensorhold._rates import at_base_rate
from tensorhold._specs import parameter_specs, with_codecs
from tensorhold._trainers import before_push, before_saving
from tensorhold.client import Client
from tensorhold.errors import ExistsError, UnknownNameError, error
from tensorhold.model import Model, Optimizer, Tensor
from tensorhold.tables import TableSpec
from tensorhold.torch import _table_rows
from tensorhold.torch._conversion import (
    DTYPES,
    Array,
    check_assignment,
    require_values,
    tied_names,
    to_numpy,
    to_stored,
    torch_dtype,
)
from tensorhold.torch._creation import existing, optimizers, parameters_of, warn_of_former_groups
from tensorhold.torch._destination import Destination, compare_names
from tensorhold.torch._groups import layout, warn_of_layout
from tensorhold.torch._holders import (
    before_pull,
    tell_pulled,
    tell_pushed,
    under_own_names,
)
from tensorhold.torch._loading import (
    state_of,
    warn_of_renamed,
)
from tensorhold.torch._optimizer_state import create_states
from tensorhold.torch._progress import in_portions
from tensorhold.torch._sources import note_filled, remember
from tensorhold.versions import Version

__all__ = [
    "DTYPES", "TIED", "Array", "create_from_module", "flat_numpy", "pull_state_dict",
    "push_state_dict", "require_values", "tied_names", "to_numpy", "torch_dtype",
]  # fmt: skip


def _require_tensors(state: Mapping[str, Any]) -> None:
    """Raises InvalidError for other entries of a state dict, such as of `get_extra_state`."""
    for name, one in state.items():
        if not isinstance(one, torch.Tensor):
            raise error(
                "DTYPE_INVALID",
                f"{name} of the state dict: value={type(one).__name__} allowed=a tensor; "
                f"torch.distributed.checkpoint with a StoreWriter stores plain values, too",
            )


def _warn_of_no_match(model: Model, names: Iterable[str]) -> None:
    """Warns that a state dict, of which a model has no name, is not pushed or pulled at all."""
    if given := ", ".join(itertools.islice(names, 3)):
        warnings.warn(
            f'model "{model.name}" has no name of the state dict, so nothing is transferred: '
            f"value={given} allowed={', '.join(itertools.islice(model, 3))}, …; give the module "
            f"without wrappers such as torch.compile's",
            stacklevel=3,
        )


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
                if known:
                    warn_of_former_groups(model, module, own)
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
    for both in sorted(tables.keys() & state.keys()):
        warnings.warn(f"table {both} is left out, since a tensor has its name", stacklevel=3)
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
    try:
        return client.publish(model)
    finally:
        client.core._catalog.end_lease(model)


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
    if isinstance(state, torch.nn.Module) and not hasattr(state, "items"):
        raise error(
            "REQUEST_INVALID", f"state: value={type(state).__name__} allowed=its state_dict()"
        )
    if isinstance(model, str):
        try:
            model = client.model(model)
        except LookupError:
            if not create:
                raise
            state = dict(state.items())  # once: a mapping may load a tensor at each access
            _require_tensors(state)
            tied = tied_names(state)
            return _create(
                client, str(model), state, tied, codec, {}, {}, progress, lambda _: None,
                allow_nonfinite=allow_nonfinite,
            )  # fmt: skip
    if not strict:
        of_rows = {f"{name}.{part}" for name in model.tables for part in ("keys", "values")}
        common = {key: one for key, one in state.items() if key in model or key in of_rows}
        if not common:
            _warn_of_no_match(model, state)
        state = common
    _require_tensors(state)
    rows = _table_rows.rows_of(model, state)
    state = {key: one for key, one in state.items() if key not in rows}
    tied = tied_names(state)
    compare_names(model, set(state), strict, set(tied))
    names: dict[str, str] = {}  # by parameter, the first of its names in the state dict
    for key in filter(model.__contains__, state):
        first = names.setdefault(model[key].name, key)
        if tied.get(key, key) != tied.get(first, first) and not state[key].equal(state[first]):
            raise error(
                "ALIAS_INVALID",
                f'"{key}" is another name of "{first}" in model "{model.name}", and has '
                f"other values in the state dict",
            )
    arrays = {key: to_stored(model[key], state[key]) for key in names.values()}
    for key, values in arrays.items():
        check_range(model[key], values)
    client._loop.run(before_push(client.core.cluster, model, arrays))
    for place, some in enumerate(in_portions(arrays, f"to {model.name}", progress)):
        if place == 0:  # a push checks only its own portion
            for key in list(arrays)[len(some) :]:
                check_assignment(model[key], arrays[key])
        client._loop.run(client.core._assign(model, {key: arrays[key] for key in some}))
    tell_pushed(client.core.cluster, model, {name: state[key] for name, key in names.items()})
    _table_rows.push(client, model, rows)
    if rows:
        tell_pushed(client.core.cluster, model, rows)
    return model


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
    values = Destination(known, into, strict, dtype)
    if into is not None and not values.arrays and not rows and len(known):
        _warn_of_no_match(known, into if isinstance(into, Mapping) else state_of(into))
    own = under_own_names(client.core.cluster, present, values.named())
    if version is None and into is None:
        client._loop.run(before_saving(client.core.cluster, known.id))
    elif into is not None:
        before_pull(client, present, own, version=version is not None)
    for some in in_portions(values.arrays, f"from {known.name}", progress):
        client.pull(known, some, codec=codec, out=values.arrays, version=version)

    def tell(tensors: list[torch.Tensor]) -> None:
        if version is None:
            tell_pulled(client.core.cluster, known, tensors)

    def fill() -> None:
        values.fill(values.arrays)
        if isinstance(into, torch.nn.Module):
            note_filled(present, into, values.arrays)
        tell(own)

    try:
        fill()
    except (KeyboardInterrupt, SystemExit):  # a part of the values would count as an edit
        fill()
        raise
    tell(values.load())  # afterwards: what loading code changes is the program's edit
    return values.state_dict() | (_table_rows.pull(client, known, version) if rows else {})


def flat_numpy(tensor: torch.Tensor) -> Array:
    """A contiguous tensor of the host as a flat array of its own memory."""
    return np.asarray(tensor.detach().numpy()).reshape(-1)
