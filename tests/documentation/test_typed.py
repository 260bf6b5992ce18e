"""Runs the manual's console blocks and checks their output."""

import os
import shutil
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from hypercache.core import _compiled
from tests.conftest import program
from tests.documentation.pages import pages
from tests.packaging.checkouts import copy_sources
from tests.packaging.test_core_installed import Environment
from tests.plugins.conftest import ROOT

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.process
OFFLINE = {"PIP_NO_INDEX": "1", "PIP_NO_BUILD_ISOLATION": "0", "PIP_DISABLE_PIP_VERSION_CHECK": "1"}
"""All dependencies are already installed. For pip, 0 here disables build isolation."""
SCRIPTS = {
    "hypercache": "hypercache.cli import main",
    "twistd": "twisted.scripts.twistd import run as main",
    "pip": "pip import main",
}


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Return a checkout whose environment has all that HyperCache needs."""
    program("redis-cli", "redis-tools")
    copy = copy_sources(tmp_path / "hypercache")
    environment = Environment(copy / ".venv")
    for name, start in SCRIPTS.items():
        script = environment.directory / "bin" / name
        script.write_text(f"#!{environment.python}\nimport sys\nfrom {start}\nsys.exit(main())\n")
        script.chmod(0o755)
    return copy


def read(checkout: Path, *names: Path, **variables: str) -> None:
    """Run the pages in a new network namespace, where the default ports are free."""
    own_network = ["unshare", "--map-root-user", "--net"]
    if shutil.which("unshare") is None or subprocess.run([*own_network, "true"], check=False, capture_output=True).returncode:
        pytest.skip("network namespaces are unavailable (unshare)")
    command = [*own_network, sys.executable, "-m", "tests.documentation.reader", str(checkout), *map(str, names)]
    done = subprocess.run(
        command,
        cwd=ROOT,
        env={**os.environ, **OFFLINE, **variables},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout


@pytest.mark.slow
def test_the_readme_does_what_it_says(checkout: Path) -> None:
    # As after the first `make run`: installing and compiling would take too long.
    (site_packages,) = (checkout / ".venv").glob("lib/*/site-packages")
    (site_packages / "checkout.pth").write_text(f"{checkout}\n")
    for step in (".build-tools", ".installed"):
        (checkout / ".venv" / step).touch()
    shutil.copy(_compiled.__file__, checkout / "hypercache" / "core")
    read(checkout, checkout / "README.md")


@pytest.mark.ecosystem
def test_every_page_does_what_it_says(checkout: Path) -> None:
    read(checkout, *pages(checkout), CFLAGS="-O0")
