"""Short runs of the benchmarks of a full cache and a large cache."""

import json
import os
import shutil
import subprocess
import sys
from typing import TYPE_CHECKING, Any

import pytest
import redis
from redis.crc import key_slot

from benchmarks import load
from benchmarks.processes import redis_server
from tests.conftest import PATIENCE_SECONDS, newer_server
from tests.plugins.conftest import ROOT

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [
    pytest.mark.process,
    pytest.mark.trial,
    pytest.mark.skipif(not shutil.which("cc"), reason="needs a C compiler (Debian package gcc)"),
]


def rows_of(arguments: str, directory: Path) -> dict[str, Any]:
    """Run a benchmark, and return the last row of each measure."""
    command = [sys.executable, "-m", "benchmarks", *arguments.split(), "--quick", f"--json={directory / 'rows.json'}"]
    environment = os.environ | {"VALKEY9_SERVER": newer_server("Valkey")}
    subprocess.run(command, cwd=ROOT, env=environment, check=True, timeout=PATIENCE_SECONDS)
    rows = {row["what"].partition(": ")[2]: row for row in json.loads((directory / "rows.json").read_text())}
    assert "failed" not in rows
    return rows


def test_client_routes_keys_by_slot_and_counts_errors() -> None:
    program, half = newer_server("Valkey"), 8192
    with redis_server(program=program) as first, redis_server("--maxmemory", "1", program=program) as full:
        ports = f"{first.port} " * half + f"{full.port} " * half
        command = [str(load.compiled("cache_load")), "0", "1000", "0", "1000", "inf", "1"]
        result = subprocess.run(command, input=ports, capture_output=True, text=True, check=True, timeout=PATIENCE_SECONDS)
        with redis.Redis(port=first.port) as client:
            assert max(map(key_slot, client.scan_iter())) < half
    counts = json.loads(result.stdout)
    assert 0 < counts["errors"] < counts["misses"] < counts["reads"]
    assert result.stderr.startswith("-OOM")


def test_full_cache_runs_on_both_servers(tmp_path: Path) -> None:
    rows = rows_of("full-cache --nodes=1 --only=cache-aside,lru,plain", tmp_path)
    assert all(30 < rows["misses in %"][name] < 60 and rows["errors"][name] == 0 for name in ("ours", "peer"))


def test_large_cache_runs_on_both_servers(tmp_path: Path) -> None:
    assert rows_of("large-cache --size=1000 --only=unsharded,load", tmp_path)["CPU s"]["ratio"] > 0
