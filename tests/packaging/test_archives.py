"""Wheels and source archives contain only the listed files, and no stray files from the checkout."""

import os
import subprocess
import sys
import tarfile
from pathlib import Path
from zipfile import ZipFile

import pytest

from tests.conftest import BUILD_SECONDS
from tests.packaging.checkouts import copy_sources

pytestmark = pytest.mark.ecosystem

SECRET = b"the key that all nodes share"
MADE_BY_HAND = (
    *("keys", "two/identity.json", "hypercache-data/keys", "hypercache/keys", "hypercache/core/keys.json", "twisted/plugins/keys"),
    *("tools/keys", "docs/keys", "etc/ours.toml", "examples/keys", ".env"),
    *("examples/hypercache-echo/passphrase", "examples/hypercache-echo/one/identity.json", "examples/hypercache-echo/keys.pem"),
)


@pytest.fixture(scope="module")
def checkout(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a copy of the sources with stray keys and data files."""
    copy = copy_sources(tmp_path_factory.mktemp("sources") / "hypercache")
    for name in MADE_BY_HAND:
        path = copy / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(SECRET)
    return copy


def contents(archive: Path) -> dict[str, bytes]:
    """Return the files of an archive by their names."""
    if archive.suffix == ".whl":
        with ZipFile(archive) as wheel:
            return {name: wheel.read(name) for name in wheel.namelist()}
    with tarfile.open(archive) as opened:
        files = [(each.name.partition("/")[2], opened.extractfile(each)) for each in opened]
        return {name: file.read() for name, file in files if file is not None}


@pytest.mark.parametrize("kind", ["sdist", "wheel"])
@pytest.mark.parametrize("project", [".", "examples/hypercache-echo"])
def test_an_archive_holds_the_whole_package_and_neither_keys_nor_data(
    checkout: Path, tmp_path: Path, project: str, kind: str
) -> None:
    command = [sys.executable, "-m", "hatchling", "build", "-t", kind, "-d", str(tmp_path)]
    # The build is faster without the core.
    environment = {**os.environ, "HATCH_BUILD_NO_HOOKS": "true"}
    subprocess.run(command, cwd=checkout / project, env=environment, check=True, capture_output=True, timeout=BUILD_SECONDS)
    (archive,) = tmp_path.iterdir()
    held = contents(archive)
    assert [name for name, content in held.items() if SECRET in content] == []
    sources = next(path for path in (checkout / project / "src", checkout / project) if path.exists())
    package = {str(path.relative_to(sources)) for path in (sources / "hypercache").rglob("*") if path.is_file()}
    assert package - {*MADE_BY_HAND} - {name.removeprefix("src/") for name in held} == set()
