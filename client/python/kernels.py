"""Compiles src/tensorhold/_kernels.c for this machine. The client also works without it.

python kernels.py     exits with 1 if a C compiler is there and fails
"""

from __future__ import annotations

import os
import platform
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

PACKAGE = Path(__file__).resolve().parent / "src" / "tensorhold"

# A fused multiply-add would round differently from the server.
FLAGS = "-std=c11", "-O3", "-ffp-contract=off", "-Wall", "-Wextra", "-shared", "-fPIC"


def compile_library() -> bool:
    """Builds the library if there is a compiler; False if that has failed."""
    library = PACKAGE / f"_kernels-{sys.platform}-{platform.machine()}.so"
    compiler = shlex.split(os.environ.get("CC", "").strip() or "cc")
    found = shutil.which(compiler[0]) is not None
    if found:
        # Renamed into place: running programs have the former file mapped.
        with tempfile.TemporaryDirectory(dir=PACKAGE.parent) as folder:
            made = Path(folder) / library.name
            command = [*compiler, *FLAGS, "-o", str(made), str(PACKAGE / "_kernels.c")]
            if subprocess.run(command, check=False).returncode == 0:
                made.replace(library)
                return True
    library.unlink(missing_ok=True)
    why = "has failed" if found else "is not installed"
    print(f"build: {compiler[0]} {why}: gradients will be encoded more slowly", file=sys.stderr)
    return not found


if __name__ == "__main__":
    sys.exit(0 if compile_library() else 1)
