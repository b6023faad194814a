"""Real servers for the tests: a process each, on free ports, with data of its own."""

from __future__ import annotations

import contextlib
import importlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import tensorhold
from tensorhold._server import free_port

# Small networks take PyTorch's threads longer than one of them: they wait for each other.
os.environ.setdefault("OMP_NUM_THREADS", "1")

# Tests press Ctrl-C, which a process ignores that a script has started in the background.
signal.signal(signal.SIGINT, signal.default_int_handler)

ROOT = Path(__file__).resolve().parents[3]
sys.path.append(str(ROOT / "deploy/lab"))
import power  # noqa: E402

LAUNCH = """
here={root}
. "$here/deploy/bin/jdk.sh"
. "$here/deploy/bin/run.sh"
tensorhold_run "$here/client/cli/target/lib" "$@"
"""

# In the life of most, the JVM's second compiler would take half the processor for nothing.
BRIEF = {"TENSORHOLD_JVM": "-XX:TieredStopAtLevel=1"}


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """The quick tests skip modules that are long as a whole: their imports are slow."""
    if config.option.markexpr != "not long" or collection_path.suffix != ".py":
        return None
    marked = re.search(rb"\npytestmark = \[?pytest\.mark\.long\b", collection_path.read_bytes())
    return True if marked else None  # False would overrule --ignore


def until(condition: Callable[[], object]) -> None:
    end = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.005)


class Server:
    """One server process; killed and started again it goes on with its data.

    With `powered` a kill is a loss of power: what was not synced to the disk is gone. Without a C
    compiler, or files in memory, it is a kill.
    """

    def __init__(
        self,
        *flags: str,
        tls: tensorhold.TlsFiles | None = None,
        lasting: bool = False,
        powered: bool = False,
    ) -> None:
        self._flags, self._tls = flags, tls
        self._environment = {**({} if lasting else BRIEF), **os.environ}
        # In memory where that is there: hundreds of steps wait for an fsync each.
        memory = Path("/dev/shm")
        self.folder = Path(tempfile.mkdtemp(dir=memory if os.access(memory, os.W_OK) else None))
        self.address = f"127.0.0.1:{free_port()}"
        self.raft_address = f"127.0.0.1:{free_port()}"
        self.http_address = f"127.0.0.1:{free_port()}"
        self._process: subprocess.Popen[bytes] | None = None
        self._data, self._synced = self.folder / "data", self.folder / "synced"
        if powered and shutil.which("cc") and self.folder.parent == memory:
            self._watch_fsyncs()

    def _watch_fsyncs(self) -> None:
        library = self.folder / "host.so"
        source = ROOT / "deploy/lab/host.c"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
        self._data.mkdir()
        self._synced.mkdir()
        power.record(self._data, self._synced)
        self._environment |= {"LD_PRELOAD": str(library)}
        self._environment |= {"LAB_DISK": str(self._data), "LAB_SYNCED": str(self._synced)}

    def start(self, *flags: str) -> Server:
        """Starts it; with flags, these replace the former ones."""
        self._flags = flags or self._flags
        with (self.folder / "log").open("ab") as log:
            self._process = subprocess.Popen(
                ["bash", "-c", LAUNCH.format(root=ROOT), "tensorhold", "server",
                 "--data-dir", str(self._data), "--listen", self.address,
                 "--raft.listen", self.raft_address, "--http.listen", self.http_address,
                 "--disk.reserve", "1MiB",
                 "--memory.budget", "512MiB",
                 *(() if "--join" in self._flags else ("--shards", "4")), *self._flags],
                stdout=log, stderr=log, env=self._environment,
            )  # fmt: skip
        ends = time.monotonic() + 180
        while time.monotonic() < ends:
            if self._process.poll() is not None:
                break
            try:
                tensorhold.connect(self.address, deadline=1, tls=self._tls).close()
            except tensorhold.UnavailableError:
                continue
            return self
        raise RuntimeError(f"no server: {(self.folder / 'log').read_text()[-2000:]}")

    def command(self, *args: str) -> str:
        """Runs a command of the project's own against it; returns what it prints."""
        done = self.run(args)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def refusal(self, *args: str) -> str:
        """Runs a command that must fail; returns what it prints to stderr."""
        done = self.run(args)
        assert done.returncode != 0, done.stdout
        return done.stderr

    def run(self, args: tuple[str, ...]) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["bash", "-c", LAUNCH.format(root=ROOT), "tensorhold", *args, "-s", self.address],
            check=False, capture_output=True, text=True, env={**BRIEF, **os.environ},
        )  # fmt: skip

    def stored_mebibytes(self) -> int:
        """The size of its databases' files, which it may be deleting meanwhile."""
        size = 0
        for file in list(self._data.glob("shards/*/db/*.sst")):
            with contextlib.suppress(FileNotFoundError):
                size += file.stat().st_size
        return size >> 20

    def kill(self) -> None:
        assert self._process is not None
        os.kill(self._process.pid, signal.SIGKILL)
        self._process.wait()
        if self._synced.exists():
            power.lose(self._data, self._synced)

    @property
    def killed(self) -> bool:
        """Whether `kill` was its last end; a server that ends by itself stays down."""
        return self._process is not None and self._process.returncode == -signal.SIGKILL

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """It stands still inside, as on a host that hangs: connections stay open."""
        assert self._process is not None
        os.kill(self._process.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self._process.pid, signal.SIGCONT)

    def stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        shutil.rmtree(self.folder, ignore_errors=True)


@contextlib.contextmanager
def watching(address: str, *args: str) -> Iterator[subprocess.Popen[str]]:
    """The command `watch`, which runs meanwhile."""
    process = subprocess.Popen(
        ["bash", "-c", LAUNCH.format(root=ROOT), "tensorhold", "watch", *args, "-s", address],
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env={**BRIEF, **os.environ},
    )  # fmt: skip
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


@pytest.fixture(scope="session")
def server() -> Iterator[Server]:
    yield from _running(Server(lasting=True))


@pytest.fixture(scope="session")
def spare_server() -> Iterator[Server]:
    """A server that tests may pause, kill and start."""
    yield from _running(Server(powered=True))


@pytest.fixture(autouse=True)
def _spare_server_runs_again(request: pytest.FixtureRequest) -> Iterator[None]:
    """A test that leaves it killed, or fails before it has started it, fails no later one."""
    spare = "spare_server" in request.fixturenames and request.getfixturevalue("spare_server")
    yield
    if spare and spare.killed:
        spare.start()


def _running(one: Server) -> Iterator[Server]:
    try:
        yield one.start()
    finally:
        one.stop()


@pytest.fixture(scope="session")
def client(server: Server) -> Iterator[tensorhold.Client]:
    with tensorhold.connect(server.address, deadline=20) as connected:
        yield connected


@pytest.fixture
def quick_start(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Processes of `launch`, and of other launchers, that need not import what they run."""
    from ranks import print_to, start

    def start_processes(work: Any, args: Any = (), nprocs: int = 1, **_: Any) -> None:
        printed = tmp_path / "printed"
        try:
            start(print_to, (str(printed), dict(os.environ), work, args), nprocs)
        finally:
            print(printed.read_text())

    monkeypatch.setattr("torch.multiprocessing.start_processes", start_processes)
    monkeypatch.setattr(
        importlib.import_module("torch.multiprocessing.spawn"), "spawn", start_processes
    )


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    """A model name of the test's own."""
    return str(request.node.name)
