"""Hyper-parameters of a step, in groups of equal values."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from tensorhold._model import Model
from tensorhold.errors import error
from tensorhold.v1 import types_pb2

Hyper = Mapping[str, Mapping[str, float]]
"""By the name of a tensor or table its hyper-parameters; "": of all that are not named."""

Values = tuple[tuple[str, float], ...]


def hyper_groups(model: Model, hyper: Hyper | None) -> list[types_pb2.HyperGroup]:
    """The groups of a message; the servers check names and ranges of the hyper-parameters.

    Raises:
        UnknownError: PARAMETER_UNKNOWN.
        InvalidError: OPTIMIZER_INVALID, two names of one tensor have different values.
    """
    by_id: dict[int, Values] = {}
    rest: Values = ()
    for name, given in (hyper or {}).items():
        if not hasattr(given, "items"):
            raise error(
                "OPTIMIZER_INVALID",
                f"hyper-parameters of {name!r}: value={given!r} allowed=a dict; those of all "
                f"tensors are given as {{'': {{{name!r}: {given!r}}}}}",
            )
        values = tuple(sorted((key, float(value)) for key, value in given.items()))
        if not name:
            rest = values
            continue
        number = (model.tables.get(name) or model[name]).id
        if by_id.setdefault(number, values) != values:
            raise error(
                "OPTIMIZER_INVALID",
                f"two names of one tensor have different hyper-parameters: {name} "
                f"value={dict(given)}, and {dict(by_id[number])}",
            )
    groups: dict[Values, list[int]] = {}
    for number, values in by_id.items():
        groups.setdefault(values, []).append(number)
    first = model.spec.parameters[0].id if by_id else 0
    made = [
        types_pb2.HyperGroup(parameters=_runs(first, numbers), hyper=dict(values))
        for values, numbers in groups.items()
    ]
    return [*made, types_pb2.HyperGroup(hyper=dict(rest))] if rest else made


def _runs(first: int, numbers: Iterable[int]) -> list[int]:
    """Ids as alternating gaps and lengths, from the first one on."""
    runs: list[int] = []
    end = first
    for number in sorted(numbers):
        if runs and number == end:
            runs[-1] += 1
        else:
            runs += [number - end, 1]
        end = number + 1
    return runs
