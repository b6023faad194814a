"""Telling whether the program has changed a tensor, mostly without a copy of it."""

from __future__ import annotations

import itertools
import math
from typing import Any, NamedTuple

import torch

from tensorhold._arrays import Array
from tensorhold._calls import crc32c
from tensorhold.torch._holders import writes

SAMPLES = 64
"""Elements of a parameter that every look compares."""

_FLOATS = (torch.float64, torch.float32, torch.float16, torch.bfloat16)
_PORTION = 1 << 20
"""Elements that are converted at once."""
_CLOCK = itertools.count()


class Mark:
    """What a tensor was like.

    Changes of buffers and through `.data` leave no trace in autograd's counter.

    Args:
        copied: keep its values, which tell the elements that have changed.
        rounded: keep the checksums that tell a conversion to fewer digits from a change.
        sent: a copy of the tensor, whose values are marked: it may have others by now.
    """

    def __init__(
        self,
        tensor: torch.Tensor,
        copied: bool = False,
        rounded: bool = True,
        sent: torch.Tensor | None = None,
    ) -> None:
        self._sample = sample(tensor)
        tensor = tensor if sent is None else sent
        self.values = tensor.detach().to("cpu", copy=True) if copied else None
        marked = tensor if self.values is None else self.values
        self._checksum, self._dtype = checksum(marked), marked.dtype
        rounds = rounded and not copied and self._dtype in _FLOATS
        narrower = [one for one in _FLOATS if rounds and one.itemsize <= self._dtype.itemsize]
        self._rounded = {one: _checksums(marked, one) for one in narrower if one != self._dtype}
        self.compared = next(_CLOCK)
        """Ascends with the time at which all elements were compared last."""

    def differs(self, tensor: torch.Tensor, exactly: bool) -> bool:
        """Whether a tensor has changed; unless `exactly`, as far as a sample of it tells."""
        if tensor.dtype != self._dtype:  # it may have changed before it was converted
            return True
        if not exactly and sample(tensor) == self._sample:
            return False
        self.compared = next(_CLOCK)
        return checksum(tensor) != self._checksum

    def is_only_converted(self, tensor: torch.Tensor) -> bool:
        """Whether a tensor has the marked values, in another dtype of floats."""
        if tensor.dtype == self._dtype or not {tensor.dtype, self._dtype} <= {*_FLOATS}:
            return False
        if tensor.dtype in self._rounded:
            return _checksums(tensor, tensor.dtype) == self._rounded[tensor.dtype]
        back = tensor.detach().to(self._dtype)
        return checksum(back) == self._checksum and back.to(tensor.dtype).equal(tensor)


class Writes(NamedTuple):
    """How often a tensor was changed in place, with its address and its `id`."""

    address: int
    identity: int
    changes: int

    @classmethod
    def of(cls, tensor: torch.Tensor) -> Writes:
        return cls(tensor.data_ptr(), id(tensor), writes(tensor))

    def has_more(self, tensor: torch.Tensor) -> bool:
        """Whether it was changed since. `module.to` moves parameters, and makes buffers anew."""
        if tensor.data_ptr() == self.address or id(tensor) == self.identity:
            return writes(tensor) != self.changes
        return not isinstance(tensor, torch.nn.Parameter) and writes(tensor) > 0


def _checksums(tensor: torch.Tensor, dtype: torch.dtype) -> list[int]:
    flat = tensor.detach().reshape(-1)
    return [checksum(flat[at : at + _PORTION].to(dtype)) for at in range(0, len(flat), _PORTION)]


def checksum(tensor: torch.Tensor) -> int:
    """CRC-32C of a tensor's elements."""
    return crc32c(_bytes(tensor))


def _bytes(tensor: torch.Tensor) -> Array:
    flat = tensor.detach().reshape(-1).cpu().resolve_conj().resolve_neg()
    if flat.stride(0) != 1:  # `contiguous` leaves the stride of a single element
        flat = flat.clone(memory_format=torch.contiguous_format)
    return flat.view(torch.uint8).numpy()


def sample(tensor: torch.Tensor) -> Any:
    """Some elements, and autograd's counter of changes."""
    flat = tensor.detach().reshape(-1)
    strides = itertools.count(max(1, len(flat) // SAMPLES))
    some = flat[:: next(one for one in strides if math.gcd(one, len(flat)) == 1)]  # of many columns
    counter = None if tensor.is_inference() else tensor._version
    return counter, _bytes(some).tobytes()


def is_copy(tensor: torch.Tensor, of: torch.Tensor) -> bool:
    """Whether a tensor is another object with the same values, as far as it has their digits."""
    if tensor is of or any(one.is_meta or one.layout != torch.strided for one in (tensor, of)):
        return False
    return tensor.equal(of.detach().to(tensor))
