"""Builds etc/Dockerfile with Buildah, from the base images and wheels that tools/base-images has prepared."""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

ROOT: Final = Path(__file__).parents[2]
FOLDER: Final = ROOT / "build" / "pods"
DOCKERFILE: Final = ROOT / "etc" / "Dockerfile"
_BUILT: Final = FOLDER / "image"
_PATH: Final = "/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin"
# The build has no network, and what Buildah keeps outside of its storage ends with the mount namespace.
_MOUNTS: Final = 'for each in /run /var/lib/containers; do mount --mkdir -t tmpfs none $each; done; "$@"'
_ISOLATED: Final = ("unshare", "--net", "--mount", "sh", "-ec", _MOUNTS, "-")


@dataclass(frozen=True)
class Image:
    """A file system, and the configuration that a container engine would read."""

    root: Path
    config: dict[str, Any]

    @property
    def environment(self) -> dict[str, str]:
        return dict(each.split("=", 1) for each in self.config["Env"])


def base_images() -> dict[str, Path]:
    """Return the folder of each image that the Dockerfile starts from."""
    names = [line.split()[1] for line in DOCKERFILE.read_text().splitlines() if line.startswith("FROM ")]
    return {name: FOLDER / "bases" / name.replace(":", "-") for name in names}


def prepared_marks() -> list[Path]:
    """Return the files that tools/base-images creates when it has finished a folder."""
    return [folder / ".installed" for folder in (*base_images().values(), FOLDER / "wheels")]


def build() -> Image:
    """Return the image of this checkout. It is built again only if its inputs have changed."""
    with (FOLDER / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        config = _BUILT / f"{_digest_of_inputs()}.json"
        if not config.exists():
            shutil.rmtree(_BUILT, ignore_errors=True)
            _BUILT.mkdir()
            config.write_text(json.dumps(_build_into(_BUILT / "root")))
        return Image(_BUILT / "root", json.loads(config.read_text()))


def _digest_of_inputs() -> str:
    admitted = [ROOT / line[1:] for line in DOCKERFILE.with_suffix(".dockerignore").read_text().split("\n") if line.startswith("!")]
    digest = hashlib.sha256(repr([each.stat().st_mtime for each in prepared_marks()]).encode())
    for path in sorted(file for each in admitted for file in (each, *each.rglob("*"))):
        if path.is_file() and path.suffix not in (".pyc", ".so", ".cache"):
            digest.update(bytes(path) + path.read_bytes())
    return digest.hexdigest()


def _build_into(root: Path) -> dict[str, Any]:
    for name, folder in base_images().items():
        _import_base(name, folder)
    # The compiled core is cached as in a build outside of a container.
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "hypercache"
    cache.mkdir(parents=True, exist_ok=True)
    (FOLDER / "pip.conf").write_text("[global]\nno-index = true\nfind-links = /wheels\n")
    mounts = [f"{FOLDER}/pip.conf:/etc/pip.conf:ro", f"{FOLDER}/wheels:/wheels:ro", f"{cache}:/root/.cache/hypercache"]
    options = ["--isolation=chroot", "--pull-never", "--format=docker", *(f"--volume={each}" for each in mounts)]
    _buildah("build", *options, f"--file={DOCKERFILE}", "--tag=hypercache", f"--output=type=tar,dest={root}.tar", str(ROOT))
    root.mkdir()
    subprocess.run(["tar", "--extract", "--numeric-owner", f"--file={root}.tar", f"--directory={root}"], check=True)
    root.with_suffix(".tar").unlink()
    config: dict[str, Any] = json.loads(_buildah("inspect", "--type=image", "hypercache"))["Docker"]["config"]
    _buildah("rmi", "hypercache")
    _buildah("rmi", "--prune")
    return config


def _import_base(name: str, folder: Path) -> None:
    imported = FOLDER / "storage" / f"{folder.name}.imported"
    if imported.exists() and imported.stat().st_mtime > (folder / ".installed").stat().st_mtime:
        return
    container = _buildah("from", "scratch").strip()
    _buildah("copy", container, str(folder), "/")
    _buildah("config", f"--env=PATH={_PATH}", container)
    _buildah("commit", "--rm", "--format=docker", container, name)
    imported.touch()


def _buildah(*arguments: str) -> str:
    # The driver overlay would not work inside a container.
    storage = [f"--root={FOLDER}/storage", "--runroot=/run/storage", "--storage-driver=vfs"]
    command = [*_ISOLATED, "buildah", *storage, *arguments]
    done = subprocess.run(command, env={"PATH": os.environ["PATH"], "HOME": "/root"}, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"buildah {arguments[0]} failed:\n{done.stdout}{done.stderr}"
    return done.stdout
