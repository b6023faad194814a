"""Pulls of blocks, and the retry loop that pulls of blocks and of rows share."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass

import numpy as np

from tensorhold._calls import Fill, Receive, fill_block
from tensorhold._cluster import Attempts, Cluster
from tensorhold._layout import shards_of_keys
from tensorhold._loop import all_ended
from tensorhold._model import Model
from tensorhold._shared import LEAST_BYTES, SharedSlots, Slot
from tensorhold.codecs import Codec
from tensorhold.errors import TensorholdError, error, of_status
from tensorhold.v1 import data_pb2

RANGES = 2000
"""Of one request: at 25 bytes at most, it fits the window that a connection begins with."""
BLOCKS = 512
"""Of a request whose answer goes into a slot; several fit that window."""
SLOT_BYTES = 5 << 20
READ_BYTES = 16 << 20
"""Stored bytes of the blocks of such a request."""

Key = tuple[int, int]
"""Parameter id and block."""


async def pull_missing(
    attempts: Attempts, requests: Callable[[], Sequence[Awaitable[None]]]
) -> None:
    """Requests what is missing from all leaders at once, until nothing is.

    Args:
        requests: makes them for the leaders in the present map.
    """
    while missing := requests():
        try:
            await (all_ended(*missing) if len(missing) > 1 else missing[0])
        except TensorholdError as failure:
            await attempts.after(failure)


@dataclass(frozen=True, slots=True)
class Target:
    """The destination of a pulled block.

    Args:
        nbytes: of the payload; None: any.
        memory: that it is received into; None: a buffer of its own.
        done: called with that memory when the block is complete.
    """

    nbytes: int | None = None
    memory: memoryview | None = None
    done: Callable[[memoryview], None] | None = None


class BlockPull:
    """Pulls blocks into their targets; the deadline restarts with every answer.

    No target is written to after `run` has returned or raised.

    Args:
        targets: by parameter id and block.
        codec: of the answer; 0: as stored.
        version: id of the version to be read; 0: the model as it is now.
        since: id of a version: only differences from it are sent, in payloads of any length.
        changed: collects the headers of blocks that differ.
        stored: blocks come as docs/formats.md draws them, with optimizer state.
        checksums: only headers come, with the checksum that a block has in the codec.
    """

    def __init__(
        self,
        cluster: Cluster,
        model: Model,
        targets: dict[Key, Target],
        codec: int,
        *,
        version: int = 0,
        since: int = 0,
        changed: dict[Key, data_pb2.BlockHeader] | None = None,
        stored: bool = False,
        checksums: bool = False,
    ) -> None:
        self._cluster, self._model, self._missing = cluster, model, targets
        self._codec, self._version, self._since = codec, version, since
        self._changed, self._stored, self._checksums = changed, stored, checksums
        self._weights_only = changed is None and not stored and not checksums
        self._attempts = Attempts(cluster)

    async def run(self) -> None:
        await pull_missing(self._attempts, self._requests)

    def _requests(self) -> list[Awaitable[None]]:
        blocks: dict[int, list[int]] = {}
        for parameter, block in sorted(self._missing):
            blocks.setdefault(parameter, []).append(block)
        by_leader: dict[str | None, tuple[list[Key], set[int]]] = {}
        for parameter, some in blocks.items():
            placed_as = self._model.by_id(parameter).placed_as
            shards = shards_of_keys(placed_as, np.array(some), self._cluster.map.shard_count)
            for block, shard in zip(some, shards.tolist(), strict=True):
                leader = self._cluster.map.leader(shard)
                keys, of_shards = by_leader.setdefault(leader, ([], set()))
                keys.append((parameter, block))
                of_shards.add(shard)
        return [self._ask(leader, *asked) for leader, asked in by_leader.items()]

    async def _ask(self, leader: str | None, keys: list[Key], shards: Collection[int]) -> None:
        if leader is None:
            raise error("UNAVAILABLE", f"shard {min(shards)} has no leader now")
        slots = self._cluster.transport.slots(leader) if self._weights_only else None
        nbytes = sum(self._missing[key].nbytes or 0 for key in keys)
        if slots is not None and nbytes >= LEAST_BYTES and slots.ready():
            chunks = _InSlots(slots, self._chunks(keys), self._receive)
            try:
                await self._answers(leader, shards, "PullEach", chunks.next(), chunks)
            finally:
                chunks.end()
        else:
            ranges = list(_ranges(keys))
            for first in range(0, len(ranges), RANGES):
                request = self._request(ranges[first : first + RANGES]).SerializeToString()
                await self._answers(leader, shards, "Pull", request)
        if not self._missing.keys().isdisjoint(keys):
            raise error("UNAVAILABLE", "blocks are missing from the answer")

    async def _answers(
        self,
        leader: str,
        shards: Collection[int],
        method: str,
        request: bytes | None,
        chunks: _InSlots | None = None,
    ) -> None:
        call = self._cluster.transport.call(
            leader,
            f"Blocks/{method}",
            data_pb2.PullHeader,
            self._receive if chunks is None else chunks.receive,
            request,
            following=None if chunks is None else chunks.next,
        )
        limit = self._cluster.deadline
        async for _ in self._cluster.answers(call, leader, lambda: shards, limit):
            self._attempts.progress()

    def _request(self, blocks: Sequence[data_pb2.BlockRange]) -> data_pb2.PullRequest:
        return data_pb2.PullRequest(
            model_id=self._model.id,
            blocks=blocks,
            codec=self._codec,  # type: ignore[arg-type]
            catalog_index=self._model.catalog_index,
            loading=self._model.loading,
            version=self._version,
            since=self._since,
            stored=self._stored,
            checksums=self._checksums,
        )

    def _chunks(self, keys: Sequence[Key]) -> Iterator[tuple[data_pb2.PullRequest, int]]:
        """Requests whose answers fit a slot each, and the bytes of those."""
        first = sent = stored = 0
        for i, (parameter_id, block) in enumerate(keys):
            parameter = self._model.by_id(parameter_id)
            elements, width = parameter.elements_in(block), parameter.width
            codec = Codec(self._codec) if self._codec else parameter.codec
            size, read = codec.bytes(elements, width), parameter.codec.bytes(elements, width)
            full = sent + size > SLOT_BYTES or stored + read > READ_BYTES or i - first == BLOCKS
            if full and i > first:
                yield self._request(list(_ranges(keys[first:i]))), sent
                first, sent, stored = i, 0, 0
            sent, stored = sent + size, stored + read
        yield self._request(list(_ranges(keys[first:]))), sent

    def _receive(self, header: data_pb2.PullHeader, fill: Fill) -> None:
        """Receives blocks into their targets, in a thread of the call."""
        for block in header.blocks:
            key = (block.parameter_id, block.block)
            target = self._missing.get(key, Target())
            if target.nbytes not in (None, block.payload_bytes):
                raise error(
                    "PAYLOAD_LENGTH",
                    f"block {key[1]} of parameter {key[0]} came with {block.payload_bytes} bytes: "
                    f"expected={target.nbytes}",
                )
            memory = target.memory
            if memory is None:
                memory = memoryview(bytearray(block.payload_bytes))
            if self._changed is not None:
                fill(memory)  # the checksum is of the whole block
                if not block.unchanged:
                    self._changed[key] = block
            else:
                fill_block(block, memory, fill)
                if not self._version and not self._stored:
                    self._model.pulled(block)
            if target.done is not None:
                target.done(memory)
            self._missing.pop(key, None)


class _InSlots:
    """Requests for blocks whose answers go into slots of shared memory.

    Args:
        requests: and the bytes of their answers.
        receive: takes the blocks.
    """

    def __init__(
        self,
        slots: SharedSlots,
        requests: Iterator[tuple[data_pb2.PullRequest, int]],
        receive: Receive,
    ) -> None:
        self._slots, self._requests, self._receive = slots, requests, receive
        self._held: list[Slot | None] = []
        """By the ids of their requests."""

    def next(self) -> bytes | None:
        """The next request; None if there is none."""
        request, nbytes = next(self._requests, (None, 0))
        if request is None:
            return None
        request.id = len(self._held)
        slot = self._slots.take(nbytes)
        self._held.append(slot)
        if slot is not None:
            request.room.CopyFrom(slot.room(nbytes))
        return request.SerializeToString()

    def receive(self, header: data_pb2.PullHeader, fill: Fill) -> None:
        """Receives an answer, in a thread of the call."""
        if header.HasField("error"):
            raise of_status(header.error)
        slot = self._held[header.id]
        self._receive(header, slot.read if slot is not None and header.in_room else fill)
        if slot is not None:
            slot.end()

    def end(self) -> None:
        """The call has ended; answers that did not come may still be written."""
        for slot in self._held:
            if slot is not None:
                slot.end(lost=True)


def _ranges(keys: Iterable[Key]) -> Iterable[data_pb2.BlockRange]:
    last: data_pb2.BlockRange | None = None
    for parameter, block in keys:
        if last is not None and last.parameter_id == parameter and last.first + last.count == block:
            last.count += 1
            continue
        if last is not None:
            yield last
        last = data_pb2.BlockRange(parameter_id=parameter, first=block, count=1)
    if last is not None:
        yield last
