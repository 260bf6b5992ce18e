"""The proxy and storage roles provide everything that the shared peer port needs."""

import subprocess
import sys

import pytest

MAKE = """
import sys
from twisted.internet import reactor
from hypercache.config import read_settings
from hypercache.tap import _role
name, directory = sys.argv[1:]
given = ["node.data_dir=" + directory, "cluster.join=127.0.0.1:1"]
_role(name)(read_settings(None, given, environment={}, options=[]).settings, reactor)
print("made")
"""


@pytest.mark.medium
@pytest.mark.parametrize("name", ["proxy", "storage"])
def test_role_can_be_constructed(name, tmp_path):
    result = subprocess.run([sys.executable, "-c", MAKE, name, str(tmp_path / "data")], capture_output=True, text=True, check=False)
    assert result.stdout == "made\n", result.stderr
