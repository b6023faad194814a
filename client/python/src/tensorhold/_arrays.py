"""Conversion between NumPy arrays and the blocks of a tensor that are pulled and pushed."""

from __future__ import annotations

import math
import warnings
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from tensorhold._blocks import BlockPart
from tensorhold._layout import Bounds, Run, runs, whole
from tensorhold._model import Model, Parameter
from tensorhold._pull import Key, Target
from tensorhold.codecs import Codec, decode, encode
from tensorhold.errors import error

Array = NDArray[Any]
NATIVE: dict[np.dtype[Any], Codec] = {
    np.dtype("<f4"): Codec.F32,
    np.dtype("<f2"): Codec.F16,
    np.dtype("<u2"): Codec.BF16,
}
"""Dtypes of arrays that hold a codec's elements as they are sent; uint16 has the bits of bf16."""


def flattened(array: Array) -> Array:
    """A contiguous array in one dimension; `reshape` leaves two to a `numpy.matrix`."""
    return np.asarray(array).reshape(-1)


def memory(array: Any) -> memoryview:
    """The bytes of a contiguous array, writable if it is."""
    return flattened(array).view(np.uint8).data if array.size else memoryview(bytearray())


def first_nonfinite(flat: NDArray[np.float32]) -> int | None:
    """The index of the first NaN or infinity. A finite sum proves that there is none."""
    if math.isfinite(np.einsum("i->", flat)):  # faster than `sum`, and silent when it overflows
        return None
    finite = np.isfinite(flat)
    return None if finite.all() else int(finite.argmin())


def fill_aliases(model: Model, arrays: Mapping[str, Array]) -> None:
    """Copies a tensor's values from the last array under any of its names to the others."""
    last = {model[name].id: array for name, array in arrays.items()}
    for name, array in arrays.items():
        if (filled := last[model[name].id]) is not array:
            memory(array)[:] = memory(filled)


def new_array(parameter: Parameter, shape: Sequence[int]) -> Array:
    """The array that a parameter is pulled into by default: f32 for floating-point dtypes."""
    kind = np.dtype(np.float32) if parameter.computable else parameter.numpy_dtype
    return np.empty(tuple(shape), kind)


def _check_shape(what: str, array: Array, shape: Sequence[int]) -> None:
    if tuple(array.shape) != tuple(shape):
        raise error("SHAPE_INVALID", f"{what}: value={list(array.shape)} allowed={list(shape)}")


def check_out(parameter: Parameter, out: Array, shape: Sequence[int]) -> None:
    """Raises InvalidError for an array that the parameter can't be pulled into."""
    if not isinstance(out, np.ndarray):
        raise error(
            "DTYPE_INVALID",
            f"out of {parameter.name}: value={type(out).__name__} allowed=a NumPy array, such as "
            f"tensor.detach().numpy()",
        )
    allowed = list(NATIVE) if parameter.computable else [parameter.numpy_dtype]
    if out.dtype not in allowed:
        raise error(
            "DTYPE_INVALID",
            f"out of {parameter.name}: value={out.dtype} allowed="
            f"{', '.join(map(str, allowed))} (uint16: the bits of bf16)",
        )
    _check_shape(f"out of {parameter.name}", out, shape)
    if not out.flags.c_contiguous or not out.flags.writeable:
        raise error("SHAPE_INVALID", f"out of {parameter.name} must be contiguous and writable")


def wire_codec(parameter: Parameter, asked: Codec | None, sliced: bool = False) -> Codec:
    """The encoding of a pulled parameter: the stored one unless another is asked for."""
    codec = parameter.codec if asked is None else asked
    if not codec.storable or (codec is Codec.RAW) == parameter.computable:
        raise error("CODEC_INVALID", f"{parameter.name} can't be pulled as {codec.label}")
    if sliced and codec.group != 1:
        return Codec.F32  # elements share a scale: the server decodes them
    return codec


def pull_targets(
    parameter: Parameter, bounds: Bounds, codec: Codec, out: Array
) -> dict[Key, Target]:
    """Targets for the blocks that a slice touches.

    A block that is taken whole is received into `out` itself if that holds the codec's elements. Of
    others the runs are copied.
    """
    flat = flattened(out)
    direct = codec is Codec.RAW or NATIVE.get(out.dtype) is codec
    targets = {}
    for block, taken in runs(parameter.shape, bounds, parameter.block_elements).items():
        elements, at = parameter.elements_in(block), taken[0].at
        size = codec.bytes(elements, parameter.width)
        targets[parameter.id, block] = (
            Target(size, memory(flat[at : at + elements]))
            if direct and taken[0].count == elements
            else Target(size, done=partial(_copy_runs, parameter, codec, elements, taken, flat))
        )
    return targets


def _copy_runs(
    parameter: Parameter, codec: Codec, elements: int, taken: Sequence[Run], flat: Array,
    payload: memoryview,
) -> None:  # fmt: skip
    data = np.frombuffer(payload, np.uint8)
    if codec is Codec.RAW:
        values: Array = data.view(parameter.numpy_dtype)
    elif NATIVE.get(flat.dtype) is codec:
        values = data.view(flat.dtype)
    else:
        values = decode(codec, data, elements)
        if flat.dtype == np.dtype("<u2"):
            values = encode(Codec.BF16, np.ascontiguousarray(values)).view("<u2")
    for run in taken:
        flat[run.at : run.at + run.count] = values[run.first : run.first + run.count]


def whole_targets(
    model: Mapping[str, Parameter],
    names: Iterable[str],
    asked: Codec | None,
    out: Mapping[str, Array],
) -> tuple[
    dict[str, Array],
    dict[tuple[Codec, np.dtype[Any]], dict[Key, Target]],
    list[tuple[Array, Array]],
]:
    """Targets for whole tensors.

    Returns:
        The arrays by name; the blocks' targets by codec and dtype; and (to, from) copies to make
        afterwards: a tensor that is pulled under two names is transferred once.
    """
    into: dict[str, Array] = {}
    targets: dict[tuple[Codec, np.dtype[Any]], dict[Key, Target]] = {}
    copies = []
    first: dict[tuple[int, np.dtype[Any]], Array] = {}
    for name in names:
        parameter = model[name]
        given = out.get(name)
        array = new_array(parameter, parameter.shape) if given is None else given
        check_out(parameter, array, parameter.shape)
        pulled = first.setdefault((parameter.id, array.dtype), array)
        into[name] = pulled if given is None else array
        if pulled is array:
            codec = wire_codec(parameter, asked if parameter.computable else None)
            blocks = targets.setdefault((codec, array.dtype), {})
            blocks.update(pull_targets(parameter, whole(parameter.shape), codec, array))
        elif given is not None:
            copies.append((array, pulled))
    return into, targets, copies


def warn_if_masked(values: Any, what: str) -> None:
    """Tells of an array with a mask, which NumPy's conversions drop."""
    if hasattr(values, "recordmask") and np.any(values.mask):
        warnings.warn(f"masked {what} are sent, too", stacklevel=1)


def as_array(parameter: Parameter, values: Any) -> Array:
    """An array as it is; numbers, lists and tensors in a dtype that the parameter takes."""
    warn_if_masked(values, f"values of {parameter.name}")
    if not isinstance(values, np.ndarray):
        given = values
        dtype = np.float32 if parameter.computable else parameter.numpy_dtype
        if parameter.dtype == "BF16" and str(getattr(given, "dtype", "")) == "torch.uint16":
            dtype = np.dtype("<u2")
        try:
            values = np.asarray(given, dtype)
        except (TypeError, ValueError, RuntimeError, OverflowError) as failure:
            raise error(
                "DTYPE_INVALID",
                f"values of {parameter.name} ({parameter.dtype}): value={type(given).__name__} "
                f"allowed=a NumPy array, or what NumPy can convert: {failure}",
            ) from None
        if values.dtype.kind in "fc" and _has_none(given, values):
            raise error(
                "DTYPE_INVALID",
                f"values of {parameter.name} ({parameter.dtype}): value=None allowed=numbers",
            )
        if parameter.dtype.startswith("F8") and np.asarray(given).dtype.kind == "f":
            raise error(
                "DTYPE_INVALID",
                f"values of {parameter.name} ({parameter.dtype}): value=floats allowed=their bits, "
                f"as uint8",
            )
        if values.dtype.kind in "biu" and not np.array_equal(values, np.asarray(given)):
            raise error(
                "DTYPE_INVALID",
                f"values of {parameter.name} ({parameter.dtype}): value={np.asarray(given).dtype} "
                f"with fractions or out of range, allowed=what {values.dtype} can hold",
            )
    return values


def _has_none(given: object, values: Array) -> bool:
    """Whether NumPy has made a NaN of None."""
    listed = given is None or isinstance(given, (list, tuple))
    return listed and bool(np.isnan(values).any()) and None in np.asarray(given, object)


def checked(parameter: Parameter, values: Any, shape: Sequence[int]) -> tuple[Array, Codec]:
    """Values to push as a contiguous array, and the codec that its dtype stands for."""
    values = as_array(parameter, values)
    native = NATIVE if parameter.computable else {parameter.numpy_dtype: Codec.RAW}
    if parameter.dtype in ("F32", "F16"):  # whose uint16 can only be a mistake
        native = {dtype: codec for dtype, codec in NATIVE.items() if codec is not Codec.BF16}
    if values.dtype not in native:
        raise error(
            "DTYPE_INVALID",
            f"values of {parameter.name} ({parameter.dtype}): value={values.dtype} "
            f"allowed={', '.join(map(str, native))}; convert them with astype",
        )
    _check_shape(f"values of {parameter.name}", values, shape)
    return np.ascontiguousarray(values), native[values.dtype]


def push_parts(
    parameter: Parameter, bounds: Bounds, values: Array, source: Codec, codec: Codec | None = None
) -> Iterable[BlockPart]:
    """Splits a slice into its blocks, encoded if a codec is given.

    Args:
        values: as `checked` gives them, with what they are encoded in.
        codec: only of whole tensors.
    """
    flat = values.reshape(-1)
    if codec is not None and codec is not source:
        if source is Codec.RAW or codec is Codec.RAW:
            raise error("CODEC_INVALID", f"{parameter.name} can't be pushed as {codec.label}")
        if source is not Codec.F32:
            flat = decode(source, flat.view(np.uint8), len(flat))
    for block, taken in runs(parameter.shape, bounds, parameter.block_elements).items():
        # In a slice, the elements of a block follow one another.
        elements = sum(run.count for run in taken)
        part = flat[taken[0].at : taken[0].at + elements]
        if codec is not None and codec is not source:
            part = encode(codec, part)
        payload = memory(part)
        gaps: list[int] = []
        end = 0
        for run in taken if elements < parameter.elements_in(block) else ():
            gaps += [run.first - end, run.count]
            end = run.first + run.count
        yield BlockPart(
            parameter,
            block,
            codec or source,
            [payload],
            payload.nbytes,
            elements,
            gaps,
            parameter.model.computed_at(parameter.id, block),
        )
