"""Sessions, whose pushes are applied exactly once."""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import socket
import warnings
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from tensorhold._arrays import as_array, checked, push_parts
from tensorhold._blocks import PAYLOAD_BYTES, PUSH_BYTES, BlockPart, BlockPush, messages
from tensorhold._cluster import Cluster
from tensorhold._hyper import Hyper, hyper_groups
from tensorhold._layout import bounds_of, whole
from tensorhold._loop import together, uninterrupted, within
from tensorhold._model import Model, Table
from tensorhold._push import METHODS, Push, PushStream, SequenceNumbers, Updated
from tensorhold._push_check import (
    check_assigned,
    check_blocks,
    check_magnitudes,
    check_rows,
    require_no_step,
)
from tensorhold._rows import RowPush, eviction_messages, row_messages
from tensorhold._texts import encoded
from tensorhold._two_phase import clips_alone, own_factors
from tensorhold._waits import WaitNotice
from tensorhold.codecs import Codec
from tensorhold.errors import DeadlineError, TensorholdError, error
from tensorhold.v1 import catalog_pb2, data_pb2, types_pb2

STALL_SECONDS = 1.0
"""How long the window holds back a bsp step while nothing is answered: other ranks may need it."""

WINDOW_MESSAGES = 1 << 14
"""Most messages in the window. A shard refuses a session for good once it has applied 65,536 of its
messages above `acked_below`, and the sockets hold more small ones than that."""

END_SECONDS = 1.0
"""Timeout for telling the shards that a session has ended."""

OPERATIONS = {"assign": types_pb2.ASSIGN, "add": types_pb2.ADD, "gradient": types_pb2.GRADIENT}

Terms = dict[tuple[int, int], int]
"""By CHECKPOINTED model and shard: the term of the leader whose memory holds some pushes."""


def this_process() -> str:
    """A human-readable label: host and process id."""
    return f"{socket.gethostname()} pid {os.getpid()}"


_STARTED = secrets.randbits(63)


def process_mark() -> int:
    """Tells this process from its forks, and from later ones with the same host and pid."""
    return _STARTED ^ os.getpid()


def nonce() -> int:
    """An idempotency key for a request that may be retried."""
    return secrets.randbits(63) | 1  # two programs that call random.seed(0) have different ones


def operation_of(name: str) -> int:
    """The protocol's number of assign, add or gradient."""
    known = OPERATIONS.get(name)
    if known is None:
        raise error("REQUEST_INVALID", f'operation: value="{name}" allowed={", ".join(OPERATIONS)}')
    return int(known)


class SessionCore:
    """A session: each of its pushes is applied exactly once, or not at all.

    Pushes are numbered and admitted to the in-flight window one after another, in the order they
    were made. So the last one to write a block wins, and the ranks of a bulk synchronous step have
    the same messages in flight, so that none waits for a part that another can't send yet.

    The end of an `async with` block waits for its pushes; their tasks have the failures.

    Args:
        room: bytes of the in-flight window; a push that does not fit waits.
    """

    def __init__(self, cluster: Cluster, session: int, room: int) -> None:
        self.cluster, self.id = cluster, session
        self.loop = asyncio.get_running_loop()
        self.of_worker = False
        """Whether it is a worker's, which has to join again after the loss of steps."""
        self._reports_losses = True
        """Whether the program sees its OVERLAY_LOST, which a checkpoint then need not repeat."""
        self.notice = WaitNotice()
        self.pushed_bytes = self.pushed_as_f32 = self.pulled_bytes = 0
        self.terms: Terms = {}
        self.numbers = SequenceNumbers()
        self._streams: dict[tuple[int, str], PushStream] = {}
        self._window, self._in_flight = room, 0
        self._acknowledged = asyncio.Event()
        self._stalled = False
        """Whether nothing was answered while a push waited for the window."""
        self._turn = asyncio.Lock()
        self._expired = False
        """Whether a shard has forgotten its present number."""
        self._sending = 0
        self._idle = asyncio.Event()
        self._idle.set()
        self._closing: asyncio.Task[None] | None = None

    async def __aenter__(self) -> SessionCore:
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.sleep(0)  # lets tasks that were created in the block begin
        await self._idle.wait()
        await self.aclose()

    def parts(
        self,
        model: Model,
        values: Mapping[str, Any],
        index: Mapping[str, Any],
        codec: Codec | None,
    ) -> list[BlockPart]:
        """Splits tensors, or slices of them, into blocks; checks all before any is sent."""
        if not hasattr(values, "items"):
            example = f'{{"{next(iter(model), "name")}": array}}'
            raise error(
                "REQUEST_INVALID",
                f"values: value={type(values).__name__} allowed=arrays by name, as {example}",
            )
        if not isinstance(model, Model):
            raise error(
                "REQUEST_INVALID", f"model: value={model!r} allowed=a Model, as client.model gives"
            )
        _warn_of_unused(model, values, index)
        parts: list[BlockPart] = []
        for name, array in values.items():
            parameter = model[name]
            bounds = whole(parameter.shape)
            if name in index:
                bounds, _ = bounds_of(index[name], parameter.shape, name)
                array = as_array(parameter, array)
                array = _shaped(array, [stop - start for start, stop in bounds])
            flat, source = checked(parameter, array, [stop - start for start, stop in bounds])
            parts += push_parts(parameter, bounds, flat, source, None if name in index else codec)
        return parts

    async def push(
        self,
        model: Model,
        operation: str,
        parts: Iterable[BlockPart],
        updated: Updated | None = None,
    ) -> None:
        """Pushes blocks, and waits for all acknowledgements."""
        header = data_pb2.PushHeader(
            model_id=model.id,
            operation=operation_of(operation),  # type: ignore[arg-type]
            catalog_index=model.catalog_index,
            loading=model.loading,
            pull_codec=Codec.F32,  # type: ignore[arg-type]
        )
        if operation == "gradient" and clips_alone(model):
            parts = list(parts)
            header.factors.CopyFrom(own_factors(model, parts))
        if operation != "gradient":
            parts = [few for part in parts for few in part.with_few_runs()]
        if operation == "assign" and not model.spec.allow_nonfinite:
            check_assigned(parts)
        # A small window would hold too few large messages to keep all shards busy, or none.
        most = PUSH_BYTES if self._window >= 8 * PUSH_BYTES else PAYLOAD_BYTES
        cut = messages(parts, model.shard_count, most)
        if len(cut) > 1:
            check_blocks(operation, (block for one in cut for block in one.blocks))
            if operation == "gradient":
                require_no_step(
                    model, {block.parameter.name for one in cut for block in one.blocks}
                )
        pushes = [BlockPush(one, header, updated) for one in cut]
        await self.send(model, pushes)

    async def push_rows(
        self, table: Table, keys: Any, values: Any, operation: str, hyper: Hyper | None = None
    ) -> None:
        """Pushes rows of a table, and waits for all acknowledgements.

        Args:
            hyper: of gradients, in place of the model's.
        """
        await self._push_rows(table, keys, values, operation, hyper, self.terms)

    async def _push_rows(
        self, table: Table, keys: Any, values: Any, operation: str, hyper: Hyper | None,
        terms: Terms | None,
    ) -> None:  # fmt: skip
        number, shards = operation_of(operation), self.cluster.map.shard_count
        rows = row_messages(table, keys, values, number, shards)
        if len(rows) > 1 or table.texts is not None:
            check_rows(table, rows)
        for header, some in rows:
            if operation == "assign" and not table.model.spec.allow_nonfinite:
                check_magnitudes(table, some)
            header.hyper.extend(hyper_groups(table.model, hyper))
        factors = None
        if operation == "gradient" and clips_alone(table.model):
            factors = own_factors(table.model, (), rows)
        await self._send_rows(table, [RowPush(*one, factors) for one in rows], keys, terms)

    async def evict_rows(self, table: Table, keys: Any) -> None:
        """Evicts rows of a table, and waits for all acknowledgements."""
        rows = eviction_messages(table, keys, self.cluster.map.shard_count)
        await self.send(table.model, [RowPush(*one) for one in rows])

    async def _keep_texts(self, table: Table, keys: Any, terms: Terms | None = None) -> None:
        """Stores the texts among keys if the table keeps them, and may lack them."""
        await self._send_rows(table, [], keys, terms)

    async def _send_rows(
        self, table: Table, pushes: list[RowPush], keys: Any, terms: Terms | None
    ) -> None:
        new = table._new_texts(keys)
        if table.texts is not None and new:
            shards = self.cluster.map.shard_count
            rows = row_messages(table.texts, new, encoded(new), types_pb2.ASSIGN, shards)
            pushes += [RowPush(*one) for one in rows]
        await self._send(table.model, pushes, self.terms if terms is None else terms)
        table._texts_stored(new)

    async def send(
        self, model: Model, pushes: Sequence[Push], *, again: bool = False
    ) -> list[data_pb2.PushResponse]:
        """Sends pushes, and returns their answers; then their memory is not used any more.

        Args:
            again: they are parts of a step that were answered before. They wait neither for a turn
                nor for the window: other ranks may wait for them whose parts fill it.

        Raises:
            TensorholdError: the first failure, when all have ended. After a DeadlineError no
                further push is begun; the rest of a worker's step is given up after any failure.
        """
        return await self._send(model, pushes, self.terms, again)

    async def _send(
        self, model: Model, pushes: Sequence[Push], terms: Terms, again: bool = False
    ) -> list[data_pb2.PushResponse]:
        """Those who share a session have `terms` of their own, and each learns of its losses."""
        under_way: set[Push] = set()
        progress = asyncio.Event()
        late = False
        refused: TensorholdError | None = None
        """Why the step fails that the pushes are parts of."""

        def done(push: Push) -> None:
            nonlocal late, refused
            late = late or isinstance(push.answer, DeadlineError)
            under_way.discard(push)
            if push.waits is not None and isinstance(push.answer, TensorholdError) and not refused:
                refused = push.answer
                asyncio.get_running_loop().call_soon(give_up_rest)
            self._end(model, push, terms)
            if not under_way:
                progress.set()

        def give_up_rest() -> None:  # it may wait for ranks that wait for this one
            for push in list(under_way):
                self._stream(push).drop(push, error("CANCELLED", "the step has failed"))

        async def all_ended() -> None:
            while under_way:
                progress.clear()
                await progress.wait()

        def begin(push: Push) -> None:
            self.numbers.number(push)
            push.header.session = self.id
            if model.checkpointed:
                push.header.expect_term = terms.get((model.id, push.shard), 0)
                push.terms = terms
            push.done = done
            under_way.add(push)
            self._stream(push).push(push)

        if asyncio.get_running_loop() is not self.loop:
            raise error(
                "FAILED_PRECONDITION",
                f"session {self.id} belongs to another event loop: open one in this asyncio.run",
            )
        self._sending += 1
        self._idle.clear()
        try:
            if again:
                for push in () if self.closed else pushes:
                    self._in_flight += self._share(push.nbytes)
                    begin(push)
            else:
                async with self._turn:
                    in_rounds = model.consistency in ("bsp", "quorum")
                    for push in pushes:
                        awaited = push.waits is not None and in_rounds
                        await self._take_window(push.nbytes, STALL_SECONDS if awaited else None)
                        if self.closed or late or refused is not None:
                            self._give_window(push.nbytes)
                            break
                        begin(push)
            await all_ended()
        except BaseException:
            for push in list(under_way):
                self._stream(push).drop(push, error("CANCELLED", "the push was given up"))
            await uninterrupted(all_ended())
            raise
        finally:
            self._sending -= 1
            if not self._sending:
                self._idle.set()
        failures = [one.answer for one in pushes if isinstance(one.answer, TensorholdError)]
        if any(one.reason == "OVERLAY_LOST" for one in failures) and not self.of_worker:
            await self._accept_loss(model, terms)
        if failures:
            raise refused or failures[0]
        answers = [one.answer for one in pushes if isinstance(one.answer, data_pb2.PushResponse)]
        if len(answers) < len(pushes):
            raise error("CANCELLED", "the session is closed")
        return answers

    async def _take_window(self, size: int, patience: float | None) -> None:
        """Reserves bytes of the window; a message larger than the window takes all of it.

        Args:
            patience: seconds without an answer after which the window is exceeded, by this push and
                the next ones, until there is an answer.
        """
        size = self._share(size)
        while self._in_flight and self._in_flight + size > self._window:
            if self._stalled and patience is not None:
                break
            self._acknowledged.clear()
            try:
                await within(self._acknowledged.wait(), patience)
            except asyncio.TimeoutError:
                self._stalled = True
        self._in_flight += size

    def _share(self, size: int) -> int:
        """The bytes of the window that a message takes, given those of its payload."""
        return max(size, -(-self._window // WINDOW_MESSAGES))

    def _give_window(self, size: int) -> None:
        self._in_flight -= self._share(size)
        self._stalled = False
        self._acknowledged.set()

    def _end(self, model: Model, push: Push, terms: Terms) -> None:
        """Accounts for a push that was answered."""
        shard, answer = push.shard, push.answer
        self.numbers.end(push)
        self._give_window(push.nbytes)
        if isinstance(answer, data_pb2.PushResponse):
            if model.checkpointed:
                # Pushes that named no term may be answered in several: the first one counts.
                terms.setdefault((model.id, shard), answer.term)
                self.cluster.unsaved.acknowledged(model.id, shard, answer.term)
            self.pushed_bytes += push.nbytes
            self.pushed_as_f32 += push.f32_bytes
            self.pulled_bytes += push.pulled_bytes
        elif answer is not None and answer.reason == "OVERLAY_LOST" and not self.of_worker:
            terms[model.id, shard] = int(answer.details.get("term", 0))
        elif answer is not None and answer.reason == "SESSION_EXPIRED":
            self._expired |= push.header.session == self.id
        for method in METHODS:
            stream = self._streams.get((shard, method))
            if stream is not None:
                stream.wake()

    async def _renew(self, label: str) -> None:
        """Takes a new number if it has expired: for sessions that the program can't open anew.

        The push that was refused is not repeated, since other shards may have applied their parts.
        """
        if not self._expired:
            return
        async with self._turn:
            if self._expired:
                request = catalog_pb2.OpenSessionRequest(label=label)
                answer = catalog_pb2.OpenSessionResponse
                opened = await self.cluster.catalog("Catalog/OpenSession", request, answer)
                self.id, self._expired = opened.session, False

    async def _accept_loss(self, model: Model, terms: Terms) -> None:
        """Accepts a lost overlay on all shards: the caller learns of it once."""
        with contextlib.suppress(TensorholdError):
            known = await self.cluster.refresh()
            for (of, shard), term in terms.items():
                if of == model.id:
                    terms[of, shard] = max(term, known.shards[shard].term)
                    if self._reports_losses:
                        self.cluster.unsaved.reported(of, shard, terms[of, shard])

    def _stream(self, push: Push) -> PushStream:
        key = (push.shard, push.method)
        if key not in self._streams:
            self._streams[key] = PushStream(self.cluster, self.numbers, *key)
        return self._streams[key]

    def _end_idle_calls(self) -> None:
        for stream in self._streams.values():
            stream.end_idle_call()

    def continues(self, former: SessionCore) -> None:
        """Takes over the counters and terms of the session that it replaces."""
        self.pushed_bytes, self.pushed_as_f32 = former.pushed_bytes, former.pushed_as_f32
        self.pulled_bytes = former.pulled_bytes
        self.terms.update(former.terms)

    def updated_into(
        self, model: Model, targets: Mapping[int, memoryview], codec: Codec = Codec.F32
    ) -> Updated:
        """Targets for the blocks of an answer in f32, f16 or bf16, by parameter id."""
        width = codec.bytes(1, 4)

        def place(header: data_pb2.PushPullHeader) -> Sequence[memoryview]:
            places = []
            for block in header.blocks:
                parameter = model.by_id(block.parameter_id)
                start = width * block.block * parameter.block_elements
                size = width * parameter.elements_in(block.block)
                if block.payload_bytes != size:
                    raise error(
                        "PAYLOAD_LENGTH",
                        f"block {block.block} of {parameter.name}: value={block.payload_bytes} "
                        f"expected={size}",
                    )
                target = targets.get(block.parameter_id)
                if target is None:
                    places.append(memoryview(bytearray(size)))
                else:
                    model.pulled(block)
                    places.append(target[start : start + size])
            return places

        return place

    @property
    def closed(self) -> bool:
        return self._closing is not None

    def close(self) -> None:
        """Begins to close it: gives up pending pushes. `aclose` waits for the end."""
        if self._closing is None:
            self._closing = asyncio.get_running_loop().create_task(self._close())

    async def aclose(self) -> None:
        """Closes it; afterwards no push uses its arrays any more."""
        self.close()
        assert self._closing is not None
        await asyncio.shield(self._closing)

    async def _close(self) -> None:
        await together(*(stream.close() for stream in self._streams.values()))
        await self._idle.wait()
        if self.of_worker:  # it leaves its model
            return
        # Shards can drop the session's state; one that can't be reached does so in time.
        shards: dict[str, list[int]] = {}
        for shard in self.numbers.shards():
            leader = self.cluster.map.leader(shard)
            if leader is not None:
                shards.setdefault(leader, []).append(shard)
        calls = (
            self.cluster.transport.unary(
                leader,
                "Blocks/EndSession",
                data_pb2.EndSessionRequest(session=self.id, shards=of_leader),
                data_pb2.EndSessionResponse,
                END_SECONDS,
            )
            for leader, of_leader in shards.items()
        )
        await asyncio.gather(*calls, return_exceptions=True)


def _warn_of_unused(model: Model, values: Mapping[str, Any], index: Mapping[str, Any]) -> None:
    """Warns if a tensor is pushed whole while `index` has an unknown name, or its other one."""
    whole = {model[name].id for name in values.keys() - index.keys()} if index else ()
    for name in index.keys() - values.keys() if whole else ():
        if name not in model or model[name].id in whole:
            warnings.warn(
                f"{name} of index is not used: no values are pushed under that name", stacklevel=1
            )
            return


def _shaped(array: Any, shape: Sequence[int]) -> Any:
    """Restores the dimensions that integers in an index have removed."""
    if array.ndim >= len(shape):
        return array
    fits = [n for n in array.shape if n != 1] == [n for n in shape if n != 1]
    return array.reshape(shape) if fits else array
