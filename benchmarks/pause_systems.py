"""HyperCache and its peer for the `pauses` benchmark, with the operations that differ between them."""

import subprocess
import sys
import tempfile
import time
from abc import ABC, abstractmethod
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import jwt
import redis
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from benchmarks import load
from benchmarks.clusters import cluster
from benchmarks.delayed_link import Route
from benchmarks.processes import free_port, redis_server, wait_for, wait_until_idle
from benchmarks.regions import Pair
from benchmarks.setups import create_credentials, installed_peers, node_settings, peer_options, primary_first

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from benchmarks.processes import Server
    from benchmarks.setups import Setup

_PATIENCE_SECONDS: Final = 600.0
_IDLE_SECONDS: Final = 0.2
_DEPTH: Final = 100
_LATENCY_THRESHOLD_MS: Final = 10
_BACKUP_PIECE_BYTES: Final = 1 << 16
_PAGES: Final = ("/metrics", "/stats", "/status", "/cluster", "/health/ready")
_REPORTS: Final = ("INFO everything", "MEMORY STATS", "MEMORY DOCTOR", "CLIENT LIST", "DBSIZE", "SLOWLOG GET")


def wait_until(condition: Callable[[], object], what: str) -> None:
    """Wait for a condition on a server that may be loading."""

    def is_met() -> object:
        try:
            return condition()
        except redis.BusyLoadingError:
            return False

    wait_for(is_met, what, _PATIENCE_SECONDS)


class System(ABC):
    """A primary and its replicas. They stop when ``stack`` is closed.

    Attributes:
        servers: the processes, starting with the primary.
    """

    servers: list[Server]

    def __init__(self, setup: Setup, stack: ExitStack) -> None:
        self.setup = setup
        self.access = load.Access(setup.tls)
        self._stack = stack
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self._program = next(iter(installed_peers().values()))
        create_credentials(setup, self._directory)

    def ask(self, *words: object, server: Server | None = None) -> Any:
        """Run a command, by default at the primary. A single word may be a whole command line."""
        port = (server or self.servers[0]).port
        tls = {"ssl": self.setup.tls, "ssl_cert_reqs": None, "ssl_check_hostname": False}
        with redis.Redis(port=port, socket_timeout=_PATIENCE_SECONDS, retry=None, protocol=2, **tls) as client:
            return client.execute_command(*(words if words[1:] else str(words[0]).split()))

    def info(self, section: str, server: Server | None = None) -> dict[str, Any]:
        """Return a section of INFO."""
        return dict(self.ask("INFO", section, server=server))

    def send(self, request: str, count: int) -> None:
        """Send a request of `benchmarks.load` for each of ``count`` keys, on one connection."""
        depth = _DEPTH if count % _DEPTH == 0 else 1
        load.ask(self.servers[0], request, count, keys=count, depth=depth, connections=1, access=self.access)

    def rest(self) -> None:
        """Wait until the background work has finished."""
        wait_until_idle(self.servers, _IDLE_SECONDS)

    def prepare(self) -> None:
        """Get ready for a measurement."""
        self.rest()
        self.ask("CONFIG", "SET", "latency-monitor-threshold", _LATENCY_THRESHOLD_MS)
        self.ask("LATENCY RESET")

    def latency_events(self) -> dict[str, int]:
        """Return the longest duration of each LATENCY event at the primary, in milliseconds, longest first."""
        return {each[0].decode(): each[3] for each in sorted(self.ask("LATENCY LATEST"), key=lambda each: -each[3])}

    def save(self, command: str = "BGSAVE", meanwhile: Callable[[], object] = tuple) -> None:
        """Write a snapshot or rewrite the log."""
        self.ask(command)
        meanwhile()
        flags = ("rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled")
        wait_until(lambda: not any(map(self.info("persistence").get, flags)), "the end of the snapshot")

    def monitor(self) -> None:
        """Request what monitoring tools request."""
        for each in _REPORTS:
            self.ask(each)

    def copy_to_replica(self) -> None:
        """Give a new Valkey server a full copy."""
        with ExitStack() as stack:
            self._add_replica(stack)

    def _add_replica(self, stack: ExitStack, *options: str) -> Server:
        role = ("--replicaof", "127.0.0.1", str(self.servers[0].port))
        replica = stack.enter_context(redis_server(*options, *role, program=self._program, tls=self.setup.tls, pin=False))
        wait_until(lambda: self.info("replication", replica)["master_link_status"] == "up", "the replica")
        return replica

    @abstractmethod
    def back_up(self, meanwhile: Callable[[], object] = tuple) -> None:
        """Write a backup."""

    @abstractmethod
    def join(self) -> None:
        """Add a member that gets all keys."""

    @abstractmethod
    def restart_replica(self, while_down: Callable[[], object] = tuple) -> None:
        """Kill a replica, and wait until it is back and in sync."""

    @abstractmethod
    def copy_to_standby(self) -> None:
        """Give a standby its first copy."""


class Ours(System):
    """HyperCache, with a round of background repair per ``repair_seconds``."""

    def __init__(self, setup: Setup, stack: ExitStack, repair_seconds: float, *, tokens: bool = False) -> None:
        super().__init__(setup, stack)
        self._key = rsa.generate_private_key(65537, 2048)
        self.repair_seconds = repair_seconds
        # A node with a password requires a key on its remote port.
        self._remote_key = [f"remote.key_file={self._directory}/remote.keys"] if setup.production else []
        settings = [*node_settings(setup, self._directory), "persistence.rewrite_after=0", "remote.listen=0", *self._remote_key]
        # A node that joins gets a copy, as a new replica of the peer does.
        settings += [f"replication.replicas={setup.nodes + 1}", f"replication.repair_interval={repair_seconds}"]
        if tokens:
            keys = self._directory / "keys.pem"
            keys.write_bytes(self._key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
            settings += ["resp.authenticators=jwt", f"jwt.keys={keys}", "jwt.issuer=issuer", "jwt.audience=cache"]
            settings += ["jwt.users=service=service", f"audit.file={self._directory / 'audit.log'}"]
        self._cluster = stack.enter_context(cluster(setup.nodes, *settings))
        self._find_primary()

    def _find_primary(self) -> None:
        self.servers = primary_first(self.setup, self._cluster.nodes)

    def prepare(self) -> None:
        """Also follow a change of the primary."""
        self._find_primary()
        super().prepare()

    def monitor(self) -> None:
        """Also read the pages of the admin port."""
        super().monitor()
        for path in _PAGES:
            self._cluster.page(self.servers[0], path)

    def back_up(self, meanwhile: Callable[[], object] = tuple) -> None:
        """Run ``hypercache backup``. Its output is not read during ``meanwhile``, so a large backup stays open."""
        command = [str(Path(sys.executable).with_name("hypercache")), "backup", "-", f"--url=127.0.0.1:{self.servers[0].port}"]
        with tempfile.TemporaryFile() as errors, subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors) as process:
            assert process.stdout
            process.stdout.read(_BACKUP_PIECE_BYTES)
            meanwhile()
            while process.stdout.read(_BACKUP_PIECE_BYTES):
                pass
            if process.wait():
                errors.seek(0)
                raise SystemExit(f"hypercache backup failed: {errors.read().decode().strip()}")

    def join(self) -> None:
        """Add a node."""
        self.servers.append(self._cluster.add())
        self._cluster.settle(len(self.servers))

    def restart_replica(self, while_down: Callable[[], object] = tuple) -> None:
        """Restart a node with its data directory."""
        self.servers[-1] = self._cluster.restart(self.servers[-1], while_down)
        wait_until(lambda: self._cluster.page(self.servers[-1], "/health/ready"), "the node")
        wait_until(lambda: self.ask("SET restarted 1") and self.ask("DEL restarted"), "the primary")
        self._cluster.settle(len(self.servers))
        wait_until(self._is_in_sync, "the replica")

    def _is_in_sync(self) -> bool:
        replicas = [each for each in self.info("replication").values() if isinstance(each, dict)]
        return sum(each.get("state") == "online" for each in replicas) == len(self.servers) - 1

    def copy_to_standby(self) -> None:
        """Connect a standby cluster of one node."""
        port = free_port()
        with cluster(1, f"cluster.sharding={self.setup.sharding}", f"remote.listen={port}", *self._remote_key) as standby:
            both = Pair(self._cluster, standby, [f"127.0.0.1:{port}"], Route())
            both.connect()
            both.disconnect()

    def token(self, user: str, seconds: int) -> str:
        """Return an RS256 token that the nodes accept."""
        return jwt.encode(
            {"iss": "issuer", "aud": "cache", "sub": user, "exp": int(time.time()) + seconds}, jwt.Key.load(self._key, "RS256")
        )

    def repair(self) -> None:
        """Wait for a round of background repair."""
        time.sleep(self.repair_seconds)


class Peer(System):
    """Valkey or Redis. A backup is a snapshot, and a standby is a replica."""

    def __init__(self, setup: Setup, stack: ExitStack) -> None:
        super().__init__(setup, stack)
        self._options = [*peer_options(setup, self._directory), "--auto-aof-rewrite-percentage", "0"]
        self.servers = [stack.enter_context(redis_server(*self._options, program=self._program, tls=setup.tls, pin=False))]
        self._last_replica = ExitStack()
        for _ in range(setup.nodes - 1):
            self.join()

    def back_up(self, meanwhile: Callable[[], object] = tuple) -> None:
        """Write a snapshot."""
        self.save()
        meanwhile()

    def join(self) -> None:
        """Add a replica."""
        self._last_replica = self._stack.enter_context(ExitStack())
        self.servers.append(self._add_replica(self._last_replica, *self._options))

    def restart_replica(self, while_down: Callable[[], object] = tuple) -> None:
        """Replace a replica: one that restarts from an AOF needs a full copy too."""
        self._last_replica.close()
        self.servers.pop()
        while_down()
        self.join()

    def copy_to_standby(self) -> None:
        """Give a replica a full copy."""
        self.copy_to_replica()


@contextmanager
def systems(setup: Setup, repair_seconds: float, *, tokens: bool = False) -> Iterator[tuple[Ours, Peer]]:
    """Run HyperCache and the peer."""
    with ExitStack() as stack:
        yield Ours(setup, stack, repair_seconds, tokens=tokens), Peer(setup, stack)
