"""The RESP door: connections, their engines, back-pressure and limits."""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet.protocol import Factory, Protocol
from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache.limits import (
    CLIENTS_MAX_COUNT,
    DRAIN_STALL_SECONDS,
    FOREIGN_REPORTS_SECONDS,
    OUTPUT_BUFFER_MAX_BYTES,
    OUTPUT_BUFFER_PAUSE_BYTES,
    OUTPUT_STALL_SECONDS,
    QUERY_BUFFER_MAX_BYTES,
    READ_CHUNK_BYTES,
    REFUSED_CLIENTS_MAX_COUNT,
    TCP_KEEPALIVE_SECONDS,
    VALUE_MAX_BYTES,
)
from hypercache.net.reactor.close import hang_up
from hypercache.net.reactor.epoll import LeanServer, LeanUnixServer
from hypercache.net.reactor.periodic import Duty
from hypercache.net.resp_server.output_buffer import Replies
from hypercache.net.resp_server.sockets import is_closed_by_peer, set_keepalive
from hypercache.net.tls.port import peer_certificate
from hypercache.resp import CommandTable, RequestParser, ServerContext, Session, engine_for

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from cryptography.x509 import Certificate
    from twisted.internet.interfaces import IAddress

_log = Logger()
_PAUSE_POLL_SECONDS = 0.02


class ClientLimits(msgspec.Struct):
    """What bounds a client; CONFIG SET may change it at run time.

    Attributes:
        max_clients: connections at once.
        idle_timeout: seconds without a command after which one is closed; 0 for never.
        value_max: the longest argument, in bytes.
        query_buffer: the most that an unfinished command may take, or the input behind a blocked or paused one, in bytes.
        output_pause: unsent replies, in bytes, from which on a client is not read from.
        output_max: unsent replies, in bytes, at which it is cut; a single reply may exceed it.
        output_stall: seconds for which a client may read nothing of what waits before it is cut.
        tcp_keepalive: seconds of silence after which a new connection is probed; 0 for never.
    """

    max_clients: int = CLIENTS_MAX_COUNT
    idle_timeout: float = 0.0
    value_max: int = VALUE_MAX_BYTES
    query_buffer: int = QUERY_BUFFER_MAX_BYTES
    output_pause: int = OUTPUT_BUFFER_PAUSE_BYTES
    output_max: int = OUTPUT_BUFFER_MAX_BYTES
    output_stall: float = OUTPUT_STALL_SECONDS
    tcp_keepalive: int = TCP_KEEPALIVE_SECONDS


class ClientProtocol(Protocol):
    """One client's connection."""

    transport: Any
    _replies: Replies

    def __init__(self, factory: ClientFactory, number: int) -> None:
        self.factory = factory
        self.session = Session(number, factory.server.keyspace, factory.server, int(factory.wall() * 1000))
        limits = factory.limits
        parser = RequestParser(value_max_bytes=limits.value_max, buffer_max_bytes=limits.query_buffer)
        self._engine = engine_for(self.session, factory.table, parser, self._ready)
        self._engine.in_pieces = True
        self._reading = True
        # A blocked or paused client is still read from, because its close comes behind its data. That input waits in `_backlog`.
        self._reads_ahead = False
        self._backlog = bytearray()
        self._next_chunk: Any = None
        self._served = False
        self._finishing = False
        self._killed = False
        self._refusal: Any = None
        self._line: Any = None
        self._addresses = ("?:0", "?:0")

    def connectionMade(self) -> None:
        """Begin, or refuse where there are too many."""
        transport: Any = self.transport
        factory = self.factory
        factory.accepted += 1
        if len(factory.clients) >= factory.limits.max_clients:
            factory.rejected += 1
            transport.write(b"-ERR max number of clients reached\r\n")
            transport.loseConnection()
            # One that does not even finish its TLS handshake would stay.
            self._refusal = factory.clock.callLater(factory.limits.output_stall, hang_up, transport)
            factory.refused(self)
            return
        self._addresses = (_shown(transport.getPeer()), _shown(transport.getHost()))
        self.session.address = self._addresses[0]
        if hasattr(transport, "setTcpNoDelay"):
            transport.setTcpNoDelay(True)
        handle = getattr(transport, "socket", None)
        if handle is not None:
            set_keepalive(handle, factory.limits.tcp_keepalive)
            self.session.is_disconnected = partial(is_closed_by_peer, handle)
        # What one client may have run at a time, when each of its commands evicts: a few milliseconds.
        transport.bufferSize = READ_CHUNK_BYTES
        self._replies = Replies(transport, clock=factory.clock, limits=factory.limits, on_room=self._go_on, on_cut=self._cut)
        factory.clients[self.session.client_id] = self
        self.session.push = self.push
        self._served = True
        if factory.user_of is not None:
            # A certificate is there when the handshake is over.
            self.dataReceived = self._introduced  # type: ignore[method-assign]
        # Not before its first read: that may have to be seen by what stands before this door.
        self._line = self._line_for(transport)
        if self._line is not None:
            self.session.push = self._line.push

    def _line_for(self, transport: Any) -> Any:
        """Return what has the connection served in compiled code; None where anything else than its socket is in between."""
        door = getattr(transport.reactor, "door", None) if type(transport) in (LeanServer, LeanUnixServer) else None
        if door is None or self.factory.wall is not time.time:
            return None
        from hypercache.core._compiled import Line

        return Line(self._engine, self)

    def connectionLost(self, reason: Failure) -> None:  # type: ignore[override]
        """Forget everything."""
        if self._served:
            self._served = False
            # What still runs for it may stop.
            self.session.closing = True
            self._line = None
            self._engine.close()
            self._backlog.clear()
            # Else it would refer to itself.
            self.session.push = _unheard
            self._replies.end()
            self.factory.forget(self)
        elif self._refusal is not None:
            self.factory.forget(self)
            if self._refusal.active():
                self._refusal.cancel()

    def _introduced(self, data: bytes) -> None:
        """Take the first data, from whom the client's certificate names."""
        del self.dataReceived
        certificate, user_of = peer_certificate(self.transport), self.factory.user_of
        if certificate is not None and user_of is not None:
            self.factory.server.users.login_by_certificate(self.session, user_of(certificate))
        self.dataReceived(data)

    def dataReceived(self, data: bytes) -> None:
        """Run what was read and write all replies at once."""
        if not self._served or self.session.closing or self._finishing:
            return
        self.factory.fed_bytes += len(data)
        if not (self._reads_ahead or self._backlog):
            self._feed(data)
            return
        self._backlog += data
        if len(self._backlog) > self.factory.limits.query_buffer:
            self._cut(f"it sent over {self.factory.limits.query_buffer} bytes while blocked or paused (resp.query_buffer)")

    def _feed(self, data: bytes) -> None:
        factory = self.factory
        replies = self._engine.feed(data, int(factory.wall() * 1000))
        factory.answered_bytes += len(replies) if isinstance(replies, bytes) else sum(map(len, replies))
        self.served(replies)

    def served(self, replies: bytes | list[bytes]) -> None:
        """Send the replies to what was run, long ones in pieces, and see what is to happen then."""
        self._reads_ahead = False
        if replies:
            self._replies.write(replies)
        self.factory.after_feed()
        if self.session.closing:
            if self.session.foreign:
                self.factory.report_foreign(self._addresses[0])
            self._close()
        elif self._engine.stalled:
            self._wait()
        elif self._replies.waiting_bytes and self._replies.crowded:
            self._stop_reading()
        else:
            self._serve_directly()

    def _serve_directly(self) -> None:
        """Have what comes next served in compiled code, where that may be."""
        if self._line is not None and self._reading and not (self._finishing or self._backlog) and self._replies.is_idle:
            transport: Any = self.transport
            transport.reactor.door.open(transport.fileno(), self._line)

    def push(self, message: bytes) -> None:
        """Send what the client has not asked for, where compiled code does not."""
        self.factory.answered_bytes += len(message)
        self._replies.write(message)
        if not (self.session.closing or self._engine.stalled):
            self._serve_directly()

    def changed(self) -> None:
        """Hear that what was run has changed something."""
        self.factory.after_feed()

    def failed(self, error: BaseException) -> None:
        """End the connection for a bug, which must not take the others along."""
        _log.failure("a connection failed", Failure(error))
        self.transport.abortConnection()

    def _wait(self) -> None:
        """Have the commands that wait go on when they can."""
        engine, factory = self._engine, self.factory
        waiting = engine.waiting
        self._reads_ahead = engine.blocked if waiting else factory.server.pause_until_ms > factory.wall() * 1000
        if self._reads_ahead:
            self._start_reading()
        elif not waiting or engine.behind or self._backlog:
            # Whoever waits for its replies before it sends more costs the reactor nothing.
            self._stop_reading()
        if not (waiting or self._replies.blocked):
            factory.hold_back(self)

    def _ready(self) -> None:
        """Go on with the replies that came."""
        if not self._served or self.session.closing:
            return
        if self._finishing:
            self._feed(b"")
            self.session.closing = True
        self._go_on()

    def _close(self) -> None:
        """Close once everything went out."""
        if self._killed:
            return
        if self._line is not None:
            self.transport.reactor.door.close(self.transport.fileno())
            self._line = None
        if not self._replies:
            # TLS ends when the client's word of that is read.
            self._start_reading()
        else:
            self._stop_reading()
        self._replies.close()

    def go_on(self) -> None:
        """Run commands that were held back."""
        if self._served and not self.session.closing:
            self._go_on()

    def _go_on(self) -> None:
        """Go on after a piece of the replies went out."""
        if self.session.closing:
            self._close()
            return
        if self._engine.stalled and not self._replies.blocked:
            self._feed(b"")
        if self._backlog and self._may_run():
            self._run_backlog()
        if not (self._reading or self._backlog) and self._may_run():
            self._start_reading()
        if not self._engine.stalled:
            self._serve_directly()

    def _may_run(self) -> bool:
        return not (self._engine.stalled or self.session.closing or self._replies.crowded)

    def _run_backlog(self) -> None:
        """Run one read's worth of the backlog. The rest runs in later iterations, so that other clients are served in between."""
        chunk = bytes(self._backlog[:READ_CHUNK_BYTES])
        del self._backlog[:READ_CHUNK_BYTES]
        self._feed(chunk)
        if self._backlog and self._may_run():
            self._stop_reading()
            if self._next_chunk is None or not self._next_chunk.active():
                self._next_chunk = self.factory.clock.callLater(0, self.go_on)

    def _cut(self, reason: str) -> None:
        self.factory.cut += 1
        if not self.factory.is_draining:
            _log.warn("cutting client {address}: {reason}", address=self._addresses[0], reason=reason)
        self.kill()

    def _stop_reading(self) -> None:
        if self._reading:
            self._reading = False
            self.transport.pauseProducing()

    def _start_reading(self) -> None:
        if not self._reading:
            self._reading = True
            self.transport.resumeProducing()

    # Client, for CLIENT LIST and CLIENT KILL

    def describe(self) -> dict[str, str | int]:
        """Return the fields of a CLIENT LIST line that the door knows."""
        socket = getattr(self.transport, "socket", None)
        return {
            "addr": self._addresses[0],
            "laddr": self._addresses[1],
            "fd": socket.fileno() if socket is not None else -1,
            "qbuf": self.buffers[0],
            "oll": len(self._replies),
            "omem": self._replies.waiting_bytes,
            "tot-mem": sum(self.buffers),
            "events": "r" if self._reading else "",
        }

    @property
    def buffers(self) -> tuple[int, int]:
        """How many bytes are held that the client has sent, and how many that it has yet to read."""
        return self._engine.buffered_bytes + len(self._backlog), self._replies.waiting_bytes

    def kill(self) -> None:
        """Close the connection at once."""
        self.session.closing = self._killed = True
        self._replies.drop()
        hang_up(self.transport)
        # Whoever asks next is told that it is gone.
        self.factory.forget(self)

    def look_again(self) -> None:
        """Have compiled code see what others have changed of the session."""
        if self._line is not None:
            self.transport.reactor.door.close(self.transport.fileno())

    def finish(self, stall: float | None = None) -> None:
        """Close the connection when all replies went out: the node shuts down, or no command came for too long.

        The client may read nothing of them for ``stall`` seconds; None for as many as usual.
        """
        self._backlog.clear()
        if stall is not None:
            self._replies.hurry(stall)
        if self.session.channels:
            # What was published before comes first.
            self.session.server.channels.flush(self.session)
        if self._engine.waiting:
            self._finishing = True
            self._engine.finish()
            return
        self.session.closing = True
        self._close()

    def note(self) -> None:
        """Have the session say what its client did last."""
        self._engine.note()

    def is_idle_since(self, moment_ms: float) -> bool:
        """Say whether no command came since that moment."""
        return self.session.last_ms < moment_ms and self.session.blocked is None


class ClientFactory(Factory):
    """The clients of a node: `hypercache.resp.contracts.Clients` for the commands.

    Attributes:
        server: what commands know of the node; set once it is wired.
        user_of: returns the user that a client's certificate names; None where none does.
        after_feed: called after each read of a client, when it was run.
        accepted, rejected, cut: counters.
        fed_bytes, answered_bytes: of them what did not go over a socket that compiled code serves.
    """

    noisy = False
    server: ServerContext

    def __init__(self, table: CommandTable, limits: ClientLimits, *, clock: Any, wall: Callable[[], float] = time.time) -> None:
        self.table = table
        self.limits = limits
        self.clock = clock
        self.wall = wall
        self.clients: dict[int, ClientProtocol] = {}
        self.user_of: Callable[[Certificate], str] | None = None
        self.after_feed: Callable[[], None] = _nothing
        self._numbers = 0
        # Those that were refused and are there yet, the oldest first.
        self._refused: dict[ClientProtocol, None] = {}
        # With the pause that they saw.
        self._held_back: dict[ClientProtocol, tuple[int, bool, bool]] = {}
        self._retry: Any = None
        self._drained: Callable[[], None] | None = None
        # Until when no client that speaks HTTP is logged.
        self._quiet_until = 0.0
        self.accepted = self.rejected = self.cut = self.fed_bytes = self.answered_bytes = 0
        self._sweep = Duty(self._close_idle, clock)

    def reset_counters(self) -> None:
        """Set the counters to zero."""
        self.accepted = self.rejected = self.cut = self.fed_bytes = self.answered_bytes = 0
        core = self.server.core
        if core is not None:
            core.received = core.sent = 0

    @property
    def bytes_in(self) -> int:
        """How many bytes were read from clients."""
        core = self.server.core
        return self.fed_bytes + (0 if core is None else core.received)

    @property
    def bytes_out(self) -> int:
        """How many bytes were answered."""
        core = self.server.core
        return self.answered_bytes + (0 if core is None else core.sent)

    @property
    def paused(self) -> int:
        """How many clients wait for the end of a pause."""
        return len(self._held_back) if self.server.pause_until_ms else 0

    def buffers(self) -> list[tuple[int, int]]:
        """Return of each client how many bytes are held that it has sent, and how many that it has yet to read."""
        return [client.buffers for client in self.clients.values()]

    def sample_rates(self) -> None:
        """Take note of how much was done by now."""
        server = self.server
        server.rates.sample(int(self.wall() * 1000), server.commands_processed, self.bytes_in, self.bytes_out)

    def __iter__(self) -> Iterator[ClientProtocol]:
        clients = list(self.clients.values())
        for client in clients:
            client.note()
        return iter(clients)

    def __len__(self) -> int:
        return len(self.clients)

    def get(self, client_id: int) -> ClientProtocol | None:
        """Return a client by its number; None where it is gone."""
        return self.clients.get(client_id)

    def logPrefix(self) -> str:
        """Return the port's name for log lines."""
        return "resp"

    def doStart(self) -> None:
        """Start to look for idle clients."""
        super().doStart()
        self._sweep.start(1.0, now=False)

    def doStop(self) -> None:
        """Stop that."""
        super().doStop()
        if not self.numPorts:
            self._sweep.stop()

    def buildProtocol(self, addr: IAddress | None) -> ClientProtocol:
        """Return the protocol of a new connection."""
        self._numbers += 1
        return ClientProtocol(self, self._numbers)

    def drain(self, drained: Callable[[], None]) -> None:
        """Close every connection once its replies went out, or nobody reads them; call ``drained`` when none is left."""
        self._drained = drained
        for client in self:
            client.finish(DRAIN_STALL_SECONDS)
        self._check_drained()

    @property
    def is_draining(self) -> bool:
        """Whether everybody is to go."""
        return self._drained is not None

    def refused(self, client: ClientProtocol) -> None:
        """Give a client that was refused time to read that, unless there are many."""
        self._refused[client] = None
        if len(self._refused) > REFUSED_CLIENTS_MAX_COUNT:
            oldest = next(iter(self._refused))
            del self._refused[oldest]
            hang_up(oldest.transport)

    def forget(self, client: ClientProtocol) -> None:
        """Take note that a connection is gone."""
        self._refused.pop(client, None)
        self.clients.pop(client.session.client_id, None)
        self._held_back.pop(client, None)
        self._check_drained()

    def report_foreign(self, address: str) -> None:
        """Log that a client was closed that speaks HTTP, once in `FOREIGN_REPORTS_SECONDS`: whoever does that can do it often."""
        now = self.clock.seconds()
        if now >= self._quiet_until:
            self._quiet_until = now + FOREIGN_REPORTS_SECONDS
            _log.warn(
                "closed client {address}: it sent POST or Host:, which is HTTP. A web page may be trying to run commands here",
                address=address,
            )

    def hold_back(self, client: ClientProtocol) -> None:
        """Have a client go on later: CLIENT PAUSE, or the size of its replies, holds its commands back."""
        self._held_back[client] = self._pause()
        if self._retry is None or not self._retry.active():
            self._retry = self.clock.callLater(_PAUSE_POLL_SECONDS, self._let_go)

    def _pause(self) -> tuple[int, bool, bool]:
        server = self.server
        return server.pause_until_ms, server.pause_writes_only, server.scheduler.suspended and not server.scripting.is_busy

    def _let_go(self) -> None:
        """Let those go on for whom something may have changed: ten thousand that are paused cost nothing."""
        pause = self._pause()
        lasts = pause[0] > self.wall() * 1000 or pause[2]
        for client, seen in list(self._held_back.items()):
            if not (lasts and seen == pause):
                del self._held_back[client]
                client.go_on()
        if self._held_back and not self._retry.active():
            self._retry = self.clock.callLater(_PAUSE_POLL_SECONDS, self._let_go)

    def _check_drained(self) -> None:
        """Report that no connection is left, where somebody waits for that."""
        if self._drained is not None and not self.clients:
            drained, self._drained = self._drained, None
            drained()

    def _close_idle(self) -> None:
        if self.limits.idle_timeout:
            moment = (self.wall() - self.limits.idle_timeout) * 1000
            for client in self:
                if client.is_idle_since(moment):
                    client.finish()


def _unheard(message: bytes) -> None:
    """Nobody is there any more."""


def _nothing() -> None:
    """Do nothing after a read."""


def _shown(address: Any) -> str:
    host = getattr(address, "host", None)
    if host is None:
        return f"{getattr(address, 'name', None) or 'unix'}:0"
    return f"[{host}]:{address.port}" if ":" in host else f"{host}:{address.port}"
