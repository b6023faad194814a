"""Push streams: messages are numbered, sent in order, and kept until they are acknowledged."""

from __future__ import annotations

import asyncio
import bisect
import collections
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from typing import Any

from tensorhold._calls import (
    Call,
    Fill,
    Send,
    as_error,
    fill_block,
    frame_prefix,
)
from tensorhold._cluster import Attempts, Cluster
from tensorhold._loop import LoopThread, uninterrupted
from tensorhold._loop_call import COPIED_BYTES
from tensorhold._shared import HeldSlots
from tensorhold._sockets import Piece
from tensorhold._waits import StepWaits
from tensorhold.errors import TensorholdError, error, of_status
from tensorhold.v1 import data_pb2

PUSH, PUSH_PULL, PUSH_ROWS = METHODS = "Blocks/Push", "Blocks/PushPull", "Rows/PushRows"

Updated = Callable[[Any], Sequence[memoryview]]
"""Returns the memory for the blocks of a PUSH_PULL answer, given its header."""

Answer = data_pb2.PushResponse | TensorholdError

SEND_AGAIN = "send-again"
"""Detail of a refusal with which a server asks for a single push again, on the same call."""

SMALL_BYTES, SMALL_PUSHES = 64 << 10, 32
"""So many pushes with at most such a payload share a write to the socket, and take no shared
memory. A step has one for each table and shard, and a write costs more than their bytes."""


class Push:
    """A push message, from its creation to its answer.

    The sending thread reads the payload from the caller's memory, and the receiving thread writes
    updated blocks there. Both register while they do, so that the caller gets its memory back.

    Args:
        header: its own, completed when the push is numbered and sent.
        method: one of METHODS.
        nbytes: of the payload.
        f32_bytes: of the payload as f32.
        updated: for PUSH_PULL.
    """

    def __init__(
        self, header: Any, method: str, nbytes: int, f32_bytes: int, updated: Updated | None = None
    ) -> None:
        self.header, self.method = header, method
        self.shard: int = header.shard
        self.nbytes, self.f32_bytes = nbytes, f32_bytes
        self.updated = updated
        self.contents = 0
        """Number of blocks, or pieces of a table, that it has for a step."""
        self.pulled_bytes = 0
        self.answer: Answer | None = None
        self.answered_at = 0.0
        self.done: Callable[[Push], None] = lambda _: None
        """Called once, when it has its answer."""
        self.terms: Mapping[tuple[int, int], int] | None = None
        """Of a CHECKPOINTED model: a retry names a term that was not known when it was made."""
        self.waits: StepWaits | None = None
        """Of a step whose acknowledgement waits for other ranks."""
        self.urgent = False
        """Whether it is of a step that can come too late, or is only answered as a whole."""
        self.expiry: asyncio.TimerHandle | asyncio.Task[None] | None = None
        self.written = False
        """Whether it was ever given to a stream."""
        self.taken = False
        """Whether a server has it or may have it: sent, and not refused each time."""
        self._lock = threading.Lock()  # its own: a fork may copy it while it is held
        self._users = 0
        self._withdrawn = False

    def payload(self) -> Sequence[memoryview]:
        """Its pieces. Completes the header: checksums are computed right before they are sent."""
        raise NotImplementedError

    def encoded(self, held: HeldSlots) -> Sequence[Piece]:
        """The pieces of its message, for a thread that has registered with `use`."""
        payload = self.payload()
        slot = None
        if self.nbytes > SMALL_BYTES:
            in_thread = not LoopThread.runs_here()  # the loop would wait for itself
            slot = held.take(self.header.seq, self.nbytes, waits=in_thread and not self.urgent)
        if self.updated is not None:
            self.header.answer_in_room = slot is not None
        if slot is None:
            self.header.ClearField("room")
            return [frame_prefix(self.header, self.nbytes), *payload]
        slot.write(payload)
        self.header.room.CopyFrom(slot.room(self.nbytes))
        return [frame_prefix(self.header, 0)]

    def use(self) -> bool:
        """Registers a thread that accesses its memory; False if it was withdrawn."""
        with self._lock:
            if not self._withdrawn:
                self._users += 1
            return not self._withdrawn

    def release(self) -> None:
        with self._lock:
            self._users -= 1

    def withdraw(self) -> bool:
        """Denies threads its memory; False if one is still using it, until its call has ended."""
        with self._lock:
            self._withdrawn = True
            return self._users == 0

    def end(self, answer: Answer) -> None:
        self.answer, self.answered_at = answer, time.perf_counter()
        self.done(self)


def _send(pushes: Sequence[Push], held: HeldSlots, send: Send) -> None:
    """Encodes and sends pushes at once, but for those that were withdrawn."""
    used = [push for push in pushes if push.use()]
    try:
        send([push.encoded(held) for push in used])
    finally:
        for push in used:
            push.release()


class SequenceNumbers:
    """Sequence numbers of a session's pushes, by which shards apply each once and in order.

    A push may not be applied after one that was made later. Those of one stream are in order; steps
    have an order of their own.
    """

    def __init__(self) -> None:
        self._last = 0
        self._outstanding: dict[tuple[int, str], dict[int, None]] = {}
        """By shard and method the numbers of pushes that have not ended, rising."""
        self._given_up: dict[int, list[int]] = {}
        """By shard the failed pushes that `acked_below` has not excluded yet."""
        self.kept_from: int | None = None
        """Shards keep the state of pushes from this number on, although they were acknowledged."""

    def keep(self) -> None:
        """Has the shards keep the state of all following pushes, until `kept_from` is reset."""
        self.kept_from = self._last + 1

    def shards(self) -> set[int]:
        """Shards that were pushed to."""
        return {shard for shard, _ in self._outstanding}

    def number(self, push: Push) -> None:
        self._last += 1
        self._outstanding.setdefault((push.shard, push.method), {})[self._last] = None
        push.header.seq = self._last

    def end(self, push: Push) -> None:
        """Removes a push that was answered or given up."""
        seq, shard = push.header.seq, push.shard
        del self._outstanding[shard, push.method][seq]
        if isinstance(push.answer, TensorholdError) and push.written and not push.header.step:
            below = self.acked_below(shard)
            given_up = (*self._given_up.get(shard, ()), seq)
            self._given_up[shard] = [one for one in given_up if one >= below]

    def _first(self, shard: int, method: str) -> int:
        return next(iter(self._outstanding.get((shard, method), ())), self._last + 1)

    def acked_below(self, shard: int) -> int:
        """The lowest number whose state the shard has to keep."""
        first = min(self._first(shard, method) for method in METHODS)
        return first if self.kept_from is None else min(first, self.kept_from)

    def may_send(self, push: Push) -> bool:
        """Whether no push of blocks made before can be applied after this one.

        Push and PushPull use separate streams. And a server may still have a push that was given up
        in the buffer of an old stream: it refuses that once a later push has an `acked_below` above
        it, which is not possible while an earlier one is outstanding.
        """
        shard, seq = push.shard, push.header.seq
        if push.header.step:
            return True
        other = {PUSH: PUSH_PULL, PUSH_PULL: PUSH}.get(push.method, "")
        if self._first(shard, other) < seq:
            return False
        below = self.acked_below(shard)
        return not any(below <= one < seq for one in self._given_up.get(shard, ()))


class PushStream:
    """Sends pushes of one method to a shard, in the order of their numbers.

    When the call breaks, unacknowledged pushes are sent again to the shard's leader, with the same
    numbers, by which it recognises those that were applied. A server that is short of memory asks
    for single pushes again: these go before later ones, on the same call.
    """

    def __init__(self, cluster: Cluster, numbers: SequenceNumbers, shard: int, method: str) -> None:
        self._cluster, self._numbers = cluster, numbers
        self._shard, self._method = shard, method
        self._unacked: dict[int, Push] = {}
        self._unsent: collections.deque[int] = collections.deque()
        """Numbers of pushes to be sent on the present call, rising."""
        self._withdrawn: list[tuple[Push, TensorholdError]] = []
        """Given up while a thread of the present call was using their memory."""
        self._wake = asyncio.Event()
        self._call: Call[Any] | None = None
        self._attempts = Attempts(cluster)
        self._why = "no answer came"
        self._failed = self._closed = False
        self._task: asyncio.Task[None] | None = None
        """Runs while it has pushes or a call. In a program's own loop, anybody may cancel it."""

    def _start(self) -> None:
        if self._task is None and self._unacked and not self._closed:
            self._task = asyncio.get_running_loop().create_task(self._run())
            self._task.add_done_callback(self._ended)

    def _ended(self, _: object) -> None:
        self._task = None
        self._start()

    def push(self, push: Push) -> None:
        seq = push.header.seq
        self._unacked[seq] = push
        self._unsent.append(seq)
        push.expiry = asyncio.get_running_loop().call_later(
            self._cluster.deadline, self._expire, push
        )
        self._wake.set()
        self._start()

    def wake(self) -> None:
        """Checks again whether the next push may be sent."""
        if self._unsent:
            self._wake.set()

    def end_idle_call(self) -> None:
        """Frees the connection and its threads until the next push."""
        if self._call is not None and not self._unacked:
            self._call.cancel()

    async def _run(self) -> None:
        while self._unacked:
            try:
                if self._failed:
                    await self._attempts.next()
                self._failed = True
                leader = self._cluster.map.leader(self._shard)
                if leader is None:
                    raise error("UNAVAILABLE", f"shard {self._shard} has no leader now")
                await self._send_to(leader)
            except Exception as raised:
                failure = as_error(raised)
                self._why = str(failure)
                # A damaged answer may be that of a push that was applied: it is asked for again.
                if not failure.retryable and failure.reason not in ("INTERNAL", "CHECKSUM"):
                    for seq in list(self._unacked):
                        self._answer(seq, failure)

    async def _send_to(self, leader: str) -> None:
        with_blocks = self._method == PUSH_PULL
        kind: Callable[[], Any] = data_pb2.PushPullHeader if with_blocks else data_pb2.PushResponse
        held = HeldSlots(self._cluster.transport.slots(leader))
        receive = partial(self._receive, held) if with_blocks else None
        # One stream keeps all pushes in order, so the first ones choose how it is served.
        small = self._method == PUSH_ROWS and all(
            push.nbytes <= COPIED_BYTES for push in self._unacked.values()
        )
        call = self._cluster.transport.call(leader, self._method, kind, receive, small=small)
        self._call = call
        writer = asyncio.get_running_loop().create_task(self._write(call, held))
        answers = self._cluster.answers(
            call, leader, lambda: [self._shard] if self._unacked else []
        )
        try:
            async with aclosing(answers):
                async for header in answers:
                    ack = header.ack if with_blocks else header
                    self._take(ack)
                    held.answered(ack.seq)
            raise error("UNAVAILABLE", "the server ended the stream")
        finally:
            self._call = None
            writer.cancel()
            await uninterrupted(asyncio.wait([writer]))
            for push in self._unacked.values():
                push.taken = push.written  # whatever becomes of the next attempt
            held.lose()
            withdrawn, self._withdrawn = self._withdrawn, []
            for push, why in withdrawn:  # the call's threads have ended
                push.end(why)

    async def _write(self, call: Call[Any], held: HeldSlots) -> None:
        self._unsent = collections.deque(self._unacked)
        while True:
            self._wake.clear()
            while pushes := self._next():
                await call.write(partial(_send, pushes, held))
            await self._wake.wait()

    def _next(self) -> list[Push]:
        """Takes what may be sent now in one write: a large push, or several small ones."""
        pushes: list[Push] = []
        below = self._numbers.acked_below(self._shard) if self._unsent else 0
        while self._unsent and len(pushes) < SMALL_PUSHES:
            push = self._unacked.get(self._unsent[0])
            if push is not None:
                alone = pushes and max(pushes[0].nbytes, push.nbytes) > SMALL_BYTES
                if alone or not self._numbers.may_send(push):
                    break
                push.header.acked_below, push.written = below, True
                if push.terms is not None and not push.header.expect_term:
                    push.header.expect_term = push.terms.get((push.header.model_id, push.shard), 0)
                pushes.append(push)
            self._unsent.popleft()
        return pushes

    def _receive(self, held: HeldSlots, header: data_pb2.PushPullHeader, fill: Fill) -> None:
        """Receives the blocks of an answer, in a thread of the call."""
        push = self._unacked.get(header.ack.seq)
        if header.in_room:
            fill = held.slot_of(header.ack.seq).read
        if push is None or push.updated is None or not header.blocks or not push.use():
            for block in header.blocks:
                fill(memoryview(bytearray(block.payload_bytes)))
            return
        try:
            push.pulled_bytes = sum(block.payload_bytes for block in header.blocks)
            for block, target in zip(header.blocks, push.updated(header), strict=True):
                fill_block(block, target, fill)
        finally:
            push.release()

    def _take(self, ack: data_pb2.PushResponse) -> None:
        """Ends the push that was answered, or sends it again if the server asks for it.

        Raises any other retryable refusal, after which all are sent again.
        """
        refusal = of_status(ack.error) if ack.HasField("error") else None
        if refusal is not None and refusal.retryable:
            if ack.seq not in self._unacked:
                return  # it was given up
            if SEND_AGAIN not in refusal.details:
                raise refusal
            self._attempts.progress()
            bisect.insort(self._unsent, ack.seq)
            self._wake.set()
            return
        self._attempts.progress()
        self._answer(ack.seq, refusal or ack)

    def _answer(self, seq: int, answer: Answer) -> None:
        push = self._remove(seq)
        if push is not None:
            push.withdraw()  # the server has received all of it
            if push.waits is not None:
                push.waits.progressed(self._shard)
            # Of a step that has run out of time, blocks that all ranks had sent are applied.
            push.taken |= not isinstance(answer, TensorholdError) or answer.reason == "STEP_FAILED"
            push.end(answer)

    def _remove(self, seq: int) -> Push | None:
        push = self._unacked.pop(seq, None)
        if push is not None and push.expiry is not None:
            push.expiry.cancel()
        return push

    def drop(self, push: Push, why: TensorholdError) -> None:
        """Gives up a push, which may still be applied if a server has it.

        A thread that is using its memory is stopped by cancelling the call.
        """
        if self._remove(push.header.seq) is None:
            return
        push.taken = push.written
        if push.withdraw():
            push.end(why)
            return
        self._withdrawn.append((push, why))
        if self._call is not None:
            self._call.cancel()

    def _expire(self, push: Push) -> None:
        if push.waits is None:
            self._give_up(push)
        else:
            push.expiry = asyncio.get_running_loop().create_task(self._extend(push, push.waits))

    async def _extend(self, push: Push, waits: StepWaits) -> None:
        """Gives up a push that is late, unless it waits for other ranks."""
        seconds = await waits.more(push.shard)
        if seconds:
            push.expiry = asyncio.get_running_loop().call_later(seconds, self._expire, push)
        else:
            self._give_up(push)

    def _give_up(self, push: Push) -> None:
        self.drop(
            push,
            error(
                "DEADLINE_EXCEEDED",
                f"push {push.header.seq} to shard {self._shard} was not acknowledged within "
                f"{self._cluster.deadline:g} s; it may have been applied: {self._why}",
            ),
        )

    async def close(self) -> None:
        """Gives up pending pushes; afterwards no thread uses their memory."""
        for push in list(self._unacked.values()):
            self.drop(push, error("CANCELLED", "the session was closed"))
        self._closed = True
        if (task := self._task) is not None:
            task.cancel()
            await uninterrupted(asyncio.wait([task]))
