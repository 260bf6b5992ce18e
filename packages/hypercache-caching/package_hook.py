"""Build hook that adds the modules of hypercache/caching to an archive, as the package ``hypercache_caching``."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

_PACKAGE: Final = "hypercache_caching"


class CachingPackage(BuildHookInterface[Any]):
    """Takes the files from the checkout, or from the unpacked source archive. A symbolic link would not work on Windows."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """List the files. An editable installation gets copies too, because the package has another name in the checkout."""
        root = Path(self.root).resolve()
        if (root / "PKG-INFO").exists():
            sources, marker = root / _PACKAGE, root / _PACKAGE / "py.typed"
        else:
            server = root.parents[1] / "hypercache"
            sources, marker = server / "caching", server / "py.typed"
        files = {path: path.relative_to(sources).as_posix() for path in sorted(sources.rglob("*.py"))} | {marker: marker.name}
        build_data["force_include"].update({str(path): f"{_PACKAGE}/{name}" for path, name in files.items()})
