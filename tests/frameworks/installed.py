"""The frameworks' own environments, which `make frameworks` installs."""

import re
from pathlib import Path

import pytest

HERE = Path(__file__).parent
INSTALLED = HERE.parents[1] / ".venv" / "frameworks"
PYTHON = INSTALLED / "bin" / "python"
PACKAGES = INSTALLED / "node" / "node_modules"

_SEARCH_CASES = re.findall(r"^def (\w+)\(\) -> Iterator\[None\]:$", (HERE / "search_cases.py").read_text(), re.MULTILINE)
SEARCH_CASES = {"search": _SEARCH_CASES, "litellm": [name for name in _SEARCH_CASES if name.startswith("redisvl")]}
"""The cases of search_cases.py, by environment. That of LiteLLM has only the version of RedisVL that it pins."""

needs_search_libraries = pytest.mark.skipif(
    not all((INSTALLED / name / ".installed").exists() for name in SEARCH_CASES), reason="`make frameworks` could not install them"
)
needs_python = pytest.mark.skipif(not (INSTALLED / ".installed").exists(), reason="`make frameworks` could not install them")
needs_node_js = pytest.mark.skipif(
    not (INSTALLED / "node" / ".installed").exists(), reason="`make frameworks` could not install them: it takes npm and Node.js 20"
)


def search_command(environment: str) -> list[Path]:
    return [INSTALLED / environment / "bin" / "python", HERE / "search_cases.py"]
