"""Has every Python of `make sanitize` take the core that was built for it; without one its import fails."""

import sys
import sysconfig
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location
from pathlib import Path
from typing import Any

_MODULE = "hypercache.core._compiled"
_BUILT = Path(__file__).parents[2] / "build" / "sanitized" / f"_compiled{sysconfig.get_config_var('EXT_SUFFIX')}"


class SanitizedCore:
    """Finds that module alone."""

    @staticmethod
    def find_spec(name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        """Return where it is."""
        return spec_from_file_location(name, _BUILT) if name == _MODULE else None


sys.meta_path.insert(0, SanitizedCore)
