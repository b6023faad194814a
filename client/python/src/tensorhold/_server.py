"""A server of this process's own, for notebooks and tests."""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import re
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path

from tensorhold._cluster import RANDOM
from tensorhold._loop import LoopThread
from tensorhold.errors import error

logger = logging.getLogger("tensorhold")

_KEPT = ("TENSORHOLD_HEAP", "TENSORHOLD_JVM", "TENSORHOLD_LOG_LEVEL")
"""Other variables configure servers, and would have this one join their cluster."""

_MAX_CLAIMS = 64
_claims: list[int] = []
"""The UDP port of the same number claims a TCP port, and leaves it free for its server."""


class Server:
    """A running server: `start_server` makes it. Closing it, also by `with`, ends it.

    `address` is what `tensorhold.connect` takes, `log` the file with all that the server prints.
    """

    def __init__(
        self, command: str, folder: Path, temporary: bool, config: Mapping[str, object]
    ) -> None:
        self.log = folder / "server.log"
        self._folder, self._temporary, self._starter = folder, temporary, os.getpid()
        settings = {
            "listen": f"127.0.0.1:{free_port()}",
            "raft.listen": f"127.0.0.1:{free_port()}",
            **({"raft.fsync": "never"} if temporary else {}),
            **config,
            "data-dir": folder,
        }
        flags = [f"--{key}={value}" for key, value in settings.items()]
        inherited = {
            name: value
            for name, value in os.environ.items()
            if name in _KEPT or not name.startswith("TENSORHOLD_")
        }
        jvm = f"{inherited.get('TENSORHOLD_JVM', '')} -Dtensorhold.owner={self._starter}"
        with self.log.open("ab") as log:
            begin = log.tell()
            self._process = subprocess.Popen(
                [command, "server", *flags],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={**inherited, "TENSORHOLD_JVM": jvm},
                start_new_session=True,  # Ctrl-C is for this process alone
            )
        LoopThread.after_exit.append(self.close)
        try:
            self.address = self._until_it_serves(begin)
        except BaseException:
            self.close()
            raise

    def _until_it_serves(self, begin: int) -> str:
        told = False
        while True:
            ended = self._process.poll() is not None
            printed = self.log.read_bytes()[begin:].decode(errors="replace")
            serves = re.search(r"^server .* serves on (\S+)\n", printed, re.MULTILINE)
            if serves:
                return serves[1]
            if ended:
                last = (printed.splitlines() or ["it printed nothing"])[-1]
                raise error("INVALID_ARGUMENT", f"the server did not start: {last}")
            if not told and re.search(r"^tensorhold: .*build", printed, re.MULTILINE):
                told = True
                logger.warning("the server is built first, in some minutes: see %s", self.log)
            time.sleep(0.05)

    def close(self) -> None:
        """Ends the server, and removes its folder if that was a temporary one."""
        if os.getpid() != self._starter:  # a fork of it
            return
        with contextlib.suppress(ValueError):  # closed before
            LoopThread.after_exit.remove(self.close)
        if self._temporary:
            self._process.kill()
        else:
            self._process.terminate()
        self._process.wait()
        if self._temporary:
            shutil.rmtree(self._folder, ignore_errors=True)

    def __enter__(self) -> Server:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"Server({self.address}, data in {self._folder})"


def start_server(
    data_dir: str | os.PathLike[str] | None = None, config: Mapping[str, object] | None = None
) -> Server:
    """Starts a server on free ports of this machine, and returns when it serves.

        with tensorhold.start_server() as server, tensorhold.connect(server.address) as client:
            client.create_model("hello", {"w": numpy.zeros((2, 3), "float32")})

    It ends with this process at the latest, also when that is killed. Its data are in `data_dir`,
    where the next server finds them, or in a temporary folder that goes with it.

    All users of this machine can read and change its models: see docs/access.md.

    `config` has keys of docs/configuration.md, such as `{"memory.budget": "8GiB"}`.
    """
    command = _command()
    if data_dir is None:
        folder = Path(tempfile.mkdtemp(prefix="tensorhold-"))
    else:
        folder = Path(data_dir).expanduser().absolute()
        folder.mkdir(parents=True, exist_ok=True)
    return Server(command, folder, data_dir is None, config or {})


def free_port() -> int:
    """One that the system gives to no outgoing connection while no server listens there.

    Nor do the next calls, here or in other processes.
    """
    while True:
        port = RANDOM.randrange(20_000, 32_000)
        with socket.socket(type=socket.SOCK_DGRAM) as claim, socket.socket() as listener:
            try:
                claim.bind(("127.0.0.1", port))
                listener.bind(("127.0.0.1", port))
            except OSError as failure:
                if failure.errno != errno.EADDRINUSE:
                    raise
                continue
            _claims.append(claim.detach())
        if len(_claims) > _MAX_CLAIMS:
            socket.close(_claims.pop(0))
        return port


def _command() -> str:
    """The `tensorhold` command: of the package with the server, or of this file's source tree."""
    try:
        from tensorhold_server import COMMAND

        return str(COMMAND)
    except ModuleNotFoundError:
        tree = Path(__file__).resolve().parents[4]
        if (tree / "deploy" / "bin" / "built.sh").exists():
            return str(tree / "tensorhold")
        raise ModuleNotFoundError(
            "start_server() needs the server: pip install dist/tensorhold_server-*.whl, which "
            "./build wheels makes"
        ) from None
