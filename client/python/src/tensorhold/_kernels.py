"""The kernels of _kernels.c, where the package was built with them for this kind of machine.

Each returns None where it can't be used, and NumPy then computes the same. They run without the
interpreter's lock.
"""

from __future__ import annotations

import ctypes
import logging
import platform
import sys
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

ENCODERS = "bf16", "q8_linear"


def _load() -> ctypes.CDLL | None:
    path = Path(__file__).with_name(f"_kernels-{sys.platform}-{platform.machine()}.so")
    values = ctypes.c_void_p, ctypes.c_size_t
    try:
        library = ctypes.CDLL(str(path))
        library.peak.argtypes, library.peak.restype = values, ctypes.c_float
        for codec in ENCODERS:
            encoder = getattr(library, f"encode_{codec}")
            encoder.argtypes, encoder.restype = (*values, ctypes.c_void_p), None
    except (OSError, AttributeError) as failure:
        logging.getLogger("tensorhold").info("NumPy encodes gradients, more slowly: %s", failure)
        return None
    return library


LIBRARY = _load()


def _plain(values: NDArray[np.float32]) -> bool:
    flat = type(values) is np.ndarray and values.ndim == 1
    return flat and values.dtype == np.float32 and values.flags.c_contiguous


def peak(values: NDArray[np.float32]) -> float | None:
    """The largest magnitude, or NaN."""
    if LIBRARY is None or not _plain(values):
        return None
    return float(LIBRARY.peak(values.ctypes.data, len(values)))


def encode(codec: str, values: NDArray[np.float32], nbytes: int) -> NDArray[np.uint8] | None:
    """Encodes values, which take `nbytes` in that codec."""
    if LIBRARY is None or codec not in ENCODERS or not _plain(values):
        return None
    out = np.empty(nbytes, np.uint8)
    getattr(LIBRARY, f"encode_{codec}")(values.ctypes.data, len(values), out.ctypes.data)
    return out
