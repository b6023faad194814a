"""Some drawn jobs at once on one cluster, while workers and servers have faults."""

import contextlib
import multiprocessing
import os
import random
import signal
import time
from collections import Counter
from collections.abc import Callable
from multiprocessing.process import BaseProcess
from pathlib import Path

import tensorhold

from drawn_job import KEYS, STEPS, TABLE, UNIT, Flags, Floats, Job
from drawn_worker import ACKNOWLEDGED, BEGUN, Journal, say, work
from job import Broken, require, until
from loopback import Cluster

PROCESSES = multiprocessing.get_context("forkserver")
"""They import nothing anew, and are no forks of a process whose threads are in gRPC."""
PROCESSES.set_forkserver_preload(["drawn_worker"])

STALL_SECONDS = 120
"""Without a step, after which a job stands still."""
STRAGGLER_SECONDS = 5


class Running:
    """A job, its model and its processes."""

    def __init__(self, job: Job, client: tensorhold.Client, contact: str, folder: Path) -> None:
        self.job, self._client, self._contact, self._folder = job, client, contact, folder
        self._journal = Journal(folder / job.name)
        self._rng = random.Random(job.name)
        self._versions: dict[str, Flags] = {}
        """What was acknowledged before each was asked for."""
        parameters: dict[str, tensorhold.Tensor | tensorhold.TableSpec] = {
            name: tensorhold.Tensor([units * UNIT], block_elements=block * UNIT)
            for name, (units, block) in job.tensors.items()
        }
        if job.has_table:
            parameters[TABLE] = tensorhold.TableSpec(UNIT, "zeros")
        self._model = client.create_model(
            job.name,
            parameters,
            optimizer=tensorhold.Optimizer("sgd", {"lr": 1}, clip_norm=1e9 if job.clips else None),
            consistency=job.consistency,
            workers=len(job.steps),
            staleness=job.staleness,
            on_straggler=job.policy,
            straggler_timeout=STRAGGLER_SECONDS if job.policy in ("proceed", "fail") else 0,
        )
        self._processes = [self._start(rank) for rank in range(len(job.steps))]

    def _start(self, rank: int) -> BaseProcess:
        arguments = self.job, rank, self._contact, self._folder, self._rng.random()
        process = PROCESSES.Process(target=work, args=arguments, daemon=True)
        process.start()
        return process

    def live_ranks(self) -> list[int]:
        for rank, process in enumerate(self._processes):
            if process.exitcode:
                lines = (self._folder / f"{self.job.name}.{rank}.log").read_text().splitlines()
                raise Broken(f"{self.job}: rank {rank} has ended with {process.exitcode}: {lines[-1:]}")
        return [rank for rank, process in enumerate(self._processes) if process.is_alive()]

    def progress(self) -> int:
        return int(self._journal.reached(BEGUN).sum())

    def signal(self, rank: int, number: signal.Signals) -> None:
        process = self._processes[rank]
        if process.is_alive() and (pid := process.pid) and (self._folder / f"{pid}.ready").exists():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def restart(self, ranks: list[int], after: float) -> None:
        for rank in ranks:
            self._processes[rank].kill()
            self._processes[rank].join()
        time.sleep(after)
        for rank in ranks:
            self._processes[rank] = self._start(rank)

    def seal(self) -> None:
        name, before = f"v{len(self._versions)}", self._journal.reached(ACKNOWLEDGED)
        self._versions[name] = before
        try:
            self._client.versions(self._model).seal(name)
        except tensorhold.UnavailableError as failure:
            say(f"  {name} is not sealed: {failure}")

    def _weights(self, version: str | None = None) -> dict[str, Floats]:
        weights = self._client.pull(self._model, version=version)
        if self.job.has_table:
            weights[TABLE] = self._client.pull_rows(self._model.table(TABLE), range(KEYS), version)
        return weights

    def check(self) -> None:
        """Holds the weights of a job that has ended, and of its versions, against the reference."""
        job, begun = self.job, self._journal.reached(BEGUN)
        least = self._journal.reached(ACKNOWLEDGED) if job.loses_steps else job.until(STEPS)
        if problem := job.wrong(self._weights(), least, begun):
            raise Broken(f"{job}: {problem}")
        for version in self._client.versions(self._model).list():
            weights, least, most = self._weights(version.name), self._versions[version.name], begun
            if job.consistency == "bsp" and not job.loses_steps:  # it is of one step
                steps = int(weights["small"].reshape(STEPS, -1).any(axis=1).sum())
                least, most = least | job.until(steps), job.until(steps)
            if problem := job.wrong(weights, least, most):
                raise Broken(f"{job}: in version {version.name}, {problem}")
        self._client.delete_model(job.name)

    def end(self) -> None:
        for process in self._processes:
            process.kill()
            process.join()


class Round:
    """The jobs and faults of one seed. Each fault ends before the next begins; recovery may not."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self._cluster, self._seed, self._rng = cluster, seed, random.Random(seed)
        self._running: list[Running] = []

    def run(self, client: tensorhold.Client, jobs: list[Job], faults: list[str]) -> Counter[str]:
        """Gives the faults that it had; raises Broken if a promise does not hold."""
        had: Counter[str] = Counter()
        try:
            for job in jobs:
                say(str(job))
                self._running.append(Running(job, client, self._cluster.contact, self._cluster.folder))
            for name in faults:
                time.sleep(self._rng.uniform(0.3, 2))
                if live := [one for one in self._running if one.live_ranks()]:
                    running = self._rng.choice(live)
                    rank = self._rng.choice(running.live_ranks() or [0])
                    say(f"  {name}; drawn: {running.job.name}, rank {rank}")
                    FAULTS[name](self, running, rank)
                    had[name] += 1
            for running in self._running:
                self._await(running)
                running.check()
            require(until(STALL_SECONDS, lambda: self._cluster.differences(checksums=True)))
        finally:
            for running in self._running:
                running.end()
        return had

    @staticmethod
    def _await(running: Running) -> None:
        progress, since = -1, 0.0
        while ranks := running.live_ranks():
            if progress != running.progress():
                progress, since = running.progress(), time.monotonic()
            if time.monotonic() > since + STALL_SECONDS:
                raise Broken(f"{running.job}: ranks {ranks} have made no step for {STALL_SECONDS} s")
            time.sleep(0.1)

    def kill_worker(self, running: Running, rank: int) -> None:
        running.restart([rank], after=self._rng.choice([0, 0, 4, 7]))

    def kill_job(self, running: Running, _: int) -> None:
        running.restart(running.live_ranks(), after=self._rng.choice([0, 4]))

    def interrupt_worker(self, running: Running, rank: int) -> None:
        for _ in range(10):  # one that comes between two steps is ignored
            running.signal(rank, signal.SIGINT)
            time.sleep(self._rng.uniform(0.05, 0.3))

    def pause_worker(self, running: Running, rank: int) -> None:
        running.signal(rank, signal.SIGSTOP)
        time.sleep(self._rng.choice([1, 4, 7]))
        running.signal(rank, signal.SIGCONT)

    def seal(self, running: Running, _: int) -> None:
        running.seal()

    def move_leaders(self, *_: object) -> None:
        successor, *others = self._rng.sample(self._cluster.servers, len(self._cluster.servers))
        self._cluster.lead(successor, others[:1])

    def kill_server(self, *_: object) -> None:
        self._recover()
        self._rng.choice(self._cluster.servers).kill()

    def pause_server(self, *_: object) -> None:
        with self._rng.choice(self._cluster.servers).paused():
            time.sleep(self._rng.choice([1, 3, 6]))

    def power_loss(self, *_: object) -> None:
        self._recover()
        servers = self._rng.sample(self._cluster.servers, self._rng.choice([1, len(self._cluster.servers)]))
        for server in servers:
            server.hold(True)
        for server in servers:
            server.lose_power(self._rng)
            server.hold(False)

    def _recover(self) -> None:
        """Starts are slow: without this wait, there would seldom be a majority."""
        servers = self._cluster.servers
        require(until(STALL_SECONDS, lambda: "" if all(one.listens() for one in servers) else "a server is down"))


FAULTS: dict[str, Callable[[Round, Running, int], None]] = {
    one.__name__: one
    for one in (
        Round.kill_worker,
        Round.kill_job,
        Round.interrupt_worker,
        Round.pause_worker,
        Round.seal,
        Round.move_leaders,
        Round.kill_server,
        Round.pause_server,
        Round.power_loss,
    )
}
