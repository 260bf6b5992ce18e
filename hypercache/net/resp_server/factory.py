"""Twisted factory of the client port: the registry of its connections, and their limits."""

import socket
import time
from itertools import count
from math import inf
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet.protocol import Factory
from twisted.logger import Logger

from hypercache.limits import (
    CLIENTS_MAX_COUNT,
    CLOSED_CLIENT_SECONDS,
    DRAIN_STALL_SECONDS,
    OUTPUT_BUFFER_MAX_BYTES,
    OUTPUT_BUFFER_PAUSE_BYTES,
    OUTPUT_STALL_SECONDS,
    QUERY_BUFFER_MAX_BYTES,
    TCP_KEEPALIVE_SECONDS,
    VALUE_MAX_BYTES,
)
from hypercache.net._limits import FOREIGN_REPORTS_SECONDS, REFUSED_CLIENTS_MAX_COUNT
from hypercache.net.exposure import is_other_machine
from hypercache.net.log_limiter import LogLimiter
from hypercache.net.reactor._loop_monitor import loop_monitor_of
from hypercache.net.reactor.close import hang_up
from hypercache.net.reactor.output_gate import output_gate_of
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.net.resp_server._client_memory import ClientMemory
from hypercache.net.resp_server._reserve import Reserve
from hypercache.net.resp_server.protocol import ClientProtocol
from hypercache.resp import CommandTable, ServerContext, Session

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from cryptography.x509 import Certificate
    from twisted.internet.interfaces import IAddress, IReactorTime

_log = Logger()
_PAUSE_POLL_SECONDS = 0.02


class ClientLimits(msgspec.Struct):
    """Limits for client connections. CONFIG SET can change them at run time.

    Attributes:
        max_clients: the maximum number of connections, without those that are reserved for administrators.
        idle_timeout: seconds without a command after which a connection is closed; 0 disables it.
        value_max: the maximum argument size, in bytes.
        query_buffer: the maximum size of an incomplete command, or of the input after a blocked or paused one, in bytes.
        output_pause: the unsent reply bytes above which reading from the client pauses.
        output_max: the unsent reply bytes above which the client is disconnected. A single reply may exceed it.
        output_stall: seconds after which a client that reads none of its pending replies is disconnected.
        tcp_keepalive: seconds of silence before TCP keep-alive probes, applied to new connections; 0 disables them.
        memory_max: the memory of all clients together, in bytes or, if negative, in percent of ``maxmemory``; 0 for no limit.
    """

    max_clients: int = CLIENTS_MAX_COUNT
    idle_timeout: float = 0.0
    value_max: int = VALUE_MAX_BYTES
    query_buffer: int = QUERY_BUFFER_MAX_BYTES
    output_pause: int = OUTPUT_BUFFER_PAUSE_BYTES
    output_max: int = OUTPUT_BUFFER_MAX_BYTES
    output_stall: float = OUTPUT_STALL_SECONDS
    tcp_keepalive: int = TCP_KEEPALIVE_SECONDS
    memory_max: int = 0


class ClientFactory(Factory):
    """Factory and registry of a node's client connections. Commands access it as `hypercache.resp.contracts.Clients`.

    Attributes:
        server: the node context for commands; set during wiring.
        user_of: maps a client certificate to a user name; None if certificates do not identify users.
        is_protected: whether clients on other machines need a password, even if the default user has none.
        after_feed: called after the commands of each read have run.
        reserve: those of the `clients` that are beyond ``max_clients``.
        next_id: returns the id of a new connection.
        memory: the memory of all clients together.
        accepted, rejected, cut: counts of accepted, rejected and forcibly closed connections.
        python_received_bytes, python_sent_bytes: bytes received and sent, excluding those that the compiled event loop handled.
    """

    noisy = False
    server: ServerContext

    def __init__(
        self,
        table: CommandTable,
        limits: ClientLimits,
        *,
        clock: IReactorTime,
        wall: Callable[[], float] = time.time,
        user_of: Callable[[Certificate], str] | None = None,
        after_feed: Callable[[], None] | None = None,
    ) -> None:
        self.table = table
        self.limits = limits
        self.clock = clock
        self.gate = output_gate_of(clock)
        self.wall = wall
        self.clients: dict[int, ClientProtocol] = {}
        self.user_of = user_of
        self.is_protected = True
        self.after_feed = after_feed or _nothing
        self.next_id: Callable[[], int] = count(1).__next__
        self.reserve = Reserve(self)
        # Rejected clients that are still connected, oldest first.
        self._refused: dict[ClientProtocol, None] = {}
        # Connections that are closing, and that commands no longer see, oldest first.
        self._unlisted: dict[ClientProtocol, None] = {}
        # Clients whose commands are held back, with the pause state at that time.
        self._throttled: dict[ClientProtocol, tuple[int, bool, bool]] = {}
        self._retry: Any = None
        self._drained: Callable[[], None] | None = None
        # HTTP requests are not logged again before this time.
        self._quiet_until = 0.0
        self.failover_log = LogLimiter(_log, clock, "clients closed by a failover")
        self.accepted = self.rejected = self.cut = self.python_received_bytes = self.python_sent_bytes = 0
        self.memory = ClientMemory(self)
        self._sweep = PeriodicTask(self._close_idle, clock)
        self._stalled_at = -inf
        if (monitor := loop_monitor_of(clock)) is not None:
            monitor.stalled.subscribe(self.on_stall)

    def on_stall(self) -> None:
        """Find the clients that have closed while this process did not serve them. Their data would be read before their EOF."""
        self._stalled_at = self.clock.seconds()
        sessions = [client.session for client in self.clients.values()]
        for session in sessions:
            session.note_delay()
        if self.server.router is not None and any(session.has_given_up for session in sessions):
            self.server.router.screen_bundles()

    def may_have_queued(self, handle: socket.socket) -> bool:
        """Return whether a new Unix connection may have waited during a stall. The kernel does not report the age of its data."""
        return self.clock.seconds() - self._stalled_at < CLOSED_CLIENT_SECONDS and handle.family == socket.AF_UNIX

    def reset_counters(self) -> None:
        """Set the counters to zero."""
        self.accepted = self.rejected = self.cut = self.python_received_bytes = self.python_sent_bytes = 0
        self.memory.evicted = 0
        core = self.server.core
        if core is not None:
            core.received = core.sent = 0

    @property
    def evicted(self) -> int:
        """The number of clients that were closed for their memory."""
        return self.memory.evicted

    def limit_memory(self) -> None:
        """Apply ``maxmemory-clients`` now."""
        self.memory.enforce(self.memory.sizes())
        self.memory.divide()

    def collect(self, session: Session, size: int) -> None:
        """Count replies that wait for the rest of a client's batch (`ClientProtocol.collect`)."""
        if (client := self.clients.get(session.client_id)) is not None and client.session is session:
            client.collect(size)

    def connections(self) -> list[ClientProtocol]:
        """Return the clients, including those that are closing."""
        return [*self.clients.values(), *self._unlisted]

    @property
    def bytes_in(self) -> int:
        """The total bytes received from clients."""
        core = self.server.core
        return self.python_received_bytes + (0 if core is None else core.received)

    @property
    def bytes_out(self) -> int:
        """The total bytes sent to clients."""
        core = self.server.core
        return self.python_sent_bytes + (0 if core is None else core.sent)

    @property
    def paused(self) -> int:
        """The number of clients that wait for CLIENT PAUSE to end."""
        return len(self._throttled) if self.server.admission.pause_until_ms else 0

    def buffers(self) -> list[tuple[int, int]]:
        """Return each client's input and output buffer sizes, in bytes."""
        return ClientProtocol.buffers_of(self.clients.values())

    def sample_rates(self) -> None:
        """Sample the command and byte counters for the instantaneous rates."""
        server = self.server
        now_ms = int(self.wall() * 1000)
        server.stats.rates.sample(now_ms, server.stats.commands_processed, self.bytes_in, self.bytes_out)
        server.stats.loop_rates.sample(now_ms, *server.stats.cycles())

    def __iter__(self) -> Iterator[ClientProtocol]:
        clients = list(self.clients.values())
        for client in clients:
            client.note()
        return iter(clients)

    def __len__(self) -> int:
        return len(self.clients)

    def get(self, client_id: int) -> ClientProtocol | None:
        """Return a client by id; None if it has disconnected."""
        client = self.clients.get(client_id)
        if client is not None:
            client.note()
        return client

    def logPrefix(self) -> str:
        """Return the port's name for log lines."""
        return "resp"

    def doStart(self) -> None:
        """Start the idle client check."""
        super().doStart()
        self._sweep.start(1.0, now=False)

    def doStop(self) -> None:
        """Stop the idle client check when the last port closes."""
        super().doStop()
        if not self.numPorts:
            self._sweep.stop()

    def buildProtocol(self, addr: IAddress | None) -> ClientProtocol:
        """Return the protocol of a new connection."""
        return ClientProtocol(self, self.next_id(), is_protected=self.is_protected and is_other_machine(addr))

    def drain(self, drained: Callable[[], None]) -> None:
        """Close each connection once its replies are sent or it stalls. Call ``drained`` when none is left."""
        self._drained = drained
        for client in [*self, *self._unlisted]:
            client.drain(DRAIN_STALL_SECONDS)
        self._check_drained()

    def abort_all(self) -> None:
        """Close all connections immediately."""
        for client in [*self, *self._unlisted]:
            client.abort()

    @property
    def is_draining(self) -> bool:
        """Whether `drain` is in progress."""
        return self._drained is not None

    def refused(self, client: ClientProtocol) -> None:
        """Give a rejected client time to read the error. Above `REFUSED_CLIENTS_MAX_COUNT`, close the oldest one."""
        self.rejected += 1
        self.forget(client)
        # Otherwise a client that never finishes its TLS handshake would stay connected.
        client.abort_later()
        self._refused[client] = None
        if len(self._refused) > REFUSED_CLIENTS_MAX_COUNT:
            oldest = next(iter(self._refused))
            del self._refused[oldest]
            hang_up(oldest.transport)

    def unlist(self, client: ClientProtocol) -> None:
        """Hide a closing connection from commands. `drain` still waits for it."""
        if self.clients.pop(client.session.client_id, None) is not None:
            self.reserve.remove(client)
            self._unlisted[client] = None

    def make_room(self) -> None:
        """Abort the oldest closing connection if a new one needs its place under ``max_clients``."""
        if self._unlisted and len(self.clients) + len(self._unlisted) >= self.limits.max_clients:
            next(iter(self._unlisted)).abort()

    def forget(self, client: ClientProtocol) -> None:
        """Unregister a closed connection."""
        self._refused.pop(client, None)
        self._unlisted.pop(client, None)
        self.clients.pop(client.session.client_id, None)
        self.reserve.remove(client)
        self._throttled.pop(client, None)
        self.memory.requests.forget(client)
        self._check_drained()

    def report_foreign(self, address: str) -> None:
        """Log that a client was closed for sending HTTP, at most once per `FOREIGN_REPORTS_SECONDS` to prevent log floods."""
        now = self.clock.seconds()
        if now >= self._quiet_until:
            self._quiet_until = now + FOREIGN_REPORTS_SECONDS
            _log.warn(
                "closed client {address}: it sent POST or Host:, which is HTTP. A web page may be trying to run commands here",
                address=address,
            )

    def hold_back(self, client: ClientProtocol) -> None:
        """Resume a client later. CLIENT PAUSE or the size of its replies is holding its commands back."""
        self._throttled[client] = self._pause_state()
        if self._retry is None or not self._retry.active():
            self._retry = self.clock.callLater(_PAUSE_POLL_SECONDS, self._resume_throttled)

    def _pause_state(self) -> tuple[int, bool, bool]:
        server = self.server
        return (
            server.admission.pause_until_ms,
            server.admission.pause_writes_only,
            server.scheduler.suspended and not server.scripting.is_busy,
        )

    def _resume_throttled(self) -> None:
        """Resume the clients whose pause has ended or changed. Skipping the rest keeps 10,000 paused clients cheap."""
        pause = self._pause_state()
        still_paused = pause[0] > self.wall() * 1000 or pause[2]
        for client, seen in list(self._throttled.items()):
            if not (still_paused and seen == pause):
                del self._throttled[client]
                client.go_on()
        if self._throttled and not self._retry.active():
            self._retry = self.clock.callLater(_PAUSE_POLL_SECONDS, self._resume_throttled)

    def _check_drained(self) -> None:
        """Call the `drain` callback if no connection is left."""
        if self._drained is not None and not (self.clients or self._unlisted):
            drained, self._drained = self._drained, None
            drained()

    def _close_idle(self) -> None:
        if self.limits.idle_timeout:
            moment = (self.wall() - self.limits.idle_timeout) * 1000
            for client in self:
                if client.is_idle_since(moment):
                    client.finish_now()


def _nothing() -> None:
    """Do nothing; the default for `after_feed`."""
