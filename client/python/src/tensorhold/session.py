"""Sessions and workers as coroutines; `tensorhold.Session` and `Worker` are the blocking ones."""

from __future__ import annotations

import asyncio
import contextlib
import operator
import warnings
import weakref
from collections.abc import Awaitable, Callable, Container, Mapping, Sequence
from copy import copy, deepcopy
from functools import partial
from typing import Any

from tensorhold import _rank
from tensorhold._arrays import Array
from tensorhold._cluster import Cluster
from tensorhold._departure import Departure
from tensorhold._hyper import Hyper
from tensorhold._kept_rows import KeptRows
from tensorhold._loop import LoopThread, is_crash, within
from tensorhold._push_check import require_optimizer, warn_of_clipped_weights
from tensorhold._rows import Keys, Values, checked_rows
from tensorhold._session import SessionCore, nonce, operation_of, process_mark, this_process
from tensorhold._steps import REFUSED_FOR_ALL, StepCore, StepRecord
from tensorhold._tenure import Tenure
from tensorhold._two_phase import has_overflown, is_two_phase, overflown
from tensorhold._unwinding import notes_unwinding
from tensorhold._waits import logger, training_status, waits
from tensorhold.errors import (
    DamagedError,
    DeadlineError,
    InvalidError,
    LimitError,
    SessionExpiredError,
    StepError,
    TensorholdError,
    error,
)
from tensorhold.gradients import Encoder, StepPlan, in_order
from tensorhold.model import Model, Parameter
from tensorhold.tables import Table
from tensorhold.v1 import training_pb2

__all__ = ["SessionCore", "WorkerCore", "nonce", "operation_of", "this_process"]

WITHDRAW_SECONDS = 5.0
"""Timeout for withdrawing an interrupted step."""
RECORDS = 4096
"""Limit on the records of steps that a worker keeps."""


class WorkerCore:
    """A worker of a model: its rank, the session that holds it, and its last step."""

    def __init__(
        self,
        cluster: Cluster,
        model: Model,
        joined: training_pb2.JoinModelResponse,
        last_step: int,
        room: int,
    ) -> None:
        self.cluster, self.model, self.last_step = cluster, model, last_step
        self.encoder = Encoder()
        self.records: list[StepRecord] = []
        self.unfinished: StepCore | None = None
        """The step that got no answer, which `retry` sends again."""
        self._postponed: Callable[[], Awaitable[None]] | None = None
        """Makes the step that got no answer before it could begin, of copies of its gradients."""
        self.closed = False
        self._tenure = Tenure(cluster, model.id, joined, room)
        self.reports = self._tenure.reports
        self._work = (0, 0)
        self._only_begun = False
        """Whether nothing had failed before `start` began the present step."""
        self._overflowed = False
        """Whether the last step was refused since its norm is not finite: nothing is owed."""
        self._overflown = (0, 0)
        """The last such step, and what its sums were made of: the next attempt tells the shards."""
        self._begun: StepCore | None = None
        """The latest step, until it is made."""
        self._withdrawn = 0
        """Number of the latest step that was withdrawn before any part seemed to be applied."""
        self._after_load = 0
        """Number of the first step after the program has loaded an optimizer's state."""
        self._passed_over = 0
        """Steps that `last_step` went past at a STEP_CLOSED, and no optimizer has been told of."""
        self.failed = False
        """Whether the last step is not made: the others wait until the rank has joined again."""
        self.edits: Any = None
        """What the program itself changes of the trained tensors, if PyTorch trains them."""
        self.before_leaving: Callable[[], Awaitable[None]] | None = None
        """Makes the last step of a worker that is closed, or warns that a failure prevents it."""
        self._on_close: Callable[[], None] = lambda: None
        self._is_replaced = False
        self._departure = Departure[WorkerCore](last_step, cluster.unsaved.refusals[model.id])
        self._kept = KeptRows()
        self._turn = asyncio.Lock()
        """Held during `step` and `retry`: steps that overlap would have the same number."""

    @property
    def joined(self) -> training_pb2.JoinModelResponse:
        """The catalog's answer to its latest join."""
        return self._tenure.joined

    @property
    def session(self) -> SessionCore:
        """The session of its steps."""
        return self._tenure.session

    @classmethod
    async def join(
        cls,
        cluster: Cluster,
        model: Model,
        rank: int | None,
        workers: int,
        label: str,
        lease: float,
        take_over: bool,
        room: int,
    ) -> WorkerCore:
        request = training_pb2.JoinModelRequest(
            model_id=model.id,
            workers=workers,
            label=label,
            lease_ms=round(1000 * lease),
            keep_holder=not take_over,
            nonce=nonce(),
            process=process_mark(),
        )
        if rank is not None:
            if isinstance(rank, str):  # as os.environ["RANK"] is
                raise error("RANK_INVALID", f"rank: value={rank!r} allowed=an int, from 0")
            if rank < 0:
                raise error("RANK_INVALID", f"rank: value={rank} allowed=from 0")
            request.rank = rank
        joined = await cluster.catalog(
            "Training/JoinModel", request, training_pb2.JoinModelResponse
        )
        # Its heartbeats begin before the claims, which take long while a shard has no leader.
        worker = cls(cluster, model, joined, 0, room)
        worker._tenure.request = request
        try:
            worker.last_step, terms, _ = await _rank.claim(cluster, model, joined)
        except BaseException:
            await worker.close(finished=False)  # frees the rank for the next attempt
            raise
        worker._departure.joined_after, worker._departure.terms = worker.last_step, terms
        _rank.log_missed(cluster, model, joined, worker.last_step, terms)
        warn_of_clipped_weights(model)
        if model.checkpointed:
            cluster.unsaved.joined[model.id] = terms
        for shard, term in terms.items():
            worker.session.terms[model.id, shard] = term
            cluster.unsaved.lost(model.id, shard, term)
        return worker

    async def _join_again(self) -> None:
        """Joins under a new session, as a worker that was killed does.

        The shards then discard an unfinished step of the former session; otherwise they would
        refuse other gradients for it (STEP_CONFLICT).
        """
        former = await self._tenure.renew()
        joined = self.joined
        self.unfinished = None  # only the former session could send it again
        await former.aclose()
        begun = self._begun
        last, terms, applied = await _rank.claim(self.cluster, self.model, joined, withdraws=True)
        if begun is not None:
            begun._open = [one for one in applied if one.step == begun.number]
        if last > self.last_step and self.model.checkpointed:  # made, and never acknowledged
            for shard, term in terms.items():
                self.cluster.unsaved.acknowledged(self.model.id, shard, term)
        self.last_step = max(self.last_step, last)

    async def _require_rank(self) -> None:
        """Guards pushes that are no steps: shards would take them from a replaced worker, too.

        Raises:
            SessionExpiredError: it has lost its rank, and counts as failed from now on.
        """
        try:
            await self._tenure.holder()
        except SessionExpiredError:
            self.failed, self._overflowed = True, False
            raise

    # Rows whose gradients go with the next step

    def keep_rows(self, table: Table, keys: object, values: Any) -> None:
        """Keeps gradients of rows for the next step; the values are not copied."""
        require_optimizer(table)
        self._kept.add(table, checked_rows(table, keys, values))

    def kept_rows(self, table: Table) -> tuple[Keys, Values]:
        """Removes and returns the kept gradients of a table."""
        return self._kept.pop(table)

    def forget_rows(self) -> None:
        """Drops the kept gradients, as `zero_grad` does those of tensors."""
        self._kept.forget()

    def _warn_of_unsent_rows(self) -> None:
        if tables := ", ".join(self._kept.untried_tables()):
            warnings.warn(
                f'a worker of model "{self.model.name}" is closed with gradients of rows '
                f"({tables}) that no step has sent, and they are dropped: RemoteOptimizer.step() "
                f"and worker.step({{}}) send them, an optimizer of torch.optim does not",
                stacklevel=1,
            )

    # Steps, and what is set beside them

    async def change(self, values: Mapping[str, Array], operation: str = "assign") -> None:
        """Changes tensors of the model, whatever steps are under way."""
        aside = await self._tenure.aside()
        await aside.push(self.model, operation, aside.parts(self.model, values, {}, None))

    async def assign(self, values: Mapping[str, Array]) -> None:
        """Sets tensors of the model, whatever steps are under way."""
        await self.change(values)

    def set_work(self, steps: int, samples: int) -> None:
        """Says what the gradients of each step from now on stand for; see `Worker.set_work`."""
        if steps < 1 or samples < 1:
            raise error("REQUEST_INVALID", f"work: steps={steps} samples={samples} allowed=from 1")
        self._work = (operator.index(steps), operator.index(samples))

    def plan(self, buckets: Sequence[Sequence[Parameter]]) -> StepPlan:
        plan = StepPlan(self.model, buckets, self.encoder.codec.form)
        for one in (one for bucket in plan.buckets for one in bucket):
            if one.model.id != self.model.id:  # shards without its blocks would count the step
                raise error(
                    "PARAMETER_UNKNOWN",
                    f'{one.name} is of model "{one.model.name}" (id {one.model.id}), the worker of '
                    f'"{self.model.name}" (id {self.model.id}): take it from worker.model',
                )
        return plan

    async def start(
        self, plan: StepPlan, targets: Mapping[str, Array] | None, hyper: Hyper | None = None
    ) -> StepCore:
        """Begins the next step, after withdrawing an unfinished one."""
        sound = not self._has_failed()
        await self._make_way()
        step = self.begin(plan, targets, hyper)
        self._only_begun = sound
        return step

    def _has_failed(self) -> bool:
        """Whether its last step is not made. One that was begun and given nothing is none."""
        unused = self._only_begun and self._begun is not None and not self._begun._used
        return self.failed and not (unused or self._overflowed)

    async def _make_way(self) -> None:
        """Breaks off a step before the next one; logs it if `last_step` was behind until now."""
        known = self.last_step
        await self._break_off(repeats=self._begun is not None and self._begun._to_repeat)
        if self.last_step > known:
            logger.warning(
                "rank %d of %s: step %d was not finished here, but is made; the next gradients "
                "count as step %d, also if they repeat it",
                self.joined.rank,
                self.model.name,
                known + 1,
                self.last_step + 1,
            )

    async def break_off(self) -> None:
        """Withdraws an unfinished step, so that the next can take its number.

        Every step begins with this, and counts as failed from here until it is made.
        """
        await self._break_off(repeats=False)

    async def _break_off(self, repeats: bool) -> None:
        """With `repeats`, the next step takes the number even if the shards have all of this one.

        They do when they refuse it for a damaged block.
        """
        self.failed, self._only_begun, self._overflowed = True, False, False
        self._postponed = None
        if not self.closed:
            self._tenure.resume_heartbeats()
        begun = self._begun
        if begun is not None:
            await begun.stop()
            if begun.taken:
                await self._join_again()
            begun._given_up = bool(begun._buckets or begun._rows)
            self.encoder._count(begun._applied_blocks())
            if repeats and begun.number == self.last_step:
                self.last_step -= 1
            if begun.number > self.last_step and has_overflown(begun._pushes):
                self._note_overflow(begun)
            if begun.number <= self.last_step:
                self.encoder.made()
            elif begun._open or any(begun._applied_pushes()):
                begun._log_if_partial("given up")
            elif begun.taken and not has_overflown(begun._pushes):
                self._withdrawn = begun.number
        self._begun = self.unfinished = None

    def _note_overflow(self, step: StepCore) -> None:
        """Of a step that is given up; logs it unless NONFINITE has told the program."""
        former, self._overflown = self._overflown, (step.number, overflown(step._pushes))
        if self._overflown != former:
            step._notices.overflown()

    async def _is_made(self, number: int) -> bool:
        """Whether a step that has failed or was interrupted is made all the same.

        If so, it counts as failed no longer. If not, it is `unfinished`, or the next step has its
        number.
        """
        if number > self.last_step and self.unfinished is None and not self._overflowed:
            await self.break_off()  # no server may have answered when it was to be withdrawn
        if number <= self.last_step and self._begun is None:
            self.failed = False
        return number <= self.last_step

    def begin(
        self, plan: StepPlan, targets: Mapping[str, Array] | None, hyper: Hyper | None = None
    ) -> StepCore:
        """Begins the next step; its buckets follow.

        Args:
            targets: arrays for the updated values, all float32, all float16, or all uint16 for the
                bits of bf16; they are sent in that dtype. None: they are not sent.
            hyper: hyper-parameters of the step by the name of a tensor or table; "": of all others.
        """
        plan = self._own(plan)
        number = plan._step = self.last_step + 1
        self.encoder.begin()
        step = StepCore(
            self.session, self.joined, plan, self.encoder, number, targets, hyper, self._work
        )
        if is_two_phase(self.model):  # the second phase names pushes of the first
            self.session.numbers.keep()
            step._header.overflown = self._overflown[1] if self._overflown[0] == number else 0
        step._claim = partial(WorkerCore._claim, weakref.proxy(self))
        self._begun, self._postponed = step, None
        return step

    def _claim(self, step: StepCore) -> None:
        """Of steps that were begun with one number, only one sends: shards can't tell them apart.

        A replaced one goes on if neither it nor its successor was given anything.
        """
        begun = self._begun
        if begun is step:
            return
        if self._is_past(step):  # it is dropped, also from the residuals
            step._is_void = not step._pushes
            step._encoder = Encoder()
            step._encoder.use(self.encoder.codec)
            return
        if step._given_up or step._session is not self.session:
            raise step._refusal_of_given_up()
        if begun is not None and begun._used:
            raise error(
                "REQUEST_INVALID",
                f"step {step.number} was begun twice, and the other one has gradients: finish "
                f"that, or begin anew",
            )
        self._begun = step

    def _is_past(self, step: StepCore) -> bool:
        """Whether a step's number is made: whatever becomes of it, the worker stays as it is."""
        return step is not self._begun and step.number <= self.last_step

    def _own(self, plan: StepPlan) -> StepPlan:
        """A plan with this worker's handle of the model, which records what it has pulled."""
        if plan.model.id != self.model.id:
            raise error(
                "REQUEST_INVALID",
                f'the plan is of model "{plan.model.name}" (id {plan.model.id}), the worker of '
                f'"{self.model.name}" (id {self.model.id}): make a plan with this worker',
            )
        own = copy(plan)
        own.model = self.model
        return own

    def made(self, step: StepCore) -> None:
        """Records that every shard has made a step."""
        self.last_step = max(self.last_step, step.number)
        self._kept.made(step.number)
        self._begun = self.unfinished = None
        self.failed, self._passed_over = False, 0
        if step.skipped:
            self.encoder.begin()  # restores the residuals
        self.encoder.made()
        self.session.numbers.kept_from = None

    async def step(
        self,
        gradients: Mapping[str, Any],
        targets: Mapping[str, Array] | None,
        rows: Mapping[str, tuple[Any, Any]] | None = None,
        hyper: Hyper | None = None,
    ) -> None:
        """Makes a step of one bucket, when those of other tasks before it have ended.

        One that is cancelled, as by `asyncio.wait_for`, is withdrawn before this returns. If all
        ranks had sent theirs, it is made, and `last_step` says so. If no server answers within
        5 s, that is known only when the next step begins, which logs it.

        After a DeadlineError, `retry` sends the same gradients again, which count once. This goes
        on with others, also if the former ones were made.
        """
        async with self._turn:
            try:
                await self._make(gradients, targets, rows, hyper)
            except asyncio.CancelledError:
                # Now, before the other ranks complete the step with these gradients.
                await self._withdraw()
                raise

    async def _withdraw(self) -> None:
        """Breaks off a step that was interrupted; if no server answers, the next step does it."""
        begun = self._begun
        if begun is None and not self.failed:  # the interrupt came before the step, or after it
            return
        with contextlib.suppress(Exception):
            await within(self.break_off(), WITHDRAW_SECONDS)
            self.failed = begun is None or begun.number > self.last_step

    async def _make(
        self,
        gradients: Mapping[str, Any],
        targets: Mapping[str, Array] | None,
        rows: Mapping[str, tuple[Any, Any]] | None = None,
        hyper: Hyper | None = None,
    ) -> None:
        """Does what `step` does, and leaves it to the caller to withdraw a step."""
        try:
            await self._make_way()
            await self._keep_texts({name: keys for name, (keys, _) in (rows or {}).items()})
        except ConnectionError:
            gradients, rows = deepcopy((dict(gradients), dict(rows or {})))
            hyper = hyper and {name: dict(values) for name, values in hyper.items()}
            self._postponed = partial(self._make, gradients, targets, rows, hyper)
            raise
        parameters = in_order({self.model[name] for name in gradients})
        step = self.begin(self.plan([parameters]), targets, hyper)
        self._add_rows(step, rows or {})
        step._texts.clear()
        try:
            await step.send_all({0: gradients})
            await self.finish(step)
        except InvalidError as refusal:
            if refusal.reason != "OPTIMIZER_INVALID":  # the next gradients are of another batch
                self._kept.forget_tried()
            raise

    async def _keep_texts(self, keys: Mapping[str, Any]) -> None:
        for name, some in keys.items():
            if self.model.table(name)._new_texts(some):
                await (await self._tenure.aside())._keep_texts(self.model.table(name), some)

    def _add_rows(
        self, step: StepCore, rows: Mapping[str, tuple[Any, Any]], added: Container[str] = ()
    ) -> None:
        """Adds gradients of rows to a step; for BSP and SSP models, also the kept ones.

        Args:
            added: tables that the step has already. Their kept rows stay for the next one.
        """
        tables = step._lacking()
        if tables:
            for name in rows:
                require_optimizer(self.model.table(name))
            given = {key: [checked_rows(self.model.table(key), *one)] for key, one in rows.items()}
            self._kept.give_to(step.number, but=added)
            rows = {one.name: self._kept.of_step(one, *given.get(one.name, ())) for one in tables}
        try:
            step.add_rows(rows)
        except TensorholdError as failure:
            self._kept.refused(nonfinite=failure.reason == "NONFINITE")
            raise

    def _add_kept_rows(self, step: StepCore) -> None:
        if not step.lacks_rows or self._is_past(step):
            return
        given = {one.name for one in self.model.stepped_tables} - {
            one.name for one in step._lacking()
        }
        self._add_rows(step, {}, given)

    async def finish(self, step: StepCore) -> None:
        """Waits until every shard has made a step; `retry` sends one again that got no answer."""
        step._require_intact()
        self._claim(step)
        if self._is_past(step):
            await (step._pull_instead() if step._is_void else step.run())
            step.answered = True
            step._notices.dropped(replaced=True)
            return
        try:
            self._add_kept_rows(step)
            await step.run()
        except ConnectionError as failure:
            if step.complete and step is not self.unfinished:
                step.keep()
                self.unfinished = step
            if isinstance(failure, DeadlineError):
                raise await self.explain(step.number, failure) from None
            raise
        except Exception as failure:
            self.unfinished = None  # refused: there is nothing to retry
            if isinstance(failure, StepError) and failure.reason == "STEP_CLOSED":
                await self._step_closed(step.number)
                self.encoder._count(step._applied_blocks())
                self.encoder.begin()
                self.encoder.made()
            elif isinstance(failure, TensorholdError) and failure.reason in REFUSED_FOR_ALL:
                if "norm" in failure.details:
                    self._overflown = step.number, overflown(step._pushes)
                await self._withdraw()  # before other ranks' next gradients complete the step
                self._overflowed = "norm" in failure.details
            elif isinstance(failure, LimitError | DamagedError):
                is_damaged = isinstance(failure, DamagedError)
                step._to_repeat = is_damaged and step.number > self.last_step
                step._log_if_partial(f"refused ({failure.reason})")
            raise
        replaced = step.number <= self.last_step
        self.made(step)
        step.answered = True
        if step.number == self._after_load and step._has_duplicates():
            step._notices.made_before_load()
        elif step.number == self._withdrawn and step._has_duplicates():
            step._notices.made_before_withdrawal()
        try:
            await self._keep_texts(step._texts)
        except TensorholdError as failure:  # raised, it would have the step repeated
            logger.warning("step %d is made without its keys' texts: %s", step.number, failure)
        self.records.append(step.record())
        del self.records[:-RECORDS]
        step._warn_of_missed()
        step._notices.dropped(replaced)

    async def retry(self) -> None:
        """Sends the unfinished step again, with the same bytes; it is made only once."""
        async with self._turn:
            step = self.unfinished
            if self._postponed is not None:
                await self._make_postponed(self._postponed)
            elif step is not None:
                step.again()
                await self.finish(step)
            elif self.failed:
                warnings.warn(
                    f'a worker of model "{self.model.name}" has nothing to retry: its last step '
                    f"was refused, withdrawn or not begun; give the gradients to a new step",
                    stacklevel=1,
                )

    async def _make_postponed(self, make: Callable[[], Awaitable[None]]) -> None:
        """If that is interrupted, the next `retry` goes on with the same step."""
        former = self._begun
        try:
            await make()
        except asyncio.CancelledError:
            step = self._begun
            if step is not None and step is not former and step.complete:
                step.keep()
                self.unfinished = step
            elif self.failed:
                self._postponed = make
            raise

    async def explain(self, step: int, failure: DeadlineError) -> TensorholdError:
        """The error of a step without an answer, naming the ranks that it waits for."""
        missing = waits(await training_status(self.cluster, self.model.id))
        return error(
            "DEADLINE_EXCEEDED",
            f"step {step} of rank {self.joined.rank}: {failure.args[0]}; "
            + ("; ".join(missing) or "no step is known to wait"),
        )

    async def _step_closed(self, step: int) -> None:
        """Continues after the last step that was made without this rank."""
        made = [shard.closed_step for shard in await self._steps()]
        # A shard that has lost its overlay repeats steps that the others still have.
        reached = min if self.model.checkpointed else max
        self.last_step = max(self.last_step, step, reached(made, default=0))
        self._passed_over = self.last_step - step
        self._begun = None
        self.failed = False  # the others have made it
        self.session.numbers.kept_from = None

    async def _steps(self) -> Sequence[training_pb2.ShardSteps]:
        """The progress of steps on each shard, from the servers that answer."""
        return (await training_status(self.cluster, self.model.id)).shards

    async def __aenter__(self) -> WorkerCore:
        return self

    async def __aexit__(self, kind: object, *details: object) -> None:
        self._departure.log_if_generator(self, kind)
        await self.close(finished=kind is None, crashed=is_crash(*details[:1]))

    @notes_unwinding
    async def close(
        self, leave: bool = True, finished: bool = True, patient: bool = True, crashed: bool = False
    ) -> None:
        """Leaves the model; without `leave`, its session ends with its lease.

        Args:
            finished: it makes no more steps, and the other ranks go on without it, unless its last
                one has failed. Otherwise it is missing, as if killed.
            patient: if no server answers, a finished one tries to leave until its lease is over.
                One that others would wait for always tries for the client's deadline.
            crashed: the program was interrupted anywhere, so weights that it has set are dropped.
        """
        if self.closed:
            return
        self._note_unwinding()
        self.closed = True
        LoopThread.to_close.pop(self, None)
        self._on_close()
        await self._departure.close(self, leave, finished, patient, crashed)

    def _note_replaced(self) -> None:
        """Has only the program keep a worker whose rank this process has taken over, or deleted."""
        self._is_replaced = True
        self.cluster.local_state.pop(self, None)
        LoopThread.to_close.pop(self, None)
        self._tenure.session.loop.call_soon_threadsafe(self._on_close)

    def _note_unwinding(self) -> None:
        """Notes whether the caller closes it in the `finally` of a crash, or in an exit handler."""
        self._departure.note_unwinding()

    async def _close_at_exit(self, finished: bool) -> None:
        crashed = self._departure.has_crashed_at_exit(self, finished)
        await self.close(finished=finished, patient=False, crashed=crashed)
