"""Optimizer state that the program loads or changes, on its way to the store."""

from __future__ import annotations

import sys
import traceback
import warnings
from collections.abc import Collection, Iterable, Mapping
from typing import Any

import torch

from tensorhold.torch._exchange import Exchange
from tensorhold.torch._identity import Group
from tensorhold.torch._optimizer_state import (
    Origin,
    States,
    StoredState,
    of_tensors,
    store_states,
    warn_of_dropped,
)


class StateLoader:
    """Stores the state of a RemoteOptimizer's tensors. It holds no reference to the optimizer."""

    def __init__(self, exchange: Exchange, stored_state: StoredState) -> None:
        self._worker, self._exchange, self._stored_state = exchange.worker, exchange, stored_state
        self._read: tuple[tuple[int, int], Origin] | None = None
        """What `state_dict` gave last, and at which `_moment`."""
        self._read_groups: object = None
        """The list of its groups, which tells it from a copy."""
        self._read_order: list[int] = []
        self._read_counters: list[int] = []
        self._overwritten: dict[str, int] = {}
        """Until the first step: autograd's counters of tensors that took the model's values."""

    def note_overwritten(self, names: Collection[str]) -> None:
        """Notes which tensors took the model's values when the optimizer was made."""
        held = self._held() if names else {}
        self._overwritten = {name: _counter(held[name]) for name in names if name in held}

    def _held(self) -> dict[str, torch.Tensor]:
        """The trained tensors, with the buffers and frozen parameters."""
        edits = self._exchange.edits
        return {**(edits.buffers.held() if edits.buffers else {}), **edits.tensors}

    def note_read(self, state_dict: Mapping[str, Any], groups: Iterable[Group]) -> None:
        """Notes what `state_dict` gives, so that loading it at once stores nothing."""
        self._read = self._moment(), Origin(of_tensors(state_dict))
        self._read_groups, self._read_order = state_dict.get("param_groups"), _order(groups)
        self._read_counters = self._counters()

    def _counters(self) -> list[int]:
        return [_counter(one) for one in self._exchange.tensors.values()]

    def note_loading(self, state_dict: Mapping[str, Any]) -> None:
        """Has what was read be stored if the program goes back to it, and does not only pass it on.

        Under BSP it is the store's still, but a state may be the same for earlier weights, as the
        empty one of SGD is. Otherwise, other workers may have made steps since.
        """
        if _is_accelerate_preparing():
            return
        if self._worker.model.consistency == "bsp":
            goes_back = self._has_edits()
        else:
            copied = state_dict.get("param_groups") is not self._read_groups
            goes_back = copied or self._counters() != self._read_counters
        if goes_back:
            self._read = None

    def _has_edits(self) -> bool:
        """Whether the program has changed trained values since the last step."""
        return not self._exchange.edits.changed_in_step().isdisjoint(self._exchange.tensors)

    def stepped(self) -> None:
        """Forgets both, since a step has changed the tensors and their state."""
        self._overwritten, self._read = {}, None

    def _moment(self) -> tuple[int, int]:
        """Changes with everything that this worker does to the state in the store."""
        return self._worker.last_step, self._exchange.edits.states_stored

    def store_loaded(self, loaded: Mapping[str, Any], groups: Iterable[Group]) -> None:
        """Stores the state of a state dict whose groups the optimizer has taken over."""
        # Accelerate loads what it has just read. Other workers may have made steps meanwhile.
        self._exchange.edits.send_states(but=self._stored_state)  # or they would follow this one
        moment, read = self._read or (None, Origin({}))
        ids = [one for group in loaded["param_groups"] for one in group["params"]]
        if (
            moment == self._moment()
            and ids == sorted(ids)
            and self._read_order == _order(groups)
            and read.is_of(of_tensors(loaded))
            and not self._exchange.in_diloco()
        ):
            self._stored_state.forget()  # with what was changed there since
            return
        tensors = (one for group in groups for one in group["params"])
        given = {one: loaded["state"].get(i, {}) for i, one in zip(ids, tensors, strict=True)}
        self._warn_of_overwritten()
        trained = set(self._exchange.tensors.values())
        warn_of_dropped(state for one, state in given.items() if one not in trained)
        self._store(given)
        self._stored_state.note_replaced()

    def _warn_of_overwritten(self) -> None:
        """Tells of a state that is loaded without the weights that were loaded for it before."""
        if not self._overwritten or self._worker.rank != 0:
            return
        held, trained = self._held(), self._exchange.edits.tensors
        names = [name for name in self._overwritten if name in trained] or [*self._overwritten]
        if all(name in held and _counter(held[name]) == self._overwritten[name] for name in names):
            warnings.warn(
                f"a state is loaded, and the module has the weights of model "
                f'"{self._worker.model.name}" ({", ".join(names[:5])}; {len(names)} in all): they '
                f"replaced its own when the RemoteOptimizer was made. To go on from files, load "
                f"the module's after that, or create the model of the loaded module",
                stacklevel=1,
            )

    def store_edited(self) -> None:
        """Stores what the program has changed of the state."""
        if self._stored_state.edited():
            self._worker._loop.run(self._exchange.edits.send_state(self._stored_state))
            self._read = None
            self._stored_state.forget()

    @torch.no_grad()
    def _end_dilocos(self) -> None:
        """Takes its tensors, as they are, from DiLoCos; these send the steps of their others."""
        edits, tensors = self._exchange.edits, self._exchange.tensors
        if edits.diloco and edits.buffers and self._exchange.in_diloco():
            loaded = {one: one.clone() for one in tensors.values()}
            edits.diloco.pulled(loaded.__contains__, self._worker.model)
            edits.buffers.end_round()
            for one, values in loaded.items():
                one.copy_(values)
            edits.buffers.send_now()
            edits.buffers.trains(tensors)

    def _store(self, states: States) -> None:
        """Has the store take over rank 0's state of the tensors, and their values."""
        self._end_dilocos()
        if self._worker.rank == 0:
            edits, tensors = self._exchange.edits, self._exchange.tensors
            self._worker._loop.run(self._worker.core._require_rank())
            through = None if self._has_edits() else {one: edits.dtypes_of(one) for one in tensors}
            self._worker._loop.run(edits.send_all())
            if edits.buffers and edits.buffers.viewed:  # a version is stored whole
                edits.buffers.send_now()
            edits.states_stored += 1
            own = {name: one for name, one in tensors.items() if not edits.is_pushed_over(name)}
            self._worker._loop.run(
                store_states(self._worker, tensors, states, own, through=through)
            )
            for name, tensor in own.items():
                edits.watch(name, tensor)
        model = self._worker.model
        if model.consistency != "quorum":  # there, late gradients are sent twice anyway
            self._worker.core._after_load = self._worker.last_step + 1
        for name in self._exchange.tensors:  # the state's step count is no number of missed steps
            model._renew_pulls(model[name])
            self._worker.core.encoder._forget(model[name])
        self._read = None
        self._stored_state.forget()
        self._exchange.edits.forget_states(of=self._exchange.tensors.keys())


def _counter(tensor: torch.Tensor) -> int:
    """Autograd's count of the changes in place; a tensor of inference mode has none."""
    return 0 if tensor.is_inference() else tensor._version


def _order(groups: Iterable[Group]) -> list[int]:
    return [id(one) for group in groups for one in group["params"]]


def _is_accelerate_preparing() -> bool:
    """Whether Accelerate loads what it has just read, moved to its device."""
    return any(
        frame.f_code.co_name == "__init__"
        and frame.f_globals.get("__name__") == "accelerate.optimizer"
        for frame, _ in traceback.walk_stack(sys._getframe())
    )
