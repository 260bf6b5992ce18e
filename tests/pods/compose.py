"""Runs the services of a Compose file. Docker Compose itself interprets the file; no Docker engine is needed."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from typing import TYPE_CHECKING, Any, Final

from tests.conftest import wait_until
from tests.pods.container import Definition, Mount
from tests.pods.image import FOLDER

if TYPE_CHECKING:
    from pathlib import Path

    from tests.pods.container import Container, Engine
    from tests.pods.network import Network, Sandbox

PROGRAM: Final = FOLDER / "compose" / "bin" / "docker-compose"
_SECONDS: Final = {"h": 3600, "m": 60, "s": 1}


class Compose:
    """A project. Relative paths in ``file`` start at ``folder``, which also gets the volumes."""

    def __init__(self, engine: Engine, network: Network, file: Path, folder: Path) -> None:
        folder.mkdir(parents=True)
        command = [PROGRAM, f"--file={file}", f"--project-directory={folder}", "config", "--format=json"]
        self._project = json.loads(subprocess.check_output(command, env={"HOME": str(folder)}))
        self.services: dict[str, dict[str, Any]] = self._project["services"]
        self.containers: dict[str, Container] = {}
        self._sandboxes: dict[str, Sandbox] = {}
        self._engine = engine
        self._network = network
        self._folder = folder
        network.resolve = lambda name: [each.address for each in filter(None, [self._sandboxes.get(name)])]

    def close(self) -> None:
        for name in list(self.containers):
            self.containers.pop(name).kill()
            self._sandboxes.pop(name).close()

    def up(self) -> None:
        """Start the services that are not running, at new addresses, and wait until the image's health check passes."""
        for name in self.services.keys() - self.containers.keys():
            self._sandboxes[name] = self._network.sandbox()
            self.containers[name] = self._engine.run(self._definition(name), self._sandboxes[name])
        _, *check = self._engine.image.config["Healthcheck"]["Test"]
        for name, container in self.containers.items():
            wait_until(lambda each=container: each.status is not None or not each.execute(*check).returncode, what=name)
            assert container.status is None, container.log

    def down(self, name: str, *, with_volumes: bool = False) -> None:
        """Stop a service within its grace period, and remove its container."""
        parts = re.findall(r"(\d+)([hms])", self.services[name].get("stop_grace_period", "10s"))
        container = self.containers[name]
        assert container.stop(sum(int(number) * _SECONDS[unit] for number, unit in parts)) == 0, container.log
        del self.containers[name]
        self._sandboxes.pop(name).close()
        for volume in self.services[name]["volumes"] if with_volumes else ():
            shutil.rmtree(self._folder / volume["source"])

    def published(self, name: str) -> tuple[str, int]:
        """Return the address to which a service's published port leads."""
        (port,) = self.services[name]["ports"]
        return self._sandboxes[name].address, port["target"]

    def _definition(self, name: str) -> Definition:
        service = self.services[name]
        mounts = [Mount(self._volume(each["source"], each["target"]), each["target"]) for each in service["volumes"]]
        for each in service["secrets"]:
            mounts.append(Mount(self._project["secrets"][each["source"]]["file"], each["target"], is_read_only=True))
        return Definition(
            host_name=name,
            arguments=service["command"],
            entry_point=service.get("entrypoint") or (),
            environment=service["environment"],
            mounts=mounts,
            user=service.get("user", ""),
            memory_limit=int(service["mem_limit"]),
        )

    def _volume(self, name: str, target: str) -> Path:
        """Return the folder of a volume. A new one gets the owner of its mount point in the image."""
        folder, original = self._folder / name, (self._engine.image.root / target.lstrip("/")).stat()
        if not folder.exists():
            folder.mkdir()
            os.chown(folder, original.st_uid, original.st_gid)
        return folder
