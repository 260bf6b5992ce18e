"""The compiled event loop holds replies until their commit, on real sockets."""

import socket
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted

from hypercache.changes.position import StreamPosition
from hypercache.core._compiled import Commits
from hypercache.resp.execution.failover import NOT_COMMITTED, as_unknown
from hypercache.resp.replies import OK
from tests.net.client_port import bulk, client_factory, request
from tests.net.sockets import Remote, Sockets, plain_and_tls, turns, until

if TYPE_CHECKING:
    from hypercache.net.reactor.epoll import EpollReactor

PING, PONG = request(b"PING"), b"+PONG\r\n"
SET, GET = request(b"SET", b"k", b"v"), request(b"GET", b"k")
UNKNOWN = as_unknown(OK, NOT_COMMITTED)
SECONDS = 5.0


class Primary:
    """A client port whose writes the test commits."""

    def __init__(self, sockets: Sockets, loop: EpollReactor, **limits: Any) -> None:
        self.factory = client_factory(loop, **limits)
        keyspace: Any = self.factory.server.keyspace
        self.store, self._position, self._sockets, self._loop = keyspace.by_index(0), StreamPosition(1), sockets, loop
        keyspace.start_journals(lambda store: None)
        self.commits = self.store.table.commits = Commits(self._position, keyspace.stores, float, bool, bool)
        self.commits.lease_until = self.commits.renew_at = 1.0
        self.store.table.awaits_commit = True

    async def connect(self) -> Remote:
        """Return a client that the compiled loop serves."""
        remote = await self._sockets.dial(await self._sockets.listen("tcp:0:interface=127.0.0.1", self.factory, self._loop))
        remote.transport.write(PING)
        assert await remote.take(len(PONG), SECONDS) == PONG
        return remote

    async def run(self, remote: Remote, data: bytes) -> None:
        """Send requests, and wait until they have been read."""
        expected = self.factory.bytes_in + len(data)
        remote.transport.write(data)
        await until(lambda: self.factory.bytes_in == expected, SECONDS)
        await turns()

    def send_unit(self) -> int:
        self.commits.note_keys(self.store.table, self.store.dirty)
        self.store.dirty.clear()
        self._position.last += 1
        return self._position.last

    def commit(self, position: int = 0) -> None:
        for callback in self.commits.advance(position or self.send_unit()):
            callback(True)

    def discard(self) -> None:
        for callback in self.commits.discard():
            callback(False)


@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_replies_wait_in_order_without_python_while_later_commands_run(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    primary = Primary(sockets, epoll_loop)
    remote, factory = await primary.connect(), primary.factory
    before = factory.python_received_bytes, factory.python_sent_bytes
    await primary.run(remote, SET)
    first = primary.send_unit()
    for data in (PING, request(b"INCR", b"n"), PING):
        await primary.run(remote, data)
    assert (remote.data, primary.store.peek(b"n")) == (b"", b"1")
    primary.commit(first)
    assert await remote.take(len(OK + PONG), SECONDS) == OK + PONG
    await turns()
    assert remote.data == b""
    primary.commit()
    await primary.run(remote, PING)
    assert remote.data == b":1\r\n" + PONG * 2
    assert (factory.python_received_bytes, factory.python_sent_bytes) == before


@pytest.mark.parametrize("is_sent", [False, True], ids=["in the journal", "in a unit"])
@pytest_twisted.ensureDeferred
async def test_only_reads_of_a_written_key_wait(sockets: Sockets, epoll_loop: EpollReactor, is_sent: bool) -> None:
    primary = Primary(sockets, epoll_loop)
    writer, same, several, other = [await primary.connect() for _ in range(4)]
    await primary.run(writer, SET)
    if is_sent:
        primary.send_unit()
    await primary.run(same, GET)
    await primary.run(several, request(b"EXISTS", b"other", b"k"))
    await primary.run(other, request(b"GET", b"other") + PING)
    assert (same.data, several.data, other.data) == (b"", b"", b"$-1\r\n" + PONG)
    primary.commit()
    await until(lambda: (same.data, several.data) == (bulk(b"v"), b":1\r\n"), SECONDS)


@pytest.mark.parametrize("size", [40_000, 200_000, 8 << 20])
@plain_and_tls
@pytest_twisted.ensureDeferred
async def test_a_large_reply_waits_and_keeps_its_place(sockets: Sockets, epoll_loop: EpollReactor, size: int) -> None:
    primary = Primary(sockets, epoll_loop)
    remote = await primary.connect()
    if sockets.tls is None and size < 1 << 20:
        # The socket then accepts only a part of the reply.
        next(iter(primary.factory)).transport.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 16384)
    primary.store.put(b"k", bytes(size))
    await primary.run(remote, GET)
    first = primary.send_unit()
    await primary.run(remote, SET)
    assert remote.data == b""
    primary.commit(first)
    assert await remote.take(len(bulk(bytes(size))), SECONDS) == bulk(bytes(size))
    assert remote.data == b""
    primary.commit()
    assert await remote.take(len(OK), SECONDS) == OK


@pytest_twisted.ensureDeferred
async def test_held_replies_count_towards_the_output_limit(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    primary, reply = Primary(sockets, epoll_loop, output_pause=1 << 19), bulk(bytes(1 << 20))
    remote = await primary.connect()
    primary.store.put(b"k", bytes(1 << 20))
    await primary.run(remote, GET)
    remote.transport.write(request(b"SET", b"later", b"v"))
    await turns(10)
    assert primary.store.peek(b"later") is None
    primary.commit()
    await until(lambda: primary.store.peek(b"later"), SECONDS)
    primary.commit()
    assert await remote.take(len(reply + OK), SECONDS) == reply + OK


@pytest_twisted.ensureDeferred
async def test_a_push_message_follows_the_held_replies(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    primary = Primary(sockets, epoll_loop)
    remote = await primary.connect()
    await primary.run(remote, SET)
    next(iter(primary.factory)).session.push(b">0\r\n")
    await turns()
    assert remote.data == b""
    primary.commit()
    assert await remote.take(len(OK) + 4, SECONDS) == OK + b">0\r\n"


@pytest.mark.parametrize("end", ["QUIT", "EOF", "kill", "stop"])
@pytest_twisted.ensureDeferred
async def test_a_connection_closes_only_after_its_held_replies(sockets: Sockets, epoll_loop: EpollReactor, end: str) -> None:
    primary = Primary(sockets, epoll_loop)
    remote = await primary.connect()
    await primary.run(remote, SET + (request(b"QUIT") if end == "QUIT" else PING))
    if end == "EOF":
        remote.transport.socket.shutdown(socket.SHUT_WR)
    elif end == "kill":
        next(iter(primary.factory)).kill()
    elif end == "stop":
        primary.factory.drain(lambda: None)
    await turns(10)
    assert (remote.data, remote.lost) == (b"", False)
    primary.commit()
    await until(lambda: remote.lost, SECONDS)
    assert remote.data == OK + (OK if end == "QUIT" else PONG)


@pytest_twisted.ensureDeferred
async def test_a_failed_write_keeps_its_connection_and_a_failed_read_closes_it(sockets: Sockets, epoll_loop: EpollReactor) -> None:
    primary = Primary(sockets, epoll_loop)
    writer, reader = await primary.connect(), await primary.connect()
    for remote, data in ((writer, SET), (writer, PING), (writer, GET), (reader, GET), (reader, PING)):
        await primary.run(remote, data)
    primary.discard()
    await primary.run(writer, PING)
    await until(lambda: reader.lost, SECONDS)
    # The writer would send its write again on a new connection.
    assert (writer.data, writer.lost, reader.data) == (UNKNOWN + PONG + UNKNOWN + PONG, False, b"")
