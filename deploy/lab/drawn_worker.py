"""A process that makes a rank's steps of a drawn job, and answers errors as the manual says.

Each process draws how it cuts, encodes and sends. It ends with another status than 0 only if the
client did what the manual does not allow.
"""

import contextlib
import os
import random
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import tensorhold

from drawn_job import RANKS, STEPS, TABLE, UNIT, Flags, Floats, Job

BEGUN, ACKNOWLEDGED = 1, 2
SHORT_DEADLINE = 2


class Journal:
    """What the workers of a job did with each step: a file that outlasts their kills."""

    def __init__(self, file: Path) -> None:
        mode = "r+" if file.exists() else "w+"
        self._marks = np.memmap(file, np.uint8, mode, shape=(STEPS, RANKS))  # type: ignore[call-overload]

    def mark(self, step: int, rank: int, state: int) -> None:
        self._marks[step - 1, rank] = max(state, self._marks[step - 1, rank])

    def reached(self, state: int) -> Flags:
        return np.array(self._marks >= state)

    def last(self, rank: int, state: int) -> int:
        return int(max(np.flatnonzero(self.reached(state)[:, rank]) + 1, default=0))


class Rank:
    """One life of a rank."""

    def __init__(self, job: Job, rank: int, journal: Journal, rng: random.Random) -> None:
        self._job, self._rank, self._journal, self._rng = job, rank, journal, rng
        self._interruptible = False
        self._interrupted_at = 0.0
        signal.signal(signal.SIGINT, self._interrupt)

    def _interrupt(self, *_: object) -> None:
        if self._interruptible:
            self._interruptible, self._interrupted_at = False, time.monotonic()
            raise KeyboardInterrupt

    @contextlib.contextmanager
    def _in_step(self) -> Iterator[None]:
        try:
            self._interruptible = True
            yield
        finally:
            self._interruptible = False

    def run(self, contact: str) -> None:
        # A worker that can't say within its deadline that it has finished is missing for good.
        deadline = self._rng.choice([SHORT_DEADLINE, 30]) if self._job.is_even else 60
        while True:
            try:
                with (
                    tensorhold.connect(contact, deadline=deadline) as client,
                    client.join(self._job.name, self._rank, lease=self._rng.choice([3, 15])) as one,
                ):
                    self._train(one)
                return
            except (tensorhold.SessionExpiredError, tensorhold.UnavailableError) as failure:
                say(f"joins again: {failure}")

    def _train(self, worker: tensorhold.Worker) -> None:
        job, rank, joined_after = self._job, self._rank, worker.last_step
        say(f"has joined after step {joined_after}")
        made, begun = (self._journal.last(rank, state) for state in (ACKNOWLEDGED, BEGUN))
        assert joined_after >= made, f"step {made} was acknowledged"
        assert joined_after <= begun or begun == job.steps[rank] or job.loses_steps, f"{begun=}"
        worker.encode_gradients(self._rng.choice(["f32", "f32", "f16", "bf16"]))
        names = self._rng.sample(sorted(job.tensors), len(job.tensors))
        cut = self._rng.randint(0, len(names) - 1)
        buckets = [names[:cut], names[cut:]] if cut else []
        is_fresh = True  # shards may have made its step before it joined
        while (step := worker.last_step + 1) <= job.steps[rank]:
            time.sleep(self._rng.uniform(0, 0.3))
            self._journal.mark(step, rank, BEGUN)
            try:
                with self._in_step():
                    pulled = self._make(worker, step, buckets)
            except KeyboardInterrupt:
                say(f"step {step} is interrupted; last_step is {worker.last_step}")
                if time.monotonic() - self._interrupted_at >= SHORT_DEADLINE:  # last_step may lag
                    raise tensorhold.UnavailableError("UNAVAILABLE", "slow withdrawal") from None
                is_fresh = True
                continue
            except tensorhold.StepError as failure:
                say(f"step {step}: {failure}")
                allowed = {"proceed": "STEP_CLOSED", "fail": "STEP_FAILED"}.get(job.policy)
                assert failure.reason == allowed, failure
                is_fresh = True
                continue
            if not (is_fresh and job.loses_steps):
                self._journal.mark(step, rank, ACKNOWLEDGED)
                self._check(step, pulled)
            is_fresh = False

    def _make(
        self, worker: tensorhold.Worker, number: int, buckets: list[list[str]]
    ) -> dict[str, Floats]:
        """Makes a step; gives the values that came back."""
        job = self._job
        gradients = job.gradients(number, self._rank)
        rows = {TABLE: job.rows(number, self._rank)} if job.has_table else {}
        pulled = {name: np.zeros(units * UNIT, "f4") for name, (units, _) in job.tensors.items()}
        try:
            if worker.unfinished is not None:  # its retry was interrupted
                worker.retry()
                return {}
            if buckets:
                plan = worker.plan([[worker.model[name] for name in one] for one in buckets])
                step = worker.begin(plan, pulled)
                assert step.number == number, f"step {step.number} is begun in place of {number}"
                step.add_rows(rows)
                for at, names in enumerate(buckets):
                    worker.send(step, at, {name: gradients[name] for name in names})
                    time.sleep(self._rng.uniform(0, 0.03))
                worker.finish(step)
            elif rows:
                pulled = {}
                worker.step(gradients, rows)
            else:
                worker.step_and_pull(gradients, pulled)
        except tensorhold.DeadlineError as failure:
            say(f"step {number}: {failure}")
            if worker.unfinished is None or self._rng.random() < 0.3:
                raise
            worker.retry()
        return pulled

    def _check(self, step: int, pulled: dict[str, Floats]) -> None:
        job = self._job
        least = self._journal.reached(ACKNOWLEDGED) & (np.arange(RANKS) == self._rank)
        most = self._journal.reached(BEGUN)
        if job.consistency == "bsp" and not job.loses_steps:
            least = job.until(step)
            most = least if step < job.steps[self._rank] or job.is_even else most
        problem = job.wrong(pulled, least, most)
        assert not problem, f"in the values that came back with step {step}, {problem}"


def say(text: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {os.getpid()} {text}", flush=True)


def work(job: Job, rank: int, contact: str, folder: Path, seed: float) -> None:
    """The whole process. What it prints goes to its rank's log."""
    with (folder / f"{job.name}.{rank}.log").open("ab") as log:
        os.dup2(log.fileno(), 1)
        os.dup2(log.fileno(), 2)
    life = Rank(job, rank, Journal(folder / job.name), random.Random(seed))
    (folder / f"{os.getpid()}.ready").touch()  # for signals
    life.run(contact)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Python gives up its handlers as it ends
