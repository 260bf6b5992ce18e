"""The linter of the compiled core reads included files."""

import subprocess
import sys
from pathlib import Path

import pytest

TOOL = Path(__file__).parents[2] / "tools" / "lint_core.py"

pytestmark = pytest.mark.slow


def lint(folder: Path, statement: str) -> tuple[int, str]:
    (folder / "module.pyx").write_text('from libc.stdint cimport int8_t\n\ninclude "first.pxi"\ninclude "second.pxi"\n')
    (folder / "first.pxi").write_text("def first(int8_t number):\n    return number\n")
    (folder / "second.pxi").write_text(f"def second():\n    {statement}\n    return 2\n")
    done = subprocess.run([sys.executable, TOOL, "module.pyx"], cwd=folder, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr


def test_import_that_only_an_include_uses_is_accepted(tmp_path):
    assert lint(tmp_path, "first(1)") == (0, "")


@pytest.mark.parametrize(
    ("statement", "finding"),
    [
        ("cdef int spare", "second.pxi:2:14: 'spare' defined but unused"),
        ("first(1,2)", "second.pxi:2:12: E231"),
        ("cdef int = = 1", "cannot be parsed"),
    ],
)
def test_fault_in_an_include_is_reported(tmp_path, statement, finding):
    status, output = lint(tmp_path, statement)
    assert status == 1
    assert finding in output
