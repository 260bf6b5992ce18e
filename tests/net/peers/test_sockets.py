"""Links to peers over real sockets."""

from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor, ssl
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import HostnameEndpoint, connectProtocol, wrapClientTLS

from hypercache.net.peers._limits import LINK_LINGER_SECONDS
from hypercache.wire.header import frame
from hypercache.wire.messages import HeartbeatResponse, ReplicateData
from tests.net.peers.stubs import Handler, RemotePeer, beat, codes, noise, peer_factory, write
from tests.net.sockets import Sockets, until, write_certificate

if TYPE_CHECKING:
    from pathlib import Path

    from hypercache.net.reactor.epoll import EpollReactor

ENDPOINT = "tcp:0:interface=127.0.0.1"
old_certificates = pytest.mark.filterwarnings("ignore:Passing pyOpenSSL (X509|PKey) objects:DeprecationWarning")


@pytest.mark.parametrize("place", [ENDPOINT, "tcp6:0:interface=\\:\\:1"])
@pytest_twisted.ensureDeferred
async def test_5000_frames_in_one_write_are_each_answered_over_ipv4_and_ipv6(
    sockets: Sockets, epoll_loop: EpollReactor, place: str
) -> None:
    port = await sockets.listen(place, peer_factory(), epoll_loop)
    host = port.getHost()
    remote = await sockets.connect(f"tcp:host={host.host.replace(':', chr(92) + ':')}:port={host.port}", RemotePeer())
    remote.transport.write(b"".join(beat(number) for number in range(5000)))
    await until(lambda: len(remote.events) == 5000)
    assert remote.events == [HeartbeatResponse(number, 0) for number in range(5000)]
    assert remote.reads < 50


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_64_mib_frames_go_both_ways(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    value = bytes(range(256)) * (256 * 1024 - 1)
    factory = peer_factory(Handler(0x20, lambda context, message: ReplicateData(1, 0, "", b"back", message.value)))
    port = await sockets.listen(ENDPOINT, factory, epoll_loop)
    remote = await sockets.connect(f"tcp:host=127.0.0.1:port={port.getHost().port}", RemotePeer())
    remote.transport.write(write(value))
    await until(lambda: remote.events)
    assert remote.events == [ReplicateData(1, 0, "", b"back", value)]
    assert factory.budget.held == 0


@old_certificates
@pytest_twisted.ensureDeferred
async def test_over_tls_garbage_closes_the_link(sockets: Sockets, epoll_loop: EpollReactor, tmp_path: Path) -> None:
    pem = write_certificate(tmp_path)
    factory = peer_factory()
    port = await sockets.listen(f"ssl:0:interface=127.0.0.1:privateKey={pem}:certKey={pem}", factory, epoll_loop)
    trust = ssl.optionsForClientTLS("localhost", ssl.Certificate.loadPEM(pem.read_bytes()))
    remote = RemotePeer()
    await connectProtocol(wrapClientTLS(trust, HostnameEndpoint(reactor, "127.0.0.1", port.getHost().port)), remote)
    remote.transport.write(beat(1))
    await until(lambda: remote.events == [HeartbeatResponse(1, 0)])
    remote.transport.write(noise(20) + beat(2))
    await until(lambda: remote.lost)
    assert remote.events == [HeartbeatResponse(1, 0)]
    await until(lambda: not factory.links)


@pytest_twisted.ensureDeferred
async def test_closing_link_flushes_its_output_once_the_peer_reads(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    factory = peer_factory()
    port = await sockets.listen(ENDPOINT, factory, epoll_loop)
    remote = await sockets.connect(f"tcp:host=127.0.0.1:port={port.getHost().port}", RemotePeer())
    await until(lambda: factory.links)
    (link,) = factory.links
    assert link.transport.getTcpNoDelay()
    assert link.transport.getTcpKeepAlive()
    remote.transport.pauseProducing()
    link.send(ReplicateData(1, 0, "", b"k", bytes(8 << 20)))
    await until(lambda: not link.writable)
    link.lose("enough")
    remote.transport.resumeProducing()
    await until(lambda: remote.lost)
    assert len(remote.events) == 1
    await until(lambda: not factory.links)


@old_certificates
@pytest_twisted.ensureDeferred
async def test_tls_link_closes_while_reading_is_paused(sockets: Sockets, epoll_loop: EpollReactor, tmp_path: Path) -> None:
    pem = write_certificate(tmp_path)
    later: Deferred[Any] = Deferred()
    factory = peer_factory(Handler(0x32, lambda c, m: later))
    port = await sockets.listen(f"ssl:0:interface=127.0.0.1:privateKey={pem}:certKey={pem}", factory, epoll_loop)
    trust = ssl.optionsForClientTLS("localhost", ssl.Certificate.loadPEM(pem.read_bytes()))
    remote = RemotePeer()
    await connectProtocol(wrapClientTLS(trust, HostnameEndpoint(reactor, "127.0.0.1", port.getHost().port)), remote)
    remote.transport.write(beat(1) + frame(1, 0x20, b"short"))
    await until(lambda: any(link.ending for link in factory.links))
    later.callback(HeartbeatResponse(1, 0))
    await until(lambda: remote.lost)
    assert codes(remote.events) == [0, 7]
    await until(lambda: not factory.links, LINK_LINGER_SECONDS / 2)
