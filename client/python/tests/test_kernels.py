"""Compiled kernels beside NumPy's, bit for bit."""

from __future__ import annotations

import shutil

import numpy as np
import pytest

from tensorhold import _kernels
from tensorhold.codecs import Codec, encode

compiled = pytest.mark.skipif(shutil.which("cc") is None, reason="no C compiler")

SPECIAL = np.array([0, -0.0, np.inf, -np.inf, np.nan, -np.nan, 1e-45, 3.4e38, 3.7e-37], np.float32)


def drawn(seed):
    """Values of any length, alignment and magnitude, with ties and special ones."""
    random = np.random.default_rng(seed)
    count = max(0, int(random.choice([0, 8, 32, 256, 512, 2048]) + random.integers(-3, 4)))
    values = np.zeros(4 * count + 3, np.uint8)[random.integers(4) :][: 4 * count].view(np.float32)
    match seed % 4:
        case 0:
            values.view(np.uint8)[:] = random.integers(256, size=4 * count)
        case 1:  # halfway between two codes of q8_linear
            values[:] = random.integers(-254, 255, count) / 2
            values[::256] = 127
        case 2:  # and of bf16
            values.view(np.uint32)[:] = random.integers(1 << 16, size=count) << 16 | 0x8000
        case _:
            values[:] = random.normal(size=count) * 10.0 ** random.integers(-46, 38)
    if count and seed % 3 == 0:
        values[random.integers(count)] = random.choice(SPECIAL)
    return values


@compiled
@pytest.mark.parametrize("codec", [Codec.BF16, Codec.Q8_LINEAR])
def test_compiled_encoders_give_the_bytes_of_numpy(codec, monkeypatch):
    inputs = [drawn(seed) for seed in range(3000)]
    made = [_kernels.encode(codec.label, one, codec.bytes(len(one))) for one in inputs]
    monkeypatch.setattr(_kernels, "LIBRARY", None)
    for seed, values in enumerate(inputs):
        assert made[seed].tobytes() == encode(codec, values).tobytes(), seed


@compiled
def test_the_peak_is_the_largest_magnitude_or_nan():
    for values in map(drawn, range(1000)):
        with np.errstate(invalid="ignore"):
            np.testing.assert_equal(_kernels.peak(values), float(np.abs(values).max(initial=0)))


@pytest.mark.parametrize("codec", [Codec.BF16, Codec.Q8_LINEAR])
@pytest.mark.parametrize("stride", [2, -1])
def test_strided_values_are_encoded_as_their_copy(codec, stride):
    values = np.arange(1024, dtype=np.float32)[::stride]
    assert encode(codec, values).tobytes() == encode(codec, values.copy()).tobytes()
