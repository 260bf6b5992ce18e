"""Runs an image as a container engine does: as process 1, on a read-only root file system, without capabilities."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import threading
import time
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

from tests.conftest import PATIENCE_SECONDS
from tests.pods.network import GATEWAY, children

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.pods.image import Image
    from tests.pods.network import Sandbox

_SAMPLE_SECONDS: Final = 0.1


@dataclass(frozen=True)
class Mount:
    source: Path
    target: str
    is_read_only: bool = False


@dataclass(frozen=True)
class Definition:
    """What Kubernetes or Compose tells the engine. Empty fields mean those of the image."""

    host_name: str
    arguments: Sequence[str] = ()
    entry_point: Sequence[str] = ()
    environment: dict[str, str] = field(default_factory=dict)
    mounts: Sequence[Mount] = ()
    user: str = ""  # UID:GID
    extra_group: int | None = None
    directory: str = ""
    memory_limit: int | None = None  # in bytes
    domain: str = ""  # of the host name
    search_domains: Sequence[str] = ()


class Container:
    """One run of a definition. ``folder`` gets its log and the files that an engine generates."""

    def __init__(self, image: Image, definition: Definition, sandbox: Sandbox, folder: Path) -> None:
        self.definition = definition
        self.peak_bytes = 0  # the highest sum of the VmHWM of its processes
        self._folder = folder
        self._environment = image.environment | {"HOME": "/", "HOSTNAME": definition.host_name} | definition.environment
        user, group = (definition.user or image.config["User"]).split(":")
        groups = "--clear-groups" if definition.extra_group is None else f"--groups={definition.extra_group}"
        self._as_user = [
            "setpriv",
            f"--reuid={user}",
            f"--regid={group}",
            groups,
            "--bounding-set=-all",
            "--inh-caps=-all",
            "--nnp",
        ]
        folder.mkdir(parents=True)
        mounts = [*definition.mounts, *self._name_files(sandbox.address), *self._announce_memory_limit()]
        options = ["--unshare-pid", "--as-pid-1", "--unshare-ipc", "--unshare-uts", "--unshare-cgroup-try"]
        options += ["--hostname", definition.host_name, "--bind", str(image.root), "/", "--proc", "/proc", "--dev", "/dev"]
        for mount in mounts:
            options += ["--ro-bind" if mount.is_read_only else "--bind", str(mount.source), mount.target]
        options += ["--remount-ro", "/", "--chdir", definition.directory or image.config["WorkingDir"], "--clearenv"]
        options += [word for name, value in self._environment.items() for word in ("--setenv", name, value)]
        # Bubblewrap creates the parents of a mount point for root alone.
        for mount in mounts:
            (image.root / mount.target.lstrip("/")).parent.mkdir(parents=True, exist_ok=True)
        default_arguments = () if definition.entry_point else image.config["Cmd"]
        command = [*(definition.entry_point or image.config["Entrypoint"]), *(definition.arguments or default_arguments)]
        with (folder / "log").open("wb") as log:
            # As under a real runtime, no signal is ignored. A shell's background job would pass on an ignored SIGINT.
            command = ["env", "--default-signal", *sandbox.enter, "bwrap", *options, *self._as_user, *command]
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        threading.Thread(target=self._sample_memory, daemon=True).start()

    def _name_files(self, address: str) -> list[Mount]:
        name, domain, search = self.definition.host_name, self.definition.domain, self.definition.search_domains
        texts = {"hosts": f"127.0.0.1 localhost\n{address} {f'{name}.{domain}' if domain else ''} {name}\n"}
        texts["resolv.conf"] = f"nameserver {GATEWAY}\n" + (f"search {' '.join(search)}\noptions ndots:5\n" if search else "")
        for file, text in texts.items():
            (self._folder / file).write_text(text)
        return [Mount(self._folder / file, f"/etc/{file}", is_read_only=True) for file in texts]

    def _announce_memory_limit(self) -> list[Mount]:
        """Tell the process its limit, in the file that a cgroup would have. Nothing enforces it: see `peak_bytes`."""
        folder = self._folder / "cgroup"
        folder.mkdir()
        (folder / "memory.max").write_text(f"{self.definition.memory_limit or 'max'}\n")
        return [Mount(folder, "/sys/fs/cgroup", is_read_only=True)]

    @property
    def log(self) -> str:
        return (self._folder / "log").read_text(errors="replace")

    @property
    def status(self) -> int | None:
        """The exit status; None while it runs."""
        return self._process.poll()

    @property
    def pid(self) -> int | None:
        """The host's id of process 1, which is the child of Bubblewrap; None if it is not running."""
        return next((pid for wrapper in children(self._process.pid) for pid in children(wrapper)), None)

    def signal(self, number: int) -> None:
        if (pid := self.pid) is not None:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def wait(self, seconds: float = PATIENCE_SECONDS) -> int:
        return self._process.wait(seconds)

    def stop(self, grace_seconds: float) -> int:
        """Send SIGTERM, and SIGKILL after the grace period. Return the exit status."""
        self.signal(signal.SIGTERM)
        with suppress(subprocess.TimeoutExpired):
            self.wait(grace_seconds)
        return self.kill()

    def kill(self) -> int:
        while self.status is None:
            self.signal(signal.SIGKILL)
            time.sleep(0.02)
        return self.wait()

    def execute(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Run a command in the container, as ``kubectl exec`` does."""
        enter = [str(shutil.which("nsenter")), f"--target={self.pid}", "--mount", "--pid", "--net", "--uts", "--root", "--wd"]
        return subprocess.run(
            [*enter, *self._as_user, *command],
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
            timeout=PATIENCE_SECONDS,
        )

    def _sample_memory(self) -> None:
        while self.status is None:
            if (pid := self.pid) is not None:
                self.peak_bytes = max(self.peak_bytes, _peak_bytes(pid))
            time.sleep(_SAMPLE_SECONDS)


def _peak_bytes(pid: int) -> int:
    """Return the sum of the peak resident sizes of a process and its descendants."""
    try:
        found = re.search(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    except OSError:
        return 0
    return (int(found[1]) << 10 if found else 0) + sum(map(_peak_bytes, children(pid)))


class Engine:
    """Starts containers and remembers them, for the checks at the end of a test."""

    def __init__(self, image: Image, folder: Path) -> None:
        self.image = image
        self.containers: list[Container] = []
        self._folder = folder
        self._lock = threading.Lock()

    def run(self, definition: Definition, sandbox: Sandbox) -> Container:
        with self._lock:
            folder = self._folder / f"{len(self.containers):02}-{definition.host_name}"
            self.containers.append(Container(self.image, definition, sandbox, folder))
            return self.containers[-1]

    def check(self) -> None:
        """Fail if the kernel would have killed a container for its memory, or if one has logged an exception."""
        for each in self.containers:
            name, limit = each.definition.host_name, each.definition.memory_limit
            if limit is not None:
                print(f"{name}: VmHWM {each.peak_bytes >> 20} MiB of {limit >> 20} MiB")
                assert each.peak_bytes < limit, f"{name} has exceeded its memory limit"
            assert "Traceback" not in each.log, each.log
