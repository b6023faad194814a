"""Comparisons and copies of whole tensors, which each step makes of all weights.

The C library does both faster than one thread of PyTorch.
"""

from __future__ import annotations

import ctypes
import os

import torch

_LIBC = ctypes.CDLL(None if os.name == "posix" else "msvcrt")
_LIBC.memcmp.argtypes = ctypes.c_void_p, ctypes.c_void_p, ctypes.c_size_t


def same(one: torch.Tensor, other: torch.Tensor) -> bool:
    """Whether two tensors have the same values; a NaN is the same as itself."""
    if _laid_out_alike(one, other) and not _LIBC.memcmp(
        one.data_ptr(), other.data_ptr(), one.nbytes
    ):
        return True
    return one.equal(other) or (
        bool(one.isnan().any()) and one.nan_to_num(0).equal(other.nan_to_num(0))
        and one.isnan().equal(other.isnan())
    )  # fmt: skip


def copy(source: torch.Tensor, target: torch.Tensor) -> None:
    """Does what `target.copy_(source)` does under `no_grad`."""
    by_torch = torch.get_num_threads() > 1 or target.is_inference() or are_writes_watched()
    if by_torch or not _laid_out_alike(source, target):
        target.copy_(source)
        return
    torch.autograd.graph.increment_version(target)
    ctypes.memmove(target.data_ptr(), source.data_ptr(), source.nbytes)


def are_writes_watched() -> bool:
    """Whether a mode such as `allow_mutation_on_saved_tensors` has to see each write."""
    return torch._C._len_torch_dispatch_stack() > 0


def _laid_out_alike(one: torch.Tensor, other: torch.Tensor) -> bool:
    return one.dtype == other.dtype and one.shape == other.shape and _plain(one) and _plain(other)


def _plain(tensor: torch.Tensor) -> bool:
    """Whether its values are the bytes at its address, in order."""
    return (
        type(tensor) in (torch.Tensor, torch.nn.Parameter)
        and tensor.is_cpu
        and tensor.layout == torch.strided
        and tensor.is_floating_point()
        and tensor.is_contiguous()
        and not tensor.is_neg()
        and tensor.untyped_storage().nbytes() > 0  # offloading frees it
    )
