"""Low-communication training: many local steps, then one exchange of their difference."""

from __future__ import annotations

import operator
import warnings
import weakref
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any

import torch

from tensorhold import aio
from tensorhold._compiler import not_compiled
from tensorhold._fate import Fate
from tensorhold._waits import logger
from tensorhold.errors import InvalidError, StepError, error
from tensorhold.model import Model
from tensorhold.torch import _inner
from tensorhold.torch._buffers import Buffers
from tensorhold.torch._bulk import same
from tensorhold.torch._dilocos import DiLoCos
from tensorhold.torch._edits import Edits
from tensorhold.torch._exchange import require_shapes, warn_of_fewer_digits
from tensorhold.torch._holders import Filled, add_holder
from tensorhold.torch._identity import (
    FROZEN,
    by_first_names,
    groups_of,
    module_of,
    named,
    tensors_of,
    whole_module,
)
from tensorhold.torch._in_use import beside_dilocos
from tensorhold.torch._memory import require_own_memory
from tensorhold.torch._missed_steps import has_missed, next_missed
from tensorhold.torch._outer_step import OuterStep, on_host
from tensorhold.torch._scaling import (
    check_unasked,
    drop_rows,
    stepping_scaler,
    take_tables,
)
from tensorhold.torch.embedding import hand_over
from tensorhold.worker import Worker


class DiLoCo:
    """Sends a pseudo-gradient every H steps of a local optimizer (Douillard et al., 2023).

    When the worker is closed, the steps since the last one are sent too.

    The model is BSP or has a quorum, its optimizer is the outer one: sgd with lr 0.7, momentum 0.9
    and nesterov 1 in the paper. The pseudo-gradient is the values as last received minus those now;
    it is encoded as the worker's gradients are (q4_0 with error feedback serves well).

    A model with a quorum weights it by the inner steps and samples that are in it, and goes on
    without workers that are slow or gone. Its rounds need to know the age of the values: unless
    they were pulled through `worker.model`, they are pulled again here.

    Args:
        named_parameters: the module, or its `named_parameters()`: it takes over the model's values,
            and its buffers are kept in the store, as by a RemoteOptimizer.
        optimizer: the inner one, of this worker alone.
        every: H, inner steps between two outer ones.

    Example:
        outer = DiLoCo(net, torch.optim.AdamW(net.parameters()), worker, 50)
        for inputs, labels in batches:
            outer.zero_grad()
            loss(net(inputs), labels).backward()
            outer.step()
    """

    def __init__(
        self,
        named_parameters: torch.nn.Module
        | Iterable[tuple[str, torch.Tensor]]
        | Iterable[dict[str, Any]]
        | Iterable[torch.Tensor],
        optimizer: torch.optim.Optimizer,
        worker: Worker,
        every: int,
    ) -> None:
        if every < 1:
            raise error("REQUEST_INVALID", f"every: value={every} allowed=from 1")
        if every % 1 > 0:
            warnings.warn(
                f"every={every} is no whole number, so outer steps may never come", stacklevel=2
            )
        for place, group in enumerate(optimizer.param_groups if worker.model.tables else ()):
            if not group["params"]:
                warnings.warn(
                    f"parameter group {place} of the inner optimizer is empty: rows of an "
                    f"embedding step with their table's options, as of TableSpec(…, optimizer=)",
                    stacklevel=2,
                )
        given = module_of(named_parameters)
        pairs = given.named_parameters() if isinstance(given, torch.nn.Module) else given
        listed = [one for group in groups_of(pairs) for one in group["params"]]
        members = [one for one in listed if tensors_of([one])[0].requires_grad]
        module, names = whole_module(given, listed, worker.model, {})
        if module is None and isinstance(given, torch.nn.Module):
            module = given  # one with layers that the model lacks
        self._tensors = by_first_names(
            worker.model, named(members, worker.model, module, names, ())
        )
        frozen = [one for one in listed if not tensors_of([one])[0].requires_grad]
        pairs = named(frozen, worker.model, module, names, self._tensors)
        stored = {
            name: one
            for name, one in by_first_names(worker.model, pairs).items()
            if name in worker.model and name not in self._tensors
        }
        self._frozen = {name: one for name, one in stored.items() if worker.model[name].optimizer}
        """Those that the model can train, and that are trained once they are thawed."""
        self._untrainable = {name: one for name, one in stored.items() if name not in self._frozen}
        """Those that it can't train, until the program is warned of their gradients."""
        model = worker.model
        if trainable := {
            name for name in self._tensors if name in model and model[name]._trainable
        }:  # else the first outer step says what the model lacks
            for name in self._tensors.keys() - trainable:
                self._untrainable[name] = self._tensors.pop(name)
        known = worker.core.before_leaving
        parts = known if isinstance(known, DiLoCos) else DiLoCos()
        self._parts = parts
        self._module, self._names = module, names
        self._optimizer = optimizer
        self._inner = {*tensors_of(members), *stored.values()}
        """Tensors that this looks after, or that the program was warned of."""
        self._worker = worker
        self._every = every
        self._outer = OuterStep({})
        """The latest one."""
        self._assigning: Mapping[str, torch.Tensor] | None = None
        """The values of an outer step, while only some tensors may have them."""
        self.inner_steps = 0
        self._stepped_at = 0
        """Inner steps of all the worker's DiLoCos at its last one."""
        self._take_turn()
        add_holder(worker, parts)
        worker.core.before_leaving = parts
        modules = (one for one in (module, given) if isinstance(one, torch.nn.Module))
        hand_over(torch.nn.ModuleList(modules), worker)
        _watch_inner_steps(self)

    def _take_turn(self) -> None:
        """Begins at the model's values, in place of other optimizers of its tensors."""
        Edits.of(self._worker).claim(self._tensors.values())
        self._buffers = Buffers(
            self._module, self._worker, self._names, {*self._tensors}, self._parts
        )
        self._buffers.trains(self._tensors)
        self._received = {name: on_host(one) for name, one in self._tensors.items()}
        """The values that the inner steps began with, rounded as the tensors hold them."""
        self._pending: int | None = None
        """The outer step that was sent, until its values are taken over or it is refused."""
        self._unsent_steps = self._unsent_samples = 0
        self._pushed: dict[str, torch.Tensor] = {}
        """Values that the program has pushed since the last step, and that the tensors lack."""
        self._changed: dict[str, torch.Tensor] = {}
        if self._worker.model.consistency == "quorum":
            self._pull_unseen()
        self._parts.add(self)

    @torch.no_grad()
    def _pull_unseen(self) -> None:
        """Takes over the values of which the worker's model has recorded no pull."""
        model = self._worker.model
        unseen = {
            name: one
            for name, one in self._received.items()
            if any(model.computed_at(model[name].id, i) is None for i in range(model[name].blocks))
        }
        if unseen:
            self._worker._loop.run(self._pull(unseen))
        for name, pulled in unseen.items():
            self._tensors[name].copy_(pulled)
            self._receive(name, pulled)

    async def _pull(self, into: Mapping[str, torch.Tensor]) -> None:
        arrays = {name: one.numpy() for name, one in into.items()}
        client = aio.AsyncClient(self._worker.core.cluster, aio.ROOM)
        await client.pull(self._worker.model, arrays, out=arrays)

    def _receive(self, name: str, values: torch.Tensor) -> None:
        # What a half-precision tensor rounds away is no work of the inner steps.
        self._received[name] = values.to(self._tensors[name].dtype).to(torch.float32)

    def _pulled(self, filled: Filled, through: Model) -> None:
        """Has the inner steps begin anew at values that the program has pulled."""
        for name, one in (self._tensors | self._frozen).items():
            if filled(one):
                self._worker.model._renew_pulls(through[name], through)
        if all(map(filled, self._tensors.values())):
            pending = (0, 0) if self._pending is None else self._outer.work
            self._unsent_steps, self._unsent_samples = pending
        for name, one in self._tensors.items():
            if filled(one):
                self._received[name] = on_host(one)
                if name in self._outer.sent:
                    self._outer.sent[name] = self._received[name]

    def _note_pushed(self, values: Mapping[str, torch.Tensor]) -> None:
        """Has the inner steps begin anew at pushed values that the tensors have, now or later."""
        self._changed = {name: one for name, one in self._changed.items() if name not in values}
        pushed = self._pushed | {
            name: values[name].detach().to("cpu", one.dtype, copy=True)
            for name, one in self._tensors.items()
            if name in values
        }
        held = {name for name, one in pushed.items() if self._tensors[name].cpu().equal(one)}
        self._pushed = {name: one for name, one in pushed.items() if name not in held}
        self._receive_equal(self._pushed)
        if tensors := {self._tensors[name] for name in held}:
            self._pulled(tensors.__contains__, self._worker.model)

    def _note_changed(self, values: Mapping[str, torch.Tensor]) -> None:
        """The same for the model's values after a push that adds, or has a slice."""
        self._changed |= {name: values[name] for name in values.keys() & self._tensors.keys()}
        self._receive_equal(self._changed)

    def _receive_equal(self, stored: Mapping[str, torch.Tensor]) -> None:
        """Keeps the elements in which tensors have the model's values from being sent."""
        for name, one in stored.items() if self._pending is None else ():
            if (now := self._tensors[name].detach().cpu()).shape == one.shape:
                self._received[name] = now.float().where(now == one.to(now), self._received[name])

    def _settle_pushed(self) -> None:
        """Before a step: tensors that lack pushed values still have their changes added to them."""
        if self._pushed:
            self._note_pushed({})
            self._pushed = {}
        self._receive_equal(self._changed)
        self._changed = {}
        if (buffers := Edits.of(self._worker).buffers) and buffers.viewed:
            buffers.warn_of_version_in_round()

    def _add_thawed(self) -> None:
        """Has outer steps train the tensors that require gradients now, or step with one."""
        groups = self._optimizer.param_groups if self._frozen else []
        stepped = {one for group in groups for one in group["params"] if one.grad is not None}
        thawed = {
            name: one for name, one in self._frozen.items() if one.requires_grad or one in stepped
        }
        if not thawed:
            return
        buffers = Edits.of(self._worker).buffers or self._buffers
        if any(name in self._parts for name in thawed):  # another DiLoCo has trained them meanwhile
            buffers.end_round()
        buffers.send_now()  # until now, the program set them itself
        buffers.trains(thawed)
        for name, one in thawed.items():
            self._tensors[name] = self._frozen.pop(name)
            self._received[name] = on_host(one)
        self._parts.trained.update(thawed)
        if self._worker.model.consistency == "quorum":
            self._pull_unseen()

    def _warn_of_untrainable(self) -> None:
        thawed = [
            name
            for name, one in self._untrainable.items()
            if one.requires_grad and one.grad is not None
        ]
        for name in thawed:
            del self._untrainable[name]
        if thawed:
            warnings.warn(
                f"outer steps leave out {', '.join(thawed[:5])} ({len(thawed)} in all), so each "
                f"rank trains its own, and rank 0's are stored if the model has them. The "
                f"store trains float32, float16 and bfloat16. {FROZEN}",
                stacklevel=3,
            )

    def _warn_of_bypassed(self) -> None:
        """Tells of thawed tensors that have gradients, and that no `step` has seen."""
        if thawed := [
            name for name, one in self._frozen.items() if one.requires_grad and one.grad is not None
        ]:
            warnings.warn(
                f"this outer step leaves out {', '.join(thawed[:5])} ({len(thawed)} in all), which "
                f"were thawed since the last inner step began: train them with DiLoCo.step()",
                stacklevel=2,
            )

    def _warn_of_left_out(self) -> None:
        """Tells once of tensors that the inner optimizer trains, and no outer step."""
        others = [
            one
            for group in self._optimizer.param_groups
            for one in group["params"]
            if one not in self._inner and one.grad is not None
        ]
        self._inner.update(others)
        trained = set(self._parts.tensors().values()) if others else set()
        if left_out := [one for one in others if one not in trained]:
            warnings.warn(
                f"outer steps leave out {len(left_out)} tensors of the inner optimizer, so each "
                f"rank trains its own: give a new DiLoCo the whole module; a generator or filter() "
                f"is empty after its first use",
                stacklevel=3,
            )

    @not_compiled
    def zero_grad(self, set_to_none: bool = True) -> None:
        """As the inner optimizer's; rows' gradients since the last inner step are dropped too."""
        if not _inner.accumulates(self._optimizer):
            drop_rows(self._worker)
        _inner.zero_grad(self._optimizer, set_to_none)

    def state_dict(self) -> dict[str, Any]:
        """The inner optimizer's; the outer one's state is in the store."""
        return self._optimizer.state_dict()

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        """As the inner optimizer's."""
        self._optimizer.load_state_dict(state_dict)

    @property
    def param_groups(self) -> list[dict[str, Any]]:
        """The inner optimizer's, as a GradScaler looks for them."""
        return self._optimizer.param_groups

    @property
    @not_compiled
    def _step_supports_amp_scaling(self) -> bool:
        """Whether a GradScaler calls `step` after an overflow, too."""
        asking = stepping_scaler(self._worker)
        if asking is None or asking[1] is not self:  # a wrapper would keep `found_inf` to itself
            return False
        return _inner.is_always_stepped(asking[0], self, self._optimizer, self._worker)

    def _take_overflow(self) -> bool:
        """Whether the GradScaler that calls `step` has found one; it counts for this step alone."""
        found = getattr(self, "found_inf", None)
        if found is not None:  # the scaler deletes the attribute, but only if the step returns
            vars(self)["found_inf"] = None
        return bool(found)

    @property
    def outer_steps(self) -> int:
        """Outer steps of this rank, including those before a restart."""
        return self._worker.last_step

    @not_compiled
    def step(self, closure: Any = None, *, samples: int = 1) -> Any:
        """An inner step, and after every H-th an outer one, which waits for other ranks.

        Args:
            samples: or tokens of this inner step, if the batches of a quorum's workers differ.

        Raises:
            TensorholdError: why an outer step failed; the inner one is made. `sync` tries again.
        """
        overflow = self._take_overflow()
        if samples < 1:
            raise error("REQUEST_INVALID", f"samples: value={samples} allowed=from 1")
        counted = operator.index(samples)
        if _inner.accumulates(self._optimizer):
            self._unsent_samples += counted
            return None
        self._worker.core._departure.fate = Fate.here()
        _inner.warn_of_accumulation()
        if not self.inner_steps:
            _inner.warn_of_scaled_gradients(self, self._optimizer)
        check_unasked(self._worker, "give it the DiLoCo itself, and wrap the inner optimizer")
        if self._worker.core.closed:
            self._warn_of_unsent("its worker is closed; make a new DiLoCo with the next one")
        Edits.of(self._worker).warn_if_displaced(self._module)
        if self not in self._parts.all:
            self._take_turn()
        self._before_inner_step()
        if not self._unsent_steps and self._pending is None:
            self._follow_conversions()
        require_own_memory(self._tensors)
        _inner.share_overflow(self._optimizer, self._worker)
        arguments = () if closure is None else (partial(self._evaluate, closure),)
        try:
            self._parts.stepping = True
            loss = None if overflow else self._optimizer.step(*arguments)
        finally:
            self._parts.stepping = False
        take_tables(self._worker)
        self._accept_rows()
        self.inner_steps += 1
        self._parts.inner_steps += 1
        self._stepped_at = self._parts.inner_steps
        self._unsent_steps += 1
        self._unsent_samples += counted
        if self.inner_steps % self._every == 0:
            self.sync()
        return loss

    def _before_inner_step(self) -> None:
        Edits.of(self._worker).go_on_with(self._tensors)
        self._settle_pushed()
        self._add_thawed()
        self._warn_of_untrainable()
        self._warn_of_left_out()

    def _evaluate(self, closure: Any, *arguments: Any, **named: Any) -> Any:
        loss = closure(*arguments, **named)
        self._add_thawed()  # before the inner optimizer moves them
        return loss

    def _accept_rows(self) -> None:
        """Has the next outer step send the rows' gradients of an inner one."""
        self._worker.core._kept.accept()
        self._parts.in_round = True

    @torch.no_grad()
    @not_compiled
    def sync(self) -> None:
        """An outer step now; one that got no answer, or was interrupted, is sent again as it was.

        What this worker did since it was sent is added to the values that come back.

        Raises:
            StepError: with STEP_CLOSED, the step was made without this rank. Its values are taken
                over all the same, and training can go on.
        """
        if self not in self._parts.all:
            self._take_turn()
        Edits.of(self._worker).go_on_with(self._tensors)
        self._settle_pushed()
        self._warn_of_bypassed()
        self._warn_of_left_out()
        for other in self._parts.all:
            if other is not self:  # this step would take the number of its pending one
                other._end_pending()
        if self._pending is not None and (self._end_pending() or not self._unsent_steps):
            if self._unsent_steps:
                logger.warning(
                    "this outer step has repeated the one that failed: the %d inner steps since "
                    "then go with the next",
                    self._unsent_steps,
                )
            return
        self._begin()
        self._send()

    def _end_pending(self) -> bool:
        """Takes over the values of the pending step; True if that had to be sent again."""
        if self._pending is None:
            return False
        worker = self._worker
        if worker._loop.run(worker.core._is_made(self._pending)):
            worker._loop.run(self._catch_up())
            return False
        self._send(again=True)
        return True

    def _send(self, again: bool = False) -> None:
        """Makes the pending step, and takes over its values."""
        worker = self._worker
        # One alone has no turn to keep.
        if has_missed(worker) and (len(self._parts.all) > 1 or beside_dilocos(worker)):
            worker._loop.run(self._catch_up())
            raise next_missed(worker)
        try:
            if again and worker.unfinished is not None:
                worker.retry()
            else:
                with self._weighted(again):
                    worker.step_and_pull(*self._outer.arrays(self._received))
        except InvalidError:
            self._pending = None  # the next one has this work too
            self._parts.refused = worker.last_step + 1
            raise
        except StepError:
            if self._made_unseen():  # some shards may have counted it: it is never sent twice
                worker._loop.run(self._catch_up())
            raise
        self._take_over()

    def _made_unseen(self) -> bool:
        """Whether the pending step is made, as after an interrupt or `worker.retry()`."""
        return self._pending is not None and self._pending <= self._worker.last_step

    async def _catch_up(self) -> None:
        await self._pull(self._outer.updated)
        self._take_over()

    async def _sync_rest(self) -> None:
        """The outer step of what has changed since the last one, when the worker leaves.

        It can take the place of a refused one. After any other failure the step may be made, or the
        rank lost: nothing is sent then.
        """
        core = self._worker.core
        failed = core.failed
        if self._assigning is not None:  # a signal handler closes the worker
            self._assign(self._assigning)
        elif not failed and self._made_unseen():
            await self._catch_up()
        self._settle_pushed()
        # Rows go with the worker's next step. If it leaves, its last DiLoCo has to make one.
        has_rows = core.closed and self is self._parts.all[-1] and core._kept.has_accepted()
        if not has_rows and not self._has_changed():
            return
        if Edits.of(self._worker).unparametrized(self._tensors):
            if self._unsent_steps:
                self._warn_of_unsent("a parametrization was removed; call sync() before")
            return
        if failed and (self._parts.refused != core.last_step + 1 or core.unfinished is not None):
            self._warn_of_unsent("the worker's last step has failed; call sync() before")
            return
        self._begin()
        try:
            with self._weighted():
                await core.step(*self._outer.arrays(self._received))
        except InvalidError as refusal:
            self._pending, self._parts.refused = None, core.last_step + 1
            if core.closed and "sent different blocks" in str(refusal):
                core.failed = False  # no later worker of the rank would bring this step
                raise error(
                    refusal.reason,
                    f"the last inner steps are not sent, since the other ranks' next step is of "
                    f"other tensors: give all ranks as many batches ({refusal.args[0]})",
                ) from None
            if not failed:
                raise
            self._warn_of_unsent(str(refusal))  # the program has had this error
        else:
            self._take_over()

    def _has_changed(self) -> bool:
        pairs = self._tensors.items()
        return not all(one.cpu().equal(self._received[name].to(one.dtype)) for name, one in pairs)

    def _warn_of_unsent(self, reason: str) -> None:
        warnings.warn(
            f'inner steps of a DiLoCo are not sent to model "{self._worker.model.name}": {reason}',
            stacklevel=1,
        )

    def _begin(self) -> None:
        """Notes what the next outer step sends."""
        require_shapes(self._worker.model, self._tensors)  # a difference would be broadcast
        warn_of_fewer_digits(self._worker, self._tensors)
        self._require_differences()
        self._follow_conversions()
        groups = self._optimizer.param_groups if self._unsent_steps else []
        stepped = {one for group in groups for one in group["params"]}
        self._outer = OuterStep({})  # frees two copies of the tensors
        self._outer = OuterStep(self._tensors, stepped, (self._unsent_steps, self._unsent_samples))
        self._pending, self._parts.refused = self._worker.last_step + 1, None

    def _require_differences(self) -> None:
        for name, one in self._tensors.items() if self._worker.model.spec.allow_nonfinite else ():
            if (one.cpu().isfinite() & ~self._received[name].isfinite()).any():
                raise error(
                    "NONFINITE",
                    f"no outer step leads from a NaN or an infinity in {name} to the value that it "
                    f"has now: store that with push_state_dict",
                )

    def _follow_conversions(self) -> None:
        """Keeps a conversion within a round from rounding the values that the round began with."""
        rounded = False
        for name, before in self._received.items():
            self._received[name] = before.to(self._tensors[name].dtype).float()
            rounded = rounded or not same(before, self._received[name])
        if rounded and self._unsent_steps:
            warnings.warn(
                "the module was converted to fewer digits within a round of its DiLoCo, whose "
                "inner steps are rounded: call sync() before",
                stacklevel=1,
            )

    @contextmanager
    def _weighted(self, again: bool = False) -> Iterator[None]:
        """Gives the pending step its work and rows; other steps of the worker keep theirs."""
        core = self._worker.core
        former = core._work
        core.set_work(*(max(1, count) for count in self._outer.work))
        # A program that never calls `step` may train by means that accept none.
        core._kept.accepted_only, core._kept.repeating = self.inner_steps > 0, again
        try:
            yield
        finally:
            core._work, core._kept.accepted_only, core._kept.repeating = former, False, False

    @torch.no_grad()
    def _take_over(self) -> None:
        values = self._outer.with_later_changes()
        try:
            self._assigning = values
            self._assign(values)
        except BaseException:  # the step stays pending: taking it over again must add nothing
            self._assign(values)
            self._outer.sent = {name: self._received[name].clone() for name in values}
            raise
        finally:
            self._assigning = None
        self._pending = None
        self._unsent_steps -= self._outer.work[0]
        self._unsent_samples -= self._outer.work[1]
        self._buffers.stepped()

    @torch.no_grad()
    def _assign(self, values: Mapping[str, torch.Tensor]) -> None:
        for name, one in values.items():
            tensor = self._tensors[name]  # autograd refuses a graph of one that was written to
            if not same(tensor, one.to(tensor)):
                tensor.copy_(one)
            self._receive(name, self._outer.updated[name])
            Edits.of(self._worker).tell_peers(name, self._tensors[name])

    def __getstate__(self) -> dict[str, Any]:
        raise TypeError("a DiLoCo can't be pickled, since its worker can't: save its state_dict()")

    def __copy__(self) -> DiLoCo:
        return self

    def __deepcopy__(self, _: object) -> DiLoCo:
        # Not an error: libraries copy what holds an optimizer, such as a module with its trainer.
        warnings.warn(
            "the copy of a DiLoCo is the same DiLoCo: it goes on training the original tensors",
            stacklevel=3,
        )
        return self


def _watch_inner_steps(outer: DiLoCo) -> None:
    """Has steps of the inner optimizer itself begin as those of its DiLoCo, and take rows along."""
    inner = _inner.unwrapped(outer._optimizer)
    if not hasattr(inner, "_optimizer_step_post_hooks"):
        return
    alive = weakref.ref(outer)

    @not_compiled
    def begins(*_: object) -> None:
        if (one := alive()) is None:
            return
        if one in one._parts.all and not one._parts.stepping and not one._worker.core.closed:
            one._before_inner_step()
        else:
            one._settle_pushed()

    @not_compiled
    def stepped(optimizer: torch.optim.Optimizer, *_: object) -> None:
        one = alive()
        left_out = getattr(optimizer, "found_inf", None)  # a fused optimizer's step, by a scaler
        if one is not None and one in one._parts.all and not left_out:
            one._accept_rows()

    if outer._worker.model.tables:
        weakref.finalize(outer, inner.register_step_post_hook(stepped).remove)
    weakref.finalize(outer, inner.register_step_pre_hook(begins).remove)
