"""An optimizer of PyTorch whose step is made where the weights are stored."""

from __future__ import annotations

import contextlib
import warnings
import weakref
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import torch

from tensorhold._compiler import not_compiled
from tensorhold._steps import StepCore
from tensorhold.errors import StepError, error
from tensorhold.torch._allocator import keep_freed_memory
from tensorhold.torch._buffers import Buffers
from tensorhold.torch._creation import LOCAL
from tensorhold.torch._exchange import Exchange
from tensorhold.torch._freed import FreedGradient
from tensorhold.torch._given import Given
from tensorhold.torch._groups import (
    FLAGS,
    defaults_of,
    require_same_decay,
    split,
    torch_options,
    warn_of_second_warm_up,
    with_tables,
)
from tensorhold.torch._identity import (
    FROZEN,
    groups_of,
    keys_by_id,
    masters_of,
    module_of,
    named,
    trained,
    whole_module,
)
from tensorhold.torch._in_use import beside, note_step, register
from tensorhold.torch._loaded_schedule import LoadedSchedule
from tensorhold.torch._missed_steps import ADVICE, has_missed, next_missed
from tensorhold.torch._optimizer_state import StoredState
from tensorhold.torch._overlap import Overlap
from tensorhold.torch._refused import Attempt
from tensorhold.torch._saved_groups import aligned
from tensorhold.torch._scaling import (
    ScaledStep,
    check_unasked,
    drop_rows,
    has_waiting_ranks,
    leaves_step_to,
    stepping_scaler,
    take_tables,
)
from tensorhold.torch._schedules import offer
from tensorhold.torch._state_loader import StateLoader, _is_accelerate_preparing
from tensorhold.torch._step_options import Options, StepOptions
from tensorhold.torch.embedding import hand_over
from tensorhold.worker import Worker

BUCKET_BYTES = 4 << 20


class RemoteOptimizer(torch.optim.Optimizer):
    """Pushes gradients to the worker's model and takes over the values that the store made of them.

    It is used as an optimizer of torch.optim. `step()` sends what is in `.grad` then: clipped,
    unscaled by a GradScaler, or added up over several backward passes. `param_groups` begins with
    the model's hyper-parameters, and each step is made with what stands there, so that the classes
    of torch.optim.lr_scheduler work. The model's own schedule, if it has one, is multiplied with
    it. How workers meet (BSP, SSP, ASP) is the model's too.

    Gradients of several ranks are averaged by the store. `clip_grad_norm_` clips those of this rank
    before that; the model's `clip_norm` clips their mean, as `clip_grad_norm_` does under DDP.

    With `overlap`, gradients are sent while backward still computes others: in buckets, the last
    layers first, as DDP does. Then nothing may come between `backward()` and `step()`: one backward
    pass makes a step, no batch is left out, and gradients and `param_groups` stay as they are. A
    change raises, at the latest in `step()`; one of weights is undone, with a warning. If a
    gradient has a NaN, or backward is interrupted and `zero_grad()` called, buckets that were sent
    before may have been applied, in place of the next step's. While the worker has another
    optimizer, or if its steps have rows of tables, `step()` sends them all.

    A step that got no answer raises and leaves the weights as they were; the next `step()` sends
    the same bytes again, which the store applies once, had it them or not. Tensors that rank 0 has
    set meanwhile keep their values.

    On Linux, glibc is told to keep the memory of gradients for the next backward pass, unless a
    variable such as MALLOC_TRIM_THRESHOLD_ tells it something else.

    Args:
        named_parameters: the module, its `named_parameters()` or `parameters()`, or a list of
            groups of them, as torch.optim takes them. A tensor is known by the module that has it.
            A module is trained in the groups of the torch.optim optimizer that the model was
            created with, or else in one for each set of options. Frozen ones are left alone.
        worker: from `Client.join`; it encodes the gradients. It is required.
        params: torch.optim's name for `named_parameters`; give one of the two.
        overlap: send while backward runs.
        bucket_bytes: of gradients that are sent together.
        names: what a parameter is called in the model, where that differs.
        keep_gradients: whether gradients stay in `.grad` when their step is made, as with
            torch.optim. By default they are gone then, and the next ones take their memory.
        weights_dtype: in which updated weights travel: float32, float16 or bfloat16. The last two
            halve what comes back, and this process computes with rounded weights, as in mixed
            precision; the store updates its own, which are not, unless the program edits them.
        module: whose parameters the tensors are; it is found if it is in this process.

    Example:
        worker = client.join("net", rank, ranks)
        optimizer = RemoteOptimizer(net, worker)
        for inputs, labels in batches:
            optimizer.zero_grad()
            loss(net(inputs), labels).backward()
            optimizer.step()
    """

    def __init__(
        self,
        named_parameters: torch.nn.Module
        | Iterable[tuple[str, torch.Tensor]]
        | Iterable[torch.Tensor]
        | Iterable[dict[str, Any]]
        | None = None,
        worker: Worker | None = None,
        *,
        params: torch.nn.Module
        | Iterable[tuple[str, torch.Tensor]]
        | Iterable[torch.Tensor]
        | Iterable[dict[str, Any]]
        | None = None,
        overlap: bool = False,
        bucket_bytes: int = BUCKET_BYTES,
        names: Mapping[str, str] | None = None,
        keep_gradients: bool = False,
        weights_dtype: torch.dtype = torch.float32,
        module: torch.nn.Module | None = None,
    ) -> None:
        if (named_parameters is None) == (params is None):
            raise TypeError(
                "RemoteOptimizer() needs its parameters once: as the first argument, or as params="
            )
        if worker is None:
            raise TypeError("RemoteOptimizer() needs a worker, as Client.join returns it")
        if weights_dtype not in (torch.float32, torch.float16, torch.bfloat16):
            raise error(
                "DTYPE_INVALID",
                f"weights_dtype: value={weights_dtype} allowed=float32, float16, bfloat16",
            )
        parameters = named_parameters if params is None else params
        given = Given(parameters, worker.model, module, names or {})
        self.worker = worker
        self._module = given.module
        """The module, unless the tensors belong to none."""
        self._names = given.names
        """What a tensor of the module is called in the model, where that differs."""
        self._exchange = Exchange(worker, bucket_bytes, weights_dtype)
        self._stored: dict[torch.Tensor, str] = {}
        """Names in the model of the tensors that are trained."""
        self._known: set[torch.Tensor] = set()
        """Those of the groups, trained or not, as they were when they were last looked at."""
        self._exchange.keeps_gradients = keep_gradients
        self._loading = False
        """Whether `load_state_dict` is under way, which stores the state itself."""
        self._attempts: list[Attempt] = []
        """The latest step, if it was not made. A list, for Lightning's wrapper assigns nothing."""
        self._scaled: list[ScaledStep] = []
        """The latest step of a scaler, if any."""
        self._overlap: Overlap | None = None
        # Rows are complete only after backward. If they were refused then, half a step was made.
        if overlap and not worker.model.stepped_tables:
            self._overlap = Overlap(self._exchange, weakref.WeakMethod(self._hyper), keep_gradients)
            weakref.finalize(self, self._overlap.close)
        trained_here = self._exchange.tensors  # a cycle would keep the hooks of an old optimizer
        self._stored_state = StoredState(worker, trained_here)
        self._stored_state.on_missing = weakref.WeakMethod(self._follow_returned)
        vars(self)["state"] = self._stored_state  # for wrappers that copy the attributes
        self._loader = StateLoader(self._exchange, self._stored_state)
        self._options = StepOptions(worker, self._stored)
        self._made = False
        """Whether the constructor has passed the base class's."""
        self._first_defaults = defaults_of(worker.model)
        self._loaded_schedule = LoadedSchedule(watching=worker.last_step > 0)
        self._first_keys = keys_by_id(given.module)
        """For the constructor's groups, of which there may be thousands."""
        super().__init__(given.groups, {**self._first_defaults})
        self._options.begin(self.param_groups)
        self._stored_state.extend()
        self._masters = masters_of(self._module, self._names, trained_here)
        if given.param_names:
            for group in self.param_groups:
                group["param_names"] = [given.param_names[one] for one in group["params"]]
        self._exchange.edits.claim(trained_here.values())
        buffers = self._take_turn()
        self._made = True
        self._loader.note_overwritten(buffers.overwritten)
        keep_freed_memory(self._exchange.tensors.values())
        register(worker, self, given.parts)
        self._given_modules = [
            one for one in (given.module, module, *given.parts) if isinstance(one, torch.nn.Module)
        ]
        offer(worker, self)
        hand_over(torch.nn.ModuleList(self._given_modules), worker)

    def _take_turn(self) -> Buffers:
        """Begins at the model's values, in place of other optimizers of its tensors."""
        buffers = Buffers(self._module, self.worker, self._names, {*self._exchange.tensors})
        for name, tensor in self._exchange.tensors.items():
            self._exchange.edits.watch(name, tensor)
        buffers.trains(self._exchange.tensors)
        return buffers

    @not_compiled
    def add_param_group(self, param_group: dict[str, Any]) -> None:
        """Adds tensors, with the model's options where none are given.

        Tensors for which the model has different options become several groups.
        """
        model = self.worker.model
        first = self._first_defaults
        options = {key: one for key, one in self.defaults.items() if first.get(key, one) != one}
        part = module_of(param_group.get("params"))
        param_group = with_tables(param_group, model)
        options |= {key: value for key, value in param_group.items() if key != "params"}
        if self._made:
            self._follow_groups()
        listed = groups_of([param_group])[0]["params"]
        given = self._named(listed)
        members = trained(model, given, self._exchange.tensors)
        called = {one[1]: one[0] for one in (*given, *listed) if isinstance(one, tuple)}
        shared = torch_options(model.spec.optimizer.kind, model.hyper)
        for group in split(options, given, model):
            if self.param_groups and "param_names" in self.param_groups[0]:  # of a loaded state
                group.setdefault("param_names", [called[one] for one in group["params"]])
            group |= {key: one for key, one in shared.items() if key not in group}
            self._append(group)
            self._options.add_last(self.param_groups, with_rate="lr" in param_group)
        self._train(members)
        if isinstance(part, torch.nn.Module):
            hand_over(part, self.worker)

    def _append(self, group: dict[str, Any]) -> None:
        """Has the base class check and add a group.

        It looks through all other groups for the same tensors, which is quadratic in the
        constructor. So there it sees only the first, unless it would find one.
        """
        if self._made or not self._known.isdisjoint(group["params"]):
            super().add_param_group(group)
            return
        groups = self.param_groups
        self.param_groups = groups[:1]
        try:
            super().add_param_group(group)
        finally:
            self.param_groups = groups
        groups.append(group)

    def _named(self, members: list[Any]) -> list[tuple[str, torch.Tensor]]:
        """Tensors that are about to be trained, with their names in the model."""
        if self._made and (buffers := self._exchange.edits.buffers):
            self._take_successors(members)
            buffers.send_now()  # until now, the program trained or set them itself
            self._find_module(members)
        keys, taken = None if self._made else self._first_keys, self._exchange.tensors
        return named(members, self.worker.model, self._module, self._names, taken, keys)

    def _take_successors(self, members: list[Any]) -> None:
        """Counts a tensor that has replaced another in module and groups as an edit of that."""
        trained_here, watched = self._exchange.tensors, self._exchange.edits.tensors
        if self._module is not None and self._stored:
            for name, one in named(members, self.worker.model, self._module, self._names, ()):
                if name not in trained_here and watched.get(name) in self._stored:
                    watched[name] = one

    def _find_module(self, members: list[Any]) -> None:
        """Takes the module of its first tensors, if it was made without any."""
        if self._stored or (
            self._module is not None and [*torch.nn.Module.parameters(self._module)]
        ):
            return
        module, names = whole_module(None, members, self.worker.model, self._names)
        if module is not None:
            self._module, self._names = module, names
            self._take_turn()
            hand_over(module, self.worker)

    def _train(self, members: list[tuple[str, torch.Tensor]]) -> None:
        """Trains tensors from now on; not those whose name is empty."""
        for name, tensor in members:
            self._known.add(tensor)
            if name:
                self._stored[tensor] = name
                self._exchange.tensors[name] = tensor
                edits = self._exchange.edits
                if self._made and self._module is None and name in edits.tensors:
                    edits.tensors[name] = tensor  # its values are an edit of its predecessor's
                elif self._made:  # later than the others
                    edits.adopt(name, tensor)
                if self._overlap is not None:
                    self._overlap.watch(name)
        if self._made:
            self._stored_state.extend()

    def _follow_groups(self) -> None:
        """Trains what is in `param_groups`, whose lists the program may have changed."""
        self._follow_state()
        listed = dict.fromkeys(one for group in self.param_groups for one in group["params"])
        if len(listed) < sum(len(group["params"]) for group in self.param_groups):
            warnings.warn(
                "a tensor is in the parameter groups more than once: the store makes one step of "
                "it, where torch.optim makes one for each time that it is listed",
                stacklevel=1,
            )
        if listed.keys() == self._known:
            return
        trained_here = self._exchange.tensors
        for name in [name for name, one in trained_here.items() if one not in listed]:
            del trained_here[name]
        self._known.intersection_update(listed)
        if new := [one for one in listed if one not in self._known]:
            given = self._named([one for one in new if one not in self._stored])
            given += [(self._stored[one], one) for one in new if one in self._stored]
            self._train(trained(self.worker.model, given, trained_here))

    def _follow_returned(self, tensor: torch.Tensor) -> None:
        """Follows the groups if they have got back a tensor that it trained before."""
        listed = (one for group in self.param_groups for one in group["params"])
        if tensor in self._stored and tensor not in self._known and tensor in set(listed):
            self._follow_groups()

    def _hyper(self) -> Options:
        """What the next step is made with; it begins with what the program has changed.

        That is the optimizer's state, and its groups.
        """
        self._store_edited()
        if not self.worker.last_step:
            warn_of_second_warm_up(self.worker.model, self.param_groups)
        return self._hyper_of_groups()

    def _hyper_of_groups(self) -> Options:
        others = [group for optimizer in beside(self) for group in optimizer.param_groups]
        scheduled = hasattr(self.step, "_wrapped_by_lr_sched")
        return self._options.of(self.param_groups, others, scheduled)

    def _hyper_of(self, table: str) -> Mapping[str, float]:
        """What a table's rows are updated with, as far as it differs from the model's."""
        hyper = self._hyper_of_groups()
        return hyper.get(table, hyper[""])

    @property
    def param_groups(self) -> list[dict[str, Any]]:
        """As of any optimizer. A restarted worker's get the rates that its schedule loads."""
        groups: list[dict[str, Any]] | None = self.__dict__.get("param_groups")
        if groups is None:
            raise AttributeError("param_groups")  # Lightning's wrapper then asks the optimizer
        if self._loaded_schedule.watching:
            self._loaded_schedule.before_read(groups)
        return groups

    @param_groups.setter
    def param_groups(self, groups: list[dict[str, Any]]) -> None:
        self.__dict__["param_groups"] = groups  # where the base class's `__setstate__` puts them

    @property
    def state(self) -> defaultdict[torch.Tensor, Any]:
        """What the store has for the tensors, as torch.optim's optimizer has it.

        The next step begins with what the program has changed there.
        """
        self._follow_state()
        return self._stored_state

    @state.setter
    def state(self, _: Any) -> None:
        if self._made and _ is not self._stored_state:  # the base class sets it when it begins
            vars(self)["state"] = _
            self._follow_state()

    def _follow_state(self) -> None:
        """Takes over a state that was assigned, be it through `__dict__`, past the property."""
        if (given := vars(self).get("state", self._stored_state)) is not self._stored_state:
            vars(self)["state"] = self._stored_state
            self._stored_state.replace(given)

    @property
    @not_compiled
    def _step_supports_amp_scaling(self) -> bool:
        """Whether a GradScaler leaves it to `step` what becomes of an overflow."""
        asking = stepping_scaler(self.worker)
        if asking is None or self._overlap is not None:
            return False
        scaler, given = asking
        for earlier in self._scaled:
            earlier.end_if_left()
        self._scaled[:] = [ScaledStep(scaler, given)]
        return leaves_step_to(given, scaler, self.worker)

    def _warn_of_replaced(self) -> None:
        """Tells once of tensors that the module has replaced, which are trained no more."""
        if self._module is None:
            return
        present = {id(one) for one in torch.nn.Module.parameters(self._module)}
        gone = [
            name
            for name, one in self._exchange.tensors.items()
            if id(one) not in present and one not in self._masters
        ]
        told = self._exchange.edits.told
        if not told.issuperset(gone):
            told.update(gone)
            warnings.warn(
                f"the module has no longer the tensors that this optimizer trains as "
                f"{', '.join(gone[:5])} ({len(gone)} in all): those that have replaced them are "
                f"not trained; make a new RemoteOptimizer, of a model that has their shapes, and "
                f"initialize them after that",
                stacklevel=3,
            )

    @torch.no_grad()
    @not_compiled
    def step(self, closure: Callable[[], Any] | None = None) -> Any:
        """Makes the step of the gradients that are there; a tensor without one stays as it is.

        Raises:
            StepError: with STEP_CLOSED, a BSP step was made without this rank, and the weights are
                the stored ones. It is raised once for each such step: go on as if that was made.
            TensorholdError: the weights are as they were. After a DeadlineError, calling `step`
                again goes on with the same step.
        """
        loss = None
        if closure is not None:
            with torch.enable_grad():
                loss = closure()
        self._follow_groups()  # not in the turn: it may wait for hooks that look at the state
        self._warn_of_replaced()
        if self._overlap is None:
            check_unasked(self.worker, "have the wrapper forward _step_supports_amp_scaling")
        with self.worker._turn():
            try:
                self._make_step()
            except StepError as closed:
                if closed.reason != "STEP_CLOSED" or self.worker.model.consistency != "bsp":
                    raise
                with contextlib.suppress(ConnectionError):  # the next step tells of that
                    self._exchange.take_stored()
                    closed.args = (f"{closed.args[0]}; {ADVICE}",)
                raise
        return loss

    def _make_step(self) -> None:
        note_step(self)
        self._loaded_schedule.watching = False
        if self.worker.unfinished is None:  # else that step is retried, which has its gradients
            self._begin_attempt()
        take_tables(self.worker)
        had = {
            one: FreedGradient(one.grad)
            for one in self._exchange.tensors.values()
            if one.grad is not None
        }
        scaled = next((one for one in self._scaled if one.is_under_way()), None)
        overflow = scaled is not None and has_waiting_ranks(self.worker) and scaled.has_overflow()
        if overflow:
            self.worker.core.forget_rows()
        made: Exchange | None = self._exchange
        step, before = self.worker.unfinished, self.worker.last_step
        try:
            if step is not None:
                made = self._exchange.retry()
            elif has_missed(self.worker):
                raise next_missed(self.worker)
            elif self._overlap is None or not self._overlap.finish():
                step = self._send(overflow)
        except BaseException as failure:
            if step is None and self._exchange.has_values_after(before):  # despite an interrupt
                self._take_over(self._exchange, had)
                raise
            if not isinstance(failure, Exception):
                self._exchange.edits.note_interrupt(self._exchange.tensors)
            if scaled is not None:
                scaled.failed(self._exchange.tensors.values())
            for attempt in self._attempts:
                attempt.refused()
            raise
        if scaled is not None and step is not None and step.skipped:
            scaled.report_overflow()  # all ranks lower their scales
        self._take_over(made, had)

    def _take_over(self, made: Exchange | None, had: dict[torch.Tensor, FreedGradient]) -> None:
        """Gives the tensors the values of a step that is made, and frees their gradients.

        Args:
            had: the tensors that had gradients.
        """
        self._attempts.clear()
        if made is not None:
            try:
                made.take_over()
            except BaseException:  # the step is made: no tensor may stay behind
                made.take_over()
                raise
        if not self._exchange.keeps_gradients:
            super().zero_grad()
        self._take_freed()
        self._exchange.edits.freed |= {one: was for one, was in had.items() if one.grad is None}
        self._loader.stepped()
        if buffers := self._exchange.edits.buffers:
            buffers.stepped()
        if had:
            self._exchange.edits.warn_if_displaced(self._module)

    def _take_freed(self) -> dict[torch.Tensor, FreedGradient]:
        """Those of its tensors whose gradients a step has freed, of whichever optimizer."""
        freed = self._exchange.edits.freed
        return {one: freed.pop(one) for one in self._exchange.tensors.values() if one in freed}

    def _begin_attempt(self) -> None:
        """Gives the step the rows; those of a refused one as long as it has its dense gradients."""
        kept = self.worker.core._kept
        again = bool(self._attempts) and self._attempts[0].is_repeated()
        if self._attempts and not again:
            kept.forget_tried()
        kept.give_to(self.worker.last_step + 1, again=again)
        self._attempts[:] = [Attempt(self._exchange.tensors.values())]

    def _send(self, skip: bool) -> StepCore:
        """Makes a step of what is in `.grad`, or one that all ranks leave out."""
        exchange = self._exchange
        self._follow_groups()
        if self._exchange.in_diloco():
            self._take_turn()
        step = exchange.begin(self._hyper())
        if skip and self.worker.model.consistency == "bsp":  # else only this rank has no gradients
            step.skip()
        for group in self.param_groups:
            for tensor in group["params"]:
                if tensor.grad is not None and tensor not in self._stored:
                    raise error(
                        "OPTIMIZER_INVALID",
                        f"a tensor {list(tensor.shape)} has a gradient, and the model has no "
                        f"optimizer for it. {FROZEN}",
                    )
        gradients = {
            place: dict.fromkeys(names) if skip else exchange.gradients(place)
            for place, names in enumerate(exchange.buckets)
        }
        self.worker.complete(step, gradients)
        return step

    @not_compiled
    def zero_grad(self, set_to_none: bool = True) -> None:
        """As of any optimizer; rows' gradients are dropped too.

        With `overlap`, the step of a backward pass that was interrupted (Ctrl-C) is given up.
        """
        if self._overlap is not None:
            self._overlap.give_up()
        drop_rows(self.worker)
        self._attempts.clear()
        # Gradients of zeros make steps, also those of parameters that the next batch doesn't use.
        # No attribute is assigned: `self` may be Lightning's wrapper, which forwards only reads.
        self._exchange.keeps_gradients |= not set_to_none
        super().zero_grad(set_to_none)
        for one, freed in self._take_freed().items():
            if one.grad is None and not set_to_none:
                one.grad = freed.zeros(one)

    @not_compiled
    def state_dict(self) -> dict[str, Any]:
        """As torch.optim's optimizer of the model's kind has it, with the state in the store."""

        def note_read(_: object, state: dict[str, Any]) -> None:
            if self._optimizer_state_dict_pre_hooks:  # they may have changed `self.state`
                self._exchange.edits.send_states()
            self._loader.note_read(state, self.param_groups)

        self._follow_groups()
        with self.worker._turn():
            self._store_edited()
            self._stored_state.forget()  # an ASP model's steps are also those of others
            try:
                # First: what the program's hooks make of the state is not the store's.
                with self.register_state_dict_post_hook(note_read, prepend=True):
                    return super().state_dict()
            finally:
                self._stored_state.forget()

    @not_compiled
    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        """Goes on from a state of this class, or of torch.optim's optimizer of the model's kind.

        That of rank 0 counts, and the store takes over the values that the parameters have there.
        So a job goes on from its files with `load_state_dict` of module and optimizer.
        """
        if isinstance(wrapped := vars(self).get("_optimizer"), RemoteOptimizer):
            wrapped.load_state_dict(state_dict)  # Lightning's wrapper would keep the groups
            return
        loaded: dict[str, Any] = {}

        def take_state(_: object, hooked: dict[str, Any]) -> dict[str, Any]:
            require_same_decay(self.worker.model, hooked["param_groups"])
            loaded.update(hooked, param_groups=aligned(hooked["param_groups"], self.param_groups))
            return {**loaded, "state": {}}

        def store_state(_: object) -> None:
            self._loading = False
            try:
                self._loader.store_loaded(loaded, self.param_groups)
            except BaseException:
                self.param_groups = before
                raise
            self._stored_state.load_own(loaded)
            self._loaded_schedule.watching &= _is_accelerate_preparing()

        self._follow_groups()
        self._options.origins.follow(self.param_groups)  # their dicts are replaced
        self._loader.note_loading(state_dict)
        before = self.param_groups
        with (  # between the program's hooks
            self.worker._turn(),
            self.register_load_state_dict_pre_hook(take_state),
            self.register_load_state_dict_post_hook(store_state, prepend=True),
        ):
            self._loading = True
            try:
                super().load_state_dict(state_dict)
            finally:
                self._loading = False

    def _store_edited(self) -> None:
        self._follow_groups()
        self._loader.store_edited()

    def __copy__(self) -> RemoteOptimizer:
        return self  # a shallow copy of torch.optim's shares groups and state, too

    def __deepcopy__(self, _: object) -> RemoteOptimizer:
        # Not an error: libraries copy what holds an optimizer, such as a module with its trainer.
        warnings.warn(
            "the copy of a RemoteOptimizer is the same optimizer, since its state is in the store: "
            "it goes on training the original tensors; state_dict() gives a copy of its state",
            stacklevel=3,
        )
        return self

    def __getstate__(self) -> dict[str, Any]:
        raise TypeError(
            "a RemoteOptimizer can't be pickled, since its worker can't: save its state_dict(), "
            "and that of what holds it, such as a schedule inside another schedule's state"
        )

    def __setstate__(self, state: dict[str, Any]) -> None:
        # The base class writes to `__dict__`, past the property.
        super().__setstate__({key: one for key, one in state.items() if key != "state"})
        if self.worker.model.spec.optimizer.kind == "adamw":  # as AdamW, also of a state of Adam
            for group in self.param_groups:
                group["decoupled_weight_decay"] = True
        for group in self.param_groups:  # the state of an old PyTorch lacks later switches
            for key, one in self.defaults.items():
                if one is None or one is False:
                    group.setdefault(key, one)
                elif key in FLAGS and group["params"]:
                    group.setdefault(key, False)
        if "state" in state and not self._loading:
            self.state = state["state"]

    @not_compiled
    def close(self) -> None:
        """Takes its hooks off the parameters; the worker stays."""
        self._exchange.closed = True
        if self._overlap is not None:
            self._overlap.close()

    def __repr__(self) -> str:
        model = self.worker.model
        groups = "; ".join(
            ", ".join(f"{key}={value}" for key, value in group.items() if key not in LOCAL)
            for group in self.param_groups
        )
        return (
            f"RemoteOptimizer({model.spec.optimizer.kind or 'none'}({groups}), "
            f"{model.consistency}, rank {self.worker.rank}, {len(self._stored)} tensors)"
        )
