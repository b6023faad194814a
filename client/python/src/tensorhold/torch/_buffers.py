"""What a module holds besides the parameters that are trained, kept up to date in the store.

BatchNorm's statistics, averages of weights and counters change in the trainer's process, and no
gradient says so. As with DistributedDataParallel, those of rank 0 count. A model with a quorum
goes on without any one rank: there, those of the lowest live rank count.
"""

from __future__ import annotations

import asyncio
import time
import warnings
from collections.abc import Awaitable, Callable, Container, Iterable, Mapping, Set
from functools import partial
from typing import NamedTuple

import torch
from torch.nn import Parameter

from tensorhold import aio
from tensorhold._catalog import Catalog
from tensorhold._loop import Started, in_thread
from tensorhold._push_check import check_range
from tensorhold._threads import IN_STATE_DICT, in_io_thread
from tensorhold._trainers import warn_of_unsent
from tensorhold._waits import logger, training_status
from tensorhold.errors import (
    InvalidError,
    SessionExpiredError,
    StaleError,
    UnavailableError,
    UnknownError,
    error,
)
from tensorhold.model import Model
from tensorhold.torch._conversion import (
    Array,
    check_assignment,
    is_float8,
    to_stored,
    torch_dtype,
    unconverted,
)
from tensorhold.torch._edits import Edits, Named, Outer, has_elements
from tensorhold.torch._holders import Filled, add_holder, tell_pulled
from tensorhold.torch._kept_edits import Before, KeptEdits
from tensorhold.torch._loading import has_post_hooks, held_by, load_copies, warn_of_transformed
from tensorhold.torch._marks import Mark
from tensorhold.torch._pushed import Pushed
from tensorhold.torch._refresh import refresh
from tensorhold.torch._released import log_undone, take_written
from tensorhold.torch._sources import note_filled, source_of, warning_of_undone_writes
from tensorhold.torch._structure import (
    Structure,
    fits,
    tensors_by_name,
    warn_of_overwritten,
)
from tensorhold.worker import Worker

PERIOD_SECONDS = 1.0
"""Least time between two looks at the buffers during training."""
SHARE = 20
"""They take at most one part in so many of the time."""
EXACT_BYTES = 64 << 20
"""Of parameters that such a look compares whole, in turns; it samples the others."""
SLOWEST_RATE = 10 << 20
"""Bytes a second. A push that is slower has waited for a server, which is no cost of the look."""


class _Change(NamedTuple):
    mark: Mark
    values: Array | torch.Tensor
    """A copy; a tensor if its dtype was converted."""
    partial: bool = False
    """Others may train it, so only the elements are sent in which its marks' values differ."""


Changes = dict[str, _Change]
"""By name in the model."""


class Buffers:
    """What the store does not train of a module: buffers, and parameters that the program changes.

    When one is made, the module takes the model's values: those of its parameters too, as each rank
    does with DistributedDataParallel. From then on the rank that counts sends what has changed:
    once a second while steps are made, and before this process seals a version, makes a checkpoint,
    pulls the state dict or leaves the model.

    A worker's optimizers may have modules of their own, such as a generator and a discriminator:
    the last one that is made sends what all of them have, and the worker's `Edits`.

    A tensor's mark moves only when the store has its values. So a look for changes can be
    interrupted or run beside another one, and holds no lock that a signal handler could wait for.

    Args:
        trained: names of the tensors that the optimizer is about to train.
        outer: the worker's DiLoCos; None for a RemoteOptimizer.
    """

    def __init__(
        self,
        module: torch.nn.Module | None,
        worker: Worker,
        names: Mapping[str, str],
        trained: Container[str],
        outer: Outer | None = None,
    ) -> None:
        self._core, self._loop = worker.core, worker._loop
        self._edits = edits = Edits.of(worker)
        self.end_round()
        try:
            self.send_now()  # what an earlier one has of this worker, before it is overwritten
        except InvalidError as refusal:
            # A diverged module is a reason to go on with another.
            if refusal.reason != "NONFINITE" or any(module is one for one, _ in edits.modules):
                raise
            warn_of_unsent([refusal])
        if outer is not None:
            edits.diloco = outer
        own: list[Named] = [] if module is None else [(module, names)]
        state = {} if module is None else held_by(module, worker.model, names)
        known = {names.get(key, key): one for key, one in state.items()}
        stepped = {key for key in state if names.get(key, key) in trained}
        if module is not None:
            warn_of_transformed(module, state, stepped)
        by_hand = edits.kept.addresses() if edits.kept else {}
        before = edits.kept.before_refresh() if edits.kept else Before({}, set())
        kept = {
            key
            for key, one in known.items()
            if key in by_hand and has_elements(one) and by_hand[key] == one.data_ptr()
        }
        taken = {key: one for key, one in known.items() if key in worker.model and key not in kept}
        written = take_written(worker.model, module, taken)
        with warning_of_undone_writes(worker.model):
            self.overwritten = refresh(self._core, self._loop, taken)
            """Names of the tensors that had other values than the model."""
        changed = {key: known[key] for key in self.overwritten if key in known}
        edits.warn_of_other_models(changed)
        log_undone(worker.model, written.intersection(self.overwritten))
        if any(module is one for one, _ in edits.modules):
            warn_of_overwritten(changed, edits)
        if module is not None and self.overwritten:
            filled = {key for key in state if names.get(key, key) in worker.model}
            tell_pulled(worker.core.cluster, worker.model, load_copies(module, state, filled))
            if has_post_hooks(module):  # steps begin at the model's values, whatever they have done
                again = {k: v for k, v in known.items() if k in trained and k not in kept}
                refresh(self._core, self._loop, again)
        if module is not None:
            edits.follow(module, names, known)
            note_filled(worker.model, module, state)
        others = [
            one
            for one in edits.modules
            if not tensors_by_name([one], worker.model).keys() <= known.keys()
        ]
        self._modules = edits.modules = [*others, *own]
        self._marks: dict[str, Mark | None] = {}
        self._looked_at: set[str] = set()
        """What a seal, checkpoint or pull has sent since the last step; a change puts it back."""
        self.pushed_over = Pushed()
        self._dtypes: dict[str, torch.dtype] = {}
        """The first that each tensor had."""
        self._sent: set[str] = set()
        is_source = module is not None and module is source_of(worker.model)
        added = {key for key in known if is_source and key not in worker.model}
        self._structure = Structure(worker, self._modules, added)
        self._structure.warn_of_unknown(known, is_source)
        self._is_trained = self._structure.is_trained
        self._trained_first = trained
        self._turn = asyncio.Lock()
        self._next = 0.0
        self._sending: Started[None] | None = None
        self._may_count = worker.rank == 0 or worker.model.consistency == "quorum"
        self.viewed: set[str] = set()
        if worker.rank > 0 and worker.model.consistency in ("bsp", "ssp"):
            left = by_hand.keys() - taken.keys()
            edits.kept = KeptEdits(worker, self._structure, left, self.overwritten, before)
        edits.buffers = self
        if self._may_count:
            self._settle(self._changed())
            add_holder(worker, self)
            worker.core.cluster.local_state[worker.core] = worker.model.id, self.send_all

    def held(self) -> dict[str, torch.Tensor]:
        """All tensors of the worker, by their names in the model."""
        return self._structure.held()

    def is_sender(self) -> bool:
        return self._edits.buffers is self and self._core in self._core.cluster.local_state

    def end_round(self) -> None:
        """Sends the inner steps of an earlier DiLoCo, before the model's values replace them."""
        core = self._core
        if core.before_leaving is not None:
            self._loop.run(_ended(core.before_leaving()))

    def trains(self, names: Iterable[str]) -> None:
        """Ends earlier DiLoCos of these tensors, which would send their steps a second time."""
        diloco = self._edits.diloco
        if diloco is not None and (taken := {name for name in names if name in diloco}):
            diloco.end(taken)
            if self._may_count:
                self._settle(self._changed())  # its other tensors are the program's from now on

    def pulled(self, filled: Filled, through: Model) -> None:
        """Takes the values of some tensors for the store's: they have just come from there."""
        model = self._core.model
        for stored, tensor in tensors_by_name(self._modules, model).items():
            kept = fits(model, stored, tensor) and not self._is_trained(model[stored].name)
            if kept and filled(tensor):
                self._marks[model[stored].name] = self._mark(model[stored].name, tensor)
                self.pushed_over.forget(model[stored].name)
                self._edits.doubts.forget([model[stored].name])
        if self.viewed:
            self.viewed -= {name for name, one in self.held().items() if filled(one)}

    def pushed(self, values: Mapping[str, torch.Tensor]) -> None:
        """Has tensors be sent whole in place of pushed values, once the program writes to them."""
        for name, tensor in self.held().items():
            if name in values and not self._is_trained(name):
                self.pushed_over.note(name, tensor, values[name])

    def _mark(self, name: str, tensor: torch.Tensor, sent: torch.Tensor | None = None) -> Mark:
        if name in self._trained_first:
            return Mark(tensor, rounded=False, sent=sent)
        copied = tensor.requires_grad and self._core.model[name]._trainable
        return Mark(tensor, copied, sent=sent)

    def send_now(self) -> None:
        """Sends what this worker has changed, whoever keeps it."""
        _, send = self._core.cluster.local_state.get(self._core, (0, None))
        if send is not None:
            self._loop.run(_ended(send()))

    def stepped(self) -> None:
        """Begins to send what has changed, unless that was done lately."""
        if self._core.closed:  # `close` sends it next, and would not wait for this push
            return
        if (latest := self._edits.buffers) and latest is not self:
            latest.stepped()
            return
        self.viewed.clear()
        self._looked_at.clear()
        if self._edits.kept is not None:
            self._edits.kept.stepped()
        idle = self._sending is None or self._sending.done()
        # In the loop, which hooks of the module may wait for, `end_round` sends it next.
        if self._may_count and idle and not in_io_thread() and time.monotonic() >= self._next:
            began, failure = time.monotonic(), self._sending and self._sending.failure()
            self._sending = self._loop.start(self._push_in_turn(self._changed(), began))
            if isinstance(failure, InvalidError):  # it would recur; others end by themselves
                warnings.warn(f"a tensor of the module is not stored: {failure}", stacklevel=1)

    def in_doubt(self) -> list[str]:
        """Names of changed tensors that may not go with the trained weights in the store.

        Frozen weights may have an adapter merged in, or be a version's. Buffers go with whatever a
        DiLoCo's tensors have now.
        """
        held, diloco = self.held(), self._edits.diloco
        all_of_them = bool(self.viewed) or (diloco is not None and diloco.have_unsent())
        return [
            name
            for name in self._changed(exactly=True)
            if all_of_them
            or (isinstance(held.get(name), Parameter) and name not in self._looked_at)
        ]

    def holds(self, name: str) -> bool:
        """Whether it may send a tensor: a buffer may have been None so far."""
        unseen = name not in self._structure.first and not self._core.model[name]._trainable
        return name in self._marks or self._is_trained(name) or unseen

    async def send_some(self, names: Set[str]) -> None:
        """As `send_all`, of some tensors: the others may have their values only for a while."""
        if self.is_sender():
            async with self._turn:
                await self._send_all(await in_thread(partial(self._changed, True, names)), names)
                self.viewed = {
                    one for one in self.viewed if self._core.model[one].name not in names
                }

    async def send_all(self) -> None:
        """Sends what has changed; returns when the store has it.

        Raises:
            TensorholdError: why it does not have it.
        """
        if IN_STATE_DICT.get():  # sending would call that hook again
            return
        async with self._turn:  # after what is under way, which may fail
            # Not in the loop, which hooks of the module may wait for.
            await self._send_all(await in_thread(partial(self._changed, exactly=True)))
            self.warn_of_version_in_round()
            if self._edits.early:
                logger.warning(
                    'model "%s" may have a step that its module lacks, or a part of it: with '
                    "overlap=True it began during backward. Seal, pull or close after step()",
                    self._core.model.name,
                )
            if self.viewed:
                logger.warning(
                    'model "%s" now has the values of the version that was pulled into its module; '
                    "to only look at a version, pull it into a copy",
                    self._core.model.name,
                )
            self.viewed.clear()

    def warn_of_version_in_round(self) -> None:
        """Tells of a version that a DiLoCo is about to take for the work of its inner steps."""
        diloco, outer = (
            self._edits.diloco,
            {one for one in [*self.viewed] if one in self._edits.outer},
        )
        self.viewed -= outer
        if outer and diloco is not None and diloco.have_unsent():
            self.viewed.clear()
            warnings.warn(
                f'model "{self._core.model.name}" gets only the buffers and frozen weights of a '
                f"version that is pulled into a DiLoCo's module; its trained weights count as a "
                f"pseudo-gradient. To go back to it, call push_state_dict right after the pull; "
                f"to only look at it, pull it into a copy",
                stacklevel=1,
            )

    async def _send_all(self, changed: Changes, of: Set[str] | None = None) -> None:
        edited = (
            self._edits.any() if of is None else await in_thread(partial(self._edits.changes, of))
        )
        if not changed and not edited:
            return
        self._looked_at.update(changed)
        told = self._core.failed
        try:
            await self._core._require_rank()
        except (SessionExpiredError, UnknownError):
            if self._core.joined.rank == 0 and await self._has_model():  # others have stand-ins
                lost = (
                    f"{self._lacks(changed)}: the lease of its worker was over, or rank 0 was "
                    f"taken over; join again, and store what is to be kept with push_state_dict"
                )
                if not told:
                    raise error("SESSION_EXPIRED", lost) from None
                warnings.warn(lost, stacklevel=1)
            self._settle(changed)
            return
        except UnavailableError as failure:
            raise error(failure.reason, f"{self._lacks(changed)}: {failure.args[0]}") from None
        if edited:
            await (self._edits.send_all() if of is None else self._edits.send_weights(of))
        try:
            await self._push(changed, time.monotonic())
        except StaleError:  # a checkpointed model went back: all that was sent since is new again
            await self._push(await in_thread(partial(self._changed, of=of)), time.monotonic())

    def _lacks(self, changed: Changes) -> str:
        names = ", ".join([*self._edits.changes(), *changed][:5]) or "its optimizer's state"
        return f'model "{self._core.model.name}" lacks the latest values of {names}'

    async def _has_model(self) -> bool:
        """Whether the store still has the worker's model: deleting one ends its sessions, too."""
        model = self._core.model
        try:
            return (await Catalog(self._core.cluster).edition(model.name, model.id)).id == model.id
        except UnknownError:
            return False

    async def _push_in_turn(self, changed: Changes, began: float) -> None:
        async with self._turn:
            await self._push(changed, began, background=True)

    async def _push(self, changed: Changes, began: float, background: bool = False) -> None:
        sizes = (self._core.model[name].elements for name in changed)
        longest = time.monotonic() - began + PERIOD_SECONDS / SHARE + 4 * sum(sizes) / SLOWEST_RATE
        try:
            if changed and await self._counts():
                whole = {key: one for key, one in changed.items() if not one.partial}
                # Otherwise all or nothing: a pull that restores a diverged module comes next.
                partly = background or self._core.closed
                store = self._store_valid if partly else self._core.change
                parts = [partial(store, await self._unrounded(whole))]
                parts += [partial(self._set_elements, *one) for one in changed.items()]
                await _run_all(parts, despite_refusals=partly)
                self._settle(changed)
            else:
                self._send_later(changed)
        except BaseException as failure:
            self._send_later(changed, lost=isinstance(failure, StaleError))
            raise
        finally:
            now = time.monotonic()
            self._next = now + max(PERIOD_SECONDS, SHARE * min(now - began, longest))

    async def _set_elements(self, name: str, one: _Change) -> None:
        before = self._marks.get(name)  # now: another look may have sent some meanwhile
        if one.partial and one.mark.values is not None:
            if before is None or before.values is None:
                await self._core.change({name: to_stored(self._core.model[name], one.mark.values)})
            else:
                await self._edits.set_elements({name: one.mark.values}, {name: before.values})
            self._settle({name: one})

    async def _store_valid(self, values: dict[str, Array]) -> None:
        """Assigns values. One that is refused, as for a NaN, raises when the others are stored."""
        try:
            await self._core.change(values)
        except InvalidError:
            model = self._core.model
            valid = {name: one for name, one in values.items() if _is_valid(model, name, one)}
            if 0 < len(valid) < len(values):
                await self._core.change(valid)
            raise

    async def _counts(self) -> bool:
        """Whether this worker is rank 0, or else known to have the lowest live rank."""
        core = self._core
        if core.joined.rank == 0:
            return True
        live = (await training_status(core.cluster, core.model.id)).sessions
        return bool(live) and min(live, key=lambda one: one.rank).session == core.joined.session

    def _settle(self, changed: Changes) -> None:
        """Has later looks compare with these values."""
        self._marks.update({key: one.mark for key, one in changed.items()})
        self._edits.doubts.forget(changed)

    def _send_later(self, changed: Changes, lost: bool = False) -> None:
        """Has changes found again at the next look; with `lost`, also all that were sent."""
        for key in list(self._marks):
            if key in changed and changed[key].partial:
                continue  # its mark differs still, and tells the elements
            if key in changed or (lost and key in self._sent):
                self._marks[key] = None

    async def _unrounded(self, changed: Changes) -> dict[str, Array]:
        """The changes without those of a conversion: it takes no digits from what is stored."""
        model, client = self._core.model, aio.AsyncClient(self._core.cluster, aio.ROOM)
        values: dict[str, Array] = {}
        for name, (_, one, _) in changed.items():
            if not isinstance(one, torch.Tensor):
                values[name] = one
                continue
            # Another Model, because the worker's remembers what its gradients are computed at.
            stored = await client.pull(Model(model.message, model.shard_count), [name])
            merged = await in_thread(partial(_merged, model, name, stored[name], one))
            if merged is not None:
                values[name] = merged
        return values

    def _changed(self, exactly: bool = False, of: Set[str] | None = None) -> Changes:
        """What differs from its mark.

        Args:
            exactly: look at every element; otherwise most parameters, which may be most of a
                large model, are sampled.
            of: the names to look at; None: all.
        """
        model = self._core.model
        changed: Changes = {}
        state = tensors_by_name(self._modules, model)
        self._structure.warn_of_left_out(state, exactly)
        self._structure.warn_of_truncated(state, self._dtypes.copy())
        if exactly:
            self._structure.warn_of_removed(state)
        self._marks.update(dict.fromkeys(self.pushed_over.take_written()))
        moved, due = self._structure.moved(state), self._due(state)
        for stored, tensor in state.items():
            if not fits(model, stored, tensor) or self._is_trained(model[stored].name):
                continue
            if of is not None and model[stored].name not in of:
                continue
            if model.aliases.get(stored) in state:  # the tensor of its first name counts
                continue
            if stored in moved:
                self._structure.warn_of_moved(moved[stored], stored)
                continue
            key = model[stored].name
            if key not in self._dtypes:
                self._dtypes[key] = unconverted(model[key], tensor.dtype)
            converted = self._dtypes[key] != tensor.dtype
            # A layer that is added may have the name of one that another process trains.
            appeared = stored not in self._structure.first
            is_new = appeared and (not model[stored]._trainable or self._structure.had(stored))
            if key not in self._marks and not converted and not is_new:
                if appeared:
                    self._structure.warn_of_appeared(stored)
                self._marks[key] = self._mark(key, tensor)
                continue
            mark = self._marks.get(key)
            whole = exactly or stored in due or not isinstance(tensor, Parameter)
            doubted = key in self._edits.doubts
            if mark is None or doubted or mark.differs(tensor, whole):
                now = tensor.detach().to("cpu", copy=True)  # another thread may be changing it
                if mark is not None and not doubted and mark.is_only_converted(now):
                    self._marks[key] = self._mark(key, tensor, now)
                    continue
                self._sent.add(key)
                if mark is not None and mark.values is not None:
                    changed[key] = _Change(Mark(tensor, copied=True), tensor, partial=True)
                    continue
                changed[key] = _Change(
                    self._mark(key, tensor, now),
                    now if converted else to_stored(model[stored], now),
                )
        return changed

    def _due(self, state: Mapping[str, torch.Tensor]) -> set[str]:
        """The parameters whose turn it is to be compared whole: those that have waited longest."""
        waiting = [
            (mark.compared, name)
            for name, mark in self._marks.copy().items()
            if mark and isinstance(state.get(name), Parameter) and not self._is_trained(name)
        ]
        due, size = set(), 0
        for _, name in sorted(waiting):
            due.add(name)
            if (size := size + state[name].numel() * state[name].itemsize) >= EXACT_BYTES:
                break
        return due


def _merged(model: Model, name: str, stored: Array, tensor: torch.Tensor) -> Array | None:
    """Stored values, with those of a tensor that are not these rounded; None if there are none."""
    there, now = torch.from_numpy(stored), tensor.detach().cpu()
    if is_float8(model[name]) and now.is_floating_point():
        there = there.view(torch_dtype(model[name])).float()
    if now.is_floating_point() or now.is_complex():
        same = there.to(now.dtype) == now
    else:  # `module.to` makes no integers: the program has set these, and its 0 is not 0.7
        same = there == now.to(there.dtype)
    merged = torch.where(same, there, now.to(there.dtype))
    return None if same.all() else to_stored(model[name], merged)


def _is_valid(model: Model, name: str, values: Array) -> bool:
    try:
        check_assignment(model[name], values)
        check_range(model[name], values)
    except InvalidError:
        return False
    return True


async def _run_all(parts: Iterable[Callable[[], Awaitable[None]]], despite_refusals: bool) -> None:
    """Runs one after another, and raises the first failure."""
    refused: list[InvalidError] = []
    for part in parts:
        try:
            await part()
        except InvalidError as refusal:
            if not despite_refusals:
                raise
            refused.append(refusal)
    if refused:
        raise refused[0]


async def _ended(work: Awaitable[None]) -> None:
    await work
