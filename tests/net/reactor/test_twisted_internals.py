"""The fast paths work with a Twisted whose private attributes have changed, and cover every kind of listening socket."""

from __future__ import annotations

import os
import socket
import sys
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.task import Clock

from hypercache.net.reactor import twisted_internals
from hypercache.net.reactor.epoll import DirectServer, EpollReactor
from hypercache.net.tls._limits import TLS_HANDSHAKE_SECONDS
from hypercache.net.tls.port import PortTLS
from hypercache.net.tls.transport import BasicTLSTransport, CompiledTLSTransport
from tests.certificates import TestAuthority
from tests.net.client_port import bulk, client_factory
from tests.net.sockets import Sockets, until
from tests.net.tls.remotes import Nears, context, dial_with
from tests.resp.exchange import request

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

ENDPOINT = "tcp:0:interface=127.0.0.1"


def test_installed_twisted_has_the_required_internals(logged: Sequence[dict[str, Any]]) -> None:
    twisted_internals.warn_of_missing_internals(reactor)
    assert not logged


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_replies_stay_ordered_without_reading_twisteds_private_buffers(
    sockets: Sockets, epoll_loop: EpollReactor, monkeypatch: pytest.MonkeyPatch
) -> None:
    def hidden(name: str) -> property:
        def read(transport: Any) -> Any:
            assert sys._getframe(1).f_globals["__name__"].startswith("twisted."), f"{name} is private"
            return vars(transport).get(name, b"")

        return property(read, lambda transport, value: vars(transport).__setitem__(name, value))

    for name in ("_tempDataBuffer", "dataBuffer", "_writeDisconnected"):
        monkeypatch.setattr(DirectServer, name, hidden(name), raising=False)
    remote = await sockets.dial(await sockets.listen(ENDPOINT, client_factory(), epoll_loop))
    values = [b"a", os.urandom(8 << 20), b"b"]
    remote.transport.write(b"".join(request("ECHO", value) for value in values))
    expected = b"".join(map(bulk, values))
    assert await remote.take(len(expected), 20) == expected


@pytest_twisted.ensureDeferred
async def test_tls_falls_back_to_the_public_interface_and_still_limits_handshakes(
    sockets: Sockets, tmp_path: Path, logged: Sequence[dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    clock, files = Clock(), TestAuthority(tmp_path).node(1)
    tls = PortTLS(files.settings(clients="none"), "resp_tls", clock=clock)
    assert tls.server(Nears()).protocol is CompiledTLSTransport
    monkeypatch.setattr(twisted_internals, "_TLS_ATTRIBUTES", ("_renamed",))
    epoll_loop = EpollReactor(reactor)
    assert [event["names"] for event in logged if "names" in event] == ["TLSMemoryBIOProtocol._renamed"]
    factory = tls.server(client_factory())
    assert factory.protocol is BasicTLSTransport
    port = await sockets.listen(ENDPOINT, factory, epoll_loop)
    silent, client = await sockets.dial(port), await dial_with(sockets, port, context(files))
    client.transport.write(request("PING"))
    assert await client.take(7) == b"+PONG\r\n"
    assert len(tls.handshakes) == 1
    clock.advance(TLS_HANDSHAKE_SECONDS)
    await until(lambda: silent.lost)
    assert tls.failures == 1
    assert not client.lost


@pytest.mark.parametrize("inherited", [False, True])
@pytest_twisted.ensureDeferred
async def test_unix_and_inherited_sockets_are_served_by_the_loop(
    sockets: Sockets, epoll_loop: EpollReactor, tmp_path: Path, inherited: bool
) -> None:
    factory, path = client_factory(), str(tmp_path / "s")
    if inherited:
        with socket.create_server(path, family=socket.AF_UNIX) as listening:
            listening.setblocking(False)
            port = epoll_loop.adoptStreamPort(listening.fileno(), socket.AF_UNIX, factory)
    else:
        port = epoll_loop.listenUNIX(path, factory)
    remote = await sockets.connect(f"unix:path={path}", using=epoll_loop)
    for _ in range(2):
        remote.transport.write(request("PING"))
        assert await remote.take(7) == b"+PONG\r\n"
    assert set(epoll_loop.getReaders()) == {port, remote.transport, next(iter(factory)).transport}
    await port.stopListening()
