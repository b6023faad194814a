"""File operations that fail in a server: what files.c does, and the memory that it shares with the lab."""

import ctypes
import errno
import mmap
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

NAME, NAMES = 120, 1024
FAIL, HALF, DIE = 1, 2, 3


class Seen(ctypes.Structure):
    _fields_ = [("name", ctypes.c_char * NAME), ("count", ctypes.c_uint32), ("unused", ctypes.c_uint32)]


class Shared(ctypes.Structure):
    """As in files.c."""

    _fields_ = [
        ("name", ctypes.c_char * NAME),
        ("thread", ctypes.c_char * 16),
        *((field, ctypes.c_uint32) for field in ("number", "fault", "error", "seconds", "failed", "names")),
        ("until", ctypes.c_int64),
        ("seen", Seen * NAMES),
    ]


@dataclass(frozen=True)
class Kind:
    """A kind of fault: how a call ends, and which calls can end so: all of them without a list.

    With `power` the process dies, and what it has not synced is gone.
    """

    fault: int
    error: int = 0
    seconds: int = 0
    calls: tuple[str, ...] = ()
    power: bool = False

    @property
    def ends(self) -> bool:
        """Whether the process dies."""
        return self.fault == DIE


CHANGES = ("write", "create", "allocate", "rename", "link", "sync", "delete")
KINDS = {
    "full": Kind(FAIL, errno.ENOSPC, calls=("write", "create", "allocate", "rename", "link")),
    "error": Kind(FAIL, errno.EIO),
    "files": Kind(FAIL, errno.EMFILE, calls=("open", "create")),
    "half": Kind(HALF, errno.ENOSPC, calls=("write",)),
    "full-10s": Kind(FAIL, errno.ENOSPC, 10, calls=("write", "create", "allocate")),
    "error-10s": Kind(FAIL, errno.EIO, 10),
    "files-10s": Kind(FAIL, errno.EMFILE, 10, calls=("open", "create")),
    "death": Kind(DIE, calls=CHANGES),
    "power": Kind(DIE, calls=CHANGES, power=True),
}


def library(to: Path, name: str) -> Path:
    """Compiles one of the lab's C files."""
    source = Path(__file__).with_name(name)
    subprocess.run(["cc", "-std=gnu17", "-O2", "-shared", "-fPIC", "-o", str(to), str(source)], check=True)
    return to


class FileFaults:
    """The file operations of one server, which goes on with them after a restart."""

    def __init__(self, file: Path) -> None:
        file.write_bytes(bytes(ctypes.sizeof(Shared)))
        with file.open("r+b") as shared:
            self._shared = Shared.from_buffer(mmap.mmap(shared.fileno(), 0))

    def arm(self, name: str = "", number: int = 0, kind: Kind = KINDS["error"], thread: str = "") -> None:
        """Counts anew the calls of all threads, or of those with a name, and has the call of this name and number fail."""
        shared = self._shared
        shared.thread = thread.encode()
        shared.number = shared.until = shared.names = shared.failed = 0
        shared.name, shared.fault, shared.error = name.encode(), kind.fault, kind.error
        shared.seconds, shared.number = kind.seconds, number

    def disarm(self) -> None:
        """Has no call fail that has not failed yet, unless a fault of some seconds has begun."""
        self._shared.name = b""

    def fail_reads(self, seconds: float) -> None:
        """Counts anew, and has all reads fail for a while."""
        self.arm("read")
        self._shared.until = time.monotonic_ns() + int(seconds * 1e9)

    def counts(self) -> dict[str, int]:
        """How many calls of each name there were."""
        return {one.name.decode(): one.count for one in self._shared.seen[: self._shared.names]}

    @property
    def lasting(self) -> bool:
        """Whether a fault of some seconds has begun, and not ended."""
        return bool(time.monotonic_ns() < self._shared.until)

    @property
    def failed(self) -> int:
        """Calls that have failed."""
        return int(self._shared.failed)
