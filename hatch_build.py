"""Build hook that compiles the core for wheels and editable installs."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class CompiledCore(BuildHookInterface[Any]):
    """Runs tools/build_core.py. If the core cannot be built, the wheel is pure Python."""

    _scratch: tempfile.TemporaryDirectory[str] | None = None

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Build in the source tree for an editable install, and in a temporary directory for a wheel."""
        if ".".join(map(str, sys.version_info[:3])) not in self.metadata.core.python_constraint:
            # pip refuses this Python only after the build.
            return
        command = [sys.executable, str(Path(self.root) / "tools" / "build_core.py")]
        if version == "editable":
            subprocess.run(command, check=False)
            return
        self._scratch = tempfile.TemporaryDirectory(prefix="hypercache-wheel-")
        subprocess.run([*command, self._scratch.name], check=False)
        for path in Path(self._scratch.name).iterdir():
            build_data["force_include"][str(path)] = f"hypercache/core/{path.name}"
            if path.suffix == ".so":
                build_data["pure_python"], build_data["infer_tag"] = False, True

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Clean up."""
        if self._scratch is not None:
            self._scratch.cleanup()
