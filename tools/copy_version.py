#!/usr/bin/env python3
"""Copies the version from hypercache/version.py into the files that must repeat it."""

import re
from pathlib import Path
from typing import Final

from hypercache.version import __version__

ROOT: Final = Path(__file__).parents[1]
FILES: Final = (
    "etc/Dockerfile",
    "etc/compose.yaml",
    "etc/helm/Chart.yaml",
    "etc/helm/values.yaml",
    "etc/kubernetes.yaml",
    "docs/guide/installing.md",
    "docs/guide/kubernetes.md",
)
MENTION: Final = re.compile(
    r"(\bhypercache:|\bhypercache, version |\bimage\.version=|^version: |^appVersion: )(\d+(?:\.\w+)+)", re.MULTILINE
)
"""An image tag, the output of ``--version``, the image's label or the chart's version. The second group is the version."""


def updated(text: str, version: str = __version__) -> str:
    """Return a text in which every mention has the given version."""
    return MENTION.sub(lambda mention: mention[1] + version, text)


if __name__ == "__main__":
    for name in FILES:
        file = ROOT / name
        file.write_text(updated(file.read_text(encoding="utf-8")), encoding="utf-8")
