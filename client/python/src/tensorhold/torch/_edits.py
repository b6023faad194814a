"""Weights and optimizer state that the program itself changes between two steps."""

from __future__ import annotations

import asyncio
import logging
import warnings
import weakref
from collections.abc import Container, Iterable, Mapping, Set
from typing import TYPE_CHECKING, Protocol

import torch

from tensorhold import aio
from tensorhold._arrays import Array, checked
from tensorhold._loop import in_thread
from tensorhold._push_check import check_magnitudes
from tensorhold.codecs import Codec
from tensorhold.errors import InvalidError, error
from tensorhold.model import Model
from tensorhold.torch._bulk import copy, same
from tensorhold.torch._creation import parameters_of
from tensorhold.torch._doubts import Doubts
from tensorhold.torch._freed import FreedGradient
from tensorhold.torch._holders import (
    Filled,
    add_holder,
    holders_of_model,
    holders_of_process,
    tell_pushed,
)
from tensorhold.torch._pushed import Pushed
from tensorhold.torch._released import note_released
from tensorhold.torch._unparametrized import Unparametrized
from tensorhold.worker import Worker

if TYPE_CHECKING:
    from tensorhold.torch._kept_edits import KeptEdits

Named = tuple[torch.nn.Module, Mapping[str, str]]
"""A module, and what its tensors are called in the model where that differs."""

_WRITING = object()


logger = logging.getLogger("tensorhold")


def has_elements(tensor: torch.Tensor) -> bool:
    """Whether its values are in memory, one beside the other."""
    return not tensor.is_meta and tensor.layout == torch.strided


def _parameters(module: torch.nn.Module, names: Mapping[str, str]) -> dict[str, torch.Tensor]:
    return {names.get(key, key): one for key, one in parameters_of(module)}


class PulledState(Protocol):
    """An optimizer's state that the program has looked at, and may have changed."""

    def edited(self) -> bool: ...

    async def store(self) -> None: ...

    def forget(self) -> None: ...

    def shows_any(self, names: Iterable[str]) -> bool: ...


class Untrained(Protocol):
    """Keeps the store up to date with what a worker's modules have besides trained tensors."""

    viewed: set[str]
    pushed_over: Pushed

    def held(self) -> dict[str, torch.Tensor]: ...

    def send_now(self) -> None: ...

    def end_round(self) -> None: ...

    def trains(self, names: Iterable[str]) -> None: ...

    def in_doubt(self) -> list[str]: ...

    def holds(self, name: str) -> bool: ...

    def stepped(self) -> None: ...

    def warn_of_version_in_round(self) -> None: ...


class Outer(Protocol):
    """The DiLoCos of a worker, which contain the names of the tensors that they train."""

    def __contains__(self, name: object) -> bool: ...

    def tensors(self) -> dict[str, torch.Tensor]: ...

    def have_unsent(self) -> bool: ...

    def log_dropped(self) -> None: ...

    def end(self, names: Set[str]) -> None: ...

    def abandon(self, names: Set[str]) -> None: ...

    def pulled(self, filled: Filled, through: Model) -> None: ...

    def changed(self, values: Mapping[str, torch.Tensor]) -> None: ...


class Edits:
    """Has the store take over what is loaded, clamped or set between steps, as torch.optim does.

    Beside each tensor that a worker trains are the values that the store gave last. Whatever
    differs from them is the program's, and is sent before anybody looks at the model: before the
    next step, a pull, a seal, a checkpoint, and the worker's end. Rank 0's weights count.

    Only elements that differ are the program's: the store has the others with more digits, if
    weights travel in half precision, and with the steps of other workers, if they don't wait for
    each other. These workers go on meanwhile, so what an element lacks is added there.

    All optimizers of a worker share one object, since they may train the same tensors in turn.

    A step holds no lock: a signal handler may interrupt it anywhere, and wait for a seal that looks
    for changes in another thread. Readers check a tensor's stamp instead, as with a seqlock.
    """

    def __init__(self, worker: Worker) -> None:
        self._core, self._loop = worker.core, worker._loop
        self._counts = worker.rank == 0
        self.tensors: dict[str, torch.Tensor] = {}
        """Those that are trained, by their names in the model."""
        self.diloco: Outer | None = None
        self.modules: list[Named] = []
        """Those of the optimizers, the latest last, without such as a later one replaces."""
        self.displaced: weakref.WeakSet[torch.nn.Module] = weakref.WeakSet()
        """Modules for some of whose parameters a later one has others, as a copy has."""
        self.buffers: Untrained | None = None
        """The only sender of their buffers: another one would not know what the store has."""
        self.kept: KeptEdits | None = None
        """Of a rank that sends no changes, and waits for the one that does."""
        self.told: set[str] = set()
        """Names of tensors that are not kept in the store, of which the program was warned."""
        self.states: dict[int, PulledState] = {}
        """Those that were pulled since the last step, by id; they outlive their optimizers."""
        self.freed: dict[torch.Tensor, FreedGradient] = {}
        """Tensors whose gradients their last step has freed."""
        self.early: set[int] = set()
        """Ids of the `Overlap`s whose gradients have left, and whose `step()` is yet to come."""
        self.states_stored = 0
        """How often a state was stored: one that was read before may be the store's no more."""
        self.doubts = Doubts(worker.core)
        self._latest: dict[str, torch.Tensor] = {}
        """What the store gave last, on the host. No step writes to it: one may never end."""
        self._of_last_step: dict[str, torch.Tensor] = {}
        """What `_latest` had before changes were sent, until the next step."""
        self._received: dict[str, tuple[torch.Tensor, torch.dtype]] = {}
        """The values of each tensor's last step, and the dtype in which it got them."""
        self._pushed = Pushed()
        self._interrupted = Pushed()
        """Tensors of a step that the store may have made, and whose values they did not get."""
        self._unparametrized = Unparametrized()
        self._stamps: dict[str, object] = {}
        """By name: `_WRITING` while a step writes to the tensor, and a new object after that."""
        self._turn = asyncio.Lock()
        self._sent: set[str] = set()
        """Names of the tensors whose changes were sent since the latest step began."""
        self._peers: weakref.WeakSet[Edits] = weakref.WeakSet()
        """Those of the model's other workers in this process that train the same tensors."""
        self._told_of_overwriting = False
        self._told_of_rounding = False
        self.told_of_digits = False
        self._rounded_at: dict[str, int] = {}
        """By name, the last step after which most of its rounded values were edited."""
        self._replace_earlier()
        add_holder(worker, self)

    def _replace_earlier(self) -> None:
        """Has open workers that held this rank before send nothing, as in a cell that is rerun."""
        joined = self._core.joined
        for other in holders_of_model(self._core.cluster, self._core.model):
            if isinstance(other, Edits):
                core = other._core
                if (
                    core.joined.rank == joined.rank
                    and core.joined.catalog_index < joined.catalog_index
                ):
                    core._note_replaced()
                    if other.diloco is not None and not core.closed:
                        other.diloco.abandon(set(core.model))

    @classmethod
    def of(cls, worker: Worker) -> Edits:
        if worker.core.edits is None:
            worker.core.edits = cls(worker)
        found: Edits = worker.core.edits
        return found

    @property
    def outer(self) -> Container[str]:
        """Names that the worker trains with DiLoCo: their changes are its pseudo-gradients."""
        return self.diloco or ()

    def trained(self) -> dict[str, torch.Tensor]:
        """The tensors of all its optimizers and DiLoCos, by their names in the model."""
        return self.tensors | (self.diloco.tensors() if self.diloco else {})

    def unparametrized(self, tensors: Mapping[str, torch.Tensor]) -> set[str]:
        """Names of those tensors whose values are not sent: see `Unparametrized`."""
        return self._unparametrized.among(tensors, (module for module, _ in self.modules))

    def go_on_with(self, tensors: Mapping[str, torch.Tensor]) -> None:
        """Has all changes of some tensors count, since they are about to make a step."""
        self._unparametrized.train(self.unparametrized(tensors))

    def watch(self, name: str, tensor: torch.Tensor) -> None:
        """Takes a tensor's present values for the store's."""
        self.tensors[name] = tensor
        self._of_last_step.pop(name, None)
        self.doubts.forget([name])
        self._pushed.forget(name)
        self._interrupted.forget(name)
        if self._counts:
            self._latest[name] = tensor.detach().to("cpu", copy=True)

    def adopt(self, name: str, tensor: torch.Tensor) -> None:
        """Watches a tensor that is added to an optimizer; a push stays newer than its values."""
        if self.tensors.get(name) is not tensor or name not in self._pushed:
            self.watch(name, tensor)
        if self.buffers is not None and self._counts:
            self.buffers.pushed_over.move(name, self._pushed)

    def follow(
        self, module: torch.nn.Module, names: Mapping[str, str], saved: Container[str]
    ) -> None:
        """Has a module's parameters stand for their names, whichever optimizer trained others.

        Args:
            saved: names in its state dict; these have just taken the model's values.
        """
        new = {key: one for key, one in _parameters(module, names).items() if key in saved}

        def displaced(tensors: Mapping[str, torch.Tensor]) -> set[str]:
            return {name for name, one in tensors.items() if new.get(name, one) is not one}

        self.displaced.discard(module)
        self.displaced.update(one[0] for one in self.modules if displaced(_parameters(*one)))
        for name in displaced(self.tensors):
            self.watch(name, new[name])
        if self.diloco is not None:
            self.diloco.end(displaced(self.diloco.tensors()))

    def claim(self, tensors: Iterable[torch.Tensor]) -> None:
        """Keeps others from taking this worker's steps of tensors for changes by the program.

        Other workers of the model are told of each step, and their DiLoCos end. Of workers of
        other models, and of other processes, the program is warned.
        """
        given, model = {id(one): one for one in tensors}, self._core.model
        alone = model.consistency == "bsp" and model.spec.workers == 1
        if not alone and any(
            one.is_cpu and one.untyped_storage().is_shared() for one in given.values()
        ):
            warnings.warn(
                f"the tensors are in shared memory: if other processes train them too, their steps "
                f'of "{model.name}" count as changes by hand; train a copy.deepcopy of the module',
                stacklevel=3,
            )
        of_model = holders_of_model(self._core.cluster, model)
        for other in holders_of_process():
            if not isinstance(other, Edits) or other is self or other._core.closed:
                continue
            trained = other.trained()
            shared = {name for name, one in trained.items() if id(one) in given}
            if shared and other in of_model:
                self._peers.add(other)
                other._peers.add(self)
                if other.diloco is not None:
                    other.tensors.update(trained)  # they are no buffers of that worker
                    other.diloco.abandon(shared)
            elif any(other._counts or name in other.outer for name in shared):
                warnings.warn(
                    f'an open worker of model "{other._core.model.name}" trains these tensors, '
                    f'too, so that model will get the weights that are trained for "{model.name}": '
                    f"close that worker before this optimizer is made, or train a copy of the "
                    f"module",
                    stacklevel=3,
                )

    def warn_of_other_models(self, written: Mapping[str, torch.Tensor]) -> None:
        """Tells of tensors that have taken the model's values, and that another model stores."""
        of_model = holders_of_model(self._core.cluster, self._core.model)
        for other in holders_of_process() if written else ():
            if not isinstance(other, Edits) or other in of_model or other._core.closed:
                continue
            held = other.buffers.held() if other.buffers and other._counts else {}
            stored = {id(one) for one in held.values()}
            if names := [name for name, one in written.items() if id(one) in stored]:
                warnings.warn(
                    f'an open worker of model "{other._core.model.name}" keeps '
                    f"{', '.join(names[:5])}, too, so that model will get the values that they "
                    f'have just taken from "{self._core.model.name}": close that worker before '
                    f"this optimizer is made, or give each model a copy of the module",
                    stacklevel=1,
                )

    def tell_peers(self, name: str, tensor: torch.Tensor) -> None:
        """Tells other workers of a tensor that it has the values of a step."""
        for peer in list(self._peers) if self._peers else ():
            ended = peer._core.closed or peer._core._is_replaced
            if not ended and peer.tensors.get(name) is tensor:
                peer.watch(name, tensor)

    def begin_step(self, tensors: Mapping[str, torch.Tensor]) -> None:
        """Sends the changes so far, and begins a step of an optimizer's tensors.

        Raises:
            TensorholdError: why they were not sent, or another tensor has taken the name of one
                with a gradient; there is no step.
        """
        for name, one in tensors.items() if self._counts else ():
            if one is not self.tensors[name] and one.grad is not None:
                raise error(
                    "REQUEST_INVALID",
                    f"{name} has a gradient, and a later optimizer of this worker has "
                    f"another tensor of that name: make a new RemoteOptimizer of this one",
                )
        self.go_on_with(tensors)
        if self.kept is not None:
            self.kept.before_step(tensors)
        # A reader in another thread may be sending values that the program has put back since.
        if self._turn.locked() or self.any():
            self._loop.run(self.send_all())
        self._sent.clear()
        self._of_last_step.clear()

    def warn_if_displaced(self, module: torch.nn.Module | None) -> None:
        """Tells once of a step whose module is stored only in part."""
        if module is not None and module in self.displaced:
            self.displaced.discard(module)
            if self._counts:
                warnings.warn(
                    f"a later optimizer of this worker has a copy of this module, and model "
                    f'"{self._core.model.name}" gets the buffers and edits of only one: make a new '
                    f"optimizer of this module",
                    stacklevel=1,
                )

    def is_pushed_over(self, name: str) -> bool:
        """Whether a push is newer than the values of a tensor."""
        return name in self._pushed

    def compares_with(self, name: str, memory: torch.Tensor) -> bool:
        """Whether some memory has what the store gave last, so that no step may write to it."""
        return self._latest.get(name) is memory

    def note_interrupt(self, tensors: Mapping[str, torch.Tensor]) -> None:
        """Has tensors of an interrupted BSP step be sent whole, once the program writes to them.

        Elements that it sets to the values from before the step would look like no edit.
        """
        if self._counts and self._core.model.consistency == "bsp":
            for name, one in tensors.items():
                if one is self.tensors.get(name) and has_elements(one):
                    self._interrupted.note_unknown(name, one)

    def changed_in_step(self) -> set[str]:
        """Names of the tensors that the program has changed since the latest step began."""
        return {*self.changes(), *self._sent}

    @torch.no_grad()
    def end_step(
        self,
        tensors: Mapping[str, torch.Tensor],
        updated: Mapping[str, torch.Tensor],
        kept: Container[str],
    ) -> None:
        """Gives tensors the values that a step has made; their memory is kept, and not copied.

        Args:
            kept: names of those that stay as they are, which is an edit of these values.
        """
        for name, values in updated.items():
            try:
                self._stamps[name] = _WRITING
                tensor = tensors[name]
                # A later optimizer may train another tensor of this name, which keeps its values.
                own = self._counts and tensor is self.tensors[name]
                if own:
                    self._pushed.forget(name)  # the step has gone on from those values
                    self._interrupted.forget(name)
                # Autograd refuses a graph whose tensors were written to, even with the same values.
                if name not in kept:
                    new = values.to(tensor) if tensor.grad is None else values
                    if tensor.grad is not None or not same(tensor, new):
                        copy(new, tensor)
                # The store may have got an edit after the step: undoing it is another edit.
                if own and (name in kept or name not in self._sent):
                    self._received[name] = values, tensor.dtype
                    self._latest[name] = values
                if self.kept is not None and tensor is self.tensors[name]:
                    self.kept.received(name, tensor, values)
                self.tell_peers(name, tensor)
            finally:
                self._stamps[name] = object()
        self.forget_states()

    def forget_states(self, of: Set[str] | None = None) -> None:
        """Has all optimizers, or those of some tensors, pull their states anew."""
        for state in list(self.states.values()):
            if of is None or state.shows_any(of):
                state.forget()

    async def send_all(self) -> None:
        """Sends the changes so far, also if a step was begun and has not ended."""
        await self.send_weights()
        await self._send_states(self._edited_states())

    async def send_weights(self, of: Set[str] | None = None) -> None:
        """Sends the changes of all trained tensors, or of some."""
        async with self._turn:
            if changes := await in_thread(lambda: self.changes(of)):
                await self._send(changes)

    def send_states(self, but: PulledState | None = None) -> None:
        """Sends the changes of all optimizers' states, before one of them is read or replaced."""
        if edited := self._edited_states(but):
            self._loop.run(self._send_states(edited))

    async def _send_states(self, states: list[PulledState]) -> None:
        for state in states:
            try:
                await self.send_state(state)
            except InvalidError as refusal:  # only a step of its own optimizer raises it
                warnings.warn(f"a changed optimizer state is not stored: {refusal}", stacklevel=1)

    async def send_state(self, state: PulledState) -> None:
        """Has the store take over a state of rank 0, if the program has changed it."""
        async with self._turn:
            if self._counts and state.edited():
                await self._core._require_rank()
                self.states_stored += 1
                await state.store()

    def _edited_states(self, but: PulledState | None = None) -> list[PulledState]:
        states = list(self.states.values()) if self._counts else []
        return [one for one in states if one is not but and one.edited()]

    async def survive_crash(self) -> bool:
        """Whether what the modules have is to be stored after an exception; warns of what is lost.

        Weights that were set since the last step may stand in for the trained ones for a while, as
        an average does for validation, and so may the buffers. A crash stores neither.
        """
        changes = await in_thread(self.changes)
        foreign = [name for name, now in changes.items() if not self._is_of_last_step(name, now)]
        ending = f'a worker of model "{self._core.model.name}" ends'
        dropped = foreign or (await in_thread(self.buffers.in_doubt) if self.buffers else [])
        if dropped and not foreign:
            await self.send_all()  # weights of the last step that were put back
        if dropped:
            warnings.warn(
                f"{ending} by an exception: what the program has set in {', '.join(dropped[:5])} "
                f"is not stored, nor are the latest buffers; push_state_dict stores them",
                stacklevel=1,
            )
        replaced = [
            name
            for name, one in self._latest.items()
            if (foreign or name not in changes)
            and name in self._of_last_step
            and (name in self.doubts or not self._is_of_last_step(name, one))
        ]
        if replaced:
            has = "may have" if replaced[0] in self.doubts else "has"
            warnings.warn(
                f"{ending} by an exception, and the model {has} what the program had set in "
                f"{', '.join(replaced[:5])} for a seal, checkpoint or pull, not the values of its "
                f"last step",
                stacklevel=1,
            )
        return not dropped

    def closed(self) -> None:
        """Notes how the worker leaves its modules: nobody sends later changes."""
        trained = self.trained()
        for module, _ in self.modules:
            note_released(self._core.model, module, trained)

    def _is_of_last_step(self, name: str, values: torch.Tensor) -> bool:
        made = self._of_last_step.get(name)
        return made is not None and same(values, self._unedited(name, made, values.dtype))

    def _unedited(self, name: str, given: torch.Tensor, dtype: torch.dtype) -> torch.Tensor:
        """What a tensor has of the store's values if it was only converted to a dtype since."""
        of_step, held_as = self._received.get(name, (None, dtype))
        return (given.to(held_as) if given is of_step else given).to(dtype)

    def dtypes_of(self, name: str) -> list[torch.dtype]:
        """Those that the store's values were converted to, on their way to a tensor of rank 0."""
        latest = self._latest[name]
        of_step, held_as = self._received.get(name, (None, latest.dtype))
        return [latest.dtype, held_as] if latest is of_step else [latest.dtype]

    def any(self) -> bool:
        """Whether there are changes that were not sent."""
        return bool(self.changes() or self._edited_states())

    def holds(self, name: str) -> bool:
        """Whether the worker may send changes of a tensor, be it a buffer."""
        return self.buffers is not None and self.buffers.holds(name)

    def tell_assigned(self, arrays: Mapping[str, object]) -> None:
        """Tells all trainers of the model of arrays that the program has pushed."""
        model, values = self._core.model, {}
        for name, one in arrays.items():
            array, codec = checked(model[name], one, model[name].shape)
            tensor = torch.tensor(array, device="cpu").reshape(model[name].shape)
            values[name] = tensor.view(torch.bfloat16) if codec is Codec.BF16 else tensor
        tell_pushed(self._core.cluster, model, values)

    async def tell_changed(self, names: Set[str]) -> None:
        """Learns of pushes that have not assigned these tensors whole."""
        if self.buffers is not None and self._counts:
            held = await in_thread(self.buffers.held)
            for name in (one for one in names if one in held and one not in self.outer):
                pushed = self._pushed if name in self.tensors else self.buffers.pushed_over
                pushed.note_changed(name, held[name])
        if self.diloco is not None and (outer := [one for one in names if one in self.diloco]):
            stored = await self._stored(outer)
            self.diloco.changed({name: torch.from_numpy(one) for name, one in stored.items()})

    async def _stored(self, names: Iterable[str]) -> dict[str, Array]:
        model, client = self._core.model, aio.AsyncClient(self._core.cluster, aio.ROOM)
        # Another Model, because the worker's remembers what its gradients are computed at.
        return await client.pull(Model(model.message, model.shard_count), names)

    def changes(self, of: Set[str] | None = None) -> dict[str, torch.Tensor]:
        """Copies of the values that have changed, by name; of all tensors, or of some."""
        self._latest.update(self._pushed.take_written() | self._interrupted.take_written())
        # A peer that is being closed sends its inner steps before its heartbeats end.
        live = [one for one in list(self._peers) if one._core._tenure.is_beating]
        outer = [self.outer, self.unparametrized(self.tensors), *(one.outer for one in live)]
        names = [name for name in list(self._latest) if not any(name in one for one in outer)]
        names = [name for name in names if of is None or name in of]
        return {name: one for name in names if (one := self._change(name)) is not None}

    def _change(self, name: str) -> torch.Tensor | None:
        """A copy of a tensor that has changed; None also while a step replaces its values."""
        while (stamp := self._stamps.get(name)) is not _WRITING and has_elements(
            self.tensors[name]
        ):
            latest, now = self._latest[name], self.tensors[name].detach().to("cpu")
            if now.shape != latest.shape:
                break
            if name not in self.doubts and same(now, self._unedited(name, latest, now.dtype)):
                break
            values = now.clone()
            if self._stamps.get(name) is stamp and self._latest[name] is latest:
                return values
        return None

    async def _send(self, changes: Mapping[str, torch.Tensor]) -> None:
        """Sends changes; if this fails, they are changes still."""
        try:
            await self.set_elements(changes, self._latest)
        finally:
            for name in changes:
                self._of_last_step.setdefault(name, self._latest[name])
        self._sent.update(changes)  # first: `end_step` then leaves these in `_latest`
        self._latest.update(changes)  # in their own dtype, which may have more digits

    async def set_elements(
        self, changes: Mapping[str, torch.Tensor], before: Mapping[str, torch.Tensor]
    ) -> None:
        """Sets those elements in the store in which tensors differ from their former values."""
        model = self._core.model
        await self.doubts.end_pushes(changes)
        stored = await self._stored(changes)
        together = model.consistency == "bsp"  # then nobody makes a step now
        assigned: dict[str, Array] = {}
        added: dict[str, Array] = {}
        rest: dict[str, Array] = {}
        narrowed: list[str] = []
        elements: dict[str, torch.Tensor] = {}
        for name, now in changes.items():
            there, latest = torch.from_numpy(stored[name]), before[name]
            changed = self.doubts.beside(name, now != self._unedited(name, latest, now.dtype))
            elements[name] = changed
            wanted = torch.where(changed, now.float(), there)
            if wanted.equal(there):
                continue
            check_magnitudes(model[name], wanted.numpy())
            if latest.itemsize < now.itemsize <= there.itemsize:
                self._tell_of_rounding(name, latest.dtype, changed)
            _, held_as = self._received.get(name, (None, latest.dtype))
            if now.itemsize < held_as.itemsize and model[name].dtype == "F32":
                narrowed.append(name)
            if not together and not self._told_of_overwriting and name not in self.doubts:
                self._tell_of_overwriting(name, latest, there, changed & (wanted != there))
            # No sum leads back from NaN or infinity.
            if together or not (difference := wanted - there).isfinite().all():
                assigned[name] = wanted.numpy()
                continue
            added[name] = difference.numpy()
            # The difference from a much larger value, as of a diverged model, lacks digits.
            if not (reached := there + difference).equal(wanted):
                rest[name] = (wanted - reached).numpy()
        if narrowed:
            logger.warning(
                "what the program has set in %s is stored rounded, since the module was converted "
                "to fewer digits before it was sent: convert a copy",
                ", ".join(narrowed[:5]),
            )
        if assigned or added:
            await self._core._require_rank()
        for values, operation in (assigned, "assign"), (added, "add"), (rest, "add"):
            if values:
                with self.doubts.sending({name: elements[name] for name in values}):
                    await self._core.change(values, operation)
        self.doubts.forget(changes)

    def _tell_of_rounding(self, name: str, dtype: torch.dtype, edited: torch.Tensor) -> None:
        """Warns if rounded weights replace the store's step after step."""
        if 2 * edited.count_nonzero() <= edited.numel():
            return
        step = self._core.last_step
        again = self._rounded_at.get(name) == step - 1
        self._rounded_at[name] = step
        if again and not self._told_of_rounding:
            self._told_of_rounding = True
            logger.warning(
                "the program edits most of %s after each step, and the store takes these values, "
                "which were rounded to %s: smaller updates are lost; use weights_dtype=float32",
                name,
                dtype,
            )

    def _tell_of_overwriting(
        self, name: str, latest: torch.Tensor, there: torch.Tensor, edited: torch.Tensor
    ) -> None:
        if (edited & (there.to(latest.dtype) != latest)).any():
            self._told_of_overwriting = True
            logger.warning(
                'values that the program has set in %s replace steps that others have made of "%s" '
                "meanwhile; to refresh a module, call pull_state_dict(client, model, module)",
                name,
                self._core.model.name,
            )

    def pulled(self, filled: Filled, through: Model) -> None:
        """Takes the values of some tensors for the store's: they have just come from there."""
        for name, tensor in self.tensors.items():
            if filled(tensor):
                self.watch(name, tensor)
                self._core.model._renew_pulls(through[name], through)
        if self.kept is not None:
            self.kept.pulled(filled)

    def pushed(self, values: Mapping[str, torch.Tensor]) -> None:
        """Has tensors be compared with pushed values, once the program writes to them."""
        self.doubts.forget(values)
        for name in self._latest.keys() & values.keys():
            if has_elements(self.tensors[name]):
                self._pushed.note(name, self.tensors[name], values[name])
