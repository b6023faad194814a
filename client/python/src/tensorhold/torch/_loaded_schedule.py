"""The rates of a schedule whose state a restarted worker loads."""

from __future__ import annotations

import math
import sys
import weakref
from collections.abc import Sequence
from types import FrameType
from typing import Any

from torch.optim.lr_scheduler import LRScheduler, ReduceLROnPlateau

from tensorhold.torch._compiler import not_compiled
from tensorhold.torch.resuming import _restore_groups

Groups = Sequence[dict[str, Any]]

_DEPTH = 16
"""Frames between an optimizer and the outermost of some nested schedules."""


class LoadedSchedule:
    """Gives a new optimizer the rates in the state that its schedule has loaded.

    PyTorch leaves that to the optimizer's `load_state_dict`, which a worker with its state in the
    store does not call. A schedule tells its optimizer neither of itself nor of a load. So it is
    taken from the stack when it reads the groups, and each later read looks for a load.

    Args:
        watching: whether the optimizer goes on from earlier steps.
    """

    def __init__(self, watching: bool) -> None:
        self.watching = watching
        """False from the optimizer's first step or `load_state_dict` on."""
        self._schedule: weakref.ref[LRScheduler] | None = None
        self._seen: object = None
        """Its list of rates, which each step and each load replaces."""
        self._left: list[float] = []
        """The rates as it has left them: others are the program's, and stay."""

    @not_compiled
    def before_read(self, groups: Groups) -> None:
        self.watching = False  # the schedule reads them, too
        try:
            if self._schedule is not None and (known := self._schedule()) is not None:
                self._follow(known, groups)
            if (reading := _calling_schedule()) is not None:
                self._schedule, self._left = weakref.ref(reading), _rates(groups)
                self._seen = getattr(reading, "_last_lr", None)
        finally:
            self.watching = True

    def _follow(self, schedule: LRScheduler, groups: Groups) -> None:
        loaded = getattr(schedule, "_last_lr", None)
        is_new, self._seen = loaded is not self._seen, loaded
        if (
            is_new
            and isinstance(loaded, list)
            and len(loaded) == len(groups)
            and self._left == _rates(groups) != [*map(float, loaded)]
            and _began_alike(schedule, groups)
        ):
            _restore_groups(schedule, loaded)
            self._left = _rates(groups)


def _rates(groups: Groups) -> list[float]:
    return [float(group.get("lr", 0.0)) for group in groups]


def _began_alike(schedule: LRScheduler, groups: Groups) -> bool:
    """False if the program or `set_optimizer` has chosen other rates for this run."""
    if inner := getattr(schedule, "_schedulers", None):  # OneCycleLR replaces the others' base
        return any(_began_alike(one, groups) for one in inner)
    if isinstance(schedule, ReduceLROnPlateau):  # which notes no base rates
        each = zip(_rates(groups), schedule.get_last_lr(), schedule.min_lrs, strict=False)
        return all(
            rate == least or _is_reduced(first, float(rate), schedule.factor)
            for first, rate, least in each
        )
    pairs = zip(getattr(schedule, "base_lrs", ()), groups, strict=False)
    return all(math.isclose(base, group.get("initial_lr", base)) for base, group in pairs)


def _is_reduced(first: float, rate: float, factor: float) -> bool:
    """Whether a rate is another one times a power of a factor below 1."""
    if min(first, rate, factor) <= 0:
        return False
    times = max(0, round(math.log(rate / first, factor)))
    return math.isclose(first * factor**times, rate, rel_tol=1e-5)


def _calling_schedule() -> LRScheduler | None:
    """The outermost schedule that is being made or stepped in this thread."""
    found = None
    frame: FrameType | None = sys._getframe(1)
    for _ in range(_DEPTH):
        if frame is None:
            break
        if frame.f_code.co_name in ("__init__", "step"):
            caller = frame.f_locals.get("self")
            found = caller if isinstance(caller, LRScheduler) else found
        frame = frame.f_back
    return found
