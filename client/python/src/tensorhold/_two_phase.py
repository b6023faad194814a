"""Steps that need a norm over all blocks: the scale of a clipped gradient, LAMB's trust ratios.

A worker of a BSP model makes such a step in two phases: it pushes the gradients, adds up the sums
that all shards answer with, and pushes the scale factors that every rank computes alike. The
protocol is that of StepSums in data.proto. Otherwise a worker clips its own gradient.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

import numpy as np

from tensorhold._blocks import BlockPart, Message
from tensorhold._cluster import SILENT_SECONDS, Cluster
from tensorhold._loop import together, uninterrupted
from tensorhold._model import Model
from tensorhold._push import Push
from tensorhold._rows import RowMessage
from tensorhold._waits import training_status
from tensorhold.codecs import decode
from tensorhold.errors import TensorholdError, error
from tensorhold.v1 import data_pb2

JOINING_SECONDS = 5.0
"""How long parts of a step are measured anew because a rank has come in the middle of it."""
JOINING_POLL_SECONDS = 0.1
LEAST_SCALE = 2.0**-149
"""The smallest f32 above 0: servers refuse a scale of 0."""

Exchange = Callable[[int, data_pb2.StepFactors | None, bool], Awaitable[data_pb2.PushResponse]]
"""Pushes a message, by its index, with the given factors, with or without its payload."""


def has_trust(model: Model) -> bool:
    """Whether steps have LAMB's ratios. As for the servers, an attachment's optimizer counts."""
    return any(one.optimizer == "lamb" for one in (*model.values(), *model.attachments.values()))


def is_two_phase(model: Model) -> bool:
    """Whether shards wait for the scale factors of a step."""
    return model.consistency == "bsp" and (model.clip_norm > 0 or has_trust(model))


def relies_on_leaders(model: Model) -> bool:
    """Whether a step waits for other ranks while answered parts are in a leader's memory alone."""
    return is_two_phase(model) or (model.consistency == "bsp" and model.checkpointed)


def clips_alone(model: Model) -> bool:
    """Whether workers clip their gradients before they push them."""
    return model.consistency != "bsp" and model.clip_norm > 0


def clip_scale(squares: float, limit: float) -> float:
    """The scale that clips a gradient, as PyTorch's clip_grad_norm_ computes it, as an f32."""
    if not math.isfinite(squares):
        raise _not_finite("the gradient")
    return max(LEAST_SCALE, float(np.float32(min(1.0, limit / (math.sqrt(squares) + 1e-6)))))


def row_sums(rows: Iterable[RowMessage], model: Model) -> dict[int, int]:
    """The squared norms of rows, as StepSums in data.proto adds them."""
    limits = {table.id: np.float32(table.clip_value) for table in model.tables.values()}
    sums: dict[int, int] = {}
    for header, values in rows:
        each = values.astype(np.float64)
        if (limit := limits[header.table_id]) > 0:
            np.clip(each, -limit, limit, out=each)
        squares = np.einsum("ij,ij->i", each, each)
        if not np.isfinite(squares).all():
            return {1024: 1 << 31}
        mantissas, exponents = np.frexp(squares)
        for m, e in zip(np.ldexp(mantissas, 32).tolist(), exponents.tolist(), strict=True):
            if m:
                sums[e - 1] = sums.get(e - 1, 0) + int(m)
    return sums


def total_of_rows(sums: Mapping[int, int]) -> float:
    """The value of such sums."""
    total = 0.0
    for exponent in sorted(sums):
        try:
            total += math.ldexp(sums[exponent], exponent - 31)
        except OverflowError:
            return math.inf
    return total


def own_factors(
    model: Model, blocks: Iterable[BlockPart], rows: Iterable[RowMessage] = ()
) -> data_pb2.StepFactors:
    """The scale factor of one worker's gradient, computed from its encoded values."""
    sums: dict[tuple[int, int], float] = {}
    for block in blocks:
        if not block.payload_bytes:
            continue
        sent = block.pieces[0] if len(block.pieces) == 1 else b"".join(block.pieces)
        data = np.frombuffer(sent, np.uint8)
        values = decode(block.codec, data, block.elements).astype(np.float64)
        limit = np.float32(block.parameter.clip_value)
        if limit > 0:
            np.clip(values, -limit, limit, out=values)
        key = (block.parameter.id, block.block)
        sums[key] = sums.get(key, 0.0) + float(values @ values)
    total = sum(sums[key] for key in sorted(sums)) + total_of_rows(row_sums(rows, model))
    return data_pb2.StepFactors(gradient_scale=clip_scale(total, model.clip_norm))


class PartsAgain:
    """Sends parts of a step again that were answered with sums, each when its last push has ended.

    A shard keeps such a part in its leader's memory. If the leader changes, the part is sent again,
    also while this rank waits for other shards: the ranks that it waits for may themselves wait for
    that part. So is a part that the leader has dropped for lack of memory and needs again, which
    its status says.

    A part that a shard of a CHECKPOINTED model has made is lost with the leader, too. It is sent
    again to be refused with OVERLAY_LOST: ranks that have joined again wait on that shard for this
    one, which may wait for them on another.
    """

    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange
        self._turns: dict[int, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def exchange(
        self, i: int, factors: data_pb2.StepFactors | None, payload: bool
    ) -> data_pb2.PushResponse:
        async with self._turns[i]:
            return await self._exchange(i, factors, payload)

    async def renew(
        self,
        cluster: Cluster,
        model: Model,
        header: data_pb2.PushHeader,
        messages: Sequence[Message],
        pushes: Sequence[Push],
    ) -> None:
        """Sends again what leaders lack, until it is cancelled or that fails.

        Args:
            header: names the model, the step and the rank.
            messages: of the step.
            pushes: all that were ever made of them, in their order; the list grows.
        """
        renewals: set[asyncio.Task[data_pb2.PushResponse]] = set()
        answered, found = 0, -math.inf
        try:
            while True:
                # Leaders name only the parts that fit their memory now: more follow these.
                eager = time.monotonic() - found < SILENT_SECONDS
                await asyncio.sleep(JOINING_POLL_SECONDS if eager else SILENT_SECONDS)
                for renewal in [one for one in renewals if one.done()]:
                    renewals.remove(renewal)
                    renewal.result()  # the step can't be made
                before, answered = answered, sum(push.answer is not None for push in pushes)
                stands_still = 0 < answered == before and is_two_phase(model)
                wanted = await _wanted_again(cluster, header) if stands_still or eager else set()
                found = time.monotonic() if wanted else found
                last = {(push.shard, push.header.part): push.answer for push in pushes}
                for i, message in enumerate(messages):
                    answer = last.get((message.shard, message.part))
                    if (
                        isinstance(answer, data_pb2.PushResponse)
                        and (answer.HasField("sums") or model.checkpointed)
                        and not self._turns[i].locked()
                        and (
                            (message.shard, message.part) in wanted
                            or await cluster.map.has_later_term(message.shard, answer.term)
                        )
                    ):
                        renewals.add(asyncio.ensure_future(self.exchange(i, None, True)))
        finally:
            for renewal in renewals:
                renewal.cancel()
            await uninterrupted(asyncio.gather(*renewals, return_exceptions=True))


async def _wanted_again(cluster: Cluster, header: data_pb2.PushHeader) -> set[tuple[int, int]]:
    """The shards and parts that leaders need again of the step and the rank of a header."""
    return {
        (shard.shard, wait.part)
        for shard in (await training_status(cluster, header.model_id)).shards
        for wait in shard.waits
        if wait.step == header.step and not wait.waiting and header.rank in wait.missing
    }


class SecondPhase:
    """The second phase of a step: the exchange of its scale factors.

    Args:
        answers: to the messages, in their order.
        pushes: all of the step, also later ones.
    """

    def __init__(
        self,
        model: Model,
        messages: Sequence[Message],
        answers: Sequence[data_pb2.PushResponse],
        exchange: Exchange,
        pushes: Sequence[Push],
    ) -> None:
        self._pushes = pushes
        self._model, self._messages, self._exchange = model, messages, exchange
        self._answers = list(answers)

    async def run(self) -> None:
        """Returns when every shard has made the step."""
        trust = has_trust(self._model)
        ends, sources = 0.0, list[int]()
        while waiting := [i for i, one in enumerate(self._answers) if one.HasField("sums")]:
            made = self._made() if len(waiting) < len(self._answers) else None
            if made is not None:
                await self._send(waiting, made)
                continue
            before, sources = sources, [self._answers[i].sums.made_of for i in waiting]
            if sources != before:
                ends = time.monotonic() + JOINING_SECONDS
            if self._mixed() and time.monotonic() < ends and (again := self._outdated(waiting)):
                await asyncio.sleep(JOINING_POLL_SECONDS)
                await self._send(again, None)
                continue
            scale = 1.0
            if self._model.clip_norm > 0:
                squares = self._total("gradient") + self._total_of_rows()
                scale = clip_scale(squares, self._model.clip_norm)
            factors = data_pb2.StepFactors(gradient_scale=scale)
            otherwise = [
                i for i in waiting if self._answers[i].sums.gradient_scale != factors.gradient_scale
            ]
            if trust and otherwise:
                await self._send(otherwise, factors)
                continue
            if trust:
                factors.trust.extend(self._ratios())
            first = min(waiting, key=self._place)
            factors.made_of = self._answers[first].sums.made_of
            await self._send([first], factors)
            if not self._answers[first].HasField("factors"):
                # Another gradient has come since, of a rank that was started again. Or others have
                # made this step and a later one: either way, the remaining answers are outdated.
                sources = []
                await self._send([i for i in waiting if i != first], None)

    def _place(self, i: int) -> tuple[bool, int, int]:
        """Orders the parts: the shard of the first logs the factors that count.

        An empty part can't tell whether they are of the present gradients.
        """
        return not self._answers[i].sums.made_of, self._messages[i].shard, self._messages[i].part

    def _outdated(self, waiting: Sequence[int]) -> Sequence[int]:
        """The parts of mixed sums that are measured anew.

        The latest sums are of the others' present batches. If those overflow, the others give the
        step up, and a part that is sent again would meet their next ones.
        """
        sums = {i: self._answers[i].sums for i in waiting}
        overflown = {one.made_of for one in sums.values() if not _is_finite(one)}
        if not overflown:
            return waiting
        _, latest = max(
            (one.answered_at, one.answer.sums.made_of)
            for one in self._pushes
            if isinstance(one.answer, data_pb2.PushResponse) and one.answer.sums.made_of
        )
        return (
            []
            if latest in overflown
            else [i for i in waiting if sums[i].made_of not in (0, latest)]
        )

    def _mixed(self) -> bool:
        """Whether the sums are of different workers' gradients."""
        made_of = {one.sums.made_of for one in self._answers if one.HasField("sums")}
        return len(made_of - {0}) > 1

    async def _send(self, which: Sequence[int], factors: data_pb2.StepFactors | None) -> None:
        async def one(i: int) -> None:
            try:
                answer = await self._exchange(i, factors, factors is None)
            except TensorholdError as failure:
                if failure.reason != "STEP_UNKNOWN":
                    raise
                # The shard has a new leader without the part: send it again with its payload.
                answer = await self._exchange(i, factors, True)
            self._answers[i] = answer

        await together(*(one(i) for i in which))

    def _made(self) -> data_pb2.StepFactors | None:
        """The factors of parts that were made already; None if those parts are long past.

        A shard of a CHECKPOINTED model that has lost its latest steps makes them again, with the
        norms of the parts that were lost.
        """
        for answer in self._answers:
            if answer.HasField("factors"):
                return answer.factors
        if self._model.checkpointed:
            return None
        raise error(
            "STEP_CLOSED",
            "the step is long past on some shards and not made on others: pull, and go on with "
            "the next",
        )

    def _terms(self, what: str) -> list[tuple[int, int, float]]:
        """Parameter id, block and a sum of each block, in the protocol's order."""
        return sorted(
            (block.parameter.id, block.block, getattr(answer.sums, what)[i])
            for message, answer in zip(self._messages, self._answers, strict=True)
            for i, block in enumerate(message.blocks if answer.HasField("sums") else ())
        )

    def _total(self, what: str) -> float:
        total = 0.0  # sum() rounds otherwise from Python 3.12 on, and other ranks do not
        for _, _, term in self._terms(what):
            total += term
        return total

    def _by_parameter(self, what: str) -> dict[int, float]:
        """The same total for each parameter; 0 for one without blocks in the step."""
        totals: dict[int, float] = defaultdict(float)
        for parameter, _, term in self._terms(what):
            totals[parameter] += term
        return totals

    def _total_of_rows(self) -> float:
        sums: dict[int, int] = {}
        for answer in self._answers:
            for exponent, one in answer.sums.rows.items():
                sums[exponent] = sums.get(exponent, 0) + one
        return total_of_rows(sums)

    def _ratios(self) -> list[float]:
        ratios = []
        of_weights, of_directions = self._by_parameter("weights"), self._by_parameter("directions")
        for spec in self._model.spec.parameters:
            if spec.HasField("table"):
                ratios.append(1.0)
                continue
            parameter = self._model.by_id(spec.id)
            weights, directions = of_weights[parameter.id], of_directions[parameter.id]
            if not (math.isfinite(weights) and math.isfinite(directions)):
                raise _not_finite(parameter.name)
            ratios.append(trust_ratio(weights, directions))
        return ratios


def overflown(pushes: Iterable[Push]) -> int:
    """What the last sums of a step that are not finite were made of; 0 without any."""
    answers = (
        (one.answered_at, one.answer.sums.made_of)
        for one in pushes
        if isinstance(one.answer, data_pb2.PushResponse) and not _is_finite(one.answer.sums)
    )
    return max(answers, default=(0.0, 0))[1]


def has_overflown(pushes: Iterable[Push]) -> bool:
    """Whether the latest answer to any message of a step has sums that are not finite."""
    latest = {
        (one.shard, one.header.part): one.answer.sums
        for one in pushes
        if isinstance(one.answer, data_pb2.PushResponse)
    }
    return not all(map(_is_finite, latest.values()))


def _is_finite(sums: data_pb2.StepSums) -> bool:
    terms = *sums.gradient, *sums.weights, *sums.directions, total_of_rows(sums.rows)
    return all(map(math.isfinite, terms))


def trust_ratio(weights: float, directions: float) -> float:
    """LAMB's ratio of two norms, given their squares, as an f32.

    It is 1 where one of them is 0, and where an update is so small that the ratio is no f32.
    """
    if weights <= 0 or directions <= 0:
        return 1.0
    with np.errstate(over="ignore"):
        ratio = np.float32(math.sqrt(weights / directions))
    return float(ratio) if np.isfinite(ratio) else 1.0


def _not_finite(what: str) -> TensorholdError:
    return error(
        "NONFINITE",
        f"a norm of the step ({what}) is NaN or infinite, and so nothing was made of it: send "
        f"another gradient with this worker",
        {"norm": what},
    )
