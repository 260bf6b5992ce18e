"""Type checkers find the mistakes in a plug-in, and nothing else."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.frameworks.installed import PACKAGES, needs_node_js
from tests.plugins.conftest import ROOT

FILE = Path(__file__).with_name("typed_plugin.py")
MYPY = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent"]
PYRIGHT = [PACKAGES / ".bin" / "pyright", "--pythonpath", sys.executable]


@pytest.mark.trial
@pytest.mark.parametrize("checker", [pytest.param(MYPY, id="mypy"), pytest.param(PYRIGHT, id="pyright", marks=needs_node_js)])
def test_exactly_the_marked_lines_have_errors(checker):
    marked = {number for number, line in enumerate(FILE.read_text().splitlines(), 1) if line.endswith("# mistake")}
    output = subprocess.run([*checker, FILE], cwd=ROOT, capture_output=True, text=True, check=False).stdout
    assert {int(number) for number in re.findall(r"typed_plugin\.py:(\d+):.* error: ", output)} == marked, output
    assert len(marked) > 10
