"""Optimizer state on its way between the store and torch.optim, whose names it has on both."""

from __future__ import annotations

import asyncio
import warnings
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from typing import Any

import numpy as np
import torch
from torch.utils import _pytree

from tensorhold import aio
from tensorhold._compiler import methods_not_compiled
from tensorhold._optimizer_state import Slots, State, pull_states, push_states
from tensorhold.client import Client
from tensorhold.errors import error
from tensorhold.model import Model, Parameter
from tensorhold.torch._conversion import Array, to_stored
from tensorhold.torch._edits import Edits
from tensorhold.torch._marks import checksum
from tensorhold.worker import Worker

States = dict[torch.Tensor, dict[str, Any]]
"""As `torch.optim.Optimizer.state` has them."""


class StoredState(defaultdict[torch.Tensor, Any]):
    """The state of an optimizer whose state is in the store: it is pulled when somebody looks.

    It is never empty: PyTorch's checkpoints would have such an optimizer make a step. Values
    that the program puts under keys of its own stay in this process.

    Entries that are missing count as cleared by the program. So they are pulled and forgotten in
    the worker's turn, `_pulled` is None while they are incomplete, and the client's loop, which
    takes no turn, reads them through `_entries`.

    Args:
        tensors: that the optimizer trains, also later, by their names in the worker's model.
    """

    def __new__(cls, *arguments: Any) -> Any:
        if arguments and isinstance(arguments[0], Worker):
            return super().__new__(cls)
        return defaultdict(*arguments)  # `type(state)(dict)`, as code that rebuilds containers has

    def __init__(self, worker: Worker, tensors: Mapping[str, torch.Tensor]) -> None:
        super().__init__(dict)
        self._worker, self._tensors = worker, tensors
        self._edits = Edits.of(worker)
        self._pulled: Origin | None = None
        self._shown: dict[str, torch.Tensor] = {}
        """Tensors whose state was pulled. Its changes count, also if they leave the groups."""
        self._replaced: set[str] | None = None
        """Names that the optimizer has had since its whole state was replaced; None: it was not."""
        self._popped: set[torch.Tensor] = set()
        """Tensors whose state was removed while they were in no group."""
        self._only_read: set[Any] = set()
        """Keys that got an empty entry because they were looked up."""
        self.on_missing: Callable[[], Callable[[torch.Tensor], None] | None] = lambda: None
        """A weak reference to what adds a tensor that the program has put back into a group."""

    @property
    def _had(self) -> set[torch.Tensor]:
        return set(self._tensors.values())

    def note_replaced(self) -> None:
        """Has tensors that are added later begin without a state, whatever the store has."""
        self._replaced = set(self._tensors)

    def forget(self) -> None:
        """Frees what was pulled, because the store has another state now."""
        with self._worker._turn():
            self._pulled = None
            self._shown = {}
            self._only_read.clear()
            self._edits.states.pop(id(self), None)
            own = _own(dict(super().items()))
            super().clear()
            super().update(own)

    def shows_any(self, names: Iterable[str]) -> bool:
        """Whether the state of one of these tensors was pulled."""
        return not self._shown.keys().isdisjoint(names)

    def _entries(self) -> tuple[Origin, dict[str, torch.Tensor], States] | None:
        """What was pulled, of which tensors, and what it is now; None if it was forgotten."""
        pulled, shown, entries = self._pulled, self._shown, dict(super().items())
        return (pulled, shown, entries) if pulled is not None and self._pulled is pulled else None

    def load_own(self, state_dict: Mapping[str, Any]) -> None:
        """Replaces the program's own entries by those of a state dict."""
        for key in _own(dict(super().items())):
            super().__delitem__(key)
        stored, entries = of_tensors(state_dict), _own(state_dict["state"])
        super().update({key: one for key, one in entries.items() if key not in stored})

    def edited(self) -> bool:
        """Whether the program has changed what was pulled."""
        if (seen := self._entries()) is None:
            return False
        pulled, _, entries = seen
        return not pulled.is_of({key: one for key, one in entries.items() if torch.is_tensor(key)})

    async def store(self) -> None:
        """Has the store take it over, without the weights: others may have made steps."""
        if (seen := self._entries()) is None:
            return
        pulled, tensors, entries = seen
        # An entry of another tensor stays a change, for the case that the optimizer gets it next.
        now = {one: entries[one] for one in tensors.values() if one in entries}
        sent = Origin(now)
        edited = sent.differing(pulled)
        copies = {one: _copied(state) for one, state in now.items() if one in edited}
        sent.add(copies)  # of what is sent: another thread may go on changing the state
        now |= copies
        tensors = {name: one for name, one in tensors.items() if one in edited or one not in now}
        same_steps = {
            name
            for name, one in tensors.items()
            if any(slot is not None for slot in now.get(one, {}).values())
            and sent.has_step_of(pulled, one)
        }
        if any(not now.get(one) for one in edited):
            _warn_of_schedule(self._worker)
        try:
            await store_states(self._worker, tensors, now, with_values=(), same_steps=same_steps)
        except (ConnectionError, asyncio.CancelledError):  # the store may have it all the same
            pulled.doubt(one for name, one in tensors.items() if name not in same_steps)
            pulled.doubt((tensors[name] for name in same_steps), "slots")
            raise
        model = self._worker.model
        for name in tensors.keys() - same_steps:  # a new step count is no number of missed steps
            model._renew_pulls(model[name])
        pulled.become(sent)

    def extend(self) -> None:
        """Adds to what was pulled the state of tensors that the optimizer has got since."""
        new = {name: one for name, one in self._tensors.items() if self._shown.get(name) is not one}
        for one in self._only_read.intersection(new.values()):
            if not super().get(one):
                super().pop(one, None)
        given = set(super().keys())
        if self._pulled is not None and new:
            pulled = states_of(self._worker, new)
            super().update(pulled | dict(super().items()))
            self._pulled.add(pulled)
            self._shown = self._shown | new
        for one in self._popped & self._had:
            self._popped.remove(one)
            if one not in given:
                self.pop(one, None)
        if self._replaced is not None:
            for name in self._tensors.keys() - self._replaced:
                if self._tensors[name] not in given:
                    self.pop(self._tensors[name], None)
                self._replaced.add(name)

    def _look(self) -> StoredState:
        with self._worker._turn():
            if self._pulled is None:
                if self._edits.early:
                    warnings.warn(
                        "the optimizer's state is read between backward and step(), and some or "
                        "all of it may be that of the step, which began during backward. Read or "
                        "save it after step(), or use overlap=False",
                        stacklevel=1,
                    )
                self._edits.send_states()  # another optimizer may have the same tensors
                pulled = states_of(self._worker, self._tensors)
                super().update(pulled)
                self._shown = dict(self._tensors)
                self._pulled = Origin(pulled)
                self._edits.states[id(self)] = self
        return self

    def _look_for(self, key: object) -> StoredState:
        absent = not dict.__contains__(self._look(), key)
        if absent and isinstance(key, torch.Tensor) and (add := self.on_missing()):
            add(key)
        return self._look()

    def replace(self, given: Mapping[Any, Any]) -> None:
        """Assigns all entries. Unless none is left, the store keeps those of absent tensors."""
        replaced, entries = self._replaced, dict(given)
        self.clear()
        self.update(entries)
        if any(torch.is_tensor(key) and one for key, one in entries.items()):
            self._replaced = replaced

    def __bool__(self) -> bool:
        # PyTorch's checkpoints ask this, and then take the names of slots from the entries.
        if self._pulled is not None and not dict.__len__(self) and not self._worker.core.closed:
            self._edits.send_states()
            self.forget()
        return True

    def __len__(self) -> int:
        return dict.__len__(self._look())

    def __iter__(self) -> Iterator[Any]:
        return iter([*dict.keys(self._look())])  # a step or `state_dict()` empties the dict

    def __contains__(self, key: object) -> bool:
        return dict.__contains__(self._look_for(key), key)

    def __getitem__(self, key: Any) -> Any:
        return self.setdefault(key, {})

    def __setitem__(self, key: Any, value: Any) -> None:
        dict.__setitem__(self._look(), key, value)
        self._only_read.discard(key)

    def __delitem__(self, key: Any) -> None:
        dict.__delitem__(self._look_for(key), key)

    def clear(self) -> None:
        if self._worker.core.closed:
            warnings.warn(
                "the optimizer's worker is closed, so the store keeps the state: clear that of the "
                "next RemoteOptimizer",
                stacklevel=2,
            )
        dict.clear(self._look())
        self.note_replaced()

    def get(self, key: Any, default: Any = None) -> Any:
        self._look_for(key)
        with self._worker._turn():
            return dict.get(self._look(), key, default)

    def pop(self, *arguments: Any) -> Any:
        if arguments and torch.is_tensor(arguments[0]) and arguments[0] not in self._had:
            self._popped.add(arguments[0])
        return dict.pop(self._look(), *arguments)

    def popitem(self) -> tuple[Any, Any]:
        return dict.popitem(self._look())

    def setdefault(self, key: Any, default: Any = None) -> Any:
        self._look_for(key)
        with self._worker._turn():  # a key that is forgotten meanwhile would get an empty entry
            if not dict.__contains__(self._look(), key):
                self._only_read.add(key)
            return dict.setdefault(self, key, default)

    def update(self, *others: Any, **named: Any) -> None:
        entries = dict(*others, **named)
        dict.update(self._look(), entries)
        self._only_read.difference_update(entries)

    def copy(self) -> Any:
        """What the store has now, without a tie to it."""
        return defaultdict(dict, self.items())

    __copy__ = copy

    def __reduce__(self) -> tuple[Any, ...]:
        return defaultdict, (dict,), None, None, iter(self.items())

    def __or__(self, other: Any) -> Any:
        return self.copy() | other

    def __ror__(self, other: Any) -> Any:
        return other | self.copy()

    def __ior__(self, other: Any) -> Any:
        self.update(other)
        return self

    def __eq__(self, other: object) -> bool:
        return self.copy() == (other.copy() if isinstance(other, StoredState) else other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __reversed__(self) -> Iterator[Any]:
        return dict.__reversed__(self._look())

    def __repr__(self) -> str:
        return repr(self.copy())

    def keys(self) -> Any:
        return dict.keys(self._look())

    def values(self) -> Any:
        return dict.values(self._look())

    def items(self) -> Any:
        return dict.items(self._look())


methods_not_compiled(StoredState)
_PLAIN = _pytree.SUPPORTED_NODES[defaultdict]
_pytree.register_pytree_node(  # `tree_map` would take a subclass for a leaf, and change nothing
    StoredState,
    _PLAIN.flatten_fn,
    _PLAIN.unflatten_fn,
    flatten_with_keys_fn=_PLAIN.flatten_with_keys_fn,
)


class Origin:
    """What a state was like, to tell whether another one is the same."""

    def __init__(self, states: Mapping[Any, Mapping[str, Any]]) -> None:
        self._checksums = _checksums(states)

    def add(self, states: Mapping[Any, Mapping[str, Any]]) -> None:
        """Takes the states of more tensors for a part of it."""
        self._checksums |= _checksums(states)

    def become(self, other: Origin) -> None:
        """Stands for another state from now on."""
        self._checksums = other._checksums

    def doubt(self, places: Iterable[Any], key: str = "step") -> None:
        """Has some tensors' states differ from any other, in the entry of a key."""
        self._checksums = self._checksums | {(place, key): object() for place in places}

    def is_of(self, states: Mapping[Any, Mapping[str, Any]]) -> bool:
        """Whether these have the values that it had, on whatever device."""
        return _checksums(states) == self._checksums

    def differing(self, other: Origin) -> set[Any]:
        """The tensors whose states differ in the two."""
        own, theirs = self._checksums, other._checksums
        return {key[0] for key in own.keys() | theirs.keys() if own.get(key) != theirs.get(key)}

    def has_step_of(self, other: Origin, place: Any) -> bool:
        """Whether the state of a tensor has the same step count in both, or none."""
        return self._checksums.get((place, "step")) == other._checksums.get((place, "step"))


def _warn_of_schedule(worker: Worker) -> None:
    """Warns that removing a tensor's state resets the count that the model's schedule reads."""
    model = worker.model
    counts_own = not model.spec.optimizer.schedule.hyper.get("model_steps")
    if worker.last_step and _is_scheduled(model) and counts_own:
        warnings.warn(
            f'the schedule of model "{model.name}" begins anew for tensors without a state: to go '
            f'on, zero the state in place, except for "step"',
            stacklevel=1,
        )


def _is_scheduled(model: Model) -> bool:
    schedule = model.spec.optimizer.schedule
    return schedule.kind not in ("", "constant") or any(schedule.hyper.values())


def _copied(state: Mapping[str, Any]) -> dict[str, Any]:
    return {key: one.clone() if torch.is_tensor(one) else one for key, one in dict(state).items()}


def _dense(slot: torch.Tensor) -> torch.Tensor:
    """SGD's momentum of sparse gradients is sparse."""
    return slot if slot.layout == torch.strided else slot.to_dense()


def _own(states: Mapping[Any, Any]) -> dict[Any, Any]:
    return {key: one for key, one in states.items() if not torch.is_tensor(key)}


def of_tensors(state_dict: Mapping[str, Any]) -> dict[Any, Any]:
    """The states of an optimizer's state dict, without the program's own entries."""
    ids = {one for group in state_dict["param_groups"] for one in group["params"]}
    return {key: one for key, one in state_dict["state"].items() if key in ids}


def _checksums(states: Mapping[Any, Mapping[str, Any]]) -> dict[tuple[Any, str], Any]:
    return {
        (place, slot): checksum(_dense(one)) if torch.is_tensor(one) else one
        for place, state in states.items()
        if isinstance(state, Mapping)
        for slot, one in state.items()
    }


@torch.inference_mode(False)  # later code may change them in place
def states_of(worker: Worker, tensors: Mapping[str, torch.Tensor]) -> States:
    """The state that the store has for tensors, in memory of the host.

    It has the entries that torch.optim's has, since distributed checkpoints look for each of them,
    also those of tensors that have made no step. SGD has no "step": only a schedule needs it.

    Args:
        tensors: by their names in the worker's model.
    """
    model = worker.model
    stored = worker._loop.run(pull_states(worker.core.cluster, model, tensors))
    counts = _is_scheduled(model) or model.spec.optimizer.kind != "sgd"
    states: States = {}
    for name, tensor in tensors.items():
        step = float(stored[name].pop("step"))
        if step == 0 and not tensor.requires_grad and model[name].optimizer != "adagrad":
            initial = Slots(model[name]).initial()
            if all(
                (one.ravel() == initial[key].ravel()).all() for key, one in stored[name].items()
            ):
                continue
        made = {"step": torch.tensor(step, dtype=torch.float32, device="cpu")}
        states[tensor] = made if counts else {}
        for slot, values in stored[name].items():
            states[tensor][slot] = _laid_out_like(tensor, torch.from_numpy(values))
    return states


def _laid_out_like(tensor: torch.Tensor, values: torch.Tensor) -> torch.Tensor:
    """Values for a tensor's elements with its shape and strides; other values as they are.

    Fused optimizers pair the elements of a parameter and its state by their order in memory.
    """
    if values.numel() != tensor.numel():
        return values
    shaped = values.reshape(tensor.shape)
    if tensor.is_contiguous():
        return shaped
    return torch.empty_like(tensor, dtype=values.dtype, device="cpu").copy_(shaped)


async def store_states(
    worker: Worker,
    tensors: Mapping[str, torch.Tensor],
    states: States,
    with_values: Container[str],
    same_steps: Container[str] = (),
    through: Mapping[str, Iterable[torch.dtype]] | None = None,
) -> None:
    """Gives tensors in the store a state, and some the values that they have here.

    Args:
        same_steps: as of `push_states`.
        through: the dtypes by which each tensor got its values from the store, if none has changed
            since. A job that goes on just where the store is keeps its further digits.

    Raises:
        InvalidError: OPTIMIZER_INVALID, SHAPE_INVALID; nothing was changed.
    """
    model = worker.model
    made = {name: _state(model[name], states.get(one, {})) for name, one in tensors.items()}
    client = aio.AsyncClient(worker.core.cluster, aio.ROOM)
    # Another Model, because the worker's remembers what its gradients are computed at.
    some = {name: one for name, one in tensors.items() if name in with_values}
    values = await client.pull(Model(model.message, model.shard_count), some) if some else {}
    differing = {name: one for name, one in some.items() if not _same(one.float(), values[name])}
    if (
        differing
        and through is not None
        and all(_same(one, values[name], through[name]) for name, one in differing.items())
        and await _are_stored(worker, made)
    ):
        differing = {}
    changed = {name: to_stored(model[name], one) for name, one in differing.items()}
    await _push(client, model, changed, made, same_steps)


async def _are_stored(worker: Worker, states: Mapping[str, State]) -> bool:
    """Whether the store has these states. Those of SGD do not say how many steps they have made."""
    stored = await pull_states(worker.core.cluster, worker.model, states)
    return all(
        np.array_equal(one, stored[name][slot])
        for name, state in states.items()
        for slot, one in state.items()
        if slot != "step" or worker.model[name].optimizer != "sgd"
    )


def create_states(client: Client, model: Model, states: Mapping[str, Mapping[str, Any]]) -> None:
    """Gives a new model the state that torch.optim has for its parameters, by their names."""
    made = {key: _state(model[key], one) for key, one in states.items() if model[key]._trainable}
    warn_of_dropped(one for key, one in states.items() if key not in made)
    client._loop.run(_push(client.core, model, {}, made, ()))


def warn_of_dropped(states: Iterable[Mapping[str, Any]]) -> None:
    """Tells of the states of tensors that have made steps, and that the model can't train."""
    if count := sum(
        any(slot is not None for slot in one.values()) and bool(one.get("step", 1))
        for one in states
    ):
        warnings.warn(
            f"the optimizer's state of {count} frozen tensors is dropped, since the model can't "
            f"train them: to keep it, freeze them after the model is created",
            stacklevel=1,
        )


async def _push(
    client: aio.AsyncClient,
    model: Model,
    values: Mapping[str, Array],
    states: Mapping[str, State],
    same_steps: Container[str],
) -> None:
    async with await client.open_session("optimizer state") as session:
        await session.push(model, "assign", session.parts(model, values, {}, None))
        await push_states(session, model, states, same_steps)


def _state(parameter: Parameter, given: Mapping[str, Any]) -> State:
    slots = Slots(parameter)
    state = slots.initial()
    tensors = {key: one for key, one in given.items() if one is not None and key != "step"}
    if not given or (not tensors and not given.get("step")):
        return state
    if not tensors.keys() <= set(slots.names) <= tensors.keys() | _optional(parameter):
        raise error(
            "OPTIMIZER_INVALID",
            f"state of {parameter.name}: value={', '.join(tensors) or 'none'} "
            f"allowed={', '.join(slots.names) or 'none'}: the model's optimizer is "
            f"{parameter.optimizer}",
        )
    step = given.get("step", 1)  # SGD doesn't count its steps
    state["step"] = np.array(int(step), np.int64)
    if step != int(step):
        warnings.warn("the store counts whole steps: a fractional one is truncated", stacklevel=1)
    for name, one in tensors.items():
        values = _dense(one.detach().to("cpu", torch.float32)).contiguous().numpy().reshape(-1)
        shaped = one.dim() > 1 and one.numel() == parameter.elements
        if values.size != state[name].size or (shaped and tuple(one.shape) != parameter.shape):
            raise error(
                "SHAPE_INVALID",
                f"{name} of {parameter.name}: value={list(one.shape)} "
                f"allowed={list(parameter.shape)}",
            )
        state[name] = values
    return state


def _optional(parameter: Parameter) -> set[str]:
    """Slots that torch.optim lacks in a group that has switched them off."""
    return {"momentum_buffer" if parameter.optimizer == "rmsprop" else "max_exp_avg_sq"}


def _same(tensor: torch.Tensor, stored: Array, through: Iterable[torch.dtype] = ()) -> bool:
    """Whether a tensor has the stored values, as they are rounded on their way to it."""
    values = torch.from_numpy(stored)
    for dtype in (*through, tensor.dtype):
        values = values.to(dtype)
    return values.equal(tensor.detach().cpu())
