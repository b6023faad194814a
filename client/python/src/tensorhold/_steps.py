"""Steps of a worker: gradients are pushed in buckets, and all shards acknowledge."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, TypeVar

import numpy as np
from numpy.typing import NDArray

from tensorhold._arrays import Array, fill_aliases, memory
from tensorhold._blocks import BlockPart, BlockPush, Message
from tensorhold._hyper import Hyper, hyper_groups
from tensorhold._loop import first_ended, in_thread, together, uninterrupted
from tensorhold._model import Model, Table
from tensorhold._overwritten import Overwritten
from tensorhold._push import Push, Updated
from tensorhold._push_check import check_rows, require_computable, require_optimizer
from tensorhold._rows import RowMessage, RowPush, row_messages, step_grid
from tensorhold._session import SessionCore
from tensorhold._step_arrays import by_own_names, codec_of_all, receivers_of
from tensorhold._step_notices import StepNotices
from tensorhold._tensors import pull_tensors
from tensorhold._two_phase import (
    PartsAgain,
    SecondPhase,
    clips_alone,
    own_factors,
    relies_on_leaders,
)
from tensorhold._waits import StepWaits
from tensorhold.codecs import Codec
from tensorhold.errors import TensorholdError, error
from tensorhold.gradients import Encoder, GradientCodec, StepPlan
from tensorhold.v1 import data_pb2, rows_pb2, training_pb2, types_pb2

QUICK_TOPK, QUICK_ENCODED, QUICK_F32 = 1 << 14, 1 << 18, 1 << 22
"""Elements that are encoded in about a millisecond as topk, or otherwise; and that are checked, or
sent as f32, in that time."""

REFUSED_FOR_ALL = "NONFINITE", "OPTIMIZER_INVALID", "STEP_FAILED"
"""Failures of a step for all ranks, after which other shards may still hold its gradients."""

T = TypeVar("T")

Gradients = Mapping[int, NDArray[np.float32]]
"""By parameter id."""


@dataclass(frozen=True)
class StepRecord:
    """Duration of a step, from its first message to its last answer, and its traffic."""

    step: int
    seconds: float
    pushed_bytes: int
    pulled_bytes: int


def _answered_in_turn(model: Model) -> bool:
    """Whether each message of a step is answered without later ones, however late it comes."""
    timed = model.spec.on_straggler in (types_pb2.PROCEED, types_pb2.FAIL)
    return model.consistency == "asp" or (model.consistency == "bsp" and not timed)


class StepCore:
    """A step of a worker, from its first bucket to the acknowledgement of all shards.

    Args:
        session: that holds the rank.
        joined: the catalog's answer when it was joined.
        encoder: of the worker's gradients.
        targets: arrays for the updated values; None: they are not sent.
        hyper: hyper-parameters of the step; None: those of the model.
        work: steps and samples that its gradients stand for; 0: the default.
    """

    def __init__(
        self,
        session: SessionCore,
        joined: training_pb2.JoinModelResponse,
        plan: StepPlan,
        encoder: Encoder,
        number: int,
        targets: Mapping[str, Array] | None,
        hyper: Hyper | None = None,
        work: tuple[int, int] = (0, 0),
    ) -> None:
        self.number = number
        self.answered = False
        """Whether all shards have made it, and its targets have the updated values."""
        self._claim: Callable[[StepCore], None] = lambda _: None
        """Called before anything of it leaves: refuses it if another step has its number."""
        self._is_void = False
        """Whether its number was made before anything of it had left: nothing does, then."""
        self._session, self._plan, self._encoder = session, plan, encoder
        self._model = model = plan.model
        self._began = time.monotonic()
        self._before = session.pushed_bytes, session.pulled_bytes
        self._encoding = asyncio.Lock()
        """Held while a bucket is encoded: they are sent in the order in which they were given."""
        self._encodes: list[asyncio.Task[None]] = []
        self._sends: list[asyncio.Task[list[data_pb2.PushResponse]]] = []
        self._sending: set[asyncio.Task[Any]] = set()
        """Those of them that have begun, and not ended."""
        self._refusal: TensorholdError | None = None
        self._started = 0
        """Blocks and pieces of tables in the messages that have a position."""
        self._positions: dict[tuple[int, int], int] = {}
        """How many of them come before each message, by its shard and part. A message keeps its
        position when it is sent again: the server compares them with those of other ranks."""
        self._pushes: list[Push] = []
        self._buckets: list[list[Message]] = []
        """Messages with their payloads, by bucket."""
        self._unsent: dict[int, dict[int, NDArray[np.float32]]] = {
            bucket: {} for bucket in range(len(plan.buckets))
        }
        """The buckets that are not encoded yet, with the gradients given for them so far."""
        self._filled: dict[int, list[Message]] = {}
        self._notices = StepNotices(model, number)
        self._rows: list[RowMessage] = []
        self._texts: dict[str, Any] = {}
        """By table, keys of its rows whose texts the store may lack."""
        tables = len(model.stepped_tables)
        averaged = max(1, model.spec.workers) if model.consistency == "bsp" else 1
        self._ranks = averaged if tables else 0
        """Number of ranks whose rows must fit one log entry; 0: it has no tables."""
        self._pieces, _ = step_grid(self._ranks)
        self._parts = {shard: parts + tables for shard, parts in plan.parts.items()}
        """Number of messages for each shard; those of rows follow those of blocks."""
        self._announced: dict[int, int] | None = None
        """The same, as its first messages have told the shards."""
        self._open: list[training_pb2.OpenStep] = []
        """What shards had applied of it when it was withdrawn, also of unanswered messages."""
        self._given_up = False
        """Whether it was broken off with gradients. The residuals of those are gone."""
        self._to_repeat = False
        """Whether it was refused for a damaged block; the program mends that, and repeats it."""
        self._used = False
        """Whether it was given anything, or was to be made."""
        self._is_trainable = False
        self._clips = clips_alone(model)
        self._header = data_pb2.PushHeader(
            model_id=model.id,
            operation=types_pb2.GRADIENT,
            step=number,
            open_step=number if model.consistency == "bsp" else 0,
            rank=joined.rank,
            catalog_index=max(model.catalog_index, joined.catalog_index),
            hyper=hyper_groups(model, hyper),
            work_steps=work[0],
            work_samples=work[1],
        )
        self._waits = StepWaits(session.cluster, model.id, model.name, joined.rank)
        self._targets = targets or {}
        self._receivers: dict[str, Array] = {}
        self._updated: Updated | None = None
        if targets is not None:
            codec = codec_of_all(model, targets)
            self._receivers = receivers_of(plan, targets)
            places = {model[name].id: memory(array) for name, array in self._receivers.items()}
            self._header.pull_codec = codec  # type: ignore[assignment]
            self._updated = session.updated_into(model, places, codec)
        self._overwritten = Overwritten(self._receivers.values())

    def skip(self) -> None:
        """Has a BSP step change nothing, whatever other ranks send; before anything is added."""
        self._header.skip = True

    @property
    def skipped(self) -> bool:
        """Whether a shard has answered that a rank skips it."""
        answers = (push.answer for push in self._pushes)
        return any(isinstance(one, data_pb2.PushResponse) and one.skipped for one in answers)

    @property
    def lacks_rows(self) -> bool:
        """Whether it still needs the gradients of rows."""
        return bool(self._lacking())

    def _lacking(self) -> list[Table]:
        """The tables that every step has, and this one not yet."""
        added = {header.table_id for header, _ in self._rows}
        return [table for table in self._model.stepped_tables if table.id not in added]

    def add_rows(self, rows: Mapping[str, tuple[Any, Any]]) -> None:
        """Adds (keys, gradients) of rows to the step, by the name of their table.

        Give each table once, with all of its rows. In BSP and SSP models, a table that is left
        out has no rows in the step; it can have more of them if it is given before the first
        bucket is sent. For ASP models, add them before that.
        """
        self._used = True
        common = rows_pb2.PushRowsHeader(
            step=self.number,
            rank=self._header.rank,
            open_step=self._header.open_step,
            catalog_index=self._header.catalog_index,
            hyper=self._header.hyper,
            skip=self._header.skip,
            overflown=self._header.overflown,
        )
        added: list[RowMessage] = []
        for name, (keys, values) in rows.items():
            table = self._model.table(name)
            require_optimizer(table)
            made = row_messages(
                table, keys, values, types_pb2.GRADIENT, self._model.shard_count, True, self._ranks,
                begun=bool(self._encodes or self._buckets), common=common,
            )  # fmt: skip
            check_rows(table, made)
            had = [one for one in self._rows if one[0].table_id == table.id]
            if not had:
                added += made
                if new := table._new_texts(keys):
                    self._texts[name] = new
            elif _contents(had) != _contents(made):  # shards would take them for a repetition
                raise error(
                    "REQUEST_INVALID",
                    f"step {self.number} has other rows of {name} already: add them all at once",
                )
        if added and not self._ranks and self._announced is not None:
            if _contents(added):
                raise self._late_rows()
            return
        self._rows += added
        parts = dict(self._plan.parts)
        for header, _ in self._rows:
            header.part = parts[header.shard]
            parts[header.shard] += 1
        lacking = len(self._lacking())  # each comes last, with one empty message a shard
        self._parts = {shard: count + lacking for shard, count in parts.items()}
        for header, _ in self._rows:
            header.parts = self._parts[header.shard]

    def _late_rows(self) -> TensorholdError:
        return error(
            "REQUEST_INVALID",
            f"step {self.number} has left without rows: add them before its first bucket is sent",
        )

    def send(self, bucket: int, gradients: Mapping[str, Any]) -> None:
        """Pushes a bucket's gradients, which must stay unchanged until the step has finished.

        A parameter whose gradient is None, or left out, gets none of this worker: what other ranks
        have counts, and if no rank has any, the parameter makes no step.
        With clipping by norm, gradients are held back until all buckets are complete.
        """
        self.send_checked(bucket, self.checked(bucket, gradients))

    def checked(self, bucket: int, gradients: Mapping[str, Any]) -> Gradients:
        """The gradients of a bucket that are there, flat; raises InvalidError for a bad one."""
        self._use()
        named = by_own_names(self._model, gradients)
        self._notices.given.update(name for name, one in named.items() if one is not None)
        flat = {}
        for parameter in self._plan.buckets[bucket]:
            if (gradient := named.get(parameter.name)) is not None:
                values = self._encoder.check(parameter, gradient)
                flat[parameter.id] = self._overwritten.apart(values)
        return flat

    def _use(self) -> None:
        """Refuses the whole step for a tensor that its shards would refuse, even without values."""
        self._used = True
        if not self._is_trainable:
            for parameter in (one for bucket in self._plan.buckets for one in bucket):
                require_computable(parameter)
                require_optimizer(parameter)
            self._is_trainable = True

    def send_checked(self, bucket: int, flat: Gradients) -> None:
        """Does what `send` does, with what `checked` has returned."""
        encode = self._encode(bucket, flat)
        self._encodes.append(asyncio.get_running_loop().create_task(encode))

    async def send_all(
        self, buckets: Mapping[int, Mapping[str, Any]], copied: bool = False
    ) -> None:
        """Pushes buckets as `send` does, and returns when they are encoded.

        A bad gradient is refused before any is sent. With `copied`, none is read afterwards.
        """
        take = self._copied if copied else self.checked

        def check() -> dict[int, Gradients]:
            return {bucket: take(bucket, some) for bucket, some in buckets.items()}

        self._require_intact()
        for bucket, flat in (await self._computed(buckets, QUICK_F32, check)).items():
            await self._encode(bucket, flat)
            await asyncio.sleep(0)  # it leaves while the next one is encoded

    def _copied(self, bucket: int, gradients: Mapping[str, Any]) -> Gradients:
        """As `checked`; copies those that are sent as they are, or with another bucket."""
        plain, own = self._encoder.codec.form is Codec.F32, self._plan._bucket_of
        return {
            key: one.copy() if plain or own[key] != bucket else one
            for key, one in self.checked(bucket, gradients).items()
        }

    async def _encode(self, bucket: int, flat: Gradients) -> None:
        """Encodes a bucket and begins to push it, once. The first gradient of a tensor counts."""
        bucket %= len(self._plan.buckets)  # it may count from the end
        async with self._encoding:
            if bucket in self._unsent:
                self._claim(self)
                first = {**flat, **self._unsent[bucket]}
                fill = partial(self._fill, bucket, first)
                quick = _quick(self._encoder.codec)
                self._buckets.append(await self._computed([bucket], quick, fill))
                if not (self._clips or self._is_void):
                    self._start(self._pushes_of(self._buckets[-1]))
            self._note(flat)
            self._unsent.pop(bucket, None)

    def _fill(self, bucket: int, flat: Gradients) -> list[Message]:
        """Encodes a bucket; with error feedback only once, also if its `send` was interrupted."""
        if not self._encoder.codec.error_feedback:
            return self._plan.fill(bucket, flat, self._encoder)
        if bucket not in self._filled:
            self._filled[bucket] = self._plan.fill(bucket, flat, self._encoder)
        return self._filled[bucket]

    def _note(self, flat: Gradients) -> None:
        """Counts gradients, and keeps each for its bucket if that is still to be sent."""
        for parameter, gradient in flat.items():
            kept = self._unsent.get(self._plan._bucket_of[parameter])
            if kept is not None:
                kept.setdefault(parameter, gradient)
            if kept is not None or parameter in self._notices.encoded:
                self._notices.encoded[parameter] += 1

    async def _computed(self, buckets: Iterable[int], quick: int, work: Callable[[], T]) -> T:
        """The result of work on the gradients of buckets.

        With more elements than `quick` it is done in another thread: the loop may be the user's.
        """
        elements = sum(self._plan.elements[bucket] for bucket in buckets)
        return work() if elements <= quick else await in_thread(work)

    def _pushes_of(
        self,
        messages: Sequence[Message],
        factors: data_pb2.StepFactors | None = None,
        payload: bool = True,
    ) -> list[Push]:
        header = data_pb2.PushHeader(factors=factors)
        header.MergeFrom(self._header)
        self._announced = self._announced or self._parts
        numbered = [replace(one, parts=self._announced[one.shard]) for one in messages]
        return [BlockPush(one, header, self._updated, payload) for one in numbered]

    def _start(self, pushes: Sequence[Push]) -> asyncio.Task[list[data_pb2.PushResponse]]:
        self._claim(self)
        for push in pushes:
            message = push.shard, push.header.part
            if message not in self._positions:
                self._positions[message] = self._started
                self._started += push.contents
            push.header.position = self._positions[message]
        task = asyncio.get_running_loop().create_task(self._unless_refused(pushes))
        task.add_done_callback(_retrieve)  # the worker may be closed before the step is awaited
        self._sends.append(task)
        return task

    async def _unless_refused(self, pushes: Sequence[Push]) -> list[data_pb2.PushResponse]:
        """Sends no more of a failed step: it would meet the other ranks' next attempt."""
        if self._refusal is not None:
            raise self._refusal
        own = asyncio.current_task()
        assert own is not None
        self._sending.add(own)
        try:
            return await self._send(pushes)
        except TensorholdError as failure:
            if failure.reason in REFUSED_FOR_ALL:
                self._refusal = failure
                for other in self._sending - {own} if self._model.consistency == "bsp" else ():
                    other.cancel()  # it would go on answering shards that ask for it again
            raise
        except asyncio.CancelledError:
            if self._refusal is not None:
                raise self._refusal from None
            raise
        finally:
            self._sending.remove(own)

    def _send(
        self, pushes: Sequence[Push], *, again: bool = False
    ) -> Coroutine[Any, Any, list[data_pb2.PushResponse]]:
        self._pushes += pushes
        for push in pushes:
            push.waits, push.urgent = self._waits, not _answered_in_turn(self._model)
        return self._session.send(self._model, pushes, again=again)

    async def run(self) -> None:
        """Pushes the rest, and waits until every shard has made the step."""
        try:
            self._use()
            if lacking := self._lacking():
                self.add_rows({one.name: ([], np.empty((0, one.dim), "f4")) for one in lacking})
            await together(*self._encodes)
            if self._announced not in (None, self._parts):  # by another thread than the loop's
                raise self._late_rows()
            for bucket in sorted(self._unsent):  # shards count the step when they have all
                await self._encode(bucket, {})
        except BaseException:
            await self.stop()
            raise
        messages = [message for bucket in self._buckets for message in bucket]
        own = None
        if self._clips:
            own = await self._own_factors(messages)
            self._start(self._pushes_of(messages))
        if self._rows:  # last, in the same order on all ranks
            self._start([RowPush(*one, own, pieces=self._pieces) for one in self._rows])
        with self._session.notice.during(self._waits, self._session.cluster.deadline):
            if relies_on_leaders(self._model):
                await self._watched(messages)
            else:
                await self._catch_up(messages, await self._answers())
        self._fill_targets()

    async def _pull_instead(self) -> None:
        """Ends a void step: its targets get the values that its successors have made."""
        await together(*self._encodes)
        model = self._model
        out = {name: one.reshape(model[name].shape) for name, one in self._receivers.items()}
        if out:
            codec = codec_of_all(model, out).name.lower()
            await pull_tensors(self._session.cluster, model, out, codec, out, 0)
        self._fill_targets()

    def _fill_targets(self) -> None:
        fill_aliases(self._model, self._receivers)
        for name, received in self._receivers.items():
            if received is not self._targets[name]:
                self._targets[name][...] = received

    async def _own_factors(self, messages: Sequence[Message]) -> data_pb2.StepFactors:
        """Computed once: a retry is made with the same."""
        if not self._header.HasField("factors"):
            blocks = (block for message in messages for block in message.blocks)
            factors = partial(own_factors, self._model, blocks, self._rows)
            own = await self._computed(range(len(self._plan.buckets)), QUICK_ENCODED, factors)
            self._header.factors.CopyFrom(own)
        return self._header.factors

    async def _catch_up(
        self, messages: Sequence[Message], answers: Sequence[data_pb2.PushResponse]
    ) -> None:
        """Has late gradients wait for their rounds, too, if the step has waited for others.

        The worker would otherwise stay late for these blocks, and on time for the rest.
        """
        if any(one.waited_for_round for one in answers):
            behind = {
                (push.shard, push.header.part)
                for push in self._pushes
                if isinstance(push.answer, data_pb2.PushResponse) and push.answer.behind_round
            }
            if late := [one for one in messages if (one.shard, one.part) in behind]:
                self._start(self._pushes_of(late))
                await self._answers()

    async def _watched(self, of_blocks: Sequence[Message]) -> None:
        """Makes the step, in two phases if shards answer with sums, and renews what they lose."""
        messages = [*of_blocks, *(Message(one.shard, (), one.part) for one, _ in self._rows)]

        async def exchange(
            i: int, factors: data_pb2.StepFactors | None, payload: bool
        ) -> data_pb2.PushResponse:
            push = (
                self._pushes_of([messages[i]], factors, payload)
                if i < len(of_blocks)
                else [RowPush(*self._rows[i - len(of_blocks)], factors, payload)]
            )
            push[0].header.position = self._positions[messages[i].shard, messages[i].part]
            return (await self._send(push, again=True))[0]

        parts = PartsAgain(exchange)

        async def both() -> None:
            answers = await self._answers()
            await SecondPhase(self._model, messages, answers, parts.exchange, self._pushes).run()

        cluster = self._session.cluster
        renewing = parts.renew(cluster, self._model, self._header, messages, self._pushes)
        await first_ended(both(), renewing)

    async def _answers(self) -> list[data_pb2.PushResponse]:
        """Waits for the answers to all messages; gives up the rest after a failure."""
        waiting = set(self._sends)
        failures: list[BaseException] = []
        try:
            while waiting and not failures:
                done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_EXCEPTION)
                self._require_intact()  # another thread may have begun a step
                failures += [why for one in done if (why := one.exception()) is not None]
        finally:
            await self.stop()
        if failures:
            raise failures[0]
        return [answer for one in self._sends for answer in one.result()]

    async def stop(self) -> None:
        """Gives up pending pushes; afterwards gradients and targets are not used any more."""
        for tasks in self._encodes, self._sends:  # the end of the former may begin one of these
            for task in tasks:
                task.cancel()
            if tasks:
                await uninterrupted(asyncio.wait(tasks))
            for task in tasks:
                _retrieve(task)

    def _require_intact(self) -> None:
        """Refuses to go on without what `stop` has given up."""
        if any(task.cancelled() for task in (*self._encodes, *self._sends)):
            raise self._refusal_of_given_up()

    def _refusal_of_given_up(self) -> TensorholdError:
        return error(
            "REQUEST_INVALID",
            f"step {self.number} was given up: begin it anew, or retry it if it got no answer",
        )

    def _warn_of_missed(self) -> None:
        self._notices.missed(self._pushes, (one for bucket in self._buckets for one in bucket))

    def _log_if_partial(self, fate: str) -> None:
        if self.taken:
            self._notices.partial(fate)

    def record(self) -> StepRecord:
        """Its duration and traffic so far."""
        seconds = time.monotonic() - self._began
        pushed, pulled = self._session.pushed_bytes, self._session.pulled_bytes
        return StepRecord(self.number, seconds, pushed - self._before[0], pulled - self._before[1])

    @property
    def complete(self) -> bool:
        """Whether it has all buckets, and so can be sent again."""
        return not self._unsent

    @property
    def taken(self) -> bool:
        """Whether a shard may have a part of it."""
        return any(push.taken for push in self._pushes)

    @property
    def progress(self) -> int:
        """Grows with each bucket that is encoded, and each message that is answered."""
        return len(self._buckets) + sum(push.answer is not None for push in self._pushes)

    def _has_duplicates(self) -> bool:
        """Not counting the second phase, in which all ranks but the first bring duplicates."""
        own = (one for one in self._pushes if self._clips or not one.header.HasField("factors"))
        answers = (push.answer for push in own)
        return any(isinstance(one, data_pb2.PushResponse) and one.duplicate for one in answers)

    def _applied_pushes(self) -> Iterator[Push]:
        """Those that shards have applied, or may have.

        Unanswered ones of BSP are withdrawn, and all shards refuse hyper-parameters alike.
        """
        reasons = {
            one.answer.reason for one in self._pushes if isinstance(one.answer, TensorholdError)
        }
        withdrawn = self._model.consistency == "bsp" or "OPTIMIZER_INVALID" in reasons
        for push in self._pushes:
            if isinstance(push.answer, data_pb2.PushResponse):
                counts = not push.answer.HasField("sums") and not push.answer.skipped
            else:
                counts = push.taken and not withdrawn
            if counts:
                yield push

    def _applied_blocks(self) -> Iterator[BlockPart]:
        applied = {(push.shard, push.header.part) for push in self._applied_pushes()}
        for message in (one for bucket in self._buckets for one in bucket):
            if (message.shard, message.part) in applied:
                yield from message.blocks
            elif not self.skipped:
                yield from filter(self._is_open, message.blocks)

    def _is_open(self, part: BlockPart) -> bool:
        byte, bit = divmod(part.block, 8)
        bits = (one.blocks.get(part.parameter.id, b"") for one in self._open)
        return any(byte < len(one) and one[byte] >> bit & 1 for one in bits)

    def keep(self) -> None:
        """Copies payloads out of the caller's arrays, which may change before `again`."""
        for bucket in self._buckets:
            for i, message in enumerate(bucket):
                bucket[i] = replace(message, blocks=[_kept(block) for block in message.blocks])

    def again(self) -> None:
        """Retries a failed step with the same bytes, which shards apply only once."""
        self._sends.clear()
        if not self._clips:
            for bucket in self._buckets:
                self._start(self._pushes_of(bucket))


def _contents(messages: Sequence[RowMessage]) -> list[tuple[list[int], bytes]]:
    return [(list(header.keys), values.tobytes()) for header, values in messages if values.size]


def _retrieve(task: asyncio.Task[Any]) -> None:
    """Marks the exception of a task as seen, so that asyncio does not log it."""
    if not task.cancelled():
        task.exception()


def _quick(codec: GradientCodec) -> int:
    """How many elements take about a millisecond."""
    if codec == GradientCodec():
        return QUICK_F32
    return QUICK_TOPK if codec.form is Codec.TOPK else QUICK_ENCODED


def _kept(block: BlockPart) -> BlockPart:
    copied = block.codec is Codec.F32 and block.pieces
    return replace(block, pieces=[memoryview(b"".join(block.pieces))]) if copied else block
