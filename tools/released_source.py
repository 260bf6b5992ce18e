"""The released commits, and their source from the git history."""

from __future__ import annotations

import io
import subprocess
import tarfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

COMMITS: Final = ("7382932", "c86b21b", "4654dcb1", "d7fc52bb", "fbc6053b", "ead51d86", "95a149d0")

# The first release served its admin port with Klein, which is no longer a dependency.
_KLEIN_STUB: Final = """
from twisted.web.resource import Resource
from twisted.web.static import Data


class Klein:
    def route(self, *args, **kwargs):
        return lambda function: function

    def resource(self):
        root = Resource()
        root.putChild(b"health", Data(b"{}", "application/json"))
        return root
"""


def extract(commit: str, directory: Path, paths: Sequence[str] = ("hypercache", "twisted")) -> None:
    """Make a directory from which a release can be imported. Raises CalledProcessError if the checkout lacks the commit."""
    command = ["git", "archive", commit, *paths]
    archive = subprocess.run(command, cwd=Path(__file__).parent.parent, stdout=subprocess.PIPE, check=True)
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(directory, filter="data")
    (directory / "klein.py").write_text(_KLEIN_STUB)
