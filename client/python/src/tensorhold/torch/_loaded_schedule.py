"""The rates of a schedule whose state a restarted worker loads."""

from __future__ import annotations

import math
import sys
import warnings
import weakref
from collections.abc import Hashable, Sequence
from types import FrameType
from typing import Any

from torch.optim.lr_scheduler import ConstantLR, LinearLR, LRScheduler, ReduceLROnPlateau

from tensorhold._compiler import not_compiled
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
        self._seen: weakref.WeakKeyDictionary[LRScheduler, object] = weakref.WeakKeyDictionary()
        """Each schedule's list of rates, which each step and each load replaces."""
        self._left: list[float] = []
        """The rates as they have left them: others are the program's, and stay."""

    @not_compiled
    def before_read(self, groups: Groups) -> None:
        self.watching = False  # the schedule reads them, too
        try:
            self._follow(groups)
            if isinstance(reading := _calling_schedule(), Hashable) and reading is not None:
                self._seen[reading] = getattr(reading, "_last_lr", None)
                self._left = _rates(groups)
        finally:
            self.watching = True

    def _follow(self, groups: Groups) -> None:
        inner = {id(one) for outer in self._seen for one in getattr(outer, "_schedulers", ())}
        rates, loaded = {}, False
        for one, seen in list(self._seen.items()):
            last = self._seen[one] = getattr(one, "_last_lr", None)
            if id(one) not in inner and isinstance(last, list) and len(last) == len(groups):
                rates[one] = [*map(float, last)]
                loaded |= last is not seen and rates[one] != self._left
        if not loaded or self._left != _rates(groups):
            return
        most = max(map(_activity, rates))
        *others, latest = (one for one in rates if _activity(one) == most)
        if _began_alike(latest, groups):
            _restore_groups(latest, latest._last_lr)
            self._left = _rates(groups)
        if any(rates[one] != rates[latest] for one in others):
            warnings.warn(
                f"loaded schedules have different rates, and the optimizer goes on with "
                f"{self._left}: give the one that was stepped last to resume_schedule, last",
                stacklevel=1,
            )


def _activity(schedule: LRScheduler) -> int:
    """0 before its first step, 1 for a warm-up that is over, else 2."""
    chained = getattr(schedule, "_schedulers", ())
    steps = getattr(schedule, "last_epoch", max(map(_activity, chained), default=1))
    rises = isinstance(schedule, ConstantLR) or (
        isinstance(schedule, LinearLR) and schedule.start_factor < schedule.end_factor
    )
    return 0 if steps <= 0 else 1 if rises and steps >= vars(schedule)["total_iters"] else 2


def _rates(groups: Groups) -> list[float]:
    return [float(group.get("lr", 0.0)) for group in groups]


def _began_alike(schedule: LRScheduler, groups: Groups) -> bool:
    """False if the program or `set_optimizer` has chosen other rates for this run."""
    if inner := getattr(schedule, "_schedulers", None):  # OneCycleLR replaces the others' base
        return any(_began_alike(one, groups) for one in inner)
    if isinstance(schedule, ReduceLROnPlateau):  # which notes no base rates
        each = zip(groups, schedule.get_last_lr(), schedule.min_lrs, strict=False)
        return all(
            rate == least
            or any(
                _is_reduced(float(group.get(key, 0)), float(rate), schedule.factor)
                for key in ("lr", "initial_lr")
            )
            for group, rate, least in each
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
