"""Normal operation logs no errors."""

import json
import re
import signal
import socket
import ssl
import struct
from typing import TYPE_CHECKING

import pytest

from tests.certificates import TestAuthority
from tests.conftest import PATIENCE_SECONDS, wait_until
from tests.harness.processes import Member, ProcessCluster

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.trial]


def errors_of(*members: Member) -> list[str]:
    """Return the log lines of level error and above, and any output that has bypassed the log."""
    lines = [line for member in members for line in member.log.read_text().splitlines()]
    return [line for line in lines if not line.startswith("{") or json.loads(line)["level"] in ("error", "critical")]


def drop_connections(member: Member) -> None:
    """Close and reset connections to each port, as health checks and clients that exit do."""
    for port in (member.resp_at, member.cluster_at, member.admin_at):
        for resets in (False, True):
            with socket.create_connection(("127.0.0.1", port)) as connection:
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
    for request in (b"BLPOP q 0\r\n", b"SUBSCRIBE c\r\n", b"MULTI\r\nSET a 1\r\n", b"*2\r\n$3\r\nGET", b"KEYS *\r\nWAIT 9 0\r\n"):
        with socket.create_connection(("127.0.0.1", member.resp_at)) as connection:
            connection.sendall(request)
    with socket.create_connection(("127.0.0.1", member.admin_at)) as connection:
        connection.sendall(b"GET /cluster HTTP/1.1\r\nHost: localhost\r\n\r\n")


@pytest.mark.parametrize("tls", [False, True], ids=["plain", "TLS"])
def test_life_of_a_cluster_logs_no_errors(tmp_path: Path, tls: bool) -> None:
    errors = []
    with ProcessCluster(tmp_path, "node.id={number}", "log.format=json", tls=tls) as cluster:
        nodes = cluster.form()
        proxy = cluster.add("proxy.workers=0" if tls else "proxy.workers=1", role="proxy")
        for member in cluster.members:
            drop_connections(member)
            member.process.send_signal(signal.SIGHUP)
        for node in nodes:
            node.terminate()
            errors += errors_of(node)
            node.start()
            wait_until(node.is_ready, what="readiness")
        added = cluster.add()
        for removed in (nodes[0], proxy):
            with added.client() as client:
                assert client.execute_command("HYPERCACHE.NODE", "REMOVE", removed.number)
            removed.process.wait(PATIENCE_SECONDS)
        for node in (*nodes[1:], added):
            node.terminate()
        assert errors + errors_of(*cluster.members) == []


@pytest.mark.parametrize("tls", [False, True], ids=["plain", "TLS"])
def test_node_that_loads_its_data_after_a_graceful_stop_causes_no_errors(tmp_path: Path, tls: bool) -> None:
    with ProcessCluster(tmp_path, "log.format=json", tls=tls) as cluster:
        *others, stopped = cluster.form()
        stopped.terminate()
        # A node that loads its log has opened its ports, but does not read from them.
        with socket.create_server(("127.0.0.1", stopped.cluster_at)) as port:
            for node in others:
                wait_until(lambda node=node: re.search("cannot connect.* Hello", node.log.read_text()), what="a handshake timeout")
            # It may be stopped again before it has answered.
            port.settimeout(PATIENCE_SECONDS)
            while not all(re.search("cannot connect.* closed the connection", node.log.read_text()) for node in others):
                port.accept()[0].close()
            assert errors_of(*others) == []


def test_clients_that_leave_a_tls_port_log_no_errors(tmp_path: Path) -> None:
    files = TestAuthority(tmp_path).node(1)
    settings = [f"{port}_tls.{name}={getattr(files, name)}" for port in ("resp", "admin") for name in ("certificate", "key")]
    context = ssl.create_default_context(cafile=files.ca)
    context.check_hostname = False
    with ProcessCluster(tmp_path, "log.format=json", *settings) as cluster:
        node = cluster.add()
        for port in (node.resp_at, node.admin_at):
            socket.create_connection(("127.0.0.1", port)).close()
            with context.wrap_socket(socket.create_connection(("127.0.0.1", port))) as connection:
                connection.sendall(b"GET ")
        with node.client(ssl=True, ssl_cert_reqs="none") as client:
            assert client.ping()
            node.terminate()
        assert errors_of(node) == []


def test_restart_and_removal_of_a_storage_node_log_no_errors(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, "node.id={number}", "log.format=json") as cluster:
        node, storage = cluster.add(), cluster.add(role="storage")
        with node.client() as client:
            client.set("before", 1)
            storage.terminate()
            errors = errors_of(storage)
            client.set("between", 1)
            storage.start()
            storage.wait_ready()
            assert client.execute_command("HYPERCACHE.NODE", "REMOVE", storage.number)
        storage.process.wait(PATIENCE_SECONDS)
        node.terminate()
        assert errors + errors_of(node, storage) == []
