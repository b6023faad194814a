"""Whether a model that is there already is the one that a program was about to create."""

from __future__ import annotations

import warnings
from collections.abc import Iterable, Mapping
from typing import Any

from tensorhold._specs import admission_of, eviction_of
from tensorhold.codecs import Codec
from tensorhold.errors import error
from tensorhold.v1 import types_pb2


def _traits(spec: types_pb2.ModelSpec) -> dict[str, Any]:
    """What programs rely on, by the name that an error gives it."""
    traits: dict[str, Any] = {alias.name: tuple(alias.dims) for alias in spec.aliases}
    for one in spec.parameters:
        if one.HasField("table"):
            traits[one.name] = f"rows of {one.table.dim}"
        elif not one.attachment:
            traits[one.name] = f"{types_pb2.DType.Name(one.dtype).lower()}{list(one.dims)}"
    return traits | {
        "its consistency": types_pb2.Consistency.Name(spec.consistency or types_pb2.ASP).lower(),
        "its durability": types_pb2.Durability.Name(spec.durability or types_pb2.LOGGED).lower(),
        "its staleness": spec.staleness,
        **quorum_traits(spec.quorum),
        "its workers": spec.workers,
        "its optimizer": spec.optimizer.kind,
    }


def quorum_traits(quorum: types_pb2.QuorumSpec) -> dict[str, Any]:
    """The rules of rounds that programs rely on."""
    return {
        "its quorum": quorum.size,
        "its quorum's weighting": quorum.Weighting.Name(quorum.weighting).lower(),
        "its quorum's drop_late": quorum.drop_late,
        "its quorum's merge": quorum.Merge.Name(quorum.merge).lower(),
    }


def timing(quorum: types_pb2.QuorumSpec) -> dict[str, float]:
    """What only changes how long rounds wait, as `Quorum` names it."""
    return {"grace": quorum.grace_ms / 1000}


def _clipping(optimizer: types_pb2.OptimizerSpec) -> dict[str, float]:
    """The limits of gradients; 0: none."""
    return {"clip_norm": optimizer.clip_norm, "clip_value": optimizer.clip_value}


def require_traits(name: str, wanted: Mapping[str, Any], has: Mapping[str, Any]) -> None:
    """Raises MODEL_EXISTS, naming what differs."""
    differ = [
        f"{key}: value={wanted.get(key)} existing={has.get(key)}"
        for key in [*wanted, *(has.keys() - wanted.keys())]
        if wanted.get(key) != has.get(key)
    ]
    if differ:
        raise error(
            "MODEL_EXISTS",
            f'model "{name}" exists and is another one: {"; ".join(differ[:5])}; choose another '
            "name, or delete it first (tensorhold rm)",
        )


def warn_of_hyper(name: str, of: str, asked: Mapping[str, Any], has: Mapping[str, Any]) -> None:
    """Warns of hyper-parameters that stay as they are: they may have been changed on purpose.

    Args:
        of: the parameter; empty: the model's.
    """
    for option, value in asked.items():
        if has.get(option) != value:
            which = f"{option} of {of}" if of else option
            warnings.warn(
                f'model "{name}" exists with {which}={has.get(option)}, and keeps it: '
                f"value={value}",
                stacklevel=4,
            )


def _settings(table: types_pb2.ParameterSpec) -> dict[str, float]:
    """Admission, eviction, and the table's own hyper-parameters."""
    return admission_of(table) | eviction_of(table) | dict(table.optimizer.hyper)


def _acts(option: str, value: float) -> bool:
    """Whether a setting refuses or evicts rows: the servers fill in the others."""
    if option in ("admit_probability", "admit_count"):
        return value != 1
    return option in ("evict_after", "evict_below_norm", "max_rows")


def _kinds(table: types_pb2.ParameterSpec) -> dict[str, Any]:
    """Its optimizer, codec and initializer, as far as they are not left to defaults."""
    initializer = table.table.initializer
    named = {
        "optimizer": table.optimizer.kind,
        "codec": table.codec and Codec(table.codec).label,
        "clip_value": table.optimizer.clip_value,
        "seed": initializer.seed,
        "initializer": initializer.kind != "zeros" and initializer.kind,
    }
    return {key: one for key, one in named.items() if one} | dict(initializer.hyper)


def warn_of_tables(
    wanted: Iterable[types_pb2.ParameterSpec], existing: types_pb2.ModelSpec
) -> None:
    """Warns of settings that were given for tables, and that these have otherwise."""
    tables = {one.name: one for one in existing.parameters if one.HasField("table")}
    for one in wanted:
        if (table := tables.get(one.name)) is not None:
            has = {**existing.optimizer.hyper, **_settings(table)}
            warn_of_hyper(existing.name, one.name, _settings(one), has)
            for policy in admission_of, eviction_of:
                if not policy(one):
                    off = {key: 0 for key, value in policy(table).items() if _acts(key, value)}
                    warn_of_hyper(existing.name, one.name, off, has)
            defaults = {"optimizer": existing.optimizer.kind or "none", "initializer": "zeros"}
            warn_of_hyper(existing.name, one.name, _kinds(one), defaults | _kinds(table))


def warn_of_tensors(
    wanted: Iterable[types_pb2.ParameterSpec], existing: types_pb2.ModelSpec
) -> None:
    """Warns of the first tensor that is stored with another dtype, or codec if one was given."""

    def form(one: types_pb2.ParameterSpec) -> dict[str, str]:
        codec = {"codec": Codec(one.codec).label} if one.codec else {}
        return {"dtype": types_pb2.DType.Name(one.dtype).lower(), **codec}

    stored = {one.name: form(one) for one in existing.parameters if not one.HasField("table")}
    for one in wanted:
        if one.name in stored and not form(one).items() <= stored[one.name].items():
            warn_of_hyper(existing.name, one.name, form(one), stored[one.name])
            return


def warn_of_options(given: Mapping[str, Any], existing: types_pb2.ModelSpec) -> None:
    """Warns of arguments of `create_model` that the model has other values for."""
    has = {
        "durability": types_pb2.Durability.Name(existing.durability).lower(),
        "staleness": existing.staleness,
        "on_straggler": types_pb2.StragglerPolicy.Name(existing.on_straggler).lower(),
        "staleness_aware_rate": existing.staleness_aware_rate,
        "allow_nonfinite": existing.allow_nonfinite,
    }
    asked = {key: one for key, one in given.items() if key in has and one}
    asked |= {key: one.lower() for key, one in asked.items() if isinstance(one, str)}
    warn_of_hyper(existing.name, "", asked, has)


def warn_of_optimizer(wanted: types_pb2.OptimizerSpec, existing: types_pb2.ModelSpec) -> None:
    """Warns of other limits of gradients, and of another schedule than the one that was given."""
    name, has = existing.name, existing.optimizer
    warn_of_hyper(name, "", _clipping(wanted), _clipping(has))
    if kind := wanted.schedule.kind:
        warn_of_hyper(name, "", {"schedule": kind}, {"schedule": has.schedule.kind or "constant"})
        if kind == has.schedule.kind:
            warn_of_hyper(name, "its schedule", wanted.schedule.hyper, has.schedule.hyper)


def require_same(wanted: types_pb2.ModelSpec, existing: types_pb2.ModelSpec) -> None:
    """Compares parameters, and how the model is trained and kept.

    Raises:
        ExistsError: MODEL_EXISTS, it is another one.
    """
    require_traits(wanted.name, _traits(wanted), _traits(existing))
    warn_of_hyper(wanted.name, "", wanted.optimizer.hyper, existing.optimizer.hyper)
    warn_of_optimizer(wanted.optimizer, existing)
    warn_of_tensors(wanted.parameters, existing)
    warn_of_hyper(wanted.name, "", timing(wanted.quorum), timing(existing.quorum))
    warn_of_tables(wanted.parameters, existing)
