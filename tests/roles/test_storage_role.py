"""Start-up errors of ``twistd hypercache storage``."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conftest import PATIENCE_SECONDS

pytestmark = pytest.mark.process

STRINGS_ONLY_PLUGIN = """
from twisted.plugin import IPlugin
from zope.interface import implementer

from hypercache.interfaces import IStorageBackendFactory
from tests.storage_tier.test_type_probe import DropsType


@implementer(IPlugin, IStorageBackendFactory)
class Factory:
    name = "strings"

    def backend(self, settings, reactor):
        return DropsType()


factory = Factory()
"""


def run(directory: Path, *options: str) -> str:
    """Return the output of a storage node that fails to start."""
    command = [str(Path(sys.executable).with_name("twistd")), "-n", "--pidfile=", "hypercache", "storage"]
    command += ["--listen", "0", "--admin", "off", "--data-dir", str(directory / "data"), *options]
    ended = subprocess.run(command, capture_output=True, text=True, cwd=directory, timeout=PATIENCE_SECONDS)
    assert ended.returncode == 1
    return ended.stdout + ended.stderr


@pytest.mark.medium
def test_storage_node_cannot_found_a_cluster(tmp_path: Path) -> None:
    assert "only a cache node can found a cluster; pass --join" in run(tmp_path)


@pytest.mark.medium
def test_missing_or_invalid_settings_are_named(tmp_path: Path) -> None:
    assert "storage.url" in run(tmp_path, "--join", "127.0.0.1:1", "--set", "storage.backend=redis")
    assert "unknown; known are: lmdb, postgres, redis" in run(tmp_path, "--join", "127.0.0.1:1", "--set", "storage.backend=tape")


@pytest.mark.medium
def test_unusable_backend_stops_the_node(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    result = run(tmp_path, "--join", "127.0.0.1:1", "--set", f"storage.path={tmp_path / 'file'}")
    assert "cannot start" in result
    assert "cannot be opened" in result


@pytest.mark.medium
def test_backend_that_holds_only_strings_stops_the_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    plugins = tmp_path / "site" / "hypercache" / "plugins"
    plugins.mkdir(parents=True)
    (plugins / "strings.py").write_text(STRINGS_ONLY_PLUGIN)
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path / 'site'}{os.pathsep}{Path(__file__).parents[2]}", prepend=os.pathsep)
    result = run(tmp_path, "--join", "127.0.0.1:1", "--set", "storage.backend=strings")
    assert "cannot start: the storage backend strings did not return a test hash" in result
    assert "Traceback" not in result
