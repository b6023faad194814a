"""Gradients of rows under a GradScaler, which sees only those in an optimizer's groups.

Backward can't tell a scaled loss from another one, nor whether its step will be left out. Both show
when a scaler steps an optimizer of the same model, which it asks for `_step_supports_amp_scaling`
first.
"""

from __future__ import annotations

import contextlib
import functools
import sys
import traceback
import warnings
import weakref
from collections.abc import Iterable
from typing import Any

import torch
from torch.amp.grad_scaler import OptState

from tensorhold.client import Client
from tensorhold.tables import Table
from tensorhold.torch._holders import writes
from tensorhold.worker import Worker

Divisors = dict[tuple[str, torch.amp.GradScaler | None], float]
"""What gradients of rows were divided by, by their table and the scaler of their embedding."""

_DIVISORS: dict[tuple[str, int], Divisors] = {}
"""By cluster and model: those since the last step."""
_OVERFLOWS = "tensorhold_overflows"
"""Key in a scaler's state of an optimizer of rows: worker's id and table of each overflow.

They map to the worker's last step then. None stands for rows that are pushed without a worker."""
_OVERFLOWED: weakref.WeakSet[torch.amp.GradScaler] = weakref.WeakSet()
"""Scalers that were ever told of such an overflow."""
_FORWARDING = ("__getattr__", "__getattribute__", "_step_supports_amp_scaling")
"""Methods by which a wrapper of an optimizer passes on a scaler's question."""


def note_divisor(client: Client, table: Table, scaler: torch.amp.GradScaler | None) -> float:
    """Notes and returns what gradients of a table's rows are divided by before they leave."""
    scale = 1.0 if scaler is None else scaler.get_scale()
    if scaler is not None and scaler._scale is None:
        warnings.warn(
            f"gradients of rows of {table.name} are divided by {scale:g}, the scale of a "
            f"GradScaler that has scaled no loss, such as a pickled copy: set the embedding's "
            f"scaler to the one in use, or to None",
            stacklevel=1,
        )
    key = client.core.cluster.map.latest.cluster_id, table.model.id
    _DIVISORS.setdefault(key, {})[table.name, scaler] = scale
    return scale


def without_step(scaler: torch.amp.GradScaler) -> torch.amp.GradScaler:
    """A copy that knows nothing of the step under way."""
    idle = object.__new__(type(scaler))
    vars(idle).update(vars(scaler), _per_optimizer_states=scaler._per_optimizer_states.copy())
    idle._per_optimizer_states.clear()
    return idle


def take_tables(worker: Worker) -> Divisors:
    """Removes and returns the noted tables of a worker's model; every step does so."""
    return _DIVISORS.pop((worker.core.cluster.map.latest.cluster_id, worker.model.id), {})


class ScaledStep:
    """A call of a GradScaler's `step`.

    Args:
        optimizer: what it steps, which may be a wrapper of the one that it asks.
    """

    def __init__(self, scaler: torch.amp.GradScaler, optimizer: Any) -> None:
        self._scaler, self._key = scaler, id(optimizer)
        self._states = scaler._per_optimizer_states
        """The scaler replaces these at its next update."""
        self._unscaled: list[tuple[torch.Tensor, weakref.ref[torch.Tensor], int]] = []
        """Of a step that failed: tensors, with their gradients and the writes to these."""

    def _state(self) -> dict[str, Any]:
        current = self._scaler._per_optimizer_states is self._states
        return self._states.get(self._key, {}) if current else {}

    def failed(self, tensors: Iterable[torch.Tensor]) -> None:
        self._unscaled = [
            (one, weakref.ref(one.grad), writes(one.grad))
            for one in tensors
            if one.grad is not None
        ]

    def end_if_left(self) -> None:
        """Has the scaler unscale again, if the program has gone on to other gradients.

        A step of torch.optim doesn't fail, so the scaler takes them for unscaled until its update.
        """
        if self.is_under_way() and any(
            one.grad is None or one.grad is not had() or writes(one.grad) != before
            for one, had, before in self._unscaled
        ):
            self._state().update(stage=OptState.READY, found_inf_per_device={})

    def is_under_way(self) -> bool:
        """Whether the gradients are unscaled, and no step has ended since."""
        return self._state().get("stage") is OptState.UNSCALED

    def has_overflow(self) -> bool:
        return any(self._state().get("found_inf_per_device", {}).values())

    def report_overflow(self) -> None:
        """Has the scaler, which has checked the gradients, count them as an overflow."""
        found = torch.ones((), dtype=torch.float32, device="cpu")
        self._state()["found_inf_per_device"][found.device] = found


def stepping_scaler(worker: Worker) -> tuple[torch.amp.GradScaler, Any] | None:
    """The GradScaler that reads the calling property, if one does, and what it is to step.

    A scaler passes itself to no supported hook, so it is taken from the stack. Warns of rows that
    it missed.
    """
    frame = sys._getframe(2)
    while frame.f_code.co_name in _FORWARDING and frame.f_back is not None:
        frame = frame.f_back
    scaler, given = frame.f_locals.get("self"), frame.f_locals.get("optimizer")
    if not isinstance(scaler, torch.amp.GradScaler) or given is None:
        return None
    _check_divisors(scaler, worker)
    return scaler, given


def check_unasked(worker: Worker, advice: str) -> None:
    """Looks in a step for a scaler that has decided alone, since a wrapper kept its question."""
    if not worker.model.tables and not has_waiting_ranks(worker):
        return
    for frame, _ in traceback.walk_stack(sys._getframe(1)):
        if frame.f_code.co_name == "_maybe_opt_step" and isinstance(
            scaler := frame.f_locals.get("self"), torch.amp.GradScaler
        ):
            _check_divisors(scaler, worker)
            if has_waiting_ranks(worker):
                warnings.warn(
                    f'after an overflow the GradScaler leaves out a step of "{worker.model.name}" '
                    f"on this rank alone, and the others wait for it: {advice}",
                    stacklevel=1,
                )
            return


def _check_divisors(scaler: torch.amp.GradScaler, worker: Worker) -> None:
    divisors = take_tables(worker)
    for (table, own), scale in divisors.items():
        if own not in (None, scaler) and scale != scaler.get_scale():
            warnings.warn(
                f'a GradScaler steps model "{worker.model.name}", and gradients of rows of {table} '
                f"were divided by the scale of another one: set the embedding's scaler to the one "
                f"that scales its loss",
                stacklevel=1,
            )
    if tables := ", ".join(sorted(table for table, own in divisors if own is None)):
        warnings.warn(
            f'a GradScaler steps model "{worker.model.name}", and gradients of rows ({tables}) '
            f"were not unscaled, so they are {scaler.get_scale():g} times too large: pass "
            f"scaler=scaler to their RemoteEmbedding, or set its attribute of that name",
            stacklevel=1,
        )


class _RowsOptimizer:
    """Stands before a GradScaler for the optimizer of rows whose gradients are finite, or not.

    The scaler updates its scale only by what it finds in the gradients of an optimizer.
    """

    def __init__(self, device: torch.device, finite: bool) -> None:
        tensor = torch.zeros(1, dtype=torch.float32, device=device)
        tensor.grad = torch.full_like(tensor, 0 if finite else torch.inf)
        self.param_groups = [{"params": [tensor]}]


@functools.cache  # a scaler knows an optimizer by its `id`
def _rows_optimizer(device: torch.device, finite: bool) -> Any:
    return _RowsOptimizer(device, finite)


def report_rows(
    scaler: torch.amp.GradScaler,
    device: torch.device,
    finite: bool,
    worker: Worker | None,
    table: Table,
) -> None:
    """Tells a scaler whether gradients of rows were finite; it knows until its next update."""
    optimizer = _rows_optimizer(device, finite)
    # It was told since its last update, or has scaled no loss yet.
    with contextlib.suppress(RuntimeError, AssertionError):
        scaler.unscale_(optimizer)
    if not finite:
        state = scaler._per_optimizer_states[id(optimizer)]
        owner, step = (None, 0) if worker is None else (id(worker.core), worker.last_step)
        state.setdefault(_OVERFLOWS, {}).setdefault((owner, table.name), step)
        _OVERFLOWED.add(scaler)


def drop_rows(worker: Worker, table: Table | None = None) -> None:
    """`zero_grad` of a worker's rows, of a table or all: drops their gradients and overflows.

    An overflow that a step has met still lowers the scale.
    """
    with worker._turn():
        worker.core._kept.forget(table)
    tables = worker.model.tables if table is None else [table.name]
    for scaler in list(_OVERFLOWED):
        states = list(scaler._per_optimizer_states.values())
        stepped = any(state["stage"] is OptState.STEPPED for state in states)
        for state in states:
            overflows = state.get(_OVERFLOWS, {})
            for key in overflows.keys() & {(id(worker.core), name) for name in tables}:
                if overflows.pop(key) == worker.last_step and not (stepped or overflows):
                    state["stage"] = OptState.READY
                    for found in state["found_inf_per_device"].values():
                        found.zero_()


def share_overflow_of_rows(scaler: torch.amp.GradScaler, optimizer: Any, worker: Worker) -> None:
    """An overflow of a worker's rows is one of the optimizer whose step takes them along."""
    states = scaler._per_optimizer_states
    owners = {owner for state in states.values() for owner, _ in state.get(_OVERFLOWS, ())}
    if id(worker.core) in owners:
        if states[id(optimizer)]["stage"] is OptState.READY:
            scaler.unscale_(optimizer)
        ScaledStep(scaler, optimizer).report_overflow()


def drop_rows_on_overflow(scaler: torch.amp.GradScaler, optimizer: Any, worker: Worker) -> None:
    """Drops the gradients of rows if the scaler is about to leave out the optimizer's step."""
    if not worker.core._kept.untried_tables():
        return
    state = scaler._per_optimizer_states[id(optimizer)]
    if state["stage"] is OptState.READY:  # else clipping may have hidden what it has found
        scaler._check_inf_per_device(optimizer)
    if any(state["found_inf_per_device"].values()):
        worker.core.forget_rows()


def has_waiting_ranks(worker: Worker) -> bool:
    """Whether other ranks would wait for a step that this one leaves out."""
    return worker.model.consistency in ("bsp", "ssp") and worker.model.spec.workers > 1


def unscale(scaler: torch.amp.GradScaler, optimizer: Any, *, only_half: bool) -> None:
    """As the scaler's `unscale_`, but also for gradients of float16, as with fused optimizers.

    Args:
        only_half: the scaler is about to unscale them itself, unless it would refuse to.
    """
    state = scaler._per_optimizer_states[id(optimizer)]
    if state["stage"] is not OptState.READY:
        return
    tensors = (one for group in optimizer.param_groups for one in group["params"])
    if scaler._scale is None or all(one.dtype != torch.float16 for one in tensors):
        if not only_half:
            scaler.unscale_(optimizer)
        return
    inverse = scaler._scale.double().reciprocal().float()
    found = scaler._unscale_grads_(optimizer, inverse, torch.zeros_like(inverse), True)
    state.update(stage=OptState.UNSCALED, found_inf_per_device=found)


def leaves_step_to(optimizer: Any, scaler: torch.amp.GradScaler, worker: Worker) -> bool:
    """Whether a scaler is to call the `step` of a RemoteOptimizer or its wrapper whatever it finds.

    Other ranks of a BSP model would wait for a step that is left out. And a scaler refuses to
    decide about an optimizer without gradients in its groups, as that of embeddings alone is.

    Either way the scaler unscales before the step, as for torch.optim: hooks may clip.
    """
    share_overflow_of_rows(scaler, optimizer, worker)
    state = scaler._per_optimizer_states[id(optimizer)]
    unscale(scaler, optimizer, only_half=not has_waiting_ranks(worker))
    if has_waiting_ranks(worker):
        return True
    drop_rows_on_overflow(scaler, optimizer, worker)
    if any(state["found_inf_per_device"].values()):
        return False  # it leaves the step out, which would count even without gradients
    return bool(worker.model.tables) and all(
        one.grad is None for group in optimizer.param_groups for one in group["params"]
    )
