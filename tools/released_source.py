"""The released commits, and their source from the git history."""

import io
import subprocess
import tarfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

COMMITS: Final = ("7382932", "c86b21b", "4654dcb1", "d7fc52bb", "fbc6053b", "ead51d86", "95a149d0")


def extract(commit: str, directory: Path, paths: Sequence[str] = ("hypercache", "twisted")) -> None:
    """Make a directory from which a release can be imported. Raises CalledProcessError if the checkout lacks the commit."""
    command = ["git", "archive", commit, *paths]
    archive = subprocess.run(command, cwd=Path(__file__).parent.parent, stdout=subprocess.PIPE, check=True)
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(directory, filter="data")
