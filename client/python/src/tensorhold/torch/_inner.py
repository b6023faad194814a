"""The inner optimizer of a DiLoCo under a GradScaler, or in a wrapper of Accelerate."""

from __future__ import annotations

import inspect
import sys
import warnings
from typing import Any

import torch
from torch.amp.grad_scaler import OptState
from torch.optim import Optimizer

from tensorhold.torch._instances import instances
from tensorhold.torch._scaling import (
    drop_rows_on_overflow,
    has_waiting_ranks,
    share_overflow_of_rows,
    unscale,
)
from tensorhold.worker import Worker

_PREPARE = (
    "give it the prepared inner optimizer, as in "
    "DiLoCo(net, accelerator.prepare(inner), worker, 50)"
)


def unwrapped(optimizer: Optimizer) -> Optimizer:
    """The optimizer in a library's wrapper, or else itself."""
    inner = getattr(optimizer, "optimizer", None)
    return inner if isinstance(inner, Optimizer) else optimizer


def zero_grad(optimizer: Optimizer, set_to_none: bool) -> None:
    """Also of a wrapper, such as a Lookahead, whose method takes no argument or only a keyword."""
    taken = inspect.signature(optimizer.zero_grad).parameters
    if "set_to_none" in taken or any(one.kind is one.VAR_KEYWORD for one in taken.values()):
        optimizer.zero_grad(set_to_none=set_to_none)
    elif taken or not set_to_none:
        optimizer.zero_grad(set_to_none)
    else:
        optimizer.zero_grad()


def accumulates(optimizer: Optimizer) -> bool:
    """Whether it is Accelerate's wrapper, and makes no step of this batch."""
    state = getattr(optimizer, "gradient_state", None)
    return state is not None and not state.sync_gradients


def warn_of_accumulation() -> None:
    """Warns of an inner step in a batch whose gradients Accelerate wants to accumulate."""
    state = getattr(sys.modules.get("accelerate.state"), "GradientState", None)
    if not getattr(state, "_shared_state", {}).get("sync_gradients", True):
        warnings.warn(
            f"Accelerate accumulates this batch, but the DiLoCo makes a step of it: {_PREPARE}",
            stacklevel=3,
        )


def warn_of_scaled_gradients(outer: object, optimizer: Optimizer) -> None:
    """Warns of an inner step that Accelerate's scaler, which has scaled a loss, knows nothing of.

    Accelerate prepares no DiLoCo, since that is no Optimizer, and returns it without a word.
    """
    state = getattr(sys.modules.get("accelerate.state"), "AcceleratorState", None)
    kind = getattr(sys.modules.get("accelerate.accelerator"), "Accelerator", None)
    if kind is None or not getattr(state, "_shared_state", None):
        return
    layers = [optimizer]
    while (inner := unwrapped(layers[-1])) not in layers:
        layers.append(inner)
    if any(getattr(one, "scaler", None) is not None for one in layers):
        return
    for scaler in (getattr(one, "scaler", None) for one in instances(kind)):
        if (
            isinstance(scaler, torch.amp.GradScaler)
            and scaler.is_enabled()
            and scaler._scale is not None
            and scaler._per_optimizer_states.keys().isdisjoint(map(id, [outer, *layers]))
        ):
            warnings.warn(
                f"Accelerate multiplies the loss by {scaler.get_scale():g}, and nothing unscales "
                f"the gradients of this DiLoCo: {_PREPARE}. A Trainer can't do so: use bf16 there",
                stacklevel=3,
            )


def share_overflow(optimizer: Optimizer, worker: Worker) -> None:
    """Has rows and tensors step together if Accelerate's scaler steps the inner optimizer."""
    scaler, inner = (getattr(optimizer, one, None) for one in ("scaler", "optimizer"))
    if isinstance(scaler, torch.amp.GradScaler) and scaler.is_enabled() and inner is not None:
        share_overflow_of_rows(scaler, inner, worker)
        drop_rows_on_overflow(scaler, inner, worker)


def is_always_stepped(
    scaler: torch.amp.GradScaler, outer: Any, optimizer: Optimizer, worker: Worker
) -> bool:
    """Whether a scaler is to step a DiLoCo after an overflow, too.

    Ranks of a BSP model must reach their outer steps at the same batches: otherwise one waits
    there for another that waits in a barrier or an all-reduce.

    A scaler that asks is also told if it has unscaled the inner optimizer's gradients. It
    records that by the `id` of an optimizer, and would unscale them again.
    """
    states = scaler._per_optimizer_states
    inner = states.get(id(optimizer))
    if inner is not None and inner["stage"] is OptState.UNSCALED:
        states[id(outer)].update(inner)
    share_overflow_of_rows(scaler, outer, worker)
    dense = any(one.grad is not None for group in outer.param_groups for one in group["params"])
    rows_alone = bool(worker.model.tables) and not dense  # a scaler would refuse it
    always = has_waiting_ranks(worker) or rows_alone
    unscale(scaler, outer, only_half=not always)
    drop_rows_on_overflow(scaler, outer, worker)
    return always
