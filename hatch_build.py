"""Build hook that compiles the core for wheels and editable installs."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class CompiledCore(BuildHookInterface[Any]):
    """Runs tools/build_core.py. The installation fails if the core cannot be built."""

    _scratch: tempfile.TemporaryDirectory[str] | None = None

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Build in the source tree for an editable install, and in a temporary directory for a wheel."""
        if ".".join(map(str, sys.version_info[:3])) not in self.metadata.core.python_constraint:
            # pip refuses this Python only after the build.
            return
        if version == "editable":
            self._build()
            return
        self._scratch = tempfile.TemporaryDirectory(prefix="hypercache-wheel-")
        self._build(self._scratch.name)
        (module,) = Path(self._scratch.name).iterdir()
        build_data["force_include"][str(module)] = f"hypercache/core/{module.name}"
        build_data["pure_python"], build_data["infer_tag"] = False, True

    def _build(self, *arguments: str) -> None:
        tool = Path(self.root) / "tools" / "build_core.py"
        if status := subprocess.run([sys.executable, tool, *arguments], check=False).returncode:
            # The tool has printed the reason, which a traceback would bury.
            self._clean_up()
            raise SystemExit(status)

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Clean up."""
        self._clean_up()

    def _clean_up(self) -> None:
        if self._scratch is not None:
            self._scratch.cleanup()
