"""The processes of a training job."""

from __future__ import annotations

import os
import warnings
from collections.abc import Callable
from typing import Any

import torch

from tensorhold.errors import error


def launch(
    work: Callable[..., None] | Callable[..., object], workers: int, *arguments: Any
) -> None:
    """Runs `work(rank, workers, *arguments)` on so many processes of this machine.

    Where RANK and WORLD_SIZE are set, as by torchrun, it is run here, with that rank, and workers
    are those of all machines. Otherwise the processors are shared between the processes. Call it
    below `if __name__ == "__main__":`, since each process imports the script.

    Raises:
        torch.multiprocessing.ProcessRaisedException: what a process raised; the others are ended.
    """
    if workers < 1:
        raise error("REQUEST_INVALID", f"workers: value={workers} allowed=from 1")
    if "RANK" in os.environ:
        if "WORLD_SIZE" not in os.environ:
            raise error("REQUEST_INVALID", "RANK is set and WORLD_SIZE is not: set both or neither")
        started = int(os.environ["WORLD_SIZE"])
        if started != workers and "TORCHELASTIC_RUN_ID" not in os.environ:
            warnings.warn(
                f"RANK is set, so this process is one of WORLD_SIZE={started} workers, and the "
                f"{workers} that were asked for are not started: unset both to start them",
                stacklevel=2,
            )
        work(int(os.environ["RANK"]), started, *arguments)
        return
    from torch.multiprocessing.spawn import spawn

    spawn(_process, (work, workers, arguments), nprocs=workers)  # type: ignore[no-untyped-call]


def _process(
    rank: int, work: Callable[..., None], workers: int, arguments: tuple[Any, ...]
) -> None:
    usable = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
    if "OMP_NUM_THREADS" not in os.environ:
        torch.set_num_threads(max(1, (usable or 1) // workers))
    work(rank, workers, *arguments)
