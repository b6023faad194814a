"""How gradients are encoded on the wire, and what encoding left out."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from tensorhold import _kernels
from tensorhold._arrays import Array, checked, first_nonfinite, memory
from tensorhold._blocks import BlockPart, Message, messages
from tensorhold._model import Model, Parameter
from tensorhold._push_check import require_computable
from tensorhold._specs import codec_of
from tensorhold.codecs import Codec, decode, encode
from tensorhold.errors import error

_IN_ALL_RANGES = float(np.finfo(np.float16).max)
"""The largest magnitude that every codec holds."""
_CACHED = 1 << 17
"""Elements that fit the processor's second-level cache."""


@dataclass(frozen=True)
class GradientCodec:
    """How the gradients of a worker are sent.

    Error feedback adds what encoding left out of one step to the gradient of the next: nothing is
    lost, it comes later (Seide et al., 2014; Karimireddy et al., 2019). It takes 4 bytes of the
    worker's memory an element. topk always has it.

    Args:
        codec: f32, f16, bf16, q8_0, q8_linear, q4_0, sign1 or topk.
        fraction: of a block's elements that topk sends, above 0 and at most 1.
    """

    codec: str = "f32"
    error_feedback: bool = False
    fraction: float = 1.0

    def __post_init__(self) -> None:
        form = codec_of(self.codec)
        if form in (Codec.RAW, Codec.NF4, Codec.FP8_E4M3):
            raise error("CODEC_INVALID", f"gradients can't be sent as {form.label}")
        if not 0 < self.fraction <= 1 or (self.fraction != 1 and form is not Codec.TOPK):
            raise error(
                "CODEC_INVALID",
                f"fraction: value={self.fraction} allowed=above 0 and at most 1, for topk",
            )
        if form is Codec.TOPK and not self.error_feedback:
            object.__setattr__(self, "error_feedback", True)

    @property
    def form(self) -> Codec:
        return codec_of(self.codec)


class Encoder:
    """Encodes the gradients of one worker's steps, and keeps what was left out."""

    def __init__(self) -> None:
        self.codec = GradientCodec()
        self.residuals: dict[int, NDArray[np.float32]] = {}
        self._before: dict[int, NDArray[np.float32]] = {}
        """Residuals before the step that is under way."""
        self._counted: dict[tuple[int, int], BlockPart] = {}
        """By parameter id and block, what shards may have of former attempts at that step."""

    def use(self, codec: GradientCodec) -> None:
        self.codec = codec
        if not codec.error_feedback:
            self.residuals.clear()
            self.made()

    def begin(self) -> None:
        """Begins a step. One that was not made leaves nothing: its gradients may come again."""
        self.residuals.update(self._before)
        self._before.clear()

    def made(self) -> None:
        """Keeps what the step has left out."""
        self._before.clear()
        self._counted.clear()

    def _forget(self, parameter: Parameter) -> None:
        """Drops what was left out of steps that are undone."""
        self.residuals.pop(parameter.id, None)
        self._before.pop(parameter.id, None)

    def _count(self, blocks: Iterable[BlockPart]) -> None:
        """Has blocks of a failed attempt count, which shards may have applied.

        A repetition sends them as they were, so residuals are right whichever attempt is taken.
        """
        for part in blocks:
            of = part.parameter
            if part.pieces and of.id in self._before:
                run = slice(part.block * of.block_elements, (part.block + 1) * of.block_elements)
                self._before[of.id][run] = self.residuals[of.id][run]
                self._counted[of.id, part.block] = part

    def residual(self, parameter: Parameter) -> NDArray[np.float32]:
        """What is left out of a parameter's gradients so far: zeros at first."""
        known = self.residuals.get(parameter.id)
        if known is None:
            known = self.residuals[parameter.id] = np.zeros(parameter.elements, np.float32)
        return known

    def check(self, parameter: Parameter, gradient: Array) -> NDArray[np.float32]:
        """A gradient as flat f32.

        Raises:
            InvalidError: DTYPE_INVALID, SHAPE_INVALID; NONFINITE, unless the model takes it and no
                residual would keep it; also for a value that the codec would make infinite.
        """
        require_computable(parameter)
        if self.codec.fraction < 1 and parameter.optimizer == "average":
            raise error(
                "CODEC_INVALID",
                f"{parameter.name} has the optimizer average, which would take what topk leaves "
                f"out for weights of 0: use another codec",
            )
        values, source = checked(parameter, gradient, parameter.shape)
        flat = values.reshape(-1)
        if source is not Codec.F32:
            flat = decode(source, flat.view(np.uint8), len(flat))
        finite = not parameter.model.spec.allow_nonfinite
        ranged = finite and self.codec != GradientCodec()
        if ranged and self._surely_in_range(parameter, flat):
            return flat
        kept = self.codec.error_feedback and not _fails_all_ranks(parameter)
        if (finite or kept) and (bad := first_nonfinite(flat)) is not None:
            raise error(
                "NONFINITE",
                f"value {bad} of the gradient of {parameter.name} is NaN or infinite: no bucket "
                f"that holds it was sent",
            )
        if ranged:
            self._require_in_range(parameter, flat)
        return flat

    def _surely_in_range(self, parameter: Parameter, flat: NDArray[np.float32]) -> bool:
        """Whether the largest magnitudes of gradient and residual prove all values finite."""
        residual = self.residuals.get(parameter.id)
        return self._holds(_peak(flat) + (0 if residual is None else _peak(residual)))

    def _require_in_range(self, parameter: Parameter, flat: NDArray[np.float32]) -> None:
        """Refuses what encoding makes infinite: one shard would, and others make the step."""
        residual = self.residuals.get(parameter.id)
        with np.errstate(over="ignore"):
            sent = flat if residual is None else flat + residual
        if not self._holds(_peak(sent)):
            bad = int(np.abs(sent).argmax())
            raise error(
                "NONFINITE",
                f"value {bad} of the gradient of {parameter.name}, {sent[bad]:g}, is infinite as "
                f"{self.codec.codec}: no bucket that holds it was sent; scale the gradient down, "
                f"or use a codec with a wider range",
            )

    def _holds(self, magnitude: float) -> bool:
        """Whether values up to a magnitude are finite when they are encoded."""
        if magnitude <= _IN_ALL_RANGES:
            return True
        with np.errstate(over="ignore"):
            value = np.array([magnitude], np.float32)
        form = self.codec.form
        return bool(np.isfinite(value[0]) and np.isfinite(decode(form, encode(form, value), 1)[0]))

    def encode(self, parameter: Parameter, block: int, flat: NDArray[np.float32]) -> BlockPart:
        if (first := self._counted.get((parameter.id, block))) is not None:
            return first
        start = block * parameter.block_elements
        values = flat[start : start + parameter.elements_in(block)]
        form = self.codec.form
        if self.codec.error_feedback:
            residual = self.residual(parameter)
            if parameter.id not in self._before:
                self._before[parameter.id] = residual.copy()
            kept = residual[start : start + len(values)]
            with np.errstate(over="ignore"):
                kept += values
            data = encode(form, kept.copy() if form is Codec.F32 else kept, self.codec.fraction)
            with np.errstate(all="ignore"):
                kept -= decode(form, data, len(values))
                # A value beyond the codec's range leaves an infinity or a NaN, and would for ever.
                if not np.isfinite(kept.sum()):
                    kept[~np.isfinite(kept)] = 0
        else:
            data = encode(form, values, self.codec.fraction)
        return BlockPart(parameter, block, form, [memory(data)], data.nbytes, len(values))


def _fails_all_ranks(parameter: Parameter) -> bool:
    """Whether a NaN in its gradient ends up in a norm, for which all ranks leave the batch out."""
    model = parameter.model
    return model.consistency == "bsp" and (model.clip_norm > 0 or parameter.optimizer == "lamb")


def _peak(values: NDArray[np.float32]) -> float:
    """The largest magnitude, or NaN, without a copy; each chunk comes from memory once."""
    if (compiled := _kernels.peak(values)) is not None:
        return compiled
    chunks = (values[at : at + _CACHED] for at in range(0, len(values), _CACHED))
    return float(np.abs([(chunk.max(), chunk.min()) for chunk in chunks]).max(initial=0))


class StepPlan:
    """Which messages make a step: fixed before its first step, the same for all ranks.

    Args:
        buckets: parameters whose gradients are sent together, in the order they become ready. One
            that is listed several times, as a tied weight may be, is sent with its first bucket.
    """

    def __init__(self, model: Model, buckets: Sequence[Sequence[Parameter]], codec: Codec) -> None:
        self.model = model
        self.buckets = [list(bucket) for bucket in buckets] or [[]]
        self.elements = [sum(one.elements for one in bucket) for bucket in self.buckets]
        """By bucket."""
        self._bucket_of: dict[int, int] = {}
        """By parameter id, the one bucket whose messages have its blocks."""
        cut = []
        for index, listed in enumerate(self.buckets):
            new = {one.id: one for one in listed if one.id not in self._bucket_of}
            self._bucket_of.update(dict.fromkeys(new, index))
            cut.append(messages(_sizes(new.values(), codec), model.shard_count, by_turns=False))
        counts = Counter(message.shard for bucket in cut for message in bucket)
        if not model.stepped_tables:  # of a step with rows every shard gets messages anyway
            missing = [shard for shard in model.shards() if shard not in counts]
            cut[-1] += [Message(shard, ()) for shard in missing]
            counts.update(missing)
        self.parts = {shard: counts[shard] for shard in model.shards()}
        """How many messages each shard gets, without those of rows."""
        seen: Counter[int] = Counter()
        self.messages: list[list[Message]] = []
        for bucket in cut:
            self.messages.append([])
            for message in bucket:
                part, parts = seen[message.shard], counts[message.shard]
                self.messages[-1].append(replace(message, part=part, parts=parts))
                seen[message.shard] += 1
        self._step = 1
        """Number of the step that a worker has made this copy of a plan for."""

    def fill(
        self, bucket: int, gradients: Mapping[int, NDArray[np.float32]], encoder: Encoder
    ) -> list[Message]:
        """A bucket's messages with their payloads, from gradients by parameter id.

        A block without gradient has no payload, and leaves its residual as it is.
        """

        def filled(block: BlockPart) -> BlockPart:
            parameter = block.parameter
            gradient = gradients.get(parameter.id)
            if gradient is None:
                return replace(block, payload_bytes=0, elements=0)
            # The worker's model records its pulls; the parameter may be of another handle.
            computed_at = self.model.computed_at(parameter.id, block.block)
            if computed_at == 0 and self._step > 1:
                self.model._warn_if_never_pulled(parameter, block.block)
            encoded = encoder.encode(parameter, block.block, gradient)
            return encoded if computed_at is None else replace(encoded, computed_at=computed_at)

        return [
            replace(message, blocks=[filled(block) for block in message.blocks])
            for message in self.messages[bucket]
        ]


def _sizes(bucket: Iterable[Parameter], codec: Codec) -> Iterable[BlockPart]:
    """The blocks of a bucket's gradients, without payloads."""
    for parameter in bucket:
        for block in range(parameter.blocks):
            n = parameter.elements_in(block)
            yield BlockPart(parameter, block, codec, (), codec.bytes(n, 4), n)


def in_order(parameters: Iterable[Parameter]) -> list[Parameter]:
    """By id, as the Java SDK sends them."""
    return sorted(parameters, key=lambda one: one.id)
