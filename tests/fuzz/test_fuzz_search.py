"""Fuzzing: the parsers of the search plug-in refuse an input with an error reply, or produce something that works."""

import re
import subprocess
import sys
from importlib.util import find_spec
from random import Random
from typing import TYPE_CHECKING

import pytest

from tests.fuzz.search import SEEDS, TARGETS
from tests.plugins.conftest import ROOT

if TYPE_CHECKING:
    from pathlib import Path

SECONDS = 20
LONG_SECONDS = 300
REPORT_MAX_BYTES = 4000


@pytest.mark.medium
@pytest.mark.parametrize("target", TARGETS)
def test_mutated_inputs(target: str) -> None:
    rng = Random(1)
    seeds = [re.findall(rb"\w+|\W", each) for each in SEEDS[target]]
    for _ in range(3000):
        tokens = rng.choice(seeds).copy()
        for _ in range(rng.randint(0, 3)):
            start = rng.randrange(len(tokens) + 1)
            tokens[start : start + rng.randint(0, 2)] = rng.choices([*rng.choice(seeds), rng.randbytes(1)], k=rng.randint(0, 2))
        TARGETS[target](b"".join(tokens))


@pytest.mark.ecosystem
@pytest.mark.parametrize("target", TARGETS)
def test_fuzzing_finds_no_errors(target: str, tmp_path: Path, seed: int, request: pytest.FixtureRequest) -> None:
    if find_spec("atheris") is None:
        pytest.skip("atheris is not installed (make fuzzer)")
    for number, data in enumerate(SEEDS[target]):
        (tmp_path / str(number)).write_bytes(data)
    seconds = LONG_SECONDS if request.config.getoption("--long") else SECONDS
    options = [f"-max_total_time={seconds}", "-max_len=500", f"-seed={seed % (1 << 31) or 1}", f"-artifact_prefix={tmp_path}/"]
    # A direct child would inherit this process's peak RSS, which libFuzzer counts.
    command = ["sh", "-c", '"$@"; exit $?', "sh", sys.executable, "-m", "tests.fuzz.search", target, *options, str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    assert done.returncode == 0, done.stdout[-REPORT_MAX_BYTES:].decode(errors="replace")
