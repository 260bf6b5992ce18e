"""The fast paths refuse a Twisted whose private attributes have changed, and cover every kind of listening socket."""

import os
import socket
import sys
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.protocols.tls import TLSMemoryBIOProtocol

from hypercache.errors import ConfigurationError
from hypercache.net.reactor.epoll import DirectServer, EpollReactor
from hypercache.roles.local_connection import LocalConnection
from tests.net.client_port import bulk, client_factory
from tests.net.sockets import Sockets
from tests.resp.exchange import request

if TYPE_CHECKING:
    from pathlib import Path

ENDPOINT = "tcp:0:interface=127.0.0.1"


@pytest.mark.parametrize(("owner", "name"), [(TLSMemoryBIOProtocol, "_flushSendBIO"), (reactor, "_internalReaders")])
def test_twisted_without_a_private_attribute_is_refused(owner: Any, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with (
        monkeypatch.context() as patch,
        pytest.raises(ConfigurationError, match=rf"^Twisted \S+ is not supported .*{name}"),
    ):
        patch.delattr(owner, name)
        EpollReactor(reactor)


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


@pytest_twisted.ensureDeferred
async def test_in_process_connections_are_served_by_the_loop(epoll_loop: EpollReactor) -> None:
    factory = client_factory()
    connection = LocalConnection(factory, epoll_loop).connection
    assert await connection.request("PING") == b"PONG"
    assert set(epoll_loop.getReaders()) == {connection.transport, next(iter(factory)).transport}
