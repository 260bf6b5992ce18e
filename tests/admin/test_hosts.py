"""The admin port answers only at its own host names."""

import json
import platform
import socket

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from hypercache.cli.admin_client import AdminPort
from hypercache.errors import ConfigurationError
from hypercache.net.addresses import parse_address

PATHS = ("/", "/cluster", "/status", "/stats", "/metrics", "/static/app.js", "/api/events", "/elsewhere", "/health/../status")
OTHERS = ("rebound.example", "localhost.rebound.example:1", "127.0.0.1.rebound.example", "rebound.example@127.0.0.1", "", "[bad")


async def get(node, target, *hosts):
    """Return the status and the body. The request has a Host header for each of the ``hosts``."""

    def exchange():
        with socket.create_connection(parse_address(node.admin), 60) as connection, connection.makefile("rb") as response:
            connection.sendall("\r\n".join((f"GET {target} HTTP/1.0", *(f"Host: {each}" for each in hosts), "\r\n")).encode())
            head, _, body = response.read().partition(b"\r\n\r\n")
        return int(head.split()[1]), body.decode()

    return await deferToThread(exchange)


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_every_path_refuses_other_hosts(cluster):
    (node,) = await cluster(1, "admin.hosts=Cache.Example., https://ui.example:8443/, ::1", "resp_cluster.advertise=shard.example")
    requests = [(path, host) for path in PATHS for host in OTHERS]
    requests += [("/status",), ("/status", "127.0.0.1", OTHERS[0]), ("/status", OTHERS[0], "127.0.0.1")]
    requests += [("http://rebound.example/status", "127.0.0.1"), ("http://127.0.0.1/status", OTHERS[0])]
    for request in requests:
        status, body = await get(node, *request)
        assert (status, body.count("\n"), "admin.hosts" in body) == (403, 1, True), request
    for host in ("10.1.2.3:1", "[::1]:1", "LOCALHOST.", platform.node(), "cache.example:1", "ui.example", "shard.example"):
        assert [(await get(node, target, host))[0] for target in ("/status", f"http://{host}/status")] == [200, 200], host


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_probes_give_other_hosts_only_their_verdict(cluster):
    (node,) = await cluster(1)
    node.service.admin.not_ready_reason = lambda: "node db7.internal is down"
    for hosts in ((), *zip(OTHERS)):
        found = [await get(node, f"/health{page}", *hosts) for page in ("", "/live", "/ready")]
        assert [(status, json.loads(body)) for status, body in found] == [
            (each, {"status": "not serving"}) for each in (200, 200, 503)
        ]
    assert "db7.internal" in (await get(node, "/health/ready", "localhost"))[1]


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_status_names_the_setting_for_another_host(cluster, monkeypatch):
    (node,) = await cluster(1)
    connect = socket.create_connection
    monkeypatch.setattr(socket, "create_connection", lambda _, *rest: connect(parse_address(node.admin), *rest))
    port = AdminPort(None, False, None, None, None, url="http://cache.example:8379")
    with pytest.raises(ConfigurationError, match=r"403: the host name cache.example is not allowed; add it to admin.hosts"):
        await deferToThread(port.cluster)


@pytest.mark.parametrize("entry", ["*", "*.example", "a b", "cache.example/path"])
@pytest_twisted.ensureDeferred
async def test_an_entry_that_can_match_no_host_is_refused(cluster, entry):
    with pytest.raises(ConfigurationError, match=r"admin.hosts has .* not a host name"):
        await cluster(1, f"admin.hosts={entry}")
