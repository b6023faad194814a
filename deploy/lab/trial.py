"""Faults of single file operations, one after another on a cluster."""

import random
import re
import threading
import time
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

import tensorhold

from failing import KINDS
from job import CALLS, ONCE, SETTLE_SECONDS, THREADS, Broken, Job, require, until
from loopback import Cluster, Server

RUNS = 3
"""Of a step: to tell its operations from those that come by chance, and to meet one of them."""
QUIET_SECONDS = 1.5
"""Without a file operation, after which a server has done its part of a step: followers learn of it with a heartbeat."""
WARNING = re.compile(rb" (?:WARN|ERROR) +(?! |Kernels)|^tensorhold: ", re.MULTILINE)
"""A line of the log, or the last words of a start that fails."""


@dataclass(frozen=True)
class Fault:
    """The call of a server that fails, and how."""

    kind: str
    role: str
    step: str
    call: str
    number: int

    def __str__(self) -> str:
        return f"{self.kind} {self.role} {self.step} {self.call} {self.number}"


@dataclass(frozen=True)
class Result:
    """What became of a fault: "held", "FAILED", or "unmet" if the server did not make that call."""

    fault: Fault
    word: str
    remarks: str

    def __str__(self) -> str:
        return f"{self.word:6} {self.fault}: {self.remarks}"


def warnings(server: Server, logged: int, seconds: float) -> int:
    """How many a log has after so many bytes. A thread in the background gets some time for the first."""

    def count() -> int:
        return len(WARNING.findall(server.log.read_bytes()[logged:]))

    until(seconds, lambda: "" if count() else "none")
    return count()


class Lab:
    """A cluster for one fault after another; a new one after each that it has not survived."""

    def __init__(self, servers: int, libraries: list[Path], seed: int, keep: bool) -> None:
        self._servers, self._libraries, self._keep = servers, libraries, keep
        self._rng = random.Random(seed)
        self._cluster: Cluster | None = None
        self._client: tensorhold.Client | None = None
        self._ended = False

    def _ready(self, step: str = "") -> Job:
        if step in ONCE:
            self.close()
        if self._ended:
            raise SystemExit
        if self._cluster is None:
            self._cluster = Cluster(self._servers, self._libraries, shards=1)
            require(until(2 * SETTLE_SECONDS, self._cluster.differences))
            self._client = tensorhold.connect(self._cluster.contact, deadline=20)
            self._job = Job(self._cluster, self._client)
            if self._servers > 3:  # a spare that has been a member begins with a copy, not with the log
                self._job.run("copy", self._job.prepare("spare", "copy"))
            require(self._job.problem())
        return self._job

    def operations(self, role: str, step: str) -> Counter[str]:
        """How often a server makes each call in every run of a step."""
        runs = []
        for _ in range(RUNS):
            job = self._ready(step)
            server = job.prepare(role, step)
            server.faults.arm(thread=THREADS.get(step, ""))
            require(job.run(step, server))
            self._await(job, server)
            runs.append(Counter(server.faults.counts()))
            require(job.problem())
        return Counter({call: min(run[call] for run in runs) for call in runs[0] if re.search(CALLS.get(step, ""), call)})

    @staticmethod
    def _await(job: Job, server: Server) -> None:
        """Waits until a server has met its fault, or done its part of a step."""
        began = changed = time.monotonic()
        counts = server.faults.counts()
        while not server.faults.failed and time.monotonic() < began + SETTLE_SECONDS:
            now = server.faults.counts()
            if not now or now != counts or job.unfinished():
                counts, changed = now, time.monotonic()
            if time.monotonic() > changed + QUIET_SECONDS and server.listens():
                return
            time.sleep(0.2)

    def suffer(self, faults: list[Fault]) -> list[Result]:
        """Has operations fail, up to the first that is not survived. Then the servers that had a fault start again."""
        results: list[Result] = []
        victims: set[Server] = set()
        try:
            for fault in faults:
                results.append(self._fail(fault, victims))
        except (Broken, tensorhold.TensorholdError) as problem:
            return [Result(faults[len(results)], "FAILED", f"{problem}{self.close(self._keep)}")]
        try:
            job = self._ready()
            require(job.run("delete", job.cluster.servers[0]))
            for server in victims:
                job.start(server)
            require(job.problem() if victims else "")
        except Broken as problem:
            remarks = f"at the next start, after {len(faults)} faults: {problem}{self.close(self._keep)}"
            return [Result(fault, "FAILED", remarks) for fault in faults]
        return results

    def _fail(self, fault: Fault, victims: set[Server]) -> Result:
        kind = KINDS[fault.kind]
        for _ in range(RUNS):
            job = self._ready(fault.step)
            server = job.prepare(fault.role, fault.step)
            logged, began = server.log.stat().st_size, time.monotonic()
            server.faults.arm(fault.call, fault.number, kind, THREADS.get(fault.step, ""))
            server.loses_power = self._rng if kind.power else None
            answer = job.run(fault.step, server)
            self._await(job, server)
            if not server.faults.failed:
                server.faults.disarm()
            if server.faults.lasting:
                job.refused()  # may be, meanwhile
                until(kind.seconds, lambda server=server: "it lasts" if server.faults.lasting else "")
            require(job.problem())
            server.loses_power, failed = None, server.faults.failed
            server.faults.arm()
            if failed:
                (victims.discard if kind.ends else victims.add)(server)  # it has started since
                took = time.monotonic() - began
                remarks = f"{failed} failed, {took:.1f} s, {warnings(server, logged, 0 if kind.ends else 1)} warnings"
                return Result(fault, "held", f"{remarks}; the client saw: {answer}" if answer else remarks)
        return Result(fault, "unmet", f"in {RUNS} runs")

    def end(self) -> None:
        """Ends the servers for good, from any thread."""
        self._ended = True
        self.close()

    def close(self, keep: bool = False) -> str:
        """Ends the servers; words for where their logs are, if they are kept."""
        if self._ended and threading.current_thread() is not threading.main_thread():
            raise SystemExit  # no fault has caused this failure
        cluster, client = self._cluster, self._client
        self._cluster = self._client = None
        if client:
            client.close()
        if cluster:
            cluster.close(keep)
        return f"; logs and data are in {cluster.folder}" if cluster and keep else ""
