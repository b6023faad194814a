"""Random programs around an optimizer: the store gives the weights that torch.optim gives."""

from __future__ import annotations

import os

import pytest
from programs import Program

pytestmark = pytest.mark.long

SEEDS = 10 if os.environ.get("TENSORHOLD_LONG") else 1


@pytest.mark.parametrize("first", range(0, 300 * SEEDS, 20))
def test_programs_end_with_the_weights_of_torch_optim(client, name, first):
    for seed in range(first, first + 20):
        program = Program(seed)
        try:
            program.check(client, f"{name}-{seed}")
        except Exception as failure:
            raise AssertionError(repr(program)) from failure
