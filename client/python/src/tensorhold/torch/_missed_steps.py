"""Steps that other ranks have made while this one was late.

A program counts its own calls of `step`: for its schedule, and for which of several optimizers is
next. Ranks that disagree on either have their steps refused, the punctual ones too. So each missed
step takes one call, which sends nothing.
"""

from __future__ import annotations

from tensorhold.errors import TensorholdError, error
from tensorhold.worker import Worker

ADVICE = "the module has the stored values: go on as after a step that is made, with a schedule too"


def has_missed(worker: Worker) -> bool:
    """Whether the next call stands for a step that is made already."""
    return worker.core._passed_over > 0


def next_missed(worker: Worker) -> TensorholdError:
    """Counts such a call, and gives its error."""
    core = worker.core
    core._passed_over -= 1
    return error(
        "STEP_CLOSED",
        f"step {core.last_step - core._passed_over} was made without rank {worker.rank}, too",
    )
