"""The caching benchmark runs, and the pages name the versions of the libraries that it uses."""

import json
import subprocess
import sys
from importlib.metadata import version
from typing import TYPE_CHECKING

import pytest

from tests.conftest import PATIENCE_SECONDS
from tests.plugins.conftest import ROOT

if TYPE_CHECKING:
    from pathlib import Path


@pytest.mark.process
@pytest.mark.ecosystem
def test_a_stampede_computes_once_with_leases_or_locks(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "benchmarks", "caching", "--quick", f"--json={tmp_path / 'rows.json'}"]
    subprocess.run(command, cwd=ROOT, check=True, timeout=PATIENCE_SECONDS)
    rows = {row["what"]: (row["ours"], row["peer"]) for row in json.loads((tmp_path / "rows.json").read_text())}
    assert rows["stampede, computations: cached / dogpile.cache with lock"] == (1, 1)
    assert rows["stampede, computations: async cached / cashews with lock"] == (1, 1)
    assert rows["stampede, computations: cached / GET"][1] > 1


@pytest.mark.ecosystem
@pytest.mark.parametrize("library", ["cashews", "dogpile.cache"])
def test_the_comparison_is_for_the_locked_version(library: str) -> None:
    page = (ROOT / "docs" / "guide" / "caching-libraries.md").read_text()
    assert f"{library} {version(library)}" in page, "check the comparison against the new version"
