"""Base rates of a model that was created of an optimizer of PyTorch with a schedule.

Such a model has the rates that the schedule had come to, which in a warm-up may be 0. Its metadata
have those that the schedule began with. They count until the model is given other rates.
"""

from __future__ import annotations

import functools
import json
import warnings
from collections.abc import Mapping, MutableMapping
from dataclasses import replace
from typing import Any, TypeVar

from tensorhold._model import Model, Parameter, Table
from tensorhold._specs import TableSpec, Tensor

LAYOUT = "tensorhold.param_groups"
"""Metadata of a model that was created with an optimizer of torch.optim: its groups, as JSON."""
RATES = "tensorhold.rates"
"""Beside it, if there was a schedule: the rates of these "groups" then, and the "tables" that
shared the first one's, with the tables and tensors that have inherited it since."""

Spec = TypeVar("Spec", bound=Tensor | TableSpec)


def stored_layout(model: Model) -> list[dict[str, Any]] | None:
    """The groups that the model was created with, with names of parameters; None: in any."""
    groups: list[dict[str, Any]] | None = parsed(model.metadata.get(LAYOUT, "null"))
    return groups


@functools.lru_cache(maxsize=16)
def parsed(text: str) -> Any:
    """What JSON stands for. It is shared, and must not be changed."""
    return json.loads(text)


def base_rate(model: Model, of: Parameter | None = None, place: int = 0) -> float:
    """The rate that a schedule begins with.

    Args:
        of: a tensor; None: the model.
        place: of the group that it was created in.
    """
    return _base(model, (model if of is None else of).hyper.get("lr", 0.0), place)


def base_rate_of_rows(table: Table) -> float:
    """That of a table whose options are not the model's, maybe only since `set_optimizer`."""
    model, rate = table.model, table.hyper["lr"]
    return _base(model, rate, 0) if has_inherited(model, table.name) else rate


def has_inherited(model: Model, name: str) -> bool:
    """Whether a parameter of no stored group was created with the rate of the first one."""
    return name in parsed(model.metadata.get(RATES, "{}")).get("tables", ())


def note_inherited(metadata: MutableMapping[str, str], parameters: Mapping[str, Any]) -> None:
    """Notes which of a model's new or replaced parameters have no optimizer of their own."""
    if RATES in metadata:
        rates = json.loads(metadata[RATES])
        kept = [name for name in rates["tables"] if name not in parameters]
        new = [name for name, one in parameters.items() if getattr(one, "optimizer", None) is None]
        metadata[RATES] = json.dumps(rates | {"tables": kept + new})


def _base(model: Model, rate: float, place: int) -> float:
    created = parsed(model.metadata.get(RATES, "{}")).get("groups")
    if created and rate != created[place]:
        return rate
    return float((stored_layout(model) or [{}])[place].get("initial_lr", rate))


def warn_of_unchanged(model: Model, hyper: Mapping[str, Mapping[str, float]]) -> None:
    """Warns if `set_optimizer` gives a rate that can't be told from the one of the creation."""
    given = {options.get("lr") for options in hyper.values()}
    for place, rate in enumerate(parsed(model.metadata.get(RATES, "{}")).get("groups", ())):
        if rate in given and (base := _base(model, rate, place)) != rate:
            warnings.warn(
                f'"{model.name}" was created at lr={rate:g} during a schedule, so new schedules '
                f"may still begin with {base:g}: set a slightly different rate",
                stacklevel=1,
            )


def at_base_rate(spec: Spec, kind: str, rate: float) -> Spec:
    """A tensor or table that inherits a base rate, not what a schedule has made of it.

    Args:
        kind: of the model's optimizer, from which only those of the same kind inherit.
    """
    own = spec.optimizer
    if own is None or own.kind not in ("", kind):
        return spec
    return replace(spec, optimizer=replace(own, hyper={"lr": rate, **own.hyper}))
