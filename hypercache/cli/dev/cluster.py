"""Starts, restarts and stops the processes of a local cluster."""

import ctypes
import os
import random
import secrets
import shlex
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Any, Final

from hypercache.config import load_settings
from hypercache.errors import ConfigurationError
from hypercache.net.auth.credentials import ANY_NODE, NodeCredential
from hypercache.net.auth.handshake import CertificateIdentity
from hypercache.net.auth.issuing import Authority, Issued, make_authority
from hypercache.net.auth.keyfile import add_key
from hypercache.private_files import make_directory, make_private, private_opener, write_private
from hypercache.transfer.connection import Server
from hypercache.wire.signing import KEY_BYTES

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

HOST: Final = "127.0.0.1"
_OFFSETS: Final = {"resp": 0, "cluster": 1000, "admin": 2000, "resp_cluster": 3000, "remote": 4000}
"""The distance of each port from the client port, as in the default settings."""

_SECTIONS: Final = {
    "node": ("resp", "cluster", "admin", "resp_cluster"),
    "proxy": ("resp", "cluster", "admin"),
    "storage": ("cluster", "admin"),
}
_CLUSTER_ID: Final = 1
_STANDBY_CLUSTER_ID: Final = 2
_FIRST_IDS: Final = {"node": 0, "proxy": 100, "storage": 200, "standby": 300}
_PROGRAM_ID: Final = 400
_KEY_LIFE_SECONDS: Final = 365 * 86_400
_HIGHEST_PORT: Final = 65535
_PORT_ATTEMPTS_COUNT: Final = 20
_WORKER_PORTS: Final = range(20000, 32000)
"""Below Linux's ephemeral ports, of which an outgoing connection could take one before the worker has started."""
_STOP_SECONDS: Final = 15.0
_SET_PARENT_DEATH_SIGNAL: Final = 1
_TWIST: Final = (sys.executable, "-m", "twisted", "--log-format=text", "hypercache")


class Member:
    """One process of the cluster."""

    def __init__(self, role: str, number: int, directory: Path, ports: dict[str, int], *, is_standby: bool = False) -> None:
        kind = "standby" if is_standby else role
        self.role = role
        self.name = f"{kind}-{number}"
        self.node_id = _FIRST_IDS[kind] + number
        self.ports = ports
        self.log = directory / f"{self.name}.log"
        self.data = directory / self.name
        self.arguments = [f"--name={self.name}", f"--data-dir={self.data}", f"--set=node.id={self.node_id}"]
        self.arguments += [f"--set={section}.listen={HOST}:{port}" for section, port in ports.items()]
        self._process: subprocess.Popen[bytes] | None = None
        self._log_start = 0

    @property
    def pid(self) -> int:
        """The process id; 0 before the start."""
        return 0 if self._process is None else self._process.pid

    @property
    def is_running(self) -> bool:
        """Whether the process has started and not exited."""
        return self._process is not None and self._process.poll() is None

    def output(self) -> str:
        """Return the log of the current process."""
        return self.log.read_bytes()[self._log_start :].decode(errors="replace")

    def is_ready(self) -> bool:
        """Return whether the process serves. Raises ConfigurationError if it has exited."""
        if not self.is_running:
            lines = self.output().strip().split("\n")
            reason = next((each for each in lines if "#critical] " in each), lines[-1])
            raise ConfigurationError(f"{self.name} did not start: {reason}")
        return " ready: " in self.output()

    def start(self, environment: Mapping[str, str] | None = None) -> None:
        """Start the process. It does not receive the terminal's Ctrl-C, and on Linux it stops if this process is killed.

        The default ``environment`` is this process' own without the settings, which are meant for another node.
        """
        prctl = getattr(ctypes.CDLL(None), "prctl", None)
        if environment is None:
            environment = {name: text for name, text in os.environ.items() if not name.startswith("HYPERCACHE_") or "PURE" in name}
        with open(self.log, "ab", opener=private_opener) as log:
            make_private(log.fileno())
            self._log_start = log.tell()
            self._process = subprocess.Popen(  # noqa: S603 - a fixed program
                [*_TWIST, self.role, *self.arguments],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment,
                start_new_session=True,
                preexec_fn=None if prctl is None else lambda: prctl(_SET_PARENT_DEATH_SIGNAL, signal.SIGTERM),
            )

    def terminate(self) -> None:
        """Ask the process to stop."""
        if self._process is not None:
            self._process.terminate()

    def wait(self, deadline: float) -> None:
        """Wait for the process to exit, and kill it at the monotonic time ``deadline``."""
        if self._process is not None:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(max(0.0, deadline - time.monotonic()))
            self._process.kill()
            self._process.wait()

    def as_json(self) -> dict[str, Any]:
        """Return the name, role, process id, addresses and log file."""
        addresses = {section: f"{HOST}:{port}" for section, port in self.ports.items()}
        return {"name": self.name, "role": self.role, "pid": self.pid, **addresses, "log": str(self.log)}


class LocalCluster:
    """The members of a cluster whose data and logs are in ``directory``.

    Args:
        counts: the number of processes by role.
        port: the first client port. A port that is in use is replaced by a free one, and 0 means free ports only.
        overrides: settings for all members, as ``section.key=value``. With ``proxy.workers``, each proxy gets ports for them.
        has_remote_port: whether the cache nodes listen for another cluster.
        has_own_auth: whether the members inherit ``security.auth`` from the environment. Without that, TLS or such an override,
            they get a new key.
        source: the cluster whose standby this one will be. The two get different names, ids and ports.
    """

    def __init__(
        self,
        directory: Path,
        counts: dict[str, int],
        port: int,
        overrides: Sequence[str],
        *,
        tls: bool,
        has_remote_port: bool = False,
        has_own_auth: bool = False,
        source: LocalCluster | None = None,
    ) -> None:
        self.id = _STANDBY_CLUSTER_ID if source else _CLUSTER_ID
        self.ca = directory / ("standby-certs" if source else "certs") / "ca.pem" if tls else None
        roles = [(role, number) for role, count in counts.items() for number in range(1, count + 1)]
        settings = load_settings(overrides=overrides)
        self._password = settings.resp.password or None
        self._workers = settings.proxy.workers
        taken = source.all_ports() if source else []
        sections = _SECTIONS | {"node": (*_SECTIONS["node"], "remote")} if has_remote_port else _SECTIONS
        ports = _choose_ports(port, [role for role, _ in roles], self._workers, sections, taken)
        self.members: list[Member] = [
            Member(role, number, directory, each, is_standby=source is not None)
            for (role, number), each in zip(roles, ports, strict=True)
        ]
        # No node needs to wait for the others when all stop together.
        common = ["replication.last_copy_wait=0", *(["persistence.mode=storage"] if counts["storage"] else [])]
        nodes = [member for member in self.members if member.role == "node"]
        is_new = not nodes[0].data.exists()
        for member in self.members:
            seeds = nodes[:1] if is_new else nodes
            member.arguments += [f"--join={HOST}:{each.ports['cluster']}" for each in seeds if each is not member]
            member.arguments += [f"--set={each}" for each in common if member.role == "node"]
        if self.ca is not None:
            secure_ports(self.ca, [self], ["cluster", "resp"])
            for member in self.members:
                member.arguments += [f"--set=cluster.id={self.id}", "--set=security.auth=mtls"]
        self.program_keys: Path | None = None  # the key file of programs, if the members have got a key
        if not (tls or has_own_auth or any(each.partition("=")[0].strip() == "security.auth" for each in overrides)):
            self._give_keys(directory)
        for member in self.members:
            member.arguments += [f"--set={each}" for each in overrides]
            if settings.log.level != "debug":
                # `is_ready` reads the log.
                member.arguments.append("--set=log.level=info")

    def _give_keys(self, directory: Path) -> None:
        """Create a key for the members and one for programs."""
        of_members, self.program_keys = directory / f"members-{self.id}.keys", directory / f"program-{self.id}.keys"
        program = new_key("program", program="dev")
        write_keys(of_members, new_key("members"), program)
        write_keys(self.program_keys, program)
        for member in self.members:
            member.arguments += ["--set=security.auth=hmac", f"--set=security.key_file={of_members}"]

    def start(self) -> None:
        """Start all processes."""
        for member in self.members:
            member.start()

    def is_ready(self) -> bool:
        """Return whether all members serve. Raises ConfigurationError if one has exited."""
        return all([member.is_ready() for member in self.members])  # noqa: C419 - each member may raise

    def stop(self) -> None:
        """Stop the proxies, then the nodes, then the storage nodes, which receive the nodes' last writes."""
        for role in ("proxy", "node", "storage"):
            members, deadline = [each for each in self.members if each.role == role], time.monotonic() + _STOP_SECONDS
            for member in members:
                member.terminate()
            for member in members:
                member.wait(deadline)

    def all_ports(self) -> list[int]:
        """Return the ports of the members and their workers."""
        proxies = (each.ports["cluster"] for each in self.members if each.role == "proxy")
        of_workers = [first + number for first in proxies for number in range(1, self._workers + 1)]
        return [port for each in self.members for port in each.ports.values()] + of_workers

    def servers(self) -> list[Server]:
        """Return the client ports."""
        ca = None if self.ca is None else str(self.ca)
        return [
            Server(f"{HOST}:{each.ports['resp']}", ca, password=self._password) for each in self.members if "resp" in each.ports
        ]

    def program_settings(self) -> dict[str, Any]:
        """Return the key or the certificate with which `hypercache.connect` reaches the cluster ports, as settings."""
        if self.program_keys is not None:
            return {"security.auth": "hmac", "security.key_file": self.program_keys}
        if self.ca is None:
            return {}
        files = {f"cluster_tls.{key}": path for key, path in _tls_files(self.ca, f"program-{self.id}").items()}
        return files | {"cluster.id": self.id, "node.id": _PROGRAM_ID, "security.auth": "mtls"}

    def redis_cli(self) -> str:
        """Return the command that connects to the first node."""
        tls = f" --tls --cacert {shlex.quote(str(self.ca))}" if self.ca else ""
        return f"redis-cli -p {self.members[0].ports['resp']}{tls}"


def new_key(key_id: str, program: str = "") -> NodeCredential:
    """Return a random key that is valid from now."""
    now = int(time.time())
    return NodeCredential(key_id, ANY_NODE, secrets.token_bytes(KEY_BYTES), now, now + _KEY_LIFE_SECONDS, program)


def write_keys(path: Path, *keys: NodeCredential) -> None:
    """Replace a key file."""
    path.unlink(missing_ok=True)
    for key in keys:
        add_key(path, key)


def secure_ports(ca: Path, clusters: Sequence[LocalCluster], sections: Sequence[str]) -> None:
    """Create a CA and a certificate for each member and for a program. Enable TLS on the ports that ``sections`` names."""
    make_directory(ca.parent)
    issued = make_authority("HyperCache development CA", time.time())
    write_private(ca, issued.certificate)
    authority = Authority(issued)

    def save(name: str, own: Issued) -> dict[str, Path]:
        files = _tls_files(ca, name)
        write_private(files["certificate"], own.certificate)
        write_private(files["key"], own.key)
        return files

    for cluster in clusters:
        if "cluster" in sections:
            name = f"program-{cluster.id}"
            save(name, authority.issue_client(name, time.time(), identity=CertificateIdentity(cluster.id, _PROGRAM_ID)))
        for member in cluster.members:
            files = save(member.name, authority.issue_node(CertificateIdentity(cluster.id, member.node_id), time.time()))
            secured = [each for each in sections if each in member.ports]
            member.arguments += [f"--set={section}_tls.{key}={path}" for section in secured for key, path in files.items()]


def _tls_files(ca: Path, name: str) -> dict[str, Path]:
    return {"certificate": ca.with_name(f"{name}.pem"), "key": ca.with_name(f"{name}.key"), "ca": ca}


def _choose_ports(
    first: int, roles: Sequence[str], workers: int, sections: Mapping[str, Sequence[str]], taken: Sequence[int]
) -> list[dict[str, int]]:
    """Return a port for each section of each member. All stay bound until the end, so that none is chosen twice, or from ``taken``.

    The ``workers`` ports after a proxy's cluster port are free too. Raises ConfigurationError if there is no such range.
    """
    with ExitStack() as probes:

        def bind(wanted: int) -> int:
            if wanted > _HIGHEST_PORT:
                raise OSError(f"there is no port {wanted}")
            return int(probes.enter_context(socket.create_server((HOST, wanted))).getsockname()[1])

        def reserve(wanted: int, further: int) -> int:
            others = random.sample(_WORKER_PORTS, _PORT_ATTEMPTS_COUNT) if further else [0]
            for candidate in [wanted, *others] if wanted else others:
                with suppress(OSError):
                    port = bind(candidate)
                    for each in range(port + 1, port + further + 1):
                        bind(each)
                    return port
            raise ConfigurationError(f"found no {further + 1} consecutive free ports on {HOST}")

        def ports_of(i: int, role: str) -> dict[str, int]:
            further = {"cluster": workers if role == "proxy" else 0}
            # The cluster ports of later members follow those of the workers.
            shifted = {"cluster": workers * roles[:i].count("proxy")}
            return {
                each: reserve(first and first + i + _OFFSETS[each] + shifted.get(each, 0), further.get(each, 0))
                for each in sections[role]
            }

        for port in taken:
            with suppress(OSError):
                bind(port)
        return [ports_of(i, role) for i, role in enumerate(roles)]
