"""Schedules of PyTorch that go on where a former process was."""

from __future__ import annotations

import warnings
from collections.abc import Mapping, Sequence
from typing import Any

from torch.optim import lr_scheduler

from tensorhold.errors import error


def resume_schedule(schedule: lr_scheduler.LRScheduler, at: Mapping[str, Any] | int) -> None:
    """Takes a new schedule, and the rates and momenta of its optimizer, to where another one was.

    `schedule.load_state_dict` sets those only before the first step of a restarted worker.

    Args:
        schedule: made as the former one was, and not stepped yet.
        at: the former one's `state_dict()`, or how often it was stepped: `worker.last_step` if that
            was once for each step. ReduceLROnPlateau needs its state. Steps are repeated from the
            optimizer's present rates: give the state if a schedule has changed these already, as
            in a model that was created of an optimizer in the middle of its schedule.

    Example:
        optimizer = RemoteOptimizer(net, worker)
        schedule = OneCycleLR(optimizer, 0.1, total_steps=steps)
        resume_schedule(schedule, worker.last_step)
    """
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Detected call of `lr_scheduler.step|To get the last")
        warnings.filterwarnings("ignore", "loaded schedules have different")
        if isinstance(at, Mapping):
            _load(_unwrapped(schedule), at)
        else:
            _repeat(schedule, at)


def _unwrapped(schedule: Any) -> Any:
    """The schedule inside the wrapper that Accelerate's `prepare` returns; others as they are."""
    return schedule if hasattr(schedule, "optimizer") else schedule.scheduler


def _repeat(schedule: lr_scheduler.LRScheduler, steps: int) -> None:
    if steps < 0:
        raise error("REQUEST_INVALID", f"steps of a schedule: value={steps} allowed=from 0")
    if isinstance(schedule, lr_scheduler.ReduceLROnPlateau):
        raise error(
            "REQUEST_INVALID",
            "ReduceLROnPlateau follows losses, not a number of steps: give its state_dict()",
        )
    for _ in range(steps):
        schedule.step()


def _load(schedule: lr_scheduler.LRScheduler, state: Mapping[str, Any]) -> None:
    groups, rates = schedule.optimizer.param_groups, state.get("_last_lr", ())
    if len(rates) != len(groups):
        raise error(
            "REQUEST_INVALID",
            f"rates in the schedule's state: value={len(rates)} allowed={len(groups)}, one for "
            f"each group of its optimizer: give what the former schedule's state_dict() returned",
        )
    _warn_of_other_bases(schedule, state)
    idle = state.get("last_epoch") == 0 and rates == getattr(schedule, "_last_lr", None)
    schedule.load_state_dict(dict(state))
    if not idle:  # else the rates may be those of another schedule
        _restore_groups(schedule, rates)


def _restore_groups(schedule: lr_scheduler.LRScheduler, rates: Sequence[Any]) -> None:
    """Sets the rates of a loaded schedule, and the momenta that go with them."""
    _cycle_momenta(schedule)
    for group, rate in zip(schedule.optimizer.param_groups, rates, strict=True):
        # A rate that is a tensor is changed in place by later steps.
        group["lr"] = rate.clone() if hasattr(rate, "clone") else rate


def _warn_of_other_bases(schedule: lr_scheduler.LRScheduler, state: Mapping[str, Any]) -> None:
    """Rates of rows are relative to those that the optimizer began with; a state's are not."""

    def bases(of: Mapping[str, Any]) -> list[float]:
        inner = of.get("_schedulers")
        return bases(inner[0]) if inner else [*map(float, of.get("base_lrs", ()))]

    worker = getattr(schedule.optimizer, "worker", None)
    if worker is not None and any(one.optimizer for one in worker.model.tables.values()):
        then, now = bases(state), bases(schedule.state_dict())
        if then != now:
            warnings.warn(
                f"the state is of a schedule that began at the rates {then}, and this one at "
                f"{now}, so rows of tables may step at rates that they never had: after "
                f"change_model or set_optimizer, give the number of steps",
                stacklevel=4,
            )


def _cycle_momenta(schedule: lr_scheduler.LRScheduler) -> None:
    """Schedules that cycle the momentum keep none in their state: `get_lr` sets it."""
    cycles = isinstance(schedule, (lr_scheduler.OneCycleLR, lr_scheduler.CyclicLR))
    if cycles and schedule.last_epoch >= 0:  # else its turn in a sequence is still to come
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "To get the last")
            schedule.get_lr()
    for inner in getattr(schedule, "_schedulers", ()):
        _cycle_momenta(inner)
