"""Compiles src/tensorhold/_kernels.c for this machine. The client also works without it."""

from __future__ import annotations

import contextlib
import os
import platform
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

PACKAGE = Path(__file__).resolve().parent / "src" / "tensorhold"

FLAGS = "-std=c11", "-O3", "-Wall", "-Wextra", "-shared", "-fPIC"
EXACT = "-fno-fast-math", "-fno-unsafe-math-optimizations", "-ffp-contract=off"
"""Whatever $CC has: these would round differently from the server."""
LOAD = "import ctypes, sys; ctypes.CDLL(sys.argv[1])"


def compile_library() -> Path | None:
    """Builds the library; None, after a message, if that fails."""
    library = PACKAGE / f"_kernels-{sys.platform}-{platform.machine()}.so"
    try:
        compiler = shlex.split(os.environ.get("CC", "")) or ["cc"]
        with tempfile.TemporaryDirectory(dir=PACKAGE.parent) as folder:
            made, source = Path(folder) / library.name, PACKAGE / "_kernels.c"
            subprocess.run([*compiler, *FLAGS, *EXACT, "-o", str(made), str(source)], check=True)
            subprocess.run([sys.executable, "-c", LOAD, str(made)], check=True)
            return made.replace(library)  # running programs keep the former file mapped
    except (OSError, ValueError, subprocess.CalledProcessError) as failure:
        print(f"build: no C kernels, gradients are encoded more slowly: {failure}", file=sys.stderr)
        with contextlib.suppress(OSError):
            library.unlink()
        return None


if __name__ == "__main__":
    compile_library()
