"""`connect` over TLS: the server's certificate must be for the host that was dialled."""

import socket

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import ensureDeferred
from twisted.internet.endpoints import TCP4ClientEndpoint

from hypercache import Node, connect, listen
from hypercache.errors import AuthenticationError, ConfigurationError, HyperCacheError, NotConnectedError
from hypercache.net.auth.keyfile import add_key
from tests.certificates import CLUSTER, TestAuthority
from tests.framework.test_custom_links import Add, Sum
from tests.net.auth.handshakes import key
from tests.net.sockets import until

MESSAGES = [Add, Sum]


class Programs:
    """Servers and clients with the certificates of one CA."""

    def __init__(self, directory):
        self.authority = TestAuthority(directory)
        self.received, self.ports, self.links = [], [], []

    async def serve(self, *hosts, address="127.0.0.1:0", **settings):
        files = self.authority.server(*hosts)
        settings |= {"cluster_tls.certificate": files.certificate, "cluster_tls.key": files.key}
        self.ports.append(await listen(address, MESSAGES, {Add: self._add}, settings))
        return self.ports[-1].address.rpartition(":")[2]

    async def connect(self, address, settings=None, **options):
        settings = {"cluster_tls.ca": self.authority.ca, "cluster.reconnect_first": 0.01, **(settings or {})}
        self.links.append(await connect(address, MESSAGES, settings=settings, **options))
        return self.links[-1]

    def _add(self, _context, message):
        self.received.append(message)
        return Sum(b"3")


@pytest_twisted.async_yield_fixture()
async def programs(tmp_path):
    yield (programs := Programs(tmp_path))
    for link in programs.links:
        link.lose("the test ends")
    for port in programs.ports:
        await port.stop()


@pytest.mark.parametrize(
    ("address", "server_name", "right", "wrong"),
    [
        ("localhost:{}", "", "localhost", "other.example"),
        ("LOCALHOST:{}", "", "localhost", "127.0.0.1"),
        ("127.0.0.1:{}", "", "127.0.0.1", "localhost"),
        ("{}", "", "127.0.0.1", "127.0.0.2"),
        ("tcp:localhost:{}", "", "localhost", "127.0.0.1"),
        ("tcp:port={}:host=127.0.0.1", "", "127.0.0.1", "localhost"),
        ("127.0.0.1:{}", "cache.example.", "cache.example", "127.0.0.1"),
        ("127.0.0.1:{}", "::1", "::1", "::2"),
    ],
)
@pytest_twisted.ensureDeferred
async def test_the_certificate_must_be_for_the_dialled_host(programs, address, server_name, right, wrong):
    with pytest.raises(AuthenticationError, match=f"certificate is not for .*: it names {wrong}$"):
        await programs.connect(address.format(await programs.serve(wrong)), server_name=server_name)
    assert not any(link.greeting for link in programs.ports[0].links)
    link = await programs.connect(address.format(await programs.serve(right)), server_name=server_name)
    assert link.secure
    assert await link.request(Add(1, 2)) == Sum(b"3")


@pytest.mark.parametrize("auth", ["none", "hmac"])
@pytest_twisted.ensureDeferred
async def test_neither_a_client_certificate_nor_a_key_replaces_the_check(programs, tmp_path, auth):
    add_key(tmp_path / "keys", key(valid_from=reactor.seconds() - 100, valid_to=reactor.seconds() + 1000))
    shared = {"cluster_tls.ca": programs.authority.ca, "security.auth": auth, "security.key_file": tmp_path / "keys"}
    port, own = await programs.serve("other.example", **shared), programs.authority.client()
    with pytest.raises(AuthenticationError, match="not for localhost"):
        await programs.connect(
            f"localhost:{port}", shared | {"cluster_tls.certificate": own.certificate, "cluster_tls.key": own.key}
        )


@pytest_twisted.ensureDeferred
async def test_an_ipv6_address_is_checked(programs):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    assert (await programs.connect(f"[::1]:{await programs.serve('::1', address='[::1]:0')}")).secure
    with pytest.raises(AuthenticationError, match="not for ::1"):
        await programs.connect(f"[::1]:{await programs.serve('localhost', address='[::1]:0')}")


@pytest_twisted.ensureDeferred
async def test_a_unix_socket_is_localhost(programs, tmp_path):
    await programs.serve("localhost", address=f"unix:{tmp_path}/right")
    await programs.serve("other.example", address=f"unix:{tmp_path}/wrong")
    assert (await programs.connect(f"unix:{tmp_path}/right")).secure
    with pytest.raises(AuthenticationError, match="not for localhost"):
        await programs.connect(f"unix:{tmp_path}/wrong")


@pytest_twisted.ensureDeferred
async def test_an_endpoint_object_requires_the_name(programs):
    endpoint = TCP4ClientEndpoint(reactor, "127.0.0.1", int(await programs.serve("cache.example")))
    with pytest.raises(ConfigurationError, match="pass server_name"):
        await programs.connect(endpoint)
    await programs.connect(endpoint, server_name="cache.example")
    assert programs.ports[0].links[0].transport.getHandle().get_servername() == b"cache.example"


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_a_reconnection_checks_the_name_again(programs, log_lines):
    port = await programs.serve("localhost")
    link = await programs.connect(f"localhost:{port}")
    await programs.ports.pop().stop()
    await programs.serve("other.example", address=f"127.0.0.1:{port}")
    await until(lambda: any("not for localhost" in line for line in log_lines))
    with pytest.raises(NotConnectedError):
        await link.request(Add(1, 2), timeout=0.05)
    assert not programs.received


@pytest_twisted.ensureDeferred
async def test_tls_settings_never_give_plain_text(programs, tmp_path):
    programs.ports.append(plain := await listen("0", MESSAGES))
    with pytest.raises(HyperCacheError, match="TLS"):
        await programs.connect(plain.address)
    with pytest.raises(ConfigurationError, match="server_name requires TLS"):
        await connect(plain.address, server_name="localhost")
    with pytest.raises(ConfigurationError, match="accepts any server"):
        await connect(f"ssl:{plain.address}")
    with pytest.raises(ConfigurationError, match="certificate: is missing"):
        connect(plain.address, settings={"cluster_tls.key": "a.key"})
    with pytest.raises(ConfigurationError, match="certificate: is missing"):
        listen("0", settings={"cluster_tls.ca": programs.authority.ca})
    with pytest.raises(HyperCacheError, match="none of those in cluster_tls"):
        await programs.connect(await programs.serve("127.0.0.1"), {"cluster_tls.ca": TestAuthority(tmp_path, "other").ca})


@pytest_twisted.ensureDeferred
async def test_a_server_with_a_ca_decides_about_clients_without_a_certificate(programs):
    ca = {"cluster_tls.ca": programs.authority.ca}
    assert (await programs.connect(await programs.serve("127.0.0.1", **ca, **{"cluster_tls.clients": "optional"}))).secure
    with pytest.raises(HyperCacheError):
        await programs.connect(await programs.serve("127.0.0.1", **ca))
    with pytest.raises(ConfigurationError, match="ca: is missing"):
        await programs.serve("127.0.0.1", **{"cluster_tls.clients": "require"})
    with pytest.raises(ConfigurationError, match="other machines"):
        await programs.serve("127.0.0.1", address="0.0.0.0:0")


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_a_node_checks_the_host_of_a_peer_whose_certificate_names_no_node(programs, tmp_path, log_lines):
    port, own = await programs.serve("other.example"), programs.authority.node(1)
    tls = {f"cluster_tls.{name}": getattr(own, name) for name in ("certificate", "key", "ca")}
    node = Node({"node.id": 1, "node.data_dir": tmp_path / "data", "cluster.join": [f"localhost:{port}"], **tls})
    starting = ensureDeferred(node.start()).addErrback(lambda _: None)
    try:
        await until(lambda: any("certificate is not for localhost" in line for line in log_lines))
    finally:
        starting.cancel()
        await node.stop()


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_a_client_with_only_a_ca_reaches_a_node_that_allows_it(programs, tmp_path):
    own = programs.authority.node(1)
    tls = {f"cluster_tls.{name}": getattr(own, name) for name in ("certificate", "key", "ca")} | {"cluster_tls.clients": "optional"}
    node = Node({"node.id": 1, "cluster.id": CLUSTER, "node.data_dir": tmp_path / "data", **tls})
    await node.start()
    try:
        assert (await programs.connect(node.address)).secure
        with pytest.raises(AuthenticationError, match="not for other"):
            await programs.connect(node.address, server_name="other.example")
    finally:
        await node.stop()
