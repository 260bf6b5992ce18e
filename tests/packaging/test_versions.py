"""Dependency versions: known broken releases are excluded, and the lowest allowed versions work together."""

import os
import subprocess
import sys
import tomllib
from importlib import metadata
from typing import TYPE_CHECKING

import pytest
from packaging.requirements import Requirement

from tests.packaging.test_core_installed import Environment
from tests.plugins.conftest import ROOT

if TYPE_CHECKING:
    from pathlib import Path

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
EXTRAS = PROJECT["optional-dependencies"]
RUNS = [Requirement(line) for line in PROJECT["dependencies"] + EXTRAS["redis"] + EXTRAS["postgres"] + EXTRAS["otel"]]


@pytest.mark.parametrize(
    ("name", "version"),
    [
        ("lmdb", "2.1.0"),
        ("lmdb", "2.2.0"),
        ("lmdb", "2.2.1"),
        # With a pyOpenSSL from 26.2 on, the admin port over TLS never answers.
        ("Twisted", "25.5.0"),
    ],
)
def test_a_release_that_is_broken_is_not_allowed(name: str, version: str) -> None:
    (requirement,) = (each for each in RUNS if each.name == name)
    assert version not in requirement.specifier
    assert requirement.specifier.contains(metadata.version(name))


@pytest.mark.parametrize("name", ["Twisted", "pyOpenSSL"])
def test_a_library_whose_private_attributes_are_used_has_an_upper_bound(name: str) -> None:
    (requirement,) = (each for each in RUNS if each.name == name)
    assert not requirement.specifier.contains("99")


@pytest.mark.ecosystem
def test_the_lowest_allowed_versions_work_together(tmp_path: Path) -> None:
    lowest = []
    for each in RUNS:
        if each.marker is None or each.marker.evaluate():
            (version,) = (bound.version for bound in each.specifier if bound.operator == ">=")
            lowest.append(f"{each.name}[{','.join(each.extras)}]=={version}.*")
    # Test-only dependencies come from the test environment.
    environment = Environment(tmp_path / "environment")
    pip = [sys.executable, "-m", "pip", "--python", environment.python, "--disable-pip-version-check", "install", "--quiet"]
    subprocess.run([*pip, "--ignore-installed", *lowest], check=True, timeout=900)
    which = [
        "tests/admin",
        "tests/net/auth",
        "tests/net/layers",
        "tests/net/tls/test_client_and_admin_ports.py",
        "tests/net/tracing",
        "tests/cli",
    ]
    which += [
        "tests/storage_tier/write_behind/test_service.py",
        "tests/storage_tier/backends/test_contract.py",
        "tests/persistence/raft/test_snapshots.py",
    ]
    command = [environment.python, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-m", "not trial", *which]
    path = f"{environment.directory / 'bin'}{os.pathsep}{os.environ['PATH']}"
    subprocess.run(command, cwd=ROOT, env={**os.environ, "PATH": path, "PYTHONPATH": str(ROOT)}, check=True, timeout=1800)
