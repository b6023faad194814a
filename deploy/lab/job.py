"""A small job that has servers do all that they do with files, and what must be true after it."""

import time
from collections.abc import Callable

import tensorhold

from books import Books
from loopback import Cluster, Server

SETTLE_SECONDS = 60
THREADS = {"compact": "rocksdb:low"}
"""Steps of which only the calls of some threads count: the others are those of pushes and flushes."""
CALLS = {"purge": " catalog|^delete raft/|raft-meta", "catch-up": " catalog"}
"""Steps of which only some calls count, by a pattern: the others are those of pushes, flushes and starts."""
ONCE = {"catch-up"}
"""Steps that need a new cluster: a leader keeps its log for a minute after a copy."""

ALONE = ("create", "push", "seal", "flush", "compact", "delete", "purge")
PARTS = {
    "leader": (*ALONE, "start", "elect", "copy"),
    "follower": (*ALONE, "elect", "copy", "leave", "catch-up"),
    "spare": ("copy",),
}
"""The steps in which a server of each role has a part. The leader leads the shard and the catalog; a spare has no shard."""


def parts(servers: int) -> list[tuple[str, str]]:
    """The roles and steps of a job on so many servers."""
    absent = {1: {"follower", "spare", "elect", "copy", "leave"}, 3: {"spare", "copy", "leave"}, 4: set()}[servers]
    return [(role, step) for role, steps in PARTS.items() for step in steps if not absent & {role, step}]


class Broken(Exception):
    """The job has gone wrong."""


def require(problem: str) -> None:
    if problem:
        raise Broken(problem)


class Job:
    """Steps on a cluster with one shard, by name. Each finds the same state, so it does the same with files."""

    def __init__(self, cluster: Cluster, client: tensorhold.Client) -> None:
        self.cluster, self._books = cluster, Books(client)
        self._cast: dict[str, Server] = {}
        self._drained: Server | None = None

    def prepare(self, role: str, step: str) -> Server:
        """Does what comes before a step; the server that has the role."""
        require(until(SETTLE_SECONDS, self._find_roles))
        leader = self._cast["leader"]
        server = self._cast[role]
        if step == "catch-up":
            server.hold(True)
        if step in ("purge", "catch-up") and "other" in self._cast:  # a new term closes the segments of the logs
            self.cluster.lead(self._cast["other"], [leader])
            self._books.push()
            self.cluster.lead(leader, [self._cast["other"]])
        if step == "catch-up":
            leader.faults.arm()
            self.purge(leader)
            until(5, lambda: "" if "delete raft/N/current/log_N-N" in leader.faults.counts() else "not purged")
        if step in ("delete", "leave", "start") or (step == "copy" and role != "follower"):
            source = leader if role == "spare" else server  # with the fewest files
            source.faults.arm(thread=THREADS["compact"])
            self.compact(source)
        if step == "delete":
            self._books.create(large=True)
            self._books.seal()
        if step in ("flush", "delete", "start"):
            self._books.push()
        if step in ("flush", "delete"):
            until(SETTLE_SECONDS, self.cluster.differences)
        if step == "delete":
            self.flush(server)
        return server

    def _find_roles(self) -> str:
        """Has the shard's leader lead the catalog, too; why not each server has a role."""
        self._cast = {}
        for role, names in {"leader": ["leader"], "follower": ["follower", "other"], "spare": ["spare"]}.items():
            self._cast |= zip(names, self.cluster.having(role), strict=False)
        if len(self._cast) != len(self.cluster.servers):
            return f"only these roles are taken: {list(self._cast)}"
        leader = self._cast["leader"]
        status = leader.status()
        if not status or status.catalog.role != "leader":
            self.cluster.lead(leader, [other for other in self.cluster.servers if other is not leader])
        return ""

    def run(self, step: str, server: Server) -> str:
        """Does a step, of which a server has a part; why it failed, empty if it didn't."""
        try:
            getattr(self, step.replace("-", "_"))(server)
        except tensorhold.TensorholdError as failure:
            return str(failure)
        return ""

    def create(self, _: Server) -> None:
        self._books.create()

    def push(self, _: Server) -> None:
        self._books.push()

    def seal(self, _: Server) -> None:
        self._books.seal()

    def flush(self, server: Server) -> None:
        server.status(checksums=True)

    def compact(self, server: Server) -> None:
        """Flushes until RocksDB has begun to compact the files."""
        end = time.monotonic() + SETTLE_SECONDS
        while not server.faults.counts() and time.monotonic() < end:
            self._books.push()
            self.flush(server)

    def delete(self, _: Server) -> None:
        """Deletes what was created and sealed; servers then flush, and rewrite their databases, by themselves."""
        self._books.delete()

    def purge(self, server: Server) -> None:
        """Flushes, and fills the log of the catalog until that begins a snapshot: both logs can be purged."""
        self.push(server)
        self.flush(server)

        def fill() -> str:
            self._books.describe()
            return "" if any(" catalog" in call for call in server.faults.counts()) else "no snapshot"

        until(SETTLE_SECONDS, fill)

    def catch_up(self, server: Server) -> None:
        """Starts a server that lacks more of the catalog than the others' logs have."""
        server.hold(False)

    def elect(self, server: Server) -> None:
        """Has a follower be elected, or a leader step down and vote."""
        leader = self._cast["leader"]
        self.cluster.lead(self._cast["follower"] if server is leader else server, [leader])

    def copy(self, _: Server) -> None:
        """Has the spare copy the shard, in place of a follower."""
        self.leave(self._cast["other"])

    def leave(self, server: Server) -> None:
        self._drained = server
        until(SETTLE_SECONDS, lambda: self.cluster.drain(server, stay=False))

    def start(self, server: Server) -> None:
        server.kill()

    def unfinished(self) -> str:
        """What a step has begun that is not done yet. It asks no server, which would open files to answer."""
        if self._drained and (self._drained.data / "shards/000").exists():
            return f"{self._drained.name} still has files of the shard"
        return ""

    def problem(self) -> str:
        """What is not as it was acknowledged, or not taken, and stays so; empty if all is well."""
        end = time.monotonic() + SETTLE_SECONDS
        same, equal = self.cluster.differences, lambda: self.cluster.differences(checksums=True)
        for check in (self.unfinished, self._undrain, same, self.refused, same, equal, self._books.wrong):
            if found := until(end - time.monotonic(), check):
                return found
        return ""

    def _undrain(self) -> str:
        refusal = self.cluster.drain(self._drained, stay=True) if self._drained else ""
        self._drained = self._drained if refusal else None
        return refusal

    def refused(self) -> str:
        """Why a push is not taken."""
        return self.run("push", self.cluster.servers[0])


def until(seconds: float, problem: Callable[[], str]) -> str:
    """Waits until there is no problem; the one that remains."""
    end = time.monotonic() + seconds
    while (found := problem()) and time.monotonic() < end:
        time.sleep(0.3)
    return found
