"""Servers, workers and peers as processes of their own, and what each takes."""

import os
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from shutil import rmtree

ROOT = Path(__file__).resolve().parents[2]
CLASSES = ROOT / "bench/target/classes"
START_SECONDS = 120


class Failed(Exception):
    """What a person can do something about."""


@contextmanager
def workspace() -> Iterator[Path]:
    """A folder for data, gone afterwards."""
    path = Path(tempfile.mkdtemp(prefix="tensorhold-bench-"))
    try:
        yield path
    finally:
        rmtree(path, ignore_errors=True)


def free_port() -> int:
    """A port of the loopback that nobody uses now."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def java_home() -> str:
    found = subprocess.run(
        ["bash", "-c", f". {ROOT}/deploy/bin/jdk.sh && echo $JAVA_HOME"],
        capture_output=True,
        text=True,
        check=False,
    )
    if found.returncode:
        raise Failed(found.stderr.strip())
    return found.stdout.strip()


def java(main: str, *arguments: object, heap: str = "512m", tree: Path = ROOT) -> list[str]:
    """The command that runs a class of the benches, with the SDK of a built checkout."""
    libraries = tree / "client/cli/target"
    return [
        f"{java_home()}/bin/java",
        "--add-modules=jdk.incubator.vector",
        "--enable-native-access=ALL-UNNAMED",
        "--sun-misc-unsafe-memory-access=allow",
        "-XX:+UseParallelGC",
        f"-Xmx{heap}",
        "-cp",
        f"{CLASSES}:{libraries}/classes:{libraries}/lib/*",
        f"io.tensorhold.bench.{main}",
        *map(str, arguments),
    ]


def measured(command: Sequence[str], environment: Mapping[str, str] | None = None) -> dict[str, list[float]]:
    """Runs a command that prints lines of a name and a value; the values of each name, in order."""
    done = subprocess.run(
        command,
        capture_output=True,
        text=True,
        env={**os.environ, **(environment or {})},
        check=False,
    )
    if done.returncode:
        raise Failed(f"{' '.join(command[-6:])} failed:\n{done.stdout[-2000:]}{done.stderr[-4000:]}")
    values: dict[str, list[float]] = {}
    for line in done.stdout.splitlines():
        name, _, value = line.partition(" ")
        values.setdefault(name.replace("-", "_"), []).append(float(value))
    return values


class Running:
    """A process that ends with the block."""

    def __init__(self, command: Sequence[str], log: Path, ready: str) -> None:
        self.log = log
        with log.open("ab") as out:
            before = out.tell()
            self.process = subprocess.Popen(command, stdout=out, stderr=subprocess.STDOUT, stdin=subprocess.DEVNULL)
        try:
            self.await_line(ready, before)
        except BaseException:
            self.stop()
            raise

    def await_line(self, ready: str, before: int) -> None:
        deadline = time.monotonic() + START_SECONDS
        while ready not in self.log.read_text(errors="replace")[before:]:
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise Failed(f"{self.log.stem} did not start:\n{self.log.read_text(errors='replace')[-2000:]}")
            time.sleep(0.02)

    @property
    def pid(self) -> int:
        return self.process.pid

    def memory(self) -> dict[str, int]:
        """Resident memory in MiB: now, and at most."""
        fields = dict(line.split(":", 1) for line in Path(f"/proc/{self.pid}/status").read_text().splitlines())
        return {name: int(fields[key].split()[0]) >> 10 for name, key in (("now", "VmRSS"), ("peak", "VmHWM"))}

    def kill(self) -> None:
        """Ends it as a loss of power would, but for the disk."""
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            try:
                self.process.wait(60)
            except subprocess.TimeoutExpired:
                self.process.kill()
        self.process.wait()

    def __enter__(self) -> "Running":
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def server(work: Path, address: str, *flags: str, budget: str = "4GiB", tree: Path = ROOT) -> Running:
    """A server that serves; its data stay in the folder."""
    command = [f"{tree}/tensorhold", "server", "--data-dir", f"{work}/data", "--listen", address]
    command += ["--raft.listen", f"127.0.0.1:{free_port()}", "--memory.budget", budget, *flags]
    return Running(command, work / "server.log", "serves on")


def cli(address: str, *arguments: str) -> float:
    """Runs a command of ours against a server; the seconds it took."""
    began = time.monotonic()
    done = subprocess.run(
        [f"{ROOT}/tensorhold", *arguments, "-s", address],
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise Failed(f"tensorhold {arguments[0]} failed: {done.stderr.strip()}")
    return time.monotonic() - began
