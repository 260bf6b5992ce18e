"""Fixtures for the tests of the distributions."""

from typing import TYPE_CHECKING
from zipfile import ZipFile

import pytest

from tests.packaging.checkouts import CACHING_PROJECT
from tests.packaging.test_core_installed import build
from tests.plugins.conftest import ROOT

if TYPE_CHECKING:
    from pathlib import Path


@pytest.fixture(scope="session")
def caching_package(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a folder for PYTHONPATH that has the unpacked wheel of hypercache-caching."""
    directory = tmp_path_factory.mktemp("hypercache-caching")
    with ZipFile(build("wheel", directory / "wheel", ROOT / CACHING_PROJECT)) as wheel:
        wheel.extractall(directory / "site")
    return directory / "site"
