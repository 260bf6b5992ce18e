"""What a client on another machine can do without a password, at the client port and the admin port."""

import random
import ssl
from base64 import b64encode
from urllib.error import HTTPError
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

import pytest
import pytest_twisted
from click.testing import CliRunner
from twisted.internet.address import IPv4Address, IPv6Address, UNIXAddress
from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.internet.threads import deferToThread
from twisted.python.failure import Failure
from twisted.web.server import Request

from hypercache.cli import main
from tests.certificates import TestAuthority
from tests.net.client_port import client_factory

FAR = IPv4Address("TCP", "192.0.2.1", 1)
REPORTS = ("/cluster", "/status", "/stats", "/metrics", "//metrics", "/%6detrics", "/static/../metrics")


class Client:
    """A connection to a client port from any address."""

    def __init__(self, factory, address=FAR):
        self._transport = StringTransport(peerAddress=address)
        self._protocol = factory.buildProtocol(address)
        self._protocol.makeConnection(self._transport)

    def __call__(self, line):
        self._transport.clear()
        self._protocol.dataReceived(line.encode() + b"\r\n")
        return self._transport.value().decode()

    def close(self):
        self._protocol.connectionLost(Failure(ConnectionDone()))


@pytest.fixture
def from_afar(monkeypatch):
    monkeypatch.setattr(Request, "getClientAddress", lambda _: FAR)


def basic(credentials):
    return {"Authorization": f"Basic {b64encode(credentials.encode()).decode()}"}


@pytest.mark.parametrize(
    ("address", "reply"),
    [
        (FAR, "-DENIED"),
        (IPv6Address("TCP", "::ffff:192.0.2.1", 1), "-DENIED"),
        (IPv6Address("TCP", "fe80::1%eth0", 1), "-DENIED"),
        (IPv6Address("TCP", "::ffff:127.0.0.1", 1), "+PONG"),
        (IPv6Address("TCP", "::1", 1), "+PONG"),
        (UNIXAddress(None), "+PONG"),
    ],
)
def test_a_default_user_without_a_password_serves_only_this_machine(address, reply):
    assert Client(client_factory(), address)("PING").startswith(reply)


@pytest.mark.parametrize("seed", range(5))
def test_another_machine_writes_only_after_it_has_sent_the_password(seed):
    rng, factory = random.Random(seed), client_factory()
    local, client = Client(factory, UNIXAddress(None)), Client(factory)
    has_password = is_logged_in = False
    for _ in range(200):
        step = rng.choice(("nopass", ">pw", "RESET", "AUTH pw", "AUTH default pw", "AUTH default x", "HELLO 2 AUTH default pw"))
        if step in ("nopass", ">pw"):
            assert local(f"ACL SETUSER default {step}") == "+OK\r\n"
            has_password = step == ">pw"
        else:
            client(step)
            is_logged_in = step != "RESET" and (is_logged_in or (has_password and step.endswith("pw")))
        assert (client("SET k v") == "+OK\r\n") == is_logged_in, step


@pytest.mark.medium
@pytest.mark.parametrize("change", [("CONFIG", "SET", "requirepass", ""), ("ACL", "SETUSER", "default", "nopass")])
@pytest.mark.parametrize(("insecure", "reply"), [(False, "-DENIED"), (True, "+PONG")])
@pytest_twisted.ensureDeferred
async def test_a_removed_password_opens_the_port_only_if_it_is_insecure(cluster, change, insecure, reply):
    (node,) = await cluster(1, "resp.password=secret", f"security.insecure={insecure}")
    early = Client(node.service.clients)
    await node.execute(*change)
    for client in (early, Client(node.service.clients)):
        assert client("PING").startswith(reply)
        client.close()


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_the_admin_port_gives_other_machines_only_the_probes_until_they_log_in(cluster, from_afar):
    (node,) = await cluster(1, "resp.password=secret")
    await node.execute("ACL", "SETUSER", "prometheus", "on", ">p:w")
    await node.execute("ACL", "SETUSER", "guest", "on", "nopass")
    await node.execute("ACL", "SETUSER", "former", "off", ">pw")
    refused = [{}, {"Authorization": "Bearer x"}, {"Authorization": "Basic ?"}, *map(basic, ("default:x", "guest:", "former:pw"))]
    for headers in refused:
        assert (await node.http("/metrics", **headers))[0] == 401
    assert {(await node.http(path))[0] for path in REPORTS} <= {401, 404}
    assert {(await node.http(f"/api/{route}", {}))[0] for route in ("history", "events", "links")} == {401}
    assert (await node.http("/status"))[1]["www-authenticate"].startswith("Basic ")
    assert (await node.http("/static/app.js"))[0] == 200

    token = (await node.http("/api/login", {"user": "default", "password": "secret"}))[2]["token"]
    for headers in (basic("default:secret"), basic("prometheus:p:w"), {"Authorization": f"Bearer {token}"}):
        assert {(await node.http(path, **headers))[0] for path in REPORTS[:4]} == {200}

    node.service.admin.waits_for = "a peer"
    assert [(await node.http(path))[0] for path in ("/health/live", "/health/ready")] == [200, 503]
    assert await node.json("/health/ready") == {"status": "starting"}
    assert (await node.http("/health/ready", **basic("default:secret")))[2]["waits_for"] == "a peer"


@pytest.mark.medium
@pytest.mark.parametrize(("insecure", "status"), [(False, 401), (True, 200)])
@pytest_twisted.ensureDeferred
async def test_an_admin_port_without_users_stays_closed_behind_a_reverse_proxy(cluster, insecure, status):
    (node,) = await cluster(1, f"security.insecure={insecure}")
    assert (await node.http("/stats"))[0] == 200
    assert (await node.http("/stats", **basic("default:"), **{"X-Forwarded-For": FAR.host}))[0] == status


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_a_client_certificate_is_a_login_at_the_admin_port(cluster, from_afar, tmp_path):
    authority = TestAuthority(tmp_path / "certs")
    own, client = authority.node(1), authority.client()
    tls = [f"admin_tls.{name}={getattr(own, name)}" for name in ("certificate", "key", "ca")]
    (node,) = await cluster(1, *tls, "admin_tls.clients=optional")

    def status(context: ssl.SSLContext) -> int:
        try:
            response = build_opener(ProxyHandler({}), HTTPSHandler(context=context)).open(f"https://{node.admin}/stats", timeout=60)
        except HTTPError as error:
            response = error
        with response:
            return response.status

    assert [await deferToThread(status, client.client_context(own=shows)) for shows in (False, True)] == [401, 200]


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_the_command_line_logs_in_at_the_admin_port(cluster, from_afar):
    (node,) = await cluster(1, "resp.password=se@cret")
    for admin, password, expected in (
        (node.admin, None, "requires a login"),
        (node.admin, "wrong", "refuses the login"),
        (node.admin, "se@cret", "n1"),
        (f"http://default:se%40cret@{node.admin}", None, "n1"),
    ):
        result = await deferToThread(CliRunner().invoke, main, ["status", "--admin", admin], env={"REDISCLI_AUTH": password})
        assert expected in result.output
