"""Build hook: the protocol's classes are generated whenever the package is built or installed."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

sys.path.insert(0, str(Path(__file__).resolve().parent))

import kernels
import stubs


class ProtocolHook(BuildHookInterface):  # type: ignore[misc,unused-ignore]
    """Writes src/tensorhold/v1 and the kernels before the package's files are gathered."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if self.target_name == "wheel":
            written = stubs.generate(Path(self.root) / "src")
            build_data["dependencies"].extend(stubs.requirements(written))
            if (library := kernels.compile_library()) is not None:
                build_data["artifacts"].append(f"src/tensorhold/{library.name}")
