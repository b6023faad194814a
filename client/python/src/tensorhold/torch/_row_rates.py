"""Warnings of tables whose rate has no single group to come from."""

from __future__ import annotations

import math
import warnings
from collections import Counter
from collections.abc import Container, Mapping, Sequence

from tensorhold.model import Model
from tensorhold.torch._groups import TABLES, Rates, base_of_rows
from tensorhold.torch._identity import Group

_APART = 2
"""Rates that differ by more than this factor are not of one schedule."""
_RUNAWAY = 50
"""A rate of rows that is so many times their own and every group's is hardly meant."""
_OWN_GROUP = 'give them a group, {"params": embedding.parameters()}'


class RowRates:
    """Watches the steps of an optimizer, and tells of each table once."""

    def __init__(self) -> None:
        self._told: set[str] = set()
        self._grouped: set[str] = set()
        """Tables that have had one of its groups."""

    def check(
        self,
        model: Model,
        groups: Sequence[Group],
        first: Rates,
        schedule: float,
        step: Mapping[str, Mapping[str, float]],
        named: Container[str],
        as_stored: bool,
    ) -> None:
        """Looks at a step.

        Args:
            first: the base rates that the optimizer began with.
            schedule: factor of the rates of tables without a group.
            step: the result of `step_hyper`.
            named: tables that have a group, in any of the worker's optimizers.
            as_stored: whether the groups have the model's rates, and no scheduler.
        """
        for name, table in model.tables.items() if as_stored else ():
            rate = step.get(name, step[""]).get("lr")
            if name in named or rate is None or not table.optimizer:
                continue
            if not math.isclose(rate, stored := table.hyper.get("lr", rate)):
                why = "as the model was created during a schedule"
                self._tell(name, f"step at lr={rate:g}, not their {stored:g}, {why}: {_OWN_GROUP}")
        if not self._told:
            self._told.update(_warn_of_unscheduled(model, groups, first, step, named))
        uses = Counter(name for one in groups for name in set(one.get(TABLES, ())))
        self._grouped.update(uses)
        dense = [one for one in groups if one["params"] and "lr" in one]
        rates = [float(one["lr"]) for one in dense]
        begun = (first.get(one["params"][0]) for one in dense)
        factors = [now / then for now, then in zip(rates, begun, strict=True) if then]
        rates = rates or [float(one["lr"]) for one in groups if "lr" in one]
        apart = any(max(one, schedule) > _APART * abs(min(one, schedule)) for one in factors)
        for name, table in model.tables.items():
            if uses[name] > 1:
                self._tell(name, "are in several groups, and step with the options of the last")
            if name in named or not table.optimizer:
                continue
            if name in self._grouped:
                self._tell(name, "go on without their group: requires_grad_(False) freezes them")
            elif "lr" in table.hyper and rates:
                rate = step.get(name, step[""]).get("lr", table.hyper["lr"])
                own = base_of_rows(table)
                if (
                    rate
                    and own
                    and dense
                    and all(one.get("initial_lr") == one["lr"] == 0 for one in dense)
                ):
                    self._tell(name, f"can't follow a schedule of rates that are 0: {_OWN_GROUP}")
                elif apart and len(rates) > 1:
                    why = "as the groups' rates have changed by unlike factors"
                    self._tell(name, f"step at lr={rate:g}, a guess, {why}: {_OWN_GROUP}")
                elif rate > _APART * max(own, *rates):
                    self._tell(name, f"step at lr={rate:g}, above every group: {_OWN_GROUP}")

    def _tell(self, table: str, what: str) -> None:
        if table not in self._told:
            self._told.add(table)
            warnings.warn(f"rows of {table} {what}", stacklevel=1)


def _warn_of_unscheduled(
    model: Model,
    groups: Sequence[Group],
    first: Rates,
    step: Mapping[str, Mapping[str, float]],
    named: Container[str],
) -> list[str]:
    """Warns of tables that can't follow rates which began at or near 0, and returns their names.

    Args:
        step: the result of `step_hyper`.
        named: tables that have a group.
    """
    rates = [float(one.get("lr", 0)) for one in groups if one["params"]]
    lost = []
    for name, table in model.tables.items() if any(rates) else ():
        if name not in named and table.optimizer and "lr" in table.hyper:
            own = table.hyper["lr"]
            rate = step.get(name, step[""]).get("lr", own)
            stays = set(first.values()) == {0} and rate == own and rate not in rates
            if stays or rate > _RUNAWAY * max(own, *rates):
                lost.append(name)
    if lost:
        warnings.warn(
            f"rows of {', '.join(lost)} follow the groups' rates in proportion to the first ones, "
            f'which were at or near 0: give them a group, {{"params": embedding.parameters()}}, '
            f"and set its rate too",
            stacklevel=1,
        )
    return lost
