"""Checks of a push that is sent in several messages.

Each shard checks and applies its part by itself, so one could refuse what another has applied.
These find the refusals before anything is sent.
"""

from __future__ import annotations

import logging
from collections.abc import Container, Iterable
from concurrent.futures import Future

import numpy as np

from tensorhold._arrays import Array, checked, first_nonfinite
from tensorhold._blocks import BlockPart
from tensorhold._model import Model, Parameter, Table
from tensorhold._rows import RowMessage
from tensorhold._threads import IoThread
from tensorhold.codecs import Codec, decode
from tensorhold.errors import TensorholdError, error

TWO_THREADS_BYTES = 16 << 20
"""From this size on, two threads scan a push: servers have nothing to do until that is done."""
EXPONENTS = {Codec.F16: 0x7C00, Codec.BF16: 0x7F80}
"""The bits that are all set in a NaN or an infinity."""
OVERFLOWS = {
    Codec.F16: 65520.0,
    Codec.BF16: (2 - 2.0**-8) * 2.0**127,
    Codec.Q8_0: 127 * 65520.0,
    Codec.Q4_0: 8 * 65520.0,
}
"""The least magnitude that is rounded to infinity, or whose group's f16 scale is."""


def warn_of_clipped_weights(model: Model) -> None:
    """Logs that clipping changes what the optimizer `average` is sent."""
    for parameter in model.spec.parameters:
        optimizer = (parameter if parameter.HasField("optimizer") else model.spec).optimizer
        if optimizer.kind == "average" and (optimizer.clip_norm or optimizer.clip_value):
            logging.getLogger("tensorhold").warning(
                'model "%s" clips the weights that are sent for %s as if they were gradients: keep '
                "what has the optimizer average in a model without clip_norm and clip_value",
                model.name,
                parameter.name,
            )
            return


def require_optimizer(of: Parameter | Table) -> None:
    """Raises InvalidError for a tensor or table that takes no gradients."""
    if not of.optimizer:
        raise error(
            "OPTIMIZER_INVALID", f"{of.name} has no optimizer: create it with one, or use add"
        )


def require_computable(tensor: Parameter) -> None:
    """Raises InvalidError for a tensor, such as one of integers, that takes no gradients."""
    if not tensor.computable:
        raise error("DTYPE_INVALID", f"{tensor.name} is {tensor.dtype}: it takes no gradients")


def require_no_step(model: Model, names: Container[str]) -> None:
    """Raises InvalidError for a tensor whose gradients need the number of a worker's step."""
    for spec in (one for one in model.spec.parameters if one.name in names):
        rule = (spec if spec.HasField("optimizer") else model.spec).optimizer
        corrects_bias = rule.kind == "sparse_adam" and not rule.hyper.get("step")
        if corrects_bias or rule.schedule.hyper.get("model_steps"):
            raise error(
                "OPTIMIZER_INVALID",
                f"the optimizer or schedule of {spec.name} counts the steps of workers: join the "
                f"model, and send its gradients with a step",
            )


def check_blocks(operation: str, parts: Iterable[BlockPart]) -> None:
    """Raises InvalidError for the first block that a shard would refuse."""
    blocks = list(parts)
    if sum(one.payload_bytes for one in blocks) < TWO_THREADS_BYTES:
        _check_in_order(operation, blocks)
        return
    half = len(blocks) // 2
    passed: Future[bool] = Future()

    def check_rest() -> None:
        try:
            _check_in_order(operation, blocks[half:])
        except Exception:
            passed.set_result(False)
        else:
            passed.set_result(True)

    try:
        IoThread(target=check_rest, name="tensorhold-check").start()
    except RuntimeError:  # no thread begins while the interpreter exits
        passed.set_result(False)
    try:
        _check_in_order(operation, blocks[:half])
    finally:
        passed.result()  # it reads the caller's memory until then
    if not passed.result():
        _check_in_order(operation, blocks[half:])


def _check_in_order(operation: str, parts: Iterable[BlockPart]) -> None:
    for part in parts:
        parameter = part.parameter
        if part.codec is Codec.RAW:
            if operation != "assign":
                raise error(
                    "CODEC_INVALID",
                    f"{parameter.name} holds {parameter.dtype}, which is stored but not computed "
                    f"with: create it as F32, F16 or BF16, or use assign instead of {operation}",
                )
            continue
        if operation == "gradient":
            require_optimizer(parameter)
        if not parameter.model.spec.allow_nonfinite and (bad := _first_bad(part)) is not None:
            raise _not_finite(
                f"value {bad} of the payload for block {part.block} of {parameter.name}"
            )


def check_range(parameter: Parameter, values: Array) -> None:
    """Raises InvalidError if finite values of a tensor or slice would be stored as not finite.

    With `allow_nonfinite`, only where a value takes the others of its group along.
    """
    array, source = checked(parameter, values, values.shape)
    if source is not parameter.codec and _limit(parameter) is not None:
        flat = array.reshape(-1)
        for at in range(0, len(flat), parameter.block_elements):
            some = flat[at : at + parameter.block_elements]
            check_magnitudes(parameter, decode(source, some.view(np.uint8), len(some)))


def check_assigned(parts: Iterable[BlockPart]) -> None:
    """Raises InvalidError for finite values that overflow when a server encodes them."""
    for part in parts:
        parameter = part.parameter
        if part.codec is not parameter.codec and parameter.codec in OVERFLOWS:
            check_magnitudes(parameter, decode(part.codec, _payload(part), part.elements))


def check_magnitudes(of: Parameter | Table, values: Array) -> None:
    """As `check_range`, for float32."""
    if (limit := _limit(of)) is None:
        return
    largest = float(max(-values.min(initial=0), values.max(initial=0)))
    if limit <= largest and (largest < np.inf or of.model.spec.allow_nonfinite):
        raise error(
            "NONFINITE",
            f"a magnitude in {of.name} overflows as {of.codec.label}: "
            f"value={largest:g} allowed=below {limit:g}; store this tensor as f32",
        )


def _limit(of: Parameter | Table) -> float | None:
    if of.model.spec.allow_nonfinite:
        return OVERFLOWS.get(of.codec, np.inf) if of.codec.group > 1 else None
    return OVERFLOWS.get(of.codec)


def _payload(part: BlockPart) -> Array:
    sent = part.pieces[0] if len(part.pieces) == 1 else b"".join(part.pieces)
    return np.frombuffer(sent, np.uint8)


def _first_bad(part: BlockPart) -> int | None:
    sent = _payload(part)
    if part.codec is Codec.F32:
        return first_nonfinite(sent.view("<f4"))
    if bits := EXPONENTS.get(part.codec):
        bad = np.equal(sent.view("<u2") & bits, bits)
        return int(bad.argmax()) if bad.any() else None
    return first_nonfinite(decode(part.codec, sent, part.elements))


def check_rows(table: Table, messages: Iterable[RowMessage]) -> None:
    """Raises InvalidError for rows with a NaN or an infinity, unless the model takes them."""
    for header, values in () if table.model.spec.allow_nonfinite else messages:
        if (bad := first_nonfinite(values.reshape(-1))) is not None:
            row, column = divmod(bad, table.dim)
            raise _not_finite(
                f"value {column} of the row of key {header.keys[row]} of {table.name}"
            )


def _not_finite(what: str) -> TensorholdError:
    return error(
        "NONFINITE", f"{what} is NaN or infinite; a model created with allow_nonfinite takes it"
    )
