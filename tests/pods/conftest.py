"""The image, a private network and a container engine. A machine that cannot provide them skips the tests with the reason."""

from __future__ import annotations

import os
import subprocess
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from click.testing import CliRunner

from hypercache.cli import main
from tests.conftest import program
from tests.pods.container import Engine
from tests.pods.image import Image, build, prepared_marks
from tests.pods.load import PASSWORD
from tests.pods.network import Network, private_network

if TYPE_CHECKING:
    from collections.abc import Iterator

_PACKAGES = {"buildah": "buildah", "bwrap": "bubblewrap", "ip": "iproute2", "nft": "nftables", "unshare": "util-linux"}
_KERNEL_CHECK = "ip link add bridge0 type bridge; ip link add type veth; nft add table ip test"


@pytest.fixture(scope="session")
def image() -> Image:
    if os.geteuid() != 0:
        pytest.skip("containers require root")
    for name, package in _PACKAGES.items():
        program(name, package)
    command = ["unshare", "--net", "--pid", "--fork", "--mount-proc", "sh", "-ec", _KERNEL_CHECK]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"containers require namespaces, bridges and nftables: {done.stderr.strip()}")
    if not all(each.exists() for each in prepared_marks()):
        pytest.skip("the base images are missing: make containers, which requires debootstrap and micromamba")
    return build()


@pytest.fixture
def network(image: Image) -> Iterator[Network]:
    with private_network() as network:
        yield network


@pytest.fixture
def engine(image: Image, tmp_path: Path) -> Iterator[Engine]:
    """Yield an engine, and check the memory and the log of each of its containers at the end."""
    engine = Engine(image, tmp_path / "containers")
    yield engine
    engine.check()


def new_credentials() -> dict[str, bytes]:
    """Return the entries of the secret that the guide creates."""
    with tempfile.TemporaryDirectory() as folder:
        assert CliRunner().invoke(main, ["keygen", f"{folder}/keys"]).exit_code == 0
        return {"keys": Path(folder, "keys").read_bytes(), "password": PASSWORD.encode()}
