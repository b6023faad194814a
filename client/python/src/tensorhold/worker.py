"""A worker of a model, for programs without an event loop of their own."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Coroutine, Mapping, Sequence
from types import TracebackType
from typing import Any, TypeVar, overload

from tensorhold._arrays import Array, new_array
from tensorhold._closing import close_in_turn
from tensorhold._fate import Fate
from tensorhold._hyper import Hyper
from tensorhold._loop import LoopThread, closing_after, is_crash
from tensorhold._steps import StepCore, StepRecord
from tensorhold._threads import closes
from tensorhold._turns import new_turn, to_take
from tensorhold._waits import logger
from tensorhold.errors import error
from tensorhold.gradients import GradientCodec, StepPlan
from tensorhold.model import Model, Parameter
from tensorhold.plot import progress
from tensorhold.session import WorkerCore
from tensorhold.v1 import training_pb2

T = TypeVar("T")

REPORTED_VALUES = 16
REPORTED_NAME_BYTES = 64
STALL_SECONDS = 1.0
"""An interrupted step that gets no further for so long is withdrawn."""


class Closing:
    """What is closed at the end of a with block; an exception in the block is the one it raises.

    A forked child that leaves the block closes nothing, since it is its parent's.
    """

    _loop: LoopThread

    @closes
    def __exit__(
        self,
        kind: type[BaseException] | None,
        value: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._loop.process != os.getpid():
            return
        with closing_after(value):
            self.close()

    def close(self) -> None:
        raise NotImplementedError

    def __deepcopy__(self, _: object) -> Any:
        return self  # a copied module uses the same connection


class Worker(Closing):
    """A worker of a model: its rank, the session that holds it, and its last step.

    Shards store the step counter with the weights: a worker that was killed joins again, and
    continues after `last_step`. A heartbeat in the background keeps it registered.

    Calls of `step`, `step_and_pull` and `retry` from several threads take turns.
    """

    def __init__(self, loop: LoopThread, core: WorkerCore) -> None:
        self._loop = loop
        self.core = core
        self._stepping = new_turn()
        loop.close_at_exit(core)

    def __copy__(self) -> Worker:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        raise TypeError(
            "a Worker of tensorhold can't be pickled, since this process holds its rank: of a "
            "module that has one as an attribute, save the state_dict()"
        )

    def __enter__(self) -> Worker:
        return self

    @closes
    def __exit__(
        self,
        kind: type[BaseException] | None,
        value: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if value is not None and self._loop.process == os.getpid():
            self.core._departure.log_if_generator(self.core, kind)
            with closing_after(value):
                self._loop.run(self.core.close(finished=False, crashed=is_crash(value)))
        super().__exit__(kind, value, trace)

    @property
    def model(self) -> Model:
        """The model, as it was when this worker joined."""
        return self.core.model

    @property
    def rank(self) -> int:
        return self.core.joined.rank

    @property
    def last_step(self) -> int:
        """The last step that was made; when it has just joined, the last that all shards have."""
        return self.core.last_step

    @property
    def records(self) -> list[StepRecord]:
        """What each of its latest steps took, at most 4096."""
        return self.core.records

    @overload
    def report(self, **values: float) -> None: ...

    @overload
    def report(self, step: int | None, **values: float) -> None: ...

    def report(self, step: int | None = None, **values: float) -> None:  # type: ignore[misc]
        """Tells people about a step: `worker.report(loss=0.3)`.

        It is sent with the next heartbeat, costs the step nothing, and is seen in the console as
        long as the worker lives.

        Args:
            step: the last one that was made, if it is not given.
            values: at most 16, with names of at most 64 bytes.
        """
        numbers = {name: float(value) for name, value in values.items()}
        longest = max((len(name.encode()) for name in numbers), default=0)
        if len(numbers) > REPORTED_VALUES or longest > REPORTED_NAME_BYTES:
            raise error(
                "REQUEST_INVALID",
                f"a report: values={len(numbers)} allowed=0..{REPORTED_VALUES}, bytes of the "
                f"longest name={longest} allowed=0..{REPORTED_NAME_BYTES}",
            )
        number = self.last_step if step is None else step
        self.core.reports.append(training_pb2.WorkerReport(step=number, values=numbers))

    def encode_gradients(self, codec: GradientCodec | str) -> None:
        """Gradients from now on are sent so: a GradientCodec, or the name of a codec."""
        self.core.encoder.use(GradientCodec(codec) if isinstance(codec, str) else codec)

    def set_work(self, steps: int, samples: int) -> None:
        """Says how much work the gradients of each step from now on stand for.

        A quorum model makes their weight of it; other models do not read it. At first it is one
        step of one sample. DiLoCo counts the work of its own steps.

        Args:
            steps: of this worker's own, such as batches whose gradients are accumulated; from 1.
            samples: or tokens in all of them; from 1.
        """
        self.core.set_work(steps, samples)

    def step(
        self,
        gradients: Mapping[str, Any],
        rows: Mapping[str, tuple[Any, Any]] | None = None,
        hyper: Hyper | None = None,
    ) -> None:
        """One step: f32 gradients by name. Returns when the model lets this worker go on.

        All ranks of a BSP model name the same tensors, with None for a gradient that a rank lacks:
        it counts as zeros, and a tensor that no rank has a gradient for makes no step.

        Args:
            rows: keys and gradients of rows by the name of their table, as `push_rows` takes them.
            hyper: hyper-parameters of the server's optimizer for this step, by the name of a tensor
                or table, such as `{"": {"lr": 0.01}, "bias": {"lr": 0.02}}`; "" stands for all
                that are not named. What an entry does not give is as the model has it, not as in
                "". All ranks of a bsp model give the same.

        Raises:
            StepError: the step was made without this rank (STEP_CLOSED; it goes on with the next),
                or given up.
            SessionExpiredError: join again.
            DeadlineError: names the ranks that the step waits for; `retry` sends it again.
        """
        self._step(gradients, None, rows, hyper)

    def step_and_pull(
        self,
        gradients: Mapping[str, Any],
        out: Mapping[str, Array] | None = None,
        hyper: Hyper | None = None,
    ) -> dict[str, Array]:
        """One step that brings the updated values back in the same round trip.

        Args:
            out: takes them, new f32 arrays otherwise. With float16 arrays, or uint16 for the bits
                of bf16, half as many bytes travel; the store keeps what it has. All are alike.
                Only tensors that `gradients` names are filled; None names one without a step.
                An array that is not C-contiguous costs a copy.
            hyper: as of `step`.
        """
        model = self.core.model
        targets = dict(out or {})
        for name in gradients:
            if name in model and name not in targets:  # the step refuses an unknown one
                targets[name] = new_array(model[name], model[name].shape)
        self._step(gradients, targets, None, hyper)
        return targets

    def _step(
        self,
        gradients: Mapping[str, Any],
        targets: Mapping[str, Array] | None,
        rows: Mapping[str, tuple[Any, Any]] | None,
        hyper: Hyper | None,
    ) -> None:
        with self._turn():
            self._require_finished()
            self._run(self.core._make(gradients, targets, rows, hyper))

    def _turn(self) -> contextlib.AbstractContextManager[object]:
        """Keeps other threads out until a step has ended or is withdrawn."""
        self._loop.require_process()  # a fork may have copied the lock while it was held
        return to_take(self._stepping)

    def _require_finished(self) -> None:
        if self.unfinished is not None:
            raise error(
                "REQUEST_INVALID",
                f"step {self.unfinished.number} has failed and is not made: retry it first",
            )

    def _run(self, step: Coroutine[Any, Any, T]) -> T:
        """Runs a step, or its end. After a signal (Ctrl-C), it is completed or withdrawn."""
        self.core._departure.fate = Fate.here()
        interrupted = False

        def complete(ends_within: Callable[[float], bool]) -> None:
            nonlocal interrupted
            interrupted = True
            self._complete_interrupted(ends_within)

        try:
            return self._loop.run(step, complete)
        except BaseException as raised:
            if interrupted or not isinstance(raised, Exception):
                # Now, before the other ranks complete the step with these gradients.
                begun = self.core._begun
                with contextlib.suppress(Exception):
                    self._loop.run(self.core._withdraw())
                if begun is not None and begun.number > self.last_step and not self._has_peers():
                    begun._log_if_partial("interrupted")  # its answers may have been on their way
            raise

    def _has_peers(self) -> bool:
        """Whether its gradients are applied only together with those of other ranks."""
        return self.model.consistency == "bsp" and self.model.spec.workers > 1

    def _complete_interrupted(self, ends_within: Callable[[float], bool]) -> None:
        """Lets a step go on while it gets answers: applied parts can't be taken back."""
        step = self.core._begun
        if step is None or (self._has_peers() and not any(step._applied_pushes())):
            return
        first = before = step.progress
        while not ends_within(STALL_SECONDS) and step.progress > before:
            if before == first:
                logger.warning(
                    'step %d of model "%s" is being completed; interrupt again to give it up',
                    step.number, self.model.name,
                )  # fmt: skip
            before = step.progress

    def plan(self, buckets: Sequence[Sequence[Parameter]]) -> StepPlan:
        """A step in several buckets, in the order their gradients become ready."""
        return self.core.plan(buckets)

    def begin(
        self,
        plan: StepPlan,
        targets: Mapping[str, Array] | None = None,
        hyper: Hyper | None = None,
    ) -> StepCore:
        """Begins a step whose buckets are sent one by one; `hyper` is as of `step`.

        The plan may be of any worker of the same model.
        """
        self._require_finished()
        return self._loop.run(self.core.start(plan, targets, hyper))

    def send(self, step: StepCore, bucket: int, gradients: Mapping[str, Any]) -> None:
        """Sends a bucket of a step that has begun; its arrays are free when this returns."""
        self._loop.run(step.send_all({bucket: gradients}, copied=True))

    def finish(self, step: StepCore, gradients: Mapping[str, Any] | None = None) -> None:
        """Waits until a step is made; `gradients` are sent first, as its only bucket.

        The tensors of a bucket that was not sent get no gradient of this worker.
        """

        async def finish() -> None:
            if gradients is not None:
                self.core._add_kept_rows(step)
                await step.send_all({0: gradients})
            await self.core.finish(step)

        self._run(finish())

    def complete(self, step: StepCore, buckets: Mapping[int, Mapping[str, Any]]) -> None:
        """Sends the gradients that a step lacks, by bucket, and waits until it is made.

        A bad gradient is refused before any is sent. Whatever this raises, nothing reads the
        gradients any more then: buckets that wait are withdrawn, and the step has to be begun anew.
        """

        async def complete() -> None:
            try:
                self.core._add_kept_rows(step)
                await step.send_all(buckets)
            except BaseException as failure:
                await step.stop()
                if isinstance(failure, Exception) and step.taken and step is self.core._begun:
                    await self.core._withdraw()  # before other ranks complete what has left
                raise
            await self.core.finish(step)

        self._run(complete())

    @property
    def unfinished(self) -> StepCore | None:
        """The step that failed for want of an answer, and that `retry` sends again.

        An interrupted one (Ctrl-C) is completed or withdrawn: unless it is made, as `last_step`
        says then, the next gradients take its place. It is None, too, if no server answered before
        the step could begin; `retry` makes that one all the same.
        """
        return self.core.unfinished

    def retry(self) -> None:
        """Sends the step that got no answer once more, the same bytes; it is made only once.

        After a step that was refused it sends nothing, and warns. An interrupt does not withdraw
        the step: retry it again. Updated values go to the `out` of the step, and count as pulled:
        if it had none, pull them.
        """
        with self._turn():
            self._loop.run(self.core.retry())

    def plot_progress(self, ax: Any = None) -> Any:
        """Draws seconds and bytes of its steps; gives Matplotlib's axes."""
        return progress(self.records, ax)

    @closes
    def abandon(self) -> None:
        """Closes it without leaving the model, as if killed: its session ends with its lease."""
        self._loop.run(self.core.close(leave=False))

    @closes
    def close(self) -> None:
        """Leaves the model: the other ranks make their next steps without this one.

        After a failed step, or when an exception passes through its `with` block or the `finally`
        that closes it, it leaves as a rank that is missing: the model's straggler policy decides.
        """
        self.core._note_unwinding()
        if not self._loop.loop.is_closed():  # else the process exits, and has closed it
            self._loop.run(close_in_turn(self.core, Fate.here()))

    def __repr__(self) -> str:
        session = self.core.session
        return (
            f"<tensorhold.Worker rank {self.rank} of {self.model.name}: step {self.last_step}, "
            f"{session.pushed_bytes:,} bytes pushed ({session.pushed_as_f32:,} as f32), "
            f"{session.pulled_bytes:,} pulled>"
        )
