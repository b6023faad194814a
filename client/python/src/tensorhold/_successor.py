"""A fork of a version takes the place of its model: to go back, or to have other parameters.

The fork is made whole under a name of its own first, so whoever opens the name gets the one model
or the other. That name begins with the former model's new one, so that the same grant covers it.
"""

from __future__ import annotations

import contextlib
import json
import logging
import secrets
import warnings
from collections.abc import Iterable, Mapping, MutableMapping
from contextlib import aclosing
from typing import Any

import numpy as np

from tensorhold._catalog import Catalog
from tensorhold._checkpoint import checkpoint
from tensorhold._loop import uninterrupted
from tensorhold._model import TIED, Model, Parameter, Table
from tensorhold._rates import LAYOUT, at_base_rate, base_rate, note_inherited, stored_layout
from tensorhold._rows import Keys, RowPush, Values, pull_rows, row_messages
from tensorhold._scan import RowScan
from tensorhold._session import SessionCore, nonce
from tensorhold._specs import COMPUTABLE, TableSpec, Tensor, parameter_specs
from tensorhold.codecs import Codec
from tensorhold.errors import TensorholdError, error
from tensorhold.v1 import catalog_pb2, types_pb2
from tensorhold.versions import AsyncVersions, Version

logger = logging.getLogger("tensorhold")

ADDED = "tensorhold.added"
"""Metadata: the names of tensors that a model got after it was created, as JSON."""

_UNFINISHED_LOAD = "unfinished-load"
"""A tag that is about the present state of a model, not about its version."""

_F16_OVERFLOW = 65520
"""Smaller magnitudes are rounded to a finite f16."""

_DEFAULT_ROW = 64
"""The `row` that a model with adagrad_row shows if it was created without one."""


class Successor:
    """The model that is to take the place of another.

    Args:
        session: for its values and rows.
        aside: the name that the other one gets.
    """

    def __init__(self, versions: AsyncVersions, session: SessionCore, aside: str) -> None:
        if aside in ("", versions.model.name):
            raise error(
                "NAME_INVALID",
                f'aside: value="{aside}" allowed=another name, under which the model and its '
                f"versions stay",
            )
        self._versions, self._session, self._aside = versions, session, aside
        self._cluster = versions._cluster
        self._unseen: list[Model] = []
        """Forks under names of their own, which are deleted in the end."""

    async def take_over(self, version: Version | str, parameters: Mapping[str, Any]) -> Model:
        """Makes it of a version, with other parameters too, and gives it the name."""
        base, catalog = await self._versions.get(version), Catalog(self._cluster)
        if any(one.name == self._aside for one in await catalog.list_models(self._aside, False)):
            raise error(  # before rows are copied, which can take hours
                "MODEL_EXISTS", f'aside: a model named "{self._aside}" exists: choose another name'
            )
        name = self._versions.model.name
        before = await catalog.model(name, False)
        try:
            fork = await self._forked(base, parameters)
            own = AsyncVersions(self._cluster, fork)
            await own.seal(base.name)
            tagged = await self._versions.tags()
            named = sorted(tagged.keys() - {_UNFINISHED_LOAD})
            tags = [tag for tag in named if tagged[tag].id >= base.id]
            if earlier := [tag for tag in named if tag not in tags]:
                logger.warning(
                    'the tags %s of earlier versions stay with "%s": tag a version of "%s" anew',
                    ", ".join(earlier), self._aside, name,
                )  # fmt: skip
            for tag in tags:
                await own.tag(base.name, tag)
            present = await catalog.model(name, False)
            _warn_of_new_options(before, present)
            for table in parameters.keys() & present.tables.keys() & fork.tables.keys():
                _log_replaced(present.table(table), fork.table(table), tags)
            _log_served(present, fork, parameters, tags)
            if not present.eviction_paused:
                await self._pause_eviction(fork, False)
            return await catalog.rename_model(fork.id, name, self._aside, before.id)
        finally:
            await uninterrupted(self._delete_unseen())

    async def _forked(self, base: Version, parameters: Mapping[str, Any]) -> Model:
        request = await self._versions._fork_request(base)
        before = await self._versions.model_of(base)
        leaving = _leaving(before, parameters)
        parameters = {name: one for name, one in parameters.items() if one is not None}
        resized = [before.tables[name] for name in parameters if name in before.tables]
        new = [name for name in parameters if name not in before]  # all but reshaped tensors
        present = await Catalog(self._cluster).edition(self._versions.model.name, before.id)
        _warn_of_inherited(present, parameter_specs({name: parameters[name] for name in new}))
        if (rate := base_rate(present)) != present.hyper.get("lr", 0.0):
            kind = present.spec.optimizer.kind
            parameters = {
                name: at_base_rate(one, kind, rate) if isinstance(one, Tensor | TableSpec) else one
                for name, one in parameters.items()
            }
        kept = [one for one in request.spec.parameters if one.name not in leaving]
        names = {one.name for one in kept}  # among them the texts of a table's keys
        specs = [one for one in parameter_specs(parameters) if one.name not in names]
        _default_accumulators(present, specs)
        _keep_options(request.spec, specs)
        # A fork shares all of its base that it has the names of, and needs something of it.
        if leaving & parameters.keys() or (leaving and not kept):
            request = await self._without(request, kept)
        # Programs take tables in their order, so one that is replaced keeps its place.
        places = {one.name: place for place, one in enumerate(before.spec.parameters)}
        ordered = sorted([*kept, *specs], key=lambda one: places.get(one.name, len(places)))
        _set_parameters(request, ordered)
        note_inherited(request.spec.metadata, {name: parameters[name] for name in new})
        added = [one.name for one in specs if not one.HasField("table") and one.name in new]
        _note_tensors(request.spec.metadata, added, leaving - parameters.keys())
        fork = await self._create(request)
        values = {name: one for name, one in parameters.items() if isinstance(one, np.ndarray)}
        for name, one in values.items():
            if fork[name].optimizer == "ftrl" and one.any():
                warnings.warn(
                    f"ftrl computes {name} from its state, which begins anew, so its next gradient "
                    f"undoes the given values: keep the tensor, and add another beside it",
                    stacklevel=1,
                )
            if fork[name].computable and one.dtype == np.float64:  # a reshaped one
                values[name] = one.astype(np.float32)
        if values:
            await self._session.push(fork, "assign", self._session.parts(fork, values, {}, None))
        for table in resized:
            await self._copy_rows(table, base, fork.table(table.name))
        if fork.checkpointed and (values or resized):
            # Unlike a seal, it fails if any were lost.
            await checkpoint(self._cluster, fork.id, fork.catalog_index)
        return fork

    async def _without(
        self, request: catalog_pb2.CreateModelRequest, kept: list[types_pb2.ParameterSpec]
    ) -> catalog_pb2.CreateModelRequest:
        """The request with a base that has no more than some parameters."""
        if not kept:
            request.ClearField("base")
            return request
        _set_parameters(request, kept)
        between = await self._create(request)
        sealed = await AsyncVersions(self._cluster, between).seal("base")
        request.base.model_id, request.base.version = between.id, sealed.id
        return request

    async def _create(self, request: catalog_pb2.CreateModelRequest) -> Model:
        request.spec.name, request.nonce = f"{self._aside}-next-{secrets.token_hex(8)}", nonce()
        made = await self._cluster.catalog("Catalog/CreateModel", request, types_pb2.Model)
        self._unseen.append(Model(made, self._cluster.map.shard_count))
        await self._pause_eviction(self._unseen[-1], True)  # its version is to have all rows
        return self._unseen[-1]

    async def _pause_eviction(self, model: Model, paused: bool) -> None:
        await Catalog(self._cluster).pause_eviction(model.name, paused)

    async def _copy_rows(self, old: Table, version: Version, new: Table) -> None:
        """Rows are cut, or filled with the rest of the initial values that they have there."""
        streams: dict[tuple[str, bool], Any] = {}
        try:
            async with aclosing(RowScan(self._cluster, old, version.id).values()) as scan:
                async for keys, values in scan:
                    rows = values[:, : new.dim]
                    _require_storable(new, keys, rows)
                    if new.dim > old.dim:
                        rows, _ = await pull_rows(self._cluster, streams, new, keys, False)
                        rows[:, : old.dim] = values
                    if new.optimizer == "ftrl":
                        await self._session.send(new.model, _ftrl_states(new, keys, rows))
                    await self._session.push_rows(new, keys, rows, "assign")
        finally:
            for stream in streams.values():
                stream.close()

    async def _delete_unseen(self) -> None:
        """The one that has taken over has another name now, and keeps what it read in others."""
        for model in reversed(self._unseen):
            with contextlib.suppress(TensorholdError):
                await Catalog(self._cluster).delete_model(model.name, False, flatten=True)


def _leaving(model: Model, parameters: Mapping[str, Any]) -> set[str]:
    """The names of a model's parameters that are removed or replaced."""
    ties = [*model.aliases.items(), *json.loads(model.metadata.get(TIED, "{}")).items()]
    leaving = set()
    for name, given in parameters.items():
        if name in model.tables:
            allowed = given is None or isinstance(given, TableSpec)
            if given is None and (texts := model.tables[name].texts) is not None:
                leaving.add(texts.name)
        elif name in model or given is None:
            shape = model[name].shape  # raises for an unknown one
            reshaped = isinstance(given, np.ndarray) and given.shape != shape
            allowed = (given is None or reshaped) and not any(name in pair for pair in ties)
        else:
            continue
        if not allowed:
            raise error(
                "REQUEST_INVALID",
                f'{name} is a parameter of "{model.name}" already: allowed=new names, a TableSpec '
                f"or None for a table, an array of another shape or None for an untied tensor",
            )
        leaving.add(name)
    return leaving


def _keep_options(former: types_pb2.ModelSpec, specs: list[types_pb2.ParameterSpec]) -> None:
    """Gives reshaped tensors the dtypes, codecs and optimizers that they had."""
    tensors = {one.name: one for one in former.parameters if not one.HasField("table")}
    for one in specs:
        if (had := tensors.get(one.name)) is not None:
            one.dtype, one.codec = had.dtype, had.codec
            if had.HasField("optimizer"):
                one.optimizer.CopyFrom(had.optimizer)


def _log_served(before: Model, after: Model, parameters: Iterable[str], tags: list[str]) -> None:
    """Tells of parameters that those who follow a tag lose, or get untrained."""
    lost = [one for one in parameters if one in before or one in {*before.tables} - {*after.tables}]
    if tags and lost:
        logger.warning(
            "copies that serve %s@%s get the model with %s removed or replaced",
            before.name, ", @".join(tags), ", ".join(lost),
        )  # fmt: skip


def _note_tensors(metadata: MutableMapping[str, str], added: list[str], removed: set[str]) -> None:
    """Updates the lists of tensors that an optimizer of PyTorch makes its groups of."""

    def staying(names: list[str]) -> list[str]:
        return [name for name in names if name not in removed]

    if added or ADDED in metadata:
        metadata[ADDED] = json.dumps(staying(json.loads(metadata.get(ADDED, "[]"))) + added)
    if LAYOUT in metadata:
        groups = json.loads(metadata[LAYOUT])
        metadata[LAYOUT] = json.dumps([one | {"params": staying(one["params"])} for one in groups])


def _require_storable(table: Table, keys: Keys, rows: Values) -> None:
    """Refuses values that f16 would store as infinite."""
    if table.codec is Codec.F16 and not table.model.spec.allow_nonfinite:
        for row, element in np.argwhere(abs(rows) >= _F16_OVERFLOW)[:1]:
            raise error(
                "NONFINITE",
                f"key {keys[row]} of {table.name}: value={rows[row, element]:g} allowed=up to "
                f"65504 in f16; take bf16 or f32",
            )


def _log_replaced(old: Table, new: Table, tags: list[str]) -> None:
    """Tells what the replacement of a table means for those that serve it, and for its rows."""
    if tags and old.dim != new.dim:
        logger.warning(
            "copies that serve %s@%s get rows of %s with %d values instead of %d",
            old.model.name, ", @".join(tags), old.name, new.dim, old.dim,
        )  # fmt: skip
    if new.eviction.get("max_rows") and not old.model.eviction_paused:
        logger.warning(
            "copied rows of %s count as untrained, and are the first to be evicted for max_rows: "
            "call pause_eviction until they have made steps",
            old.name,
        )


def _warn_of_new_options(before: Model, present: Model) -> None:
    """Warns of a `set_optimizer` while the next model was made, which can take hours."""
    then, now = (
        [one.spec.optimizer, *(each.optimizer for each in one.spec.parameters)]
        for one in (before, present)
    )
    if before.id == present.id and then != now:
        warnings.warn(
            f'hyper-parameters of "{before.name}" were changed meanwhile, and the model that takes '
            f"its place may have the former ones: call set_optimizer again",
            stacklevel=1,
        )


def _ftrl_states(table: Table, keys: Keys, rows: Values) -> list[RowPush]:
    """Restores of the state from which ftrl computes these weights.

    With a state of zeros, the next gradient would pull them to zero. The weights themselves are
    left to an assignment, which the servers encode. docs/formats.md has the layout.
    """
    hyper = table.hyper
    # A weight is z beyond l1, over a divisor that grows with n. That stays 0 unless the divisor
    # would be too small for z to hold the weight's digits.
    first = hyper["beta"] / hyper["alpha"] + hyper["l2"]
    divisor = max(first, 1e-3, hyper["l1"] / 10)
    n = (hyper["alpha"] * (divisor - first)) ** 2
    z = -divisor * rows - hyper["l1"] * np.sign(rows)
    slot, pushes = ("<f4", (table.dim,)), []
    weights = ("u1", (table.codec.bytes(table.dim),))
    layout = np.dtype([("steps", "<u4"), ("weights", *weights), ("z", *slot), ("n", *slot)])
    for header, some in row_messages(table, keys, z, types_pb2.RESTORE, table.model.shard_count):
        whole: Any = np.zeros(len(some), layout)
        whole["z"], whole["n"] = some, n
        header.codec = table.codec  # type: ignore[assignment]
        pushes.append(RowPush(header, whole))
    return pushes


def _inherits(model: Model, spec: types_pb2.ParameterSpec, option: str) -> bool:
    """Whether a new parameter gets an option of the model's optimizer."""
    return (
        types_pb2.DType.Name(spec.dtype) in COMPUTABLE
        and spec.optimizer.kind in ("", model.spec.optimizer.kind)
        and option not in spec.optimizer.hyper
    )


def _default_accumulators(model: Model, specs: list[types_pb2.ParameterSpec]) -> None:
    """Gives new tables one accumulator of adagrad_row for each row, as a new model's have.

    A fork repeats the model's optimizer with its defaults, which the servers take for choices.
    """
    for one in specs:
        inherits = one.HasField("table") and _inherits(model, one, "row")
        if inherits and model.hyper.get("row") == _DEFAULT_ROW:
            one.optimizer.hyper["row"] = one.table.dim


def _warn_of_inherited(model: Model, specs: list[types_pb2.ParameterSpec]) -> None:
    """Warns if new parameters get an option of the model that is not that of most others.

    After `set_optimizer`, a model shows the options of its first parameter that was created without
    any of its own. If there is none, it still shows those that it was created with.
    """
    # Later groups of an optimizer of PyTorch differ from the model on purpose.
    apart = {name for group in (stored_layout(model) or [])[1:] for name in group["params"]}
    tensors = (one for one in model.values() if one.computable and one.name not in apart)
    known: list[Parameter | Table] = [*tensors, *model.tables.values()]
    alike = [one for one in known if one.optimizer == model.spec.optimizer.kind]
    # An option that is off may have no entry, and `row` follows each table's dim.
    for option in sorted(set(model.hyper).union(*(one.hyper for one in alike)) - {"row"}):
        value = model.hyper.get(option, 0.0)
        names = [one.name for one in specs if _inherits(model, one, option)]
        used, what = (base_rate(model), "rate") if option == "lr" else (value, "value")
        others = [one for one in alike if one.hyper.get(option, 0.0) not in (value, used)]
        if names and others and 2 * len(others) >= len(alike):
            warnings.warn(
                f"{', '.join(names)} will step with {option}={used:g}, and {len(others)} of "
                f'{len(alike)} parameters of "{model.name}" have another {what}, such as '
                f"{others[0].name} with {others[0].hyper.get(option, 0.0):g}: name the {what} in "
                f"the optimizer of a TableSpec or Tensor, or call set_optimizer afterwards",
                stacklevel=1,
            )


def _set_parameters(
    request: catalog_pb2.CreateModelRequest, specs: list[types_pb2.ParameterSpec]
) -> None:
    whole = types_pb2.ModelSpec(parameters=specs)  # a copy: they may be the request's own
    request.spec.ClearField("parameters")
    request.spec.MergeFrom(whole)
