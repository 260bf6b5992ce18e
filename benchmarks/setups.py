"""HyperCache, Valkey and Redis, started with equivalent settings."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec
import redis

from benchmarks.clusters import cluster
from benchmarks.processes import TWISTD, node, redis_server, wait_for

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.processes import Server

OURS: Final = "HyperCache"
USER, PASSWORD = "app", "secret"
LEVEL_DATABASES: Final = {"quorum": 1, "raft": 2}
_USER_RULES: Final = ("on", f">{PASSWORD}", "~*", "&*", "+@all", "-@dangerous")
_CLUSTER_ID: Final = "77"


class Setup(msgspec.Struct, frozen=True):
    """A deployment.

    Attributes:
        nodes: the number of nodes. The peers run a primary, and replicas on the others.
        tls: whether clients and links use TLS.
        production: whether there is an ACL user, a log on disk that is synced every second, and HMAC between our nodes.
        sharding: our ``cluster.sharding``.
        log: whether there is a log on disk, as in production.
    """

    nodes: int = 1
    tls: bool = False
    production: bool = False
    sharding: str = "on"
    log: bool = False

    def client(self, server: Server, *, is_cluster: bool = False) -> Any:
        """Return a client with all permissions."""
        password = PASSWORD if self.production else None
        port = server.redis_cluster_port if is_cluster else server.port
        client = redis.Redis(port=port, password=password, ssl=self.tls, ssl_cert_reqs=None, ssl_check_hostname=False)
        # The replies of CLUSTER commands are needed as they are.
        client.response_callbacks.pop("CLUSTER", None)
        return client


@cache
def builds() -> dict[str, str]:
    """Return the ``twistd`` of this HyperCache and, if ``BASELINE_TWISTD`` names one, of another build."""
    baseline = os.environ.get("BASELINE_TWISTD")
    if baseline and not shutil.which(baseline):
        raise SystemExit("BASELINE_TWISTD does not name a program")
    return {OURS: TWISTD} | ({"baseline": baseline} if baseline else {})


@cache
def installed_peers() -> dict[str, str]:
    """Return the programs of Valkey and Redis by name and version, such as ``Valkey 9.1.0``. A baseline build replaces them."""
    found: dict[str, str] = {}
    if len(builds()) > 1:
        return found
    for name, variable, default in (("Valkey", "VALKEY9_SERVER", "valkey-server"), ("Redis", "REDIS8_SERVER", "redis-server")):
        program = shutil.which(os.environ.get(variable) or default)
        if program is None and os.environ.get(variable):
            raise SystemExit(f"{variable} does not name a program")
        if program is not None:
            output = subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout
            found[f"{name} {re.findall(r'v=([0-9.]+)', output)[0]}"] = program
    if not found:
        raise SystemExit("This benchmark needs valkey-server or redis-server: on the PATH, or in VALKEY9_SERVER or REDIS8_SERVER.")
    return found


@contextmanager
def running(setup: Setup, peers_max: int | None = None) -> Iterator[dict[str, list[Server]]]:
    """Run HyperCache and the installed peers, or the first ``peers_max``. Yield their processes by name, ours first.

    A single server has one core and the client another. Several servers are not pinned.
    """
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        directory = Path(name)
        create_credentials(setup, directory)
        systems = {build: stack.enter_context(_hypercache(setup, directory, twistd)) for build, twistd in builds().items()}
        for peer, program in list(installed_peers().items())[:peers_max]:
            systems[peer] = stack.enter_context(primary_with_replicas(setup, directory, program))
        if setup.production:
            for servers in systems.values():
                setup.client(servers[0]).execute_command("ACL", "SETUSER", USER, *_USER_RULES)
        yield systems


def primary_first(setup: Setup, nodes: list[Server], store: str = "0") -> list[Server]:
    """Return our nodes, starting with the primary of an unsharded store."""
    _, port = setup.client(nodes[0]).execute_command("SENTINEL", "get-master-addr-by-name", store)
    return sorted(nodes, key=lambda each: each.port != int(port))


def create_credentials(setup: Setup, directory: Path) -> None:
    """Write the keys and certificates that a set-up needs."""
    commands: list[list[object]] = [["keygen", directory / name] for name in ("keys", "remote.keys")] if setup.production else []
    if setup.tls:
        commands.append(["certs", "ca", "--dir", directory])
        commands += [["certs", "node", "--dir", directory, "--cluster", _CLUSTER_ID, "--node", i + 1] for i in range(setup.nodes)]
    for words in commands:
        subprocess.run([Path(sys.executable).with_name("hypercache"), *map(str, words)], check=True, capture_output=True)


def node_settings(setup: Setup, directory: Path) -> list[str]:
    """Return the settings of our nodes, for `benchmarks.clusters.cluster`. ``directory`` has the credentials."""
    settings = [f"cluster.sharding={setup.sharding}"]
    settings.append(f"persistence.mode={'log' if setup.production or setup.log else 'none'}")
    if setup.production:
        settings += [f"resp.password={PASSWORD}", "security.auth=hmac", f"security.key_file={directory}/keys"]
    if setup.tls:
        for section in ("resp_tls", "cluster_tls")[: setup.nodes]:
            settings += [f"{section}.certificate={directory}/node-{{id}}.pem", f"{section}.key={directory}/node-{{id}}.key"]
    if setup.tls and setup.nodes > 1:
        settings += [f"cluster_tls.ca={directory}/ca.pem", f"cluster.id={_CLUSTER_ID}", "node.id={id}"]
    return settings


@contextmanager
def _hypercache(setup: Setup, directory: Path, twistd: str) -> Iterator[list[Server]]:
    settings = node_settings(setup, directory)
    if setup.nodes == 1:
        with node(*(word for each in settings for word in ("--set", each.format(id=1))), twistd=twistd) as server:
            yield [server]
        return
    settings.append("resp.stores=" + ",".join(f"{number}={level}" for level, number in LEVEL_DATABASES.items()))
    with cluster(setup.nodes, *settings, twistd=twistd) as ours:
        yield ours.nodes


def peer_options(setup: Setup, directory: Path) -> list[str]:
    """Return the options of a Redis or Valkey server. ``directory`` has the certificates."""
    options = ["--repl-diskless-sync-delay", "0", "--client-output-buffer-limit", "replica 0 0 0"]
    if setup.production:
        options += ["--requirepass", PASSWORD, "--masterauth", PASSWORD]
    if setup.production or setup.log:
        options += ["--appendonly", "yes"]
    if setup.tls:
        options += ["--tls-cert-file", f"{directory}/node-1.pem", "--tls-key-file", f"{directory}/node-1.key"]
        options += ["--tls-ca-cert-file", f"{directory}/ca.pem", "--tls-auth-clients", "no", "--tls-replication", "yes"]
    return options


@contextmanager
def primary_with_replicas(setup: Setup, directory: Path, program: str) -> Iterator[list[Server]]:
    """Run a Redis or Valkey primary and its replicas. ``directory`` has the certificates."""
    options = peer_options(setup, directory)
    with ExitStack() as stack:
        servers: list[Server] = []
        for _ in range(setup.nodes):
            role = ["--replicaof", "127.0.0.1", str(servers[0].port)] if servers else []
            servers.append(stack.enter_context(redis_server(*options, *role, program=program, tls=setup.tls, pin=setup.nodes == 1)))
        replicas = [setup.client(each) for each in servers[1:]]
        wait_for(lambda: all(each.info("replication")["master_link_status"] == "up" for each in replicas), "a replica")
        yield servers
