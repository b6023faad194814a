"""What can happen to a cluster: a method of Faults for each kind of fault."""

import contextlib
import os
import random
import shutil
import signal
import sys
import time

from cluster import DISK_RESERVE, REMOVED, SERVERS, WORKERS_HOST, Cluster, Failure, until
from hosts import GOOD, Wire


class Faults:
    """The ways in which a cluster can suffer; each ends with the fault taken back."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.cluster = cluster
        self.hosts = cluster.hosts
        self.random = rng
        self.slept = False

    def restart(self, name: str) -> None:
        self.cluster.kill(name)
        time.sleep(self.random.uniform(0.0, 3.0))
        self.cluster.start_server(name)

    def kill_leader(self) -> str:
        name = self.cluster.leader()
        self.restart(name)
        return name

    def kill_server(self) -> str:
        name = self.random.choice(SERVERS)
        self.restart(name)
        return name

    def kill_worker(self) -> str:
        running = [worker for worker, process in self.cluster.workers.items() if process.poll() is None]
        if not running:
            return "none is running"
        worker = self.random.choice(running)
        self.cluster.workers[worker].kill()
        self.cluster.workers[worker].wait()
        self.cluster.start_worker(worker)
        return f"worker {worker}"

    def pause_server(self) -> str:
        name = self.random.choice(SERVERS)
        self.cluster.servers[name].send_signal(signal.SIGSTOP)
        time.sleep(self.random.uniform(1.0, 6.0))
        self.cluster.servers[name].send_signal(signal.SIGCONT)
        return name

    def pause_all(self) -> str:
        """All hosts stand still together, as a suspended machine's do: once in a run for longer than Ratis would survive."""
        seconds = self.random.choice([5, 15]) if self.slept else 70
        self.slept = True
        for name in SERVERS:
            self.cluster.servers[name].send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        for name in SERVERS:
            self.cluster.servers[name].send_signal(signal.SIGCONT)
        before, since = self.cluster.acked(), time.monotonic()
        until("the servers serve again", self.cluster.settle, lambda: self.cluster.acked() > before)
        return f"for {seconds} s, serving again {time.monotonic() - since:.1f} s after that"

    def port_checks(self) -> str:
        """Connections to a Raft port that say nothing; the server must still end when it is asked to."""
        name = self.random.choice(SERVERS)
        address = (self.cluster.addresses[name], 7071)
        check = f"import socket\nfor _ in range(1000): socket.create_connection({address}, 5).close()"
        self.hosts.run(WORKERS_HOST, [sys.executable, "-c", check], self.cluster.settle)
        self.cluster.servers[name].terminate()
        until(f"{name} ends after SIGTERM", self.cluster.settle / 10, lambda: self.cluster.servers[name].poll() is not None)
        self.cluster.start_server(name)
        return name

    def dead_joiner(self) -> str:
        """A server joins whose Raft port others can't reach, and is removed later."""
        data = self.hosts.disk(WORKERS_HOST) / "joiner"
        address = self.hosts.address(WORKERS_HOST)
        joiner = None
        member = ""

        def joined() -> bool:
            nonlocal joiner, member
            if joiner is None or joiner.poll() is not None:  # it ends when no server has answered for a minute
                joiner = self.cluster.start_joiner(WORKERS_HOST, data, f"--raft.advertise={address}:7999")
            member = self.cluster.id_of(address)
            return bool(member)

        until("the server joins", self.cluster.settle, joined)
        time.sleep(self.random.uniform(2.0, 8.0))
        assert joiner
        joiner.kill()
        joiner.wait()
        self.cluster.tensorhold("remove-server", member)
        shutil.rmtree(data)
        return member

    def removed_returns(self) -> str:
        """A server is removed, started again in vain, and joins empty."""
        name = self.random.choice(SERVERS[1:])  # the first one would found another cluster
        self.cluster.tensorhold("remove-server", self.cluster.id_of(self.cluster.addresses[name]))
        for again in (True, False):
            if (status := self.cluster.servers[name].wait(self.cluster.settle)) != REMOVED:
                raise Failure(f"{name} was removed, and ended with status {status} instead of {REMOVED}")
            if again:
                self.cluster.start_server(name)
        shutil.rmtree(self.hosts.disk(name) / "data")
        self.hosts.sync(name)
        self.cluster.start_server(name)
        return name

    def clock_jump(self) -> str:
        """A server's wall clock jumps forwards and back, and is right again."""
        name = self.random.choice(SERVERS)
        seconds = self.random.choice([90, 3600, 86400])
        for error in (seconds, -seconds, 0):
            self.hosts.set_clock(name, error)
            time.sleep(self.random.uniform(1.0, 4.0))
        return f"{name} by {seconds} s"

    def power_loss(self) -> str:
        """One host or all lose their power, and what they had not synced."""
        names = self.random.choice([[self.random.choice(SERVERS)], SERVERS])
        self.cluster.kill(*names)
        lost = [self.hosts.lose_power(name, self.random) for name in names]
        for name in names:
            self.cluster.start_server(name)
        return "; ".join(f"{name} left with {what}" for name, what in zip(names, lost, strict=True))

    def wire(self, name: str, wire: Wire, seconds: float) -> str:
        self.hosts.wire(name, wire)
        time.sleep(seconds)
        self.hosts.wire(name, GOOD)
        return f"{name} for {seconds:.1f} s"

    def partition_leader(self) -> str:
        return self.wire(self.cluster.leader(), Wire(cut=True), self.random.uniform(2.0, 8.0))

    def partition_minority(self) -> str:
        return self.wire(self.random.choice(SERVERS), Wire(cut=True), self.random.uniform(2.0, 8.0))

    def bad_wire(self) -> str:
        wire = Wire(delay=0.02, jitter=0.02, loss=0.02, reorder=0.1)
        return self.wire(self.random.choice(SERVERS), wire, self.random.uniform(3.0, 8.0))

    def full_disk(self) -> str:
        """Another program takes half of a server's reserve, or the last byte, and all that the server frees then."""
        name, left = self.random.choice(SERVERS), self.random.choice([DISK_RESERVE // 2, 0])
        filler = self.hosts.disk(name) / "filler"
        end = time.monotonic() + self.random.uniform(2.0, 8.0)
        with filler.open("wb") as file:
            while time.monotonic() < end:
                if (more := shutil.disk_usage(filler).free - left) > 0:
                    with contextlib.suppress(OSError):  # the server was quicker
                        os.posix_fallocate(file.fileno(), filler.stat().st_size, more)
                time.sleep(0.1)
        filler.unlink()
        return f"{name} with {left >> 20} MiB"

    def failed_reads(self) -> str:
        """A leader's disk reads nothing while another server catches up, and replicas are compared."""
        name, seconds = self.cluster.leader(), self.random.uniform(6.0, 12.0)
        self.restart(self.random.choice([other for other in SERVERS if other != name]))
        self.hosts.files[name].fail_reads(seconds)
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self.cluster.status(checksums=True)
            time.sleep(1.0)
        return f"{name} for {seconds:.1f} s, {self.hosts.files[name].failed} reads"

    def flipped_bits(self) -> str:
        """Flips bits of a database file of a server that was stopped, and so has flushed all it holds."""
        name = self.random.choice(SERVERS)
        self.cluster.servers[name].terminate()
        self.cluster.servers[name].wait()
        data = self.hosts.disk(name) / "data"
        victim = self.random.choice(sorted(f for f in data.glob("shards/*/db/*.sst") if f.stat().st_size > 4096))
        content = bytearray(victim.read_bytes())
        for _ in range(8):
            content[self.random.randrange(len(content))] ^= 0x10
        victim.write_bytes(content)
        self.cluster.start_server(name)
        return f"{name}, {victim.relative_to(data)}"

    def torn_log(self) -> str:
        """Leaves half a record at the end of a log that is being written, as a crash of the machine may."""
        name = self.random.choice(SERVERS)
        self.cluster.kill(name)
        data = self.hosts.disk(name) / "data"
        open_logs = sorted(data.glob("raft/*/current/log_inprogress_*"))
        victim = self.random.choice(open_logs)
        end = _end_of_records(victim.read_bytes())
        with victim.open("r+b") as file:
            file.seek(end)
            length = self.random.randrange(200, 1 << 14)  # in two bytes, as Protocol Buffers write it
            file.write(bytes([length & 0x7F | 0x80, length >> 7]))
            file.write(self.random.randbytes(self.random.randrange(1, 200)))
        self.cluster.start_server(name)
        return f"{name}, {victim.relative_to(data)}"


def _end_of_records(segment: bytes) -> int:
    """Not where the zeros begin: one checksum in 256 ends with one, and to overwrite that is damage."""
    end = len(b"RaftLog1")
    while end < len(segment) and segment[end]:
        length = shift = 0
        for byte in segment[end : end + 5]:
            length |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                break
        after = end + shift // 7 + length + 4
        if after > len(segment):
            break
        end = after
    return end


KINDS = [name for name in vars(Faults) if not name.startswith("_") and name not in ("restart", "wire")]
