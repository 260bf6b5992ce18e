"""Cross-protocol protection: the client and cluster ports execute nothing sent in an HTTP request."""

from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.task import Clock

from hypercache.net._limits import FOREIGN_REPORTS_SECONDS
from hypercache.net.tls.plaintext_port import PlainPort
from hypercache.net.tls.port import PortTLS
from hypercache.wire.messages import Heartbeat
from tests.certificates import TestAuthority
from tests.net.client_port import client_factory, request
from tests.net.peers.stubs import Handler, beat, linked, peer_factory
from tests.net.resp_server.test_protocol import connected
from tests.net.sockets import Sockets, until
from tests.net.tls.remotes import ENDPOINT, context, dial_with, logged

if TYPE_CHECKING:
    from pathlib import Path

    from hypercache.net.reactor.epoll import EpollReactor

SET = b"\r\nSET fromweb 1\r\n"
HEADERS = b"Host: 127.0.0.1:6379\r\nAccept: */*\r\n\r\n"
PAGES = {
    "POST": b"POST / HTTP/1.1\r\n" + HEADERS + SET,
    "POST in lower case": b"post / HTTP/1.1\r\n" + SET,
    "another method": b"PUT /x HTTP/1.1\r\n" + HEADERS + SET,
    "GET, which is a command": b"GET /x HTTP/1.1\r\nhost: localhost\r\n" + SET,
    "commands that are framed": b"POST / HTTP/1.1\r\n" + HEADERS + request(b"SET", b"fromweb", b"1"),
}


@pytest.mark.parametrize("secure", [False, True], ids=["plain", "TLS"])
@pytest_twisted.ensureDeferred
async def test_client_port_runs_no_command_from_an_http_request(
    sockets: Sockets, epoll_loop: EpollReactor, tmp_path: Path, secure: bool
) -> None:
    factory = client_factory()
    files = TestAuthority(tmp_path).node(1)
    tls = PortTLS(files.settings(clients="none"), "resp_tls", clock=reactor)
    port = await sockets.listen(ENDPOINT, tls.server(factory) if secure else PlainPort(factory, "resp", reactor), epoll_loop)

    async def dial() -> Any:
        return await (dial_with(sockets, port, context(files)) if secure else sockets.dial(port))

    for name, page in PAGES.items():
        remote = await dial()
        remote.transport.write(page)
        await until(lambda remote=remote: remote.lost)  # type: ignore[misc]
        assert b"+OK" not in remote.data, name
    client = await dial()
    client.transport.write(request(b"EXISTS", b"fromweb"))
    assert await client.take(4) == b":0\r\n"


def test_http_requests_are_logged_once_a_minute() -> None:
    clock = Clock()
    factory = client_factory(clock)
    with logged("HTTP") as lines:
        for _ in range(3):
            for _ in range(10):
                client, wire = connected(factory)
                client.dataReceived(PAGES["POST"])
                assert wire.disconnecting
                assert not wire.value()
            clock.advance(FOREIGN_REPORTS_SECONDS / 2)
    assert len(lines) == 2


def test_cluster_port_handles_no_frame_from_an_http_request() -> None:
    handled: list[Any] = []
    handler = Handler(Heartbeat.TYPE, lambda _, message: handled.append(message))
    with logged() as lines:
        link, wire = linked(peer_factory(handler, clock=Clock()))
        link.dataReceived(b"POST / HTTP/1.1\r\n" + HEADERS + beat(1))
        link.dataReceived(beat(2))
    assert not handled
    assert not wire.writes
    assert wire.aborted
    assert len(lines) == 1
