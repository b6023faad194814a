"""Tensors as the arrays that are pushed and pulled: their dtypes, and which share memory."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from tensorhold._arrays import checked, push_parts
from tensorhold._layout import whole
from tensorhold._push_check import check_blocks
from tensorhold.errors import error
from tensorhold.model import Parameter
from tensorhold.torch._holders import (
    place_of,
)

Array = NDArray[Any]
LAZY = (torch.nn.UninitializedParameter, torch.nn.UninitializedBuffer)
"""Tensors of lazy layers, which have no shape until their first forward pass or load."""

DTYPES: dict[torch.dtype, str] = {
    torch.bool: "bool", torch.uint8: "u8", torch.int8: "i8", torch.int16: "i16",
    torch.float16: "f16", torch.bfloat16: "bf16", torch.int32: "i32", torch.float32: "f32",
    torch.complex64: "c64", torch.float64: "f64", torch.int64: "i64", torch.uint16: "u16",
    torch.uint32: "u32", torch.uint64: "u64", torch.float8_e4m3fn: "f8_e4m3",
    torch.float8_e5m2: "f8_e5m2", torch.float8_e4m3fnuz: "f8_e4m3fnuz",
    torch.float8_e5m2fnuz: "f8_e5m2fnuz", torch.complex128: "c128",
}  # fmt: skip
_TORCH = {label: dtype for dtype, label in DTYPES.items()}
_AS_BITS = {
    torch.bfloat16: torch.uint16,
    torch.float8_e4m3fn: torch.uint8,
    torch.float8_e5m2: torch.uint8,
    torch.float8_e4m3fnuz: torch.uint8,
    torch.float8_e5m2fnuz: torch.uint8,
}


def require_values(name: str, tensor: torch.Tensor) -> None:
    """Raises InvalidError for a tensor on the meta device, which copies would silently skip."""
    if tensor.is_meta:
        raise error(
            "DTYPE_INVALID",
            f"{name} is on the meta device and has no values: give its module memory first, with "
            f'to_empty(device="cpu")',
        )


def to_numpy(name: str, tensor: torch.Tensor) -> Array:
    """A tensor's elements: its own memory where it is contiguous and on the host, else a copy.

    bf16 comes as uint16, 8-bit floats as uint8: their bits.
    """
    if tensor.layout != torch.strided:
        raise error(
            "DTYPE_INVALID",
            f"{name} is sparse ({tensor.layout}): dense parameters take dense tensors; "
            f"use to_dense()",
        )
    if tensor.dtype not in DTYPES:
        allowed = ", ".join(str(known) for known in DTYPES)
        raise error("DTYPE_INVALID", f"{name}: value={tensor.dtype} allowed={allowed}")
    require_values(name, tensor)
    plain = tensor.detach().cpu().resolve_conj().resolve_neg().contiguous()
    bits = _AS_BITS.get(plain.dtype)
    return plain.view(bits).numpy() if bits is not None else plain.numpy()


def is_float8(parameter: Parameter) -> bool:
    """Whether its arrays have the bits of 8-bit floats."""
    return parameter.dtype.startswith("F8_")


def to_stored(parameter: Parameter, tensor: torch.Tensor) -> Array:
    """A tensor's elements as they can be pushed to a parameter, which may have another dtype.

    Floats are converted to other floats, and integers to other integers that can hold them.
    """
    if parameter.dtype == "F64" and not tensor.is_complex():
        tensor = tensor.detach().double()
    elif is_float8(parameter) and tensor.is_floating_point():  # bytes don't tell their format
        tensor = tensor.detach().to(torch_dtype(parameter))
    elif parameter.computable and tensor.is_floating_point():
        if tensor.dtype not in (torch.float16, torch_dtype(parameter)):
            tensor = tensor.detach().float()
    elif parameter.computable and tensor.dtype == torch.bool:
        tensor = tensor.float()
    elif tensor.dtype == torch.bfloat16:  # whose bits would pass for integers
        tensor = tensor.detach().float()
    values = to_numpy(parameter.name, tensor)
    if _is_integer(tensor.dtype) and _is_integer(_TORCH.get(parameter.dtype.lower())):
        converted = values.astype(parameter.numpy_dtype, copy=False)
        if converted is not values and np.array_equal(converted, values):
            return converted
    return values


def unconverted(parameter: Parameter, dtype: torch.dtype) -> torch.dtype:
    """A tensor's dtype if all its values can be pushed to a parameter; else the parameter's."""
    stored = _TORCH.get(parameter.dtype.lower(), dtype)
    floats = stored.is_floating_point and dtype.is_floating_point
    return dtype if floats or _AS_BITS.get(stored) == dtype else stored


def _is_integer(dtype: torch.dtype | None) -> bool:
    return dtype is not None and not dtype.is_floating_point and not dtype.is_complex


def torch_dtype(parameter: Parameter) -> torch.dtype:
    """The dtype of a parameter in PyTorch."""
    known = _TORCH.get(parameter.dtype.lower())
    if known is None:
        raise error("DTYPE_INVALID", f"{parameter.name}: PyTorch has nothing for {parameter.dtype}")
    return known


def tied_names(state: Mapping[str, torch.Tensor]) -> dict[str, str]:
    """For every tensor that is another one too, the first name of that one."""
    first: dict[tuple[Any, ...], str] = {}
    tied = {}
    for name, tensor in list(state.items()):  # all alive: the next one would get a freed address
        if isinstance(tensor, LAZY):
            continue
        if tensor.layout != torch.strided or tensor.numel() == 0 or tensor.is_meta:
            continue
        # Subclasses that wrap other tensors, as quantized ones do, have no address.
        place = place_of(tensor) if tensor.data_ptr() else id(tensor)
        key = place, tensor.is_conj(), tensor.is_neg()
        if first.setdefault(key, name) != name:
            tied[name] = first[key]
    return tied


def check_assignment(parameter: Parameter, values: Array) -> None:
    """Raises InvalidError for values that a push would refuse."""
    array, source = checked(parameter, values, parameter.shape)
    check_blocks("assign", push_parts(parameter, whole(parameter.shape), array, source))
