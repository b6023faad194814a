"""A small job that has servers do all that they do with files, and what must be true after it."""

import contextlib
import time
from collections.abc import Callable

import numpy as np
import tensorhold

from loopback import Cluster, Server

SETTLE_SECONDS = 60
ROWS = np.arange(64)
TENSORS = 6  # so many that each shard has some
LEAST = {f"w{number}": np.ones(8 if number % 2 else 4096, np.float32) for number in range(TENSORS)}
"""One push: entries that lie inside the log, and such that are payloads beside it."""


class Job:
    """Steps on one cluster, by name. A model lives through all of them, others come and go."""

    STEPS = ("create", "push", "seal", "flush", "delete", "move", "start")

    def __init__(self, cluster: Cluster, client: tensorhold.Client) -> None:
        self.cluster, self.client = cluster, client
        self.unmoved = ""  # why the last move did not end
        self.sent = self.acknowledged = self.round = 0
        zeros = {name: 0 * ones for name, ones in LEAST.items()}
        self.kept = client.create_model("kept", {**zeros, "rows": tensorhold.TableSpec(8)})
        self.table = self.kept.table("rows")

    def run(self, step: str, server: Server) -> str:
        """Does a step, of which a server has a part; why it failed, empty if it didn't."""
        try:
            getattr(self, step)(server)
        except tensorhold.TensorholdError as failure:
            return str(failure)
        return ""

    def create(self, _: Server) -> None:
        self.round += 1
        self.client.create_model(f"m{self.round}", LEAST)

    def push(self, _: Server | None = None) -> None:
        """Adds 1 to everything that is kept."""
        self.sent += 1
        self.client.push(self.kept, LEAST, "add")
        self.client.push_rows(self.table, ROWS, np.ones((len(ROWS), 8), np.float32), "add")
        self.acknowledged += 1

    def seal(self, _: Server) -> None:
        self.client.versions(self.kept).seal(f"v{self.round}")
        self.push()

    def flush(self, _: Server) -> None:
        self.push()  # the check after each step has flushed all else
        for server in self.cluster.servers:
            server.status(checksums=True)

    def delete(self, server: Server) -> None:
        with contextlib.suppress(tensorhold.UnknownNameError):  # if an earlier step has failed
            self.client.versions(self.kept).delete(f"v{self.round}")
        with contextlib.suppress(tensorhold.UnknownNameError):
            self.client.delete_model(f"m{self.round}")
        self.flush(server)

    def move(self, server: Server) -> None:
        """Has all replicas leave a server, others lead and copy them, and then some come back."""
        for stay in (False, True):
            self.unmoved = self.unmoved or until(SETTLE_SECONDS, lambda stay=stay: self.cluster.drain(server, stay))

    def start(self, server: Server) -> None:
        server.kill()
        until(SETTLE_SECONDS, self.cluster.differences)

    def problem(self) -> str:
        """What is not as it was acknowledged, or not taken, and stays so; empty if all is well."""
        end = time.monotonic() + SETTLE_SECONDS
        if unmoved := self.unmoved:
            self.unmoved = ""
            return unmoved
        for check in (self.cluster.differences, self.refused, self.cluster.differences, self.lost):
            if found := until(end - time.monotonic(), check):
                return found
        return ""

    def refused(self) -> str:
        """Why a push is not taken."""
        return self.run("push", self.cluster.servers[0])

    def lost(self) -> str:
        """Which values are not those of the acknowledged pushes."""
        try:
            values = {**self.client.pull(self.kept), "rows": self.client.pull_rows(self.table, ROWS)}
        except tensorhold.TensorholdError as failure:
            return str(failure)
        for name, found in values.items():
            if found.min() != found.max() or not self.acknowledged <= found.min() <= self.sent:
                pushes = f"{self.acknowledged} acknowledged pushes of {self.sent}"
                return f"LOST: {name} holds {found.min():g} to {found.max():g} after {pushes}"
        return ""


def until(seconds: float, problem: Callable[[], str]) -> str:
    """Waits until there is no problem; the one that remains."""
    end = time.monotonic() + seconds
    while (found := problem()) and time.monotonic() < end:
        time.sleep(0.2)
    return found
