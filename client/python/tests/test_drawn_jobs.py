"""Drawn training jobs under faults, and the reference that judges them: `deploy/lab/steps`."""

from __future__ import annotations

import subprocess
import sys

import numpy as np
import pytest
from conftest import ROOT
from drawn_job import GRADIENT, RANKS, STEPS, Job


@pytest.mark.long
def test_a_job_has_each_gradient_once_whatever_is_killed() -> None:
    lab = [sys.executable, str(ROOT / "deploy/lab/steps"), "--servers=1", "--rounds=1", "--jobs=2"]
    lab += [
        "--faults=8",
        "--kinds=kill_worker,interrupt_worker,seal,power_loss",
        "--only=wait-table",
    ]
    done = subprocess.run(lab, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("policy", ["wait", "proceed"])
@pytest.mark.parametrize(
    ("step", "said"),
    [
        ([6, 6, 0, 0], ""),
        ([12, 0, 0, 0], "step 3 of rank 1 is missing"),
        ([12, 12, 0, 0], "step 3 of rank 0 has a wrong value"),
        ([4, 4, 0, 0], "step 3 of rank 0 has a wrong value"),
        ([6, 6, 6, 0], "step 3 of rank 2 was never sent"),
    ],
)
def test_the_reference_tells_what_is_wrong_with_a_step(
    policy: str, step: list[int], said: str
) -> None:
    job = Job("two", "bsp", policy, 0, (STEPS, STEPS), {"w": (1, 1)}, has_table=False, clips=False)
    weights = np.zeros((STEPS, RANKS), np.float32)
    weights[:, :2] = GRADIENT / 2
    weights[2] = step
    wrong = job.wrong({"w": weights}, job.until(STEPS), job.until(STEPS))
    assert wrong.split(" in w[0]")[0] == said
