"""Copies of the source tree for build and install tests."""

import shutil
from typing import TYPE_CHECKING

from tests.plugins.conftest import ROOT

if TYPE_CHECKING:
    from pathlib import Path

CACHING_PROJECT = "packages/hypercache-caching"
_NAMES = ("hypercache", "packages", "twisted", "tools", "examples", "docs", "etc", "benchmarks", "locks")
_FILES = ("Makefile", "pyproject.toml", "hatch_build.py", "README.md", "LICENSE", "CHANGELOG.md", "CONTRIBUTING.md", ".gitignore")
_FILES += (".python-version",)


def copy_sources(to: Path) -> Path:
    """Copy the checkout, without the tests, into a new folder."""
    left_out = shutil.ignore_patterns("__pycache__", "dropin.cache", "*.so")
    for name in _NAMES:
        shutil.copytree(ROOT / name, to / name, ignore=left_out)
    for name in _FILES:
        shutil.copy(ROOT / name, to)
    return to
