"""The benchmark of pauses: its selection of cases, its verdicts, and a short run."""

import json
import math
import os
import shutil
import subprocess
import sys
from typing import TYPE_CHECKING

import click
import pytest

from benchmarks.__main__ import NAMES
from benchmarks.pause_table import KINDS, WORKS
from benchmarks.pauses import Pause, row_of, selected
from tests.conftest import PATIENCE_SECONDS, newer_server
from tests.plugins.conftest import ROOT

if TYPE_CHECKING:
    from pathlib import Path


def test_all_work_and_all_data_have_cases() -> None:
    cases = selected((), 1000)
    assert {each.work for each in cases} == WORKS.keys()
    assert len({(each.setup, each.data) for each in cases if each.work == "snapshot"}) == 2 * 2 * len(KINDS)


@pytest.mark.parametrize(
    ("only", "expected"),
    [
        (
            "large set rename peer-restart",
            ["one large set (1,000) rename", "three large set (1,000) peer-restart", "three large set (1,000) rename"],
        ),
        ("one small string swapdb rename", ["one small string (200) swapdb"]),
        ("three handshakes", ["three handshakes"]),
    ],
)
def test_only_restricts_each_dimension_that_it_names(only: str, expected: list[str]) -> None:
    assert list(map(str, selected(only.split(), 1000))) == expected


def test_peer_can_be_skipped() -> None:
    assert [selected(["one", "handshakes", *more], 1000)[0].has_peer for more in ([], ["no-peer"])] == [True, False]


def test_no_part_has_the_name_of_a_benchmark_which_would_run_instead() -> None:
    assert not {*KINDS, *WORKS} & set(NAMES)


def test_unknown_part_is_refused() -> None:
    with pytest.raises(click.UsageError, match="no part sett"):
        selected(["sett"], 1000)


@pytest.mark.parametrize(
    ("ours", "peer", "verdict"),
    [(25, 1, "met"), (26, 1, "missed"), (40, 40, "met"), (26, None, "missed"), (26, math.inf, "missed"), (math.inf, 1, "missed")],
)
def test_target_is_25_ms_or_the_wait_at_the_peer(ours: float, peer: float | None, verdict: str) -> None:
    (case,) = selected(["one", "handshakes"], 1000)
    assert row_of(case, [Pause(ours, "")], [None if peer is None else Pause(peer, "")]).verdict == verdict


@pytest.mark.process
@pytest.mark.trial
@pytest.mark.skipif(not shutil.which("cc"), reason="needs a C compiler (Debian package gcc)")
def test_cases_run_on_both_servers(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "benchmarks", "pauses", "--size=1000", f"--json={tmp_path / 'rows.json'}"]
    command.append("--only=one,large,sorted-set,snapshot-write,rename")
    environment = os.environ | {"VALKEY9_SERVER": newer_server("Valkey")}
    subprocess.run(command, cwd=ROOT, env=environment, check=True, timeout=PATIENCE_SECONDS)
    rows = json.loads((tmp_path / "rows.json").read_text())
    assert [row["what"] for row in rows] == [f"one large sorted-set (1,000) {each}" for each in ("rename", "snapshot-write")]
    assert all(row["ours"] > 0 and row["note"].startswith("CPU ") for row in rows)
