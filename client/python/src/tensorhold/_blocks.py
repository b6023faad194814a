"""Blocks that are pushed: what of them travels together, and how a message describes them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import groupby

import numpy as np

from tensorhold._calls import crc32c
from tensorhold._layout import shards_of_keys
from tensorhold._model import Parameter
from tensorhold._push import PUSH, PUSH_PULL, Push, Updated
from tensorhold.codecs import Codec
from tensorhold.v1 import data_pb2

PAYLOAD_BYTES = 1 << 20
"""Of one message, at most: all ranks cut a step alike."""
PUSH_BYTES = 4 << 20
"""Of one outside steps: the interpreter takes as long for a small one. It is one log entry."""
F32_BYTES = 4 << 20
"""What a message decodes to, at most, whatever codec makes it small: the mean of a bulk synchronous
step is an entry of the log as f32, and one that is too large is refused."""
BLOCKS = 1024
RUN_BYTES = 8
"""Of a run's place in the log."""
RUNS = 1 << 16
"""Of a block in a message, at most."""


@dataclass(frozen=True)
class BlockPart:
    """What a push sends of one block.

    Args:
        pieces: of the payload.
        elements: that the payload holds.
        runs: by turns the gap before a run and its length; none: the whole block is sent.
        computed_at: step of the values that a gradient was computed at; None: it is not sent.

    Without payload it stands for a gradient that the worker does not have.
    """

    parameter: Parameter
    block: int
    codec: Codec
    pieces: Sequence[memoryview]
    payload_bytes: int
    elements: int
    runs: Sequence[int] = ()
    computed_at: int | None = None

    @property
    def f32_bytes(self) -> int:
        return self.payload_bytes if self.codec is Codec.RAW else 4 * self.elements

    @property
    def touched_bytes(self) -> int:
        """As `f32_bytes`, but runs count as their whole block, which the server rewrites."""
        whole = 4 * self.parameter.elements_in(self.block) if self.runs else 0
        return max(whole, self.f32_bytes)

    def with_few_runs(self) -> Iterator[BlockPart]:
        """The same as parts that servers take, of at most RUNS runs: a narrow tensor has more.

        Not of a gradient, of which each part would make a step.
        """
        if len(self.runs) <= 2 * RUNS:
            yield self
            return
        (payload,) = self.pieces
        width = self.payload_bytes // self.elements
        taken = end = 0
        for first in range(0, len(self.runs), 2 * RUNS):
            runs = list(self.runs[first : first + 2 * RUNS])
            elements, length = sum(runs[1::2]), sum(runs)
            runs[0] += end  # the first gap is from the beginning of the block
            part = payload[taken * width : (taken + elements) * width]
            yield replace(
                self, pieces=[part], payload_bytes=part.nbytes, elements=elements, runs=runs
            )
            taken, end = taken + elements, end + length


@dataclass(frozen=True)
class Message:
    """Blocks of one shard that travel together; part and parts count them in a step."""

    shard: int
    blocks: Sequence[BlockPart]
    part: int = 0
    parts: int = 1


def messages(
    blocks: Iterable[BlockPart], shards: int, most: int = PAYLOAD_BYTES, *, by_turns: bool = True
) -> list[Message]:
    """The messages of a push.

    Args:
        most: bytes of payload in one, unless a block has more.
        by_turns: for all shards by turns, so that all have work at once. Otherwise one shard after
            another, as ranks send steps: a message is acknowledged when all have sent its blocks,
            and ranks that filled their windows with different ones would wait for ever.
    """
    by_shard: dict[int, list[BlockPart]] = {}
    for parameter, some in groupby(blocks, lambda block: block.parameter):
        of_parameter = list(some)
        numbers = np.array([block.block for block in of_parameter], np.int64)
        placed = shards_of_keys(parameter.placed_as, numbers, shards).tolist()
        for block, shard in zip(of_parameter, placed, strict=True):
            by_shard.setdefault(shard, []).append(block)
    cut = [
        (turn, shard, some)
        for shard, all_blocks in by_shard.items()
        for turn, some in enumerate(_cut(all_blocks, most))
    ]
    order = (lambda one: one[:2]) if by_turns else (lambda one: (one[1], one[0]))
    return [Message(shard, some) for _, shard, some in sorted(cut, key=order)]


def _cut(blocks: Sequence[BlockPart], most: int) -> list[list[BlockPart]]:
    cut: list[list[BlockPart]] = [[]]
    payload = decoded = 0
    for block in blocks:
        size = block.payload_bytes + RUN_BYTES * len(block.runs) // 2
        full = (
            payload + size > most
            or decoded + block.touched_bytes > F32_BYTES
            or len(cut[-1]) == BLOCKS
        )
        if cut[-1] and full:
            cut.append([])
            payload = decoded = 0
        cut[-1].append(block)
        payload += size
        decoded += block.touched_bytes
    return cut


class BlockPush(Push):
    """A push of a message of blocks.

    Args:
        header: what all messages of the push have in common.
        updated: takes the blocks as they are afterwards; None: they are not sent.
        payload: False: it was sent before, and is only described now.
    """

    def __init__(
        self,
        message: Message,
        header: data_pb2.PushHeader,
        updated: Updated | None = None,
        payload: bool = True,
    ) -> None:
        own = data_pb2.PushHeader(shard=message.shard, without_payload=not payload)
        own.MergeFrom(header)
        if header.step:
            own.part, own.parts = message.part, message.parts
        sent = message.blocks if payload else ()
        super().__init__(
            own,
            PUSH if updated is None else PUSH_PULL,
            sum(block.payload_bytes for block in sent),
            sum(block.f32_bytes for block in sent),
            updated,
        )
        self.contents = len(message.blocks)
        self._blocks, self._sent = message.blocks, sent

    def payload(self) -> Sequence[memoryview]:
        if not self.header.blocks:
            self.header.blocks.extend(map(_describe, self._blocks))
        return [piece for block in self._sent for piece in block.pieces]


def _describe(block: BlockPart) -> data_pb2.BlockHeader:
    crc = 0
    for piece in block.pieces:
        crc = crc32c(piece, crc)
    return data_pb2.BlockHeader(
        parameter_id=block.parameter.id,
        block=block.block,
        codec=int(block.codec),  # type: ignore[arg-type]
        payload_bytes=block.payload_bytes,
        runs=block.runs,
        crc32c=crc,
        has_crc=True,
        absent=not block.payload_bytes,
        step=block.computed_at,
    )
