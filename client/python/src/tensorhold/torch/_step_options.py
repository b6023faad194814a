"""The hyper-parameters of a step, from the parameter groups of its optimizer."""

from __future__ import annotations

import warnings
from collections.abc import Mapping

import torch

from tensorhold._rates import RATES, base_rate
from tensorhold.torch._group_origins import GroupOrigins
from tensorhold.torch._groups import (
    TABLES,
    changed,
    note_shared,
    schedule_of,
    step_hyper,
    unused_options,
    warn_of_new_schedule,
)
from tensorhold.torch._identity import Group
from tensorhold.torch._row_rates import RowRates
from tensorhold.worker import Worker

Options = dict[str, dict[str, float]]
"""By tensor or table, as far as they differ from the model's; "" stands for all others."""


class StepOptions:
    """Gives tensors the options of their groups, and tables those of the group that they follow.

    Args:
        stored: names in the model of the tensors that the optimizer trains, also later.
    """

    def __init__(self, worker: Worker, stored: Mapping[torch.Tensor, str]) -> None:
        self._worker, self._stored = worker, stored
        self.origins = GroupOrigins()
        self._told_empty: set[int] = set()
        """Places of the empty groups that the program was warned of."""
        self._given_rates: set[int] = set()
        """Places of the groups that came with a rate."""
        self._row_rates = RowRates()

    def begin(self, groups: list[Group]) -> None:
        """Notes the groups that the optimizer is made with, in one pass."""
        self.origins.follow(groups)
        self.origins.complete = True
        places = [place for place, one in enumerate(groups) if self._is_as_model(one)]
        if places:
            filled = (place for place in places if groups[place]["params"])
            self.origins.make_common(groups, next(filled, places[-1]))

    def add_last(self, groups: list[Group], with_rate: bool) -> None:
        """Notes a new group. Tables follow it if it is the first with the model's own options."""
        if with_rate:
            self._given_rates.add(len(groups) - 1)
        if not self.origins.complete:
            return  # left to `begin`
        common = self.origins.common(groups)
        if (common is None or not groups[common]["params"]) and self._is_as_model(groups[-1]):
            if self._stored:
                warn_of_new_schedule(self._worker.model, groups, common, self.origins.rates(groups))
            self.origins.make_common(groups, -1)

    def _is_as_model(self, group: Group) -> bool:
        """Whether a group names no tables, and has the model's own options."""
        model = self._worker.model
        if TABLES in group or changed(group, model.hyper):
            return False
        # At the start of a warm-up all rates are 0, so the base rates tell groups apart.
        return group.get("initial_lr") in (None, base_rate(model))

    def of(self, groups: list[Group], beside: list[Group], scheduled: bool) -> Options:
        """What the next step is made with.

        Args:
            beside: groups of the worker's other optimizers, whose rows the step takes along.
            scheduled: whether the optimizer has a schedule of PyTorch.
        """
        model = self._worker.model
        of_rows = {name: group for group in [*beside, *groups] for name in group.get(TABLES, ())}
        for group in of_rows.values():
            note_shared(group)
        common, first = self.origins.common(groups), self.origins.rates(groups)
        hyper = step_hyper(model, groups, self._stored, common, first, of_rows)
        if model.tables:
            schedule = schedule_of(model, groups, common, first)
            as_stored = not scheduled and self._has_stored_rates(hyper)
            self._row_rates.check(model, groups, first, schedule, hyper, of_rows, as_stored)
        self._warn_of_empty(groups, hyper, of_rows)
        return hyper

    def _has_stored_rates(self, step: Options) -> bool:
        """Whether its tensors stay at the rates of a model that was created during a schedule."""
        if RATES not in self._worker.model.metadata or not self._stored:
            return False
        return all("lr" not in step.get(name, step[""]) for name in self._stored.values())

    def _warn_of_empty(
        self, groups: list[Group], hyper: Options, of_rows: Mapping[str, Group]
    ) -> None:
        model = self._worker.model
        for place, group in enumerate(groups):
            unused = unused_options(model, group, hyper, of_rows, place in self._given_rates)
            if unused and place not in self._told_empty:
                self._told_empty.add(place)
                warnings.warn(
                    f'parameter group {place} is empty, and rows of "{model.name}" step without '
                    f"its {', '.join(unused)}: if it is an embedding's, give the RemoteOptimizer "
                    f'{{"params": embedding.parameters(), …}}, not a list or filter of them',
                    stacklevel=1,
                )
