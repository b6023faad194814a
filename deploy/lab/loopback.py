"""Servers on this host, on free ports: each with a disk in memory that can lose its power, and whose files can fail."""

import contextlib
import os
import random
import re
import shutil
import signal
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
from tensorhold._server import free_port
from tensorhold.v1 import cluster_pb2

import power
from failing import FileFaults

ROOT = Path(__file__).resolve().parents[2]
LAUNCH = f"""
here={ROOT}
. "$here/deploy/bin/jdk.sh"
. "$here/deploy/bin/run.sh"
tensorhold_run "$here/client/cli/target/lib" "$@"
"""
FLAGS = ["--memory.budget=64MiB", "--disk.reserve=1MiB", "--raft.flush-log-bytes=8MiB"]
FLAGS += ["--raft.keep-log-bytes=0B", "--raft.keep-entries=0", "--local-socket=false"]
FLAGS += ["--raft.election-timeout-min=1000", "--raft.election-timeout-max=2000"]


class Server:
    """A server process; killed and started again it goes on with its data."""

    def __init__(self, folder: Path, libraries: list[Path], *flags: str) -> None:
        self.name = f"server {folder.name}"
        self.data, self.log = folder / "data", folder / "log"
        self._synced = folder / "synced"
        for directory in (folder, self.data, self._synced):
            directory.mkdir()
        self.address, self._raft = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
        self._flags = flags
        self.faults = FileFaults(folder / "faults")
        own = {"LD_PRELOAD": ":".join(map(str, libraries)), "LAB_FILES": self.data, "LAB_FAULT": folder / "faults"}
        own |= {"LAB_DISK": self.data, "LAB_SYNCED": self._synced}
        own |= {"TENSORHOLD_HEAP": "256m", "TENSORHOLD_JVM": "-XX:TieredStopAtLevel=1"}  # it lives for minutes
        self._environment = {**os.environ, **{key: str(value) for key, value in own.items()}}
        self.loses_power: random.Random | None = None  # when a fault ends it: a generator for what is left on its disk
        self._process: subprocess.Popen[bytes] | None = None
        self._held = False
        often = [("grpc.min_reconnect_backoff_ms", 100), ("grpc.max_reconnect_backoff_ms", 300)]
        self._channel = grpc.insecure_channel(self.address, often)
        power.record(self.data, self._synced)

    @property
    def id(self) -> str:
        """The id that it has now."""
        found = re.search("^server-id=(.*)$", (self.data / "IDENTITY").read_text(), re.MULTILINE)
        assert found, f"{self.name} has no id"
        return found[1]

    def start(self) -> None:
        power.forget_deleted(self.data, self._synced)
        words = ["setpriv", "--pdeathsig=KILL", "bash", "-c", LAUNCH, "tensorhold", "server"]  # it ends with the lab
        words += [f"--data-dir={self.data}", f"--listen={self.address}", f"--raft.listen={self._raft}", *FLAGS]
        words += self._flags
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(words, stdout=log, stderr=log, env=self._environment)

    def supervise(self) -> None:
        """Starts it again if it has ended, as systemd does, once its files fail no longer."""
        if (self._process is None or self._process.poll() is not None) and not (self._held or self.faults.lasting):
            if self.loses_power and self.faults.failed:
                self.lose_power(self.loses_power)
                self.loses_power = None
            self.start()

    def lose_power(self, rng: random.Random) -> None:
        """Takes from its disk what was not synced; it must be down."""
        with self.log.open("a") as log:
            print("power is lost:", power.lose(self.data, self._synced, rng), file=log)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """It stands still inside: connections stay open."""
        process = self._process
        assert process is not None
        process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            process.send_signal(signal.SIGCONT)

    def hold(self, down: bool) -> None:
        """Kills it and keeps it down, or lets it start again."""
        self._held = down
        if down:
            self.kill()

    def kill(self) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()

    def listens(self) -> bool:
        """Whether it has come so far in its start. It opens no file to tell."""
        try:
            self.call("GetClusterMap", cluster_pb2.GetClusterMapRequest(), cluster_pb2.ClusterMap)
        except grpc.RpcError:
            return False
        return True

    def call(self, method: str, request: Any, answer: Any, seconds: float = 5) -> Any:
        """A call of the service Cluster."""
        ask = self._channel.unary_unary(
            f"/tensorhold.v1.Cluster/{method}",
            request_serializer=lambda message: message.SerializeToString(),
            response_deserializer=answer.FromString,
        )
        return ask(request, timeout=seconds)

    def status(self, checksums: bool = False) -> cluster_pb2.ServerStatus | None:
        """What it says of itself; flushes its shards if checksums are asked for. None if it doesn't answer."""
        try:
            request = cluster_pb2.GetServerStatusRequest(checksums=checksums)
            return self.call("GetServerStatus", request, cluster_pb2.ServerStatus)
        except grpc.RpcError:
            return None


class Cluster:
    """Some servers; the first one founds the cluster. Those that end are started again."""

    def __init__(self, count: int, libraries: list[Path], shards: int = 2) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="tensorhold-files-", dir="/dev/shm"))
        self._shards = shards
        self.servers = [Server(self.folder / "1", libraries, f"--shards={shards}")]
        flags = f"--shards={shards}", f"--join={self.servers[0].address}"
        self.servers += [Server(self.folder / str(number), libraries, *flags) for number in range(2, count + 1)]
        self.contact = ",".join(server.address for server in self.servers)
        self._closed = threading.Event()
        self._supervisor = threading.Thread(target=self._supervise, daemon=True)
        self._supervisor.start()

    def _supervise(self) -> None:
        while not self._closed.wait(0.1):
            for server in self.servers:
                server.supervise()

    def having(self, role: str) -> list[Server]:
        """The servers whose replica of the first shard has a role; "spare": that have none."""
        found = []
        for server in self.servers:
            if answer := server.status():
                roles = [one.role for one in answer.replicas if one.shard == 0] or ["spare"]
                found += [server] if roles == [role] else []
        return found

    def lead(self, successor: Server, leaders: list[Server]) -> None:
        """Asks servers to transfer what they lead."""
        for leader in leaders:
            request = cluster_pb2.MoveLeadersRequest(server_id=leader.id, successor=successor.id)
            with contextlib.suppress(grpc.RpcError):  # a fault may have ended it
                leader.call("MoveLeaders", request, cluster_pb2.MoveLeadersResponse)

    def drain(self, server: Server, stay: bool) -> str:
        """Asks that replicas leave a server, or may come back; why nobody has accepted that."""
        request = cluster_pb2.DrainServerRequest(server_id=server.id, stay=stay)
        for leader in self.servers:  # of the catalog; others refuse
            with contextlib.suppress(grpc.RpcError):
                leader.call("DrainServer", request, cluster_pb2.ClusterMap)
                return ""
        return f"no server drains {server.name}"

    def differences(self, checksums: bool = False) -> str:
        """Why not every shard and the catalog have a leader and replicas at one index; empty if they have.

        With checksums, which flush them, the replicas must also be equal.
        """
        held: dict[int, list[cluster_pb2.ReplicaStatus]] = {}
        for server in sorted(self.servers, key=lambda one: not one.faults.failed):  # it may be the last to answer
            answer = server.status(checksums)
            if answer is None:
                return f"{server.name} does not answer"
            if answer.catalog.role:
                held.setdefault(-1, []).append(answer.catalog)
            for replica in answer.replicas:
                held.setdefault(replica.shard, []).append(replica)
        count = len(self.servers)
        for shard in range(-1, self._shards):
            name, found = f"shard {shard}" if shard >= 0 else "the catalog", held.get(shard, [])
            roles = sorted(one.role for one in found)
            if roles.count("leader") != 1 or {"failed", "starting", "candidate"} & set(roles):
                return f"{name} has the roles {roles}"
            if len(found) != (count if shard < 0 else 3 if count >= 3 else 1):
                return f"{name} has {len(found)} replicas"
            if len({one.applied_index for one in found}) != 1:
                return f"{name} is applied up to {[one.applied_index for one in found]}"
            if len({one.checksum for one in found}) != 1:
                return f"{name} has replicas that differ: {[one.checksum for one in found]}"
        return ""

    def close(self, keep: bool = False) -> None:
        self._closed.set()
        self._supervisor.join()
        for server in self.servers:
            server.kill()
        if not keep:
            shutil.rmtree(self.folder)
