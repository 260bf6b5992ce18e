"""TLS on the client and admin ports, including TLS/plaintext mismatches."""

import http.client
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from twisted.internet import reactor
from twisted.internet.task import Clock
from twisted.internet.threads import deferToThread
from twisted.logger import capturedLogs, formatEvent
from twisted.web.resource import Resource
from twisted.web.server import Site

from hypercache.net._limits import REPORTS_MAX_COUNT
from hypercache.net.auth.certificates import user_in
from hypercache.net.tls.plaintext_port import PlainPort
from hypercache.net.tls.port import PortTLS
from tests.certificates import Files, TestAuthority
from tests.net.client_port import FULL, bulk, client_factory, request
from tests.net.sockets import Sockets, turns, until
from tests.net.tls.remotes import ENDPOINT, Nears, context, dial_with, logged

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from twisted.web.iweb import IRequest

    from hypercache.net.reactor.epoll import EpollReactor

MIB = 1 << 20


@pytest.fixture
def authority(tmp_path: Path) -> TestAuthority:
    return TestAuthority(tmp_path)


@pytest.fixture
def files(authority: TestAuthority) -> Files:
    return authority.node(1)


class Health(Resource):
    isLeaf = True

    def render_GET(self, request: IRequest) -> bytes:
        return b"secure" if request.isSecure() else b"plain"


def site() -> Site:
    made = Site(Health())
    made.noisy = False
    return made


def resp_tls(files: Files, clients: str = "none") -> PortTLS:
    return PortTLS(files.settings(clients=clients), "resp_tls", clock=reactor)


def work(client: redis.Redis) -> tuple[Any, ...]:
    with client:
        pipe = client.pipeline(transaction=False)
        for number in range(1000):
            pipe.set(f"k{number}", number)
        pipe.set("large", bytes(2 * MIB))
        stored = pipe.execute()
        return all(stored), client.get("k999"), len(client.get("large") or b""), client.ping()


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_redis_py_works_over_tls_with_host_names_verified_and_certificates_on_both_sides(
    sockets: Sockets, epoll_loop: EpollReactor, authority: TestAuthority, files: Files
) -> None:
    own = authority.client()
    factory = client_factory()
    port = await sockets.listen(ENDPOINT, resp_tls(files, "require").server(factory), epoll_loop)
    client = redis.Redis(
        "localhost",
        port.getHost().port,
        ssl=True,
        ssl_ca_certs=str(own.ca),
        ssl_certfile=str(own.certificate),
        ssl_keyfile=str(own.key),
        ssl_check_hostname=True,
        socket_timeout=60,
    )
    assert await deferToThread(work, client) == (True, b"999", 2 * MIB, True)
    once = Retry(NoBackoff(), 0)
    bare = redis.Redis("localhost", port.getHost().port, ssl=True, ssl_ca_certs=str(own.ca), socket_timeout=60, retry=once)
    with logged("resp_tls") as lines, capturedLogs() as events:
        with pytest.raises(redis.ConnectionError):
            await deferToThread(work, bare)
        # The client thread may see the error before the node has logged it.
        await until(lambda: any("resp_tls" in formatEvent(event) for event in events))
    assert lines
    assert all(line.endswith("failed: it shows no certificate, and must") for line in lines)
    await until(lambda: not len(factory))


@pytest_twisted.ensureDeferred
async def test_client_is_authenticated_as_its_certificates_user_if_it_exists(
    sockets: Sockets, epoll_loop: EpollReactor, authority: TestAuthority, files: Files
) -> None:
    factory = client_factory()
    factory.user_of = partial(user_in, by="common-name")
    users = factory.server.users
    users.take({"billing": b"on ~* &* +@all -get", "gone": b"off ~* &* +@all"})
    port = await sockets.listen(ENDPOINT, resp_tls(files, "require").server(factory), epoll_loop)
    for name, user in (("billing", "billing"), ("gone", "default"), ("nobody", "default")):
        remote = await dial_with(sockets, port, context(files, authority.client(name)))
        remote.transport.write(request(b"ACL", b"WHOAMI"))
        assert await remote.take(len(bulk(user.encode()))) == bulk(user.encode())
        # RESET restores the connection's initial user.
        remote.transport.write(request(b"RESET") + request(b"ACL", b"WHOAMI"))
        expected = b"+RESET\r\n" + bulk(user.encode())
        assert await remote.take(len(expected)) == expected
        remote.transport.loseConnection()
    await until(lambda: not len(factory))


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_slow_reader_gets_a_large_reply_over_tls_before_the_close(
    sockets: Sockets, epoll_loop: EpollReactor, files: Files
) -> None:
    factory = client_factory()
    value = bytes(8 * MIB)
    port = await sockets.listen(ENDPOINT, resp_tls(files).server(factory), epoll_loop)
    remote = await dial_with(sockets, port, context(files))
    remote.transport.write(request(b"SET", b"k", value))
    await remote.take(5)
    remote.transport.pauseProducing()
    remote.transport.write(request(b"GET", b"k") + request(b"QUIT"))
    await until(lambda: next(iter(factory)).session.closing)
    await turns(5)
    remote.transport.resumeProducing()
    await until(lambda: remote.lost)
    assert bytes(remote.data) == bulk(value) + b"+OK\r\n"
    await until(lambda: not len(factory))


@pytest_twisted.ensureDeferred
async def test_max_clients_error_is_sent_over_tls(sockets: Sockets, epoll_loop: EpollReactor, files: Files) -> None:
    factory = client_factory(max_clients=0)
    port = await sockets.listen(ENDPOINT, resp_tls(files).server(factory), epoll_loop)
    remote = await dial_with(sockets, port, context(files))
    assert await remote.take(len(FULL)) == FULL
    await until(lambda: remote.lost)


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_unfinished_handshakes_do_not_lock_out_other_clients(
    sockets: Sockets, epoll_loop: EpollReactor, files: Files
) -> None:
    clock = Clock()
    factory = client_factory()
    tls = PortTLS(files.settings(clients="none"), "resp_tls", clock=clock, handshakes_max=50, handshake_timeout=3.0)
    port = await sockets.listen(ENDPOINT, tls.server(factory), epoll_loop)
    halves = [await sockets.dial(port) for _ in range(60)]
    remote = await dial_with(sockets, port, context(files))
    remote.transport.write(request(b"PING"))
    assert await remote.take(7) == b"+PONG\r\n"
    assert len(tls.handshakes) == 49
    clock.advance(3.0)
    await until(lambda: all(half.lost for half in halves))
    await until(lambda: len(factory) == 1)


@pytest_twisted.ensureDeferred
async def test_plain_resp_and_http_on_tls_ports_are_logged_and_closed(
    sockets: Sockets, epoll_loop: EpollReactor, files: Files
) -> None:
    resp, admin = resp_tls(files), PortTLS(files.settings(clients="none"), "admin_tls", clock=reactor)
    resp_port = await sockets.listen(ENDPOINT, resp.server(client_factory()), epoll_loop)
    admin_port = await sockets.listen(ENDPOINT, admin.server(site()))
    with logged("TLS") as lines:
        for port, data in ((resp_port, request(b"PING")), (admin_port, b"GET / HTTP/1.1\r\n\r\n")):
            remote = await sockets.dial(port)
            remote.transport.write(data)
            await until(lambda remote=remote: remote.lost)  # type: ignore[misc]
            assert not remote.data
    assert [line.partition(": ")[0] for line in lines] == ["resp_tls", "admin_tls"]
    assert [line.partition(" failed: ")[2] for line in lines] == [
        "it speaks plain RESP, and this port speaks TLS",
        "it speaks plain HTTP, and this port speaks TLS",
    ]


@pytest_twisted.ensureDeferred
async def test_the_admin_port_serves_https(sockets: Sockets, files: Files) -> None:
    admin = PortTLS(files.settings(clients="none"), "admin_tls", clock=reactor)
    port = await sockets.listen(ENDPOINT, admin.server(site()))

    def ask() -> bytes:
        trust = files.client_context(own=False)
        trust.check_hostname = True
        connection = http.client.HTTPSConnection("localhost", port.getHost().port, timeout=60, context=trust)
        try:
            answers = []
            for _ in range(2):
                connection.request("GET", "/")
                answers.append(connection.getresponse().read())
            return b" ".join(answers)
        finally:
            connection.close()

    assert await deferToThread(ask) == b"secure secure"


# TLS on plaintext ports

KINDS: dict[str, tuple[Callable[[], Any], bytes, bytes]] = {
    "resp": (client_factory, request(b"PING"), b"+PONG\r\n"),
    "admin": (site, b"GET / HTTP/1.0\r\n\r\n", b"HTTP/1.0 200 OK\r\n"),
}


@pytest.mark.parametrize("section", KINDS)
@pytest_twisted.ensureDeferred
async def test_tls_on_a_plaintext_port_is_logged_and_closed_and_others_are_served(
    sockets: Sockets, epoll_loop: EpollReactor, files: Files, section: str
) -> None:
    make, question, answer = KINDS[section]
    door = PlainPort(make(), section, reactor)
    port = await sockets.listen(ENDPOINT, door, epoll_loop)
    with logged("TLS") as lines:
        remote = await dial_with(sockets, port, context(files))
        host = remote.transport.getHost()
        await until(lambda: remote.lost)
    assert lines == [
        f"{section}: 127.0.0.1:{host.port} speaks TLS, and this port does not: {section}_tls.certificate is not set",
    ]
    assert (door.refused, remote.secured, bytes(remote.data)) == (1, False, b"")
    plain = await sockets.dial(port)
    for byte in question:
        plain.transport.write(bytes([byte]))
        await turns(1)
    assert await plain.take(len(answer)) == answer


@pytest_twisted.ensureDeferred
async def test_tls_detection_is_removed_after_the_first_read(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    nears = Nears()
    port = await sockets.listen(ENDPOINT, PlainPort(nears, "resp", reactor), epoll_loop)
    remote = await sockets.dial(port)
    await until(lambda: nears.made)
    assert "dataReceived" in vars(nears.made[0])
    for data in (b"one", b"\x16\x03\x01"):
        remote.transport.write(data)
        assert await remote.take(len(data)) == data
    assert "dataReceived" not in vars(nears.made[0])


@pytest_twisted.ensureDeferred
async def test_tls_detection_is_off_inside_a_tls_wrapper(sockets: Sockets, epoll_loop: EpollReactor, files: Files) -> None:
    nears = Nears()
    inner = PlainPort(nears, "resp", reactor)
    port = await sockets.listen(ENDPOINT, resp_tls(files).server(inner), epoll_loop)
    remote = await dial_with(sockets, port, context(files))
    remote.transport.write(b"\x16\x03 is what this protocol says first")
    await until(lambda: remote.data)
    assert inner.refused == 0


def test_flood_of_tls_attempts_does_not_fill_the_log() -> None:
    class Wire:
        def getPeer(self) -> str:
            return "there"

        def abortConnection(self) -> None:
            """Do nothing."""

    door = PlainPort(Nears(), "resp", Clock())
    with logged() as lines:
        for _ in range(REPORTS_MAX_COUNT * 2):
            protocol = door.buildProtocol(None)
            protocol.makeConnection(Wire())
            protocol.dataReceived(b"\x16\x03")
    assert len(lines) == REPORTS_MAX_COUNT + 1
    assert door.refused == REPORTS_MAX_COUNT * 2


@pytest_twisted.ensureDeferred
async def test_administrator_reaches_a_full_tls_port(sockets: Sockets, epoll_loop: EpollReactor, files: Files) -> None:
    port = await sockets.listen(ENDPOINT, resp_tls(files).server(client_factory(max_clients=0)), epoll_loop)
    remote = await dial_with(sockets, port, context(files))
    remote.transport.write(b"CLIENT KILL ID 99\r\nGET k\r\n")
    assert await remote.take(4 + len(FULL)) == b":0\r\n" + FULL
    await until(lambda: remote.lost)
