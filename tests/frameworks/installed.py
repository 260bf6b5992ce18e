"""The frameworks' own environment, which `make frameworks` installs."""

from pathlib import Path

import pytest

HERE = Path(__file__).parent
INSTALLED = HERE.parents[1] / ".venv" / "frameworks"
PYTHON = INSTALLED / "bin" / "python"
PACKAGES = INSTALLED / "node" / "node_modules"

needs_python = pytest.mark.skipif(not (INSTALLED / ".installed").exists(), reason="`make frameworks` could not install them")
needs_node_js = pytest.mark.skipif(
    not (INSTALLED / "node" / ".installed").exists(), reason="`make frameworks` could not install them: it takes npm and Node.js 20"
)
