"""Simulated TCP connections: bytes arrive in order, wait during a partition, and are lost only with their connection."""

from collections import deque
from itertools import product
from typing import TYPE_CHECKING, Any, Final

from twisted.internet import error
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.python.failure import Failure
from zope.interface import implementer

from hypercache.testing.sim.partitions import Partitions

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Collection, Iterable

    from hypercache.testing.cluster.machine import Machine
    from hypercache.testing.sim.clock import HeapClock

_BUFFER_BYTES: Final = 128 * 1024
"""Bytes in flight or unread above which the sender is paused."""

_DIAL_SECONDS: Final = 1.0
_RESENT_SECONDS: Final = 0.3
_PORT: Final = 7379


class ConnectionEnd:
    """One end of a connection, used as a link's transport."""

    other: ConnectionEnd

    def __init__(self, wires: Wires, host: Machine[Any], peer: Machine[Any]) -> None:
        self.host = host
        self.peer = peer
        self.protocol: Any = None  # the protocol that reads from this end
        self.open = True
        self._wires = wires
        self._producer: Any = None
        self._paused = False
        self._reading = True
        # Data blocked by a partition; data waiting to be read; bytes sent but not yet read; arrival time of the last data sent.
        self._blocked: deque[bytes | None] = deque()
        self._unread: deque[bytes | None] = deque()
        self._in_flight_bytes = 0
        self._arrival = 0.0

    # Transport interface

    def write(self, data: bytes) -> None:
        """Send bytes."""
        if self.open:
            self._in_flight_bytes += len(data)
            self._send(data)
            if self._in_flight_bytes > _BUFFER_BYTES and not self._paused and self._producer is not None:
                self._paused = True
                self._producer.pauseProducing()

    def loseConnection(self) -> None:
        """Close the connection after the data already sent."""
        if self.open:
            self._send(None)

    def abortConnection(self) -> None:
        """Close the connection immediately."""
        self.host.call_soon(self._end, error.ConnectionLost())
        self._wires.carry(self, None)

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        """Register a producer for flow control."""
        self._producer = producer

    def unregisterProducer(self) -> None:
        """Unregister the producer."""
        self._producer = None

    def pauseProducing(self) -> None:
        """Stop reading."""
        self._reading = False

    def resumeProducing(self) -> None:
        """Resume reading."""
        self._reading = True
        if self._unread:
            self.host.call_soon(self._read)

    def getPeer(self) -> IPv4Address:
        """Return the address of the other end."""
        return IPv4Address("TCP", self.peer.address.partition(":")[0], _PORT)

    # Simulation interface

    def cut(self) -> None:
        """Drop the connection and the data in flight."""
        self.host.call_soon(self._end, error.ConnectionLost())

    def vanish(self) -> None:
        """Close silently because the node has died. The other end notices unless it is partitioned."""
        if self.open:
            self.open = False
            self._wires.carry(self, None)

    def retransmit(self) -> None:
        """Retransmit the data that a partition blocked."""
        held, self._blocked = self._blocked, deque()
        for data in held:
            self._wires.carry(self, data, _RESENT_SECONDS)

    def arrives_at(self, time: float) -> float:
        """Return the arrival time of data sent now, which is never before that of earlier data."""
        self._arrival = max(self._arrival, time)
        return self._arrival

    def arrive(self, data: bytes | None) -> None:
        """Receive data from the other end; None means end of stream."""
        if not self.open:
            if data is not None and self.other.open:
                # This end is closed: reset the connection.
                self._wires.carry(self, None)
            return
        self._unread.append(data)
        self.host.call_soon(self._read)

    def _send(self, data: bytes | None) -> None:
        if self._blocked or self._wires.is_cut(self.host.number, self.peer.number):
            self._blocked.append(data)
        else:
            self._wires.carry(self, data)
        if data is None:
            self.host.call_soon(self._end, error.ConnectionDone())

    def _read(self) -> None:
        while self.open and self._reading and self._unread:
            data = self._unread.popleft()
            if data is None:
                self._end(error.ConnectionLost())
                return
            self.other.was_read(len(data))
            self.protocol.dataReceived(data)

    def was_read(self, size: int) -> None:
        """Record that the other end has read ``size`` bytes."""
        self._in_flight_bytes -= size
        if self._paused and self._in_flight_bytes < _BUFFER_BYTES // 2:
            self._paused = False
            self.host.call_soon(self._resume)

    def _resume(self) -> None:
        if self.open and self._producer is not None:
            self._producer.resumeProducing()

    def _end(self, reason: Exception) -> None:
        if self.open:
            self.open = False
            self._wires.ended(self)
            self.protocol.connectionLost(_failure(reason))


class Wires(Partitions):
    """The simulated network and all its connections."""

    section = "cluster"  # the settings section of the port that its connections reach

    def __init__(self, clock: HeapClock, random: random.Random) -> None:
        super().__init__()
        self.delay = 0.0005  # minimum latency in seconds
        self.jitter = 0.001  # maximum additional latency in seconds
        self.slow: dict[tuple[int, int], float] = {}  # additional latency in seconds, by sender and receiver
        self.rejecting: set[tuple[int, int]] = set()  # the blocked pairs whose sender gets an error instead of silence
        self.carried = 0  # number of segments sent
        self.ends: dict[ConnectionEnd, None] = {}  # all open ends
        self._clock = clock  # the true time
        self._random = random  # source of delays

    def carry(self, end: ConnectionEnd, data: bytes | None, more: float = 0.0) -> None:
        """Schedule the delivery of data to the other end. None means end of stream, and is dropped during a partition."""
        if data is None and self.is_cut(end.host.number, end.peer.number):
            return
        self.carried += 1
        now = self._clock.seconds()
        more += self.latency(end.host.number, end.peer.number)
        arrival = end.arrives_at(now + self.delay + self._random.random() * self.jitter + more)
        self._clock.schedule(arrival - now, end.other.arrive, data)

    def connect(self, caller: Machine[Any], called: Machine[Any], factory: Any) -> Deferred[Any]:
        """Open a connection. Fires with the protocol that the factory builds."""
        connected: Deferred[Any] = Deferred()
        round_trip = 2 * (self.delay + self.latency(caller.number, called.number))
        self._clock.schedule(round_trip, self._connect, caller, called, factory, connected, caller.starts)
        return connected

    def slow_down(self, some: Iterable[int], others: Iterable[int], round_trip: float) -> None:
        """Add ``round_trip`` seconds to the links between two groups, in place of any earlier addition."""
        for one, other in product(some, others):
            if one != other:
                self.slow[one, other] = self.slow[other, one] = round_trip / 2

    def latency(self, sender: int, receiver: int) -> float:
        """Return what `slow_down` adds to one direction of a link, in seconds."""
        return self.slow.get((sender, receiver), 0.0)

    def reset(self, one: int, other: int) -> None:
        """Reset the connections between two nodes. Both notice, and data in flight is lost."""
        for end in list(self.ends):
            if {end.host.number, end.peer.number} == {one, other}:
                end.cut()

    def reject(self, pairs: Collection[tuple[int, int]]) -> None:
        """Let a firewall reject the packets of blocked pairs. The sender's connections are reset, and new ones are refused."""
        self.rejecting.update(pairs)
        for end in list(self.ends):
            if (end.host.number, end.peer.number) in pairs:
                end.cut()

    def heal_pairs(self, pairs: Iterable[tuple[int, int]]) -> None:
        """Heal the partition between some pairs of nodes."""
        super().heal_pairs(pairs)
        self.rejecting &= self.cut
        self._retransmit_blocked()

    def heal(self) -> None:
        """Heal all partitions."""
        self.cut.clear()
        self.rejecting.clear()
        self._retransmit_blocked()

    def ended(self, end: ConnectionEnd) -> None:
        """Unregister a closed end."""
        self.ends.pop(end, None)

    def drop_ends_of(self, host: Machine[Any]) -> None:
        """Close the ends of a process that has died."""
        for end in list(self.ends):
            if end.host is host:
                self.ended(end)
                end.vanish()

    def _retransmit_blocked(self) -> None:
        for end in list(self.ends):
            if not self.is_cut(end.host.number, end.peer.number):
                end.retransmit()

    def _connect(self, caller: Machine[Any], called: Machine[Any], factory: Any, connected: Deferred[Any], start: int) -> None:
        if connected.called or caller.starts != start or not caller.alive:
            return
        there_and_back = (caller.number, called.number), (called.number, caller.number)
        is_rejected = there_and_back[0] in self.rejecting
        if not is_rejected and (any(self.is_cut(*pair) for pair in there_and_back) or called.is_asleep):
            self._clock.schedule(_DIAL_SECONDS, _fail, caller, start, connected, error.TimeoutError())  # type: ignore[no-untyped-call]
            return
        protocol = None if is_rejected else called.accept(self.section)
        if protocol is None:
            self._clock.schedule(0.0, _fail, caller, start, connected, error.ConnectionRefusedError())  # type: ignore[no-untyped-call]
            return
        near, far = ConnectionEnd(self, caller, called), ConnectionEnd(self, called, caller)
        near.other, far.other = far, near
        self.ends |= {near: None, far: None}
        near.protocol, far.protocol = factory.buildProtocol(None), protocol
        protocol.makeConnection(far)

        def establish() -> None:
            near.protocol.makeConnection(near)
            connected.callback(near.protocol)

        caller.call_soon(establish)


def _failure(reason: Exception) -> Any:
    return Failure(reason)  # type: ignore[no-untyped-call]


def _fail(caller: Machine[Any], start: int, connected: Deferred[Any], reason: Exception) -> None:
    if caller.starts == start and not connected.called:
        caller.call_soon(_errback, connected, reason)


def _errback(connected: Deferred[Any], reason: Exception) -> None:
    if not connected.called:
        connected.errback(reason)


@implementer(IStreamClientEndpoint)
class Endpoint:
    """Client endpoint on the simulated network. ``called`` returns the target host, or None for an unknown address."""

    def __init__(self, wires: Wires, caller: Machine[Any], called: Callable[[], Machine[Any] | None]) -> None:
        self._wires = wires
        self._caller = caller
        self._called = called

    def connect(self, protocolFactory: Any) -> Deferred[Any]:  # noqa: N803 - the interface's name
        """Open a connection."""
        called = self._called()
        assert called is not None
        return self._wires.connect(self._caller, called, protocolFactory)
