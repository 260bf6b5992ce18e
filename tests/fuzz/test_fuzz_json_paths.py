"""Fuzzing: no path causes an internal error, or selects other values in stored text than in a decoded document."""

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.fuzz.json_paths import TOKENS
from tests.plugins.conftest import ROOT

SECONDS = 20
LONG_SECONDS = 300

pytestmark = pytest.mark.ecosystem


def test_fuzzing_finds_no_errors_in_json_paths(tmp_path: Path, seed: int, request: pytest.FixtureRequest) -> None:
    if find_spec("atheris") is None:
        pytest.skip("atheris is not installed (make fuzzer)")
    for number, token in enumerate(TOKENS):
        (tmp_path / str(number)).write_bytes(b"$" + token)
    seconds = LONG_SECONDS if request.config.getoption("--long") else SECONDS
    options = [f"-max_total_time={seconds}", "-max_len=100", f"-seed={seed % (1 << 31) or 1}", f"-artifact_prefix={tmp_path}/"]
    # libFuzzer would count the peak RSS that it inherits from this process.
    command = [sys.executable, "-m", "tests.fuzz.json_paths", *options, "-rss_limit_mb=0", str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    assert done.returncode == 0, done.stdout[-4000:].decode(errors="replace")
