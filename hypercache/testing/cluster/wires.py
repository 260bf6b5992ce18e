"""Connections between nodes: bytes arrive in their order, wait while there is no way, and are lost with their connection alone."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from twisted.internet import error
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.python.failure import Failure
from zope.interface import implementer

from hypercache.testing.sim.partitions import Ways

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable

    from hypercache.testing.cluster.host import Host
    from hypercache.testing.sim.clock import HeapClock

_BUFFER_BYTES: Final = 128 * 1024
"""So much may be on its way, or wait to be read, before the sender is told to pause."""

_DIAL_SECONDS: Final = 1.0
_RESENT_SECONDS: Final = 0.3
_PORT: Final = 7379


class End:
    """One end of a connection: what a link takes for its transport."""

    other: End

    def __init__(self, wires: Wires, host: Host, peer: Host) -> None:
        self.host = host
        self.peer = peer
        self.protocol: Any = None  # what reads here
        self.open = True  # whether anything comes or goes here yet
        self._wires = wires
        self._producer: Any = None
        self._paused = False
        self._reading = True
        # What waits for a way; what waits to be read; how much of what was sent is not read yet; when the last of it arrives.
        self._held: deque[bytes | None] = deque()
        self._unread: deque[bytes | None] = deque()
        self._on_its_way_bytes = 0
        self._arrival = 0.0

    # What a link does with a transport

    def write(self, data: bytes) -> None:
        """Send bytes."""
        if self.open:
            self._on_its_way_bytes += len(data)
            self._send(data)
            if self._on_its_way_bytes > _BUFFER_BYTES and not self._paused and self._producer is not None:
                self._paused = True
                self._producer.pauseProducing()

    def loseConnection(self) -> None:
        """Close it behind what was sent."""
        if self.open:
            self._send(None)

    def abortConnection(self) -> None:
        """Close it at once."""
        self.host.hand(self._end, error.ConnectionLost())
        self._wires.carry(self, None)

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        """Tell somebody when there is room, and when there is none."""
        self._producer = producer

    def unregisterProducer(self) -> None:
        """Tell nobody any more."""
        self._producer = None

    def pauseProducing(self) -> None:
        """Read nothing."""
        self._reading = False

    def resumeProducing(self) -> None:
        """Read on."""
        self._reading = True
        if self._unread:
            self.host.hand(self._read)

    def getPeer(self) -> IPv4Address:
        """Return the address of the other end."""
        return IPv4Address("TCP", self.peer.address.partition(":")[0], _PORT)

    # What becomes of it

    def cut(self) -> None:
        """Lose the connection, and what is on its way."""
        self.host.hand(self._end, error.ConnectionLost())

    def vanish(self) -> None:
        """The node is gone: nobody is told here, and the other end hears of it where there is a way."""
        if self.open:
            self.open = False
            self._wires.carry(self, None)

    def found_way(self) -> None:
        """Send again what did not get through."""
        held, self._held = self._held, deque()
        for data in held:
            self._wires.carry(self, data, _RESENT_SECONDS)

    def arrives_at(self, time: float) -> float:
        """Return when what is sent now arrives: behind all before it."""
        self._arrival = max(self._arrival, time)
        return self._arrival

    def arrive(self, data: bytes | None) -> None:
        """Take what the other end sent; None for its end."""
        if not self.open:
            if data is not None and self.other.open:
                # Nobody is there any more.
                self._wires.carry(self, None)
            return
        self._unread.append(data)
        self.host.hand(self._read)

    def _send(self, data: bytes | None) -> None:
        if self._held or self._wires.is_cut(self.host.number, self.peer.number):
            self._held.append(data)
        else:
            self._wires.carry(self, data)
        if data is None:
            self.host.hand(self._end, error.ConnectionDone())

    def _read(self) -> None:
        while self.open and self._reading and self._unread:
            data = self._unread.popleft()
            if data is None:
                self._end(error.ConnectionLost())
                return
            self.other.was_read(len(data))
            self.protocol.dataReceived(data)

    def was_read(self, size: int) -> None:
        """Take note that the other end has read so many bytes."""
        self._on_its_way_bytes -= size
        if self._paused and self._on_its_way_bytes < _BUFFER_BYTES // 2:
            self._paused = False
            self.host.hand(self._resume)

    def _resume(self) -> None:
        if self.open and self._producer is not None:
            self._producer.resumeProducing()

    def _end(self, reason: Exception) -> None:
        if self.open:
            self.open = False
            self._wires.ended(self)
            self.protocol.connectionLost(_failure(reason))


class Wires(Ways):
    """All connections."""

    def __init__(self, clock: HeapClock, random: random.Random) -> None:
        super().__init__()
        self.delay = 0.0005  # the shortest time on the way, seconds
        self.jitter = 0.001  # how much longer it may be, seconds
        self.carried = 0  # how much was sent, in pieces
        self.ends: dict[End, None] = {}  # all that are open
        self._clock = clock  # the true time
        self._random = random  # how long each thing takes

    def carry(self, end: End, data: bytes | None, more: float = 0.0) -> None:
        """Bring what an end sends to the other one, where there is a way; None for its end."""
        if data is None and self.is_cut(end.host.number, end.peer.number):
            return
        self.carried += 1
        now = self._clock.seconds()
        arrival = end.arrives_at(now + self.delay + self._random.random() * self.jitter + more)
        self._clock.schedule(arrival - now, end.other.arrive, data)

    def connect(self, caller: Host, called: Host, factory: Any) -> Deferred[Any]:
        """Open a connection; fires with the protocol that the factory makes for it."""
        connected: Deferred[Any] = Deferred()
        self._clock.schedule(self.delay * 2, self._connect, caller, called, factory, connected, caller.lives)
        return connected

    def reset(self, one: int, other: int) -> None:
        """Break the connections between two nodes; both are told, and what is on its way is lost."""
        for end in list(self.ends):
            if {end.host.number, end.peer.number} == {one, other}:
                end.cut()

    def mend(self, pairs: Iterable[tuple[int, int]]) -> None:
        """Let bytes pass again between some nodes."""
        super().mend(pairs)
        self._find_ways()

    def heal(self) -> None:
        """Let bytes pass again between all nodes."""
        self.cut.clear()
        self._find_ways()

    def ended(self, end: End) -> None:
        """Forget an end."""
        self.ends.pop(end, None)

    def _find_ways(self) -> None:
        for end in list(self.ends):
            if not self.is_cut(end.host.number, end.peer.number):
                end.found_way()

    def _connect(self, caller: Host, called: Host, factory: Any, connected: Deferred[Any], life: int) -> None:
        if connected.called or caller.lives != life or not caller.alive:
            return
        there_and_back = (caller.number, called.number), (called.number, caller.number)
        if any(pair in self.cut for pair in there_and_back) or called.is_asleep:
            self._clock.schedule(_DIAL_SECONDS, _fail, caller, life, connected, error.TimeoutError())  # type: ignore[no-untyped-call]
            return
        protocol = called.accept()
        if protocol is None:
            self._clock.schedule(0.0, _fail, caller, life, connected, error.ConnectionRefusedError())  # type: ignore[no-untyped-call]
            return
        near, far = End(self, caller, called), End(self, called, caller)
        near.other, far.other = far, near
        self.ends |= {near: None, far: None}
        near.protocol, far.protocol = factory.buildProtocol(None), protocol
        protocol.makeConnection(far)

        def establish() -> None:
            near.protocol.makeConnection(near)
            connected.callback(near.protocol)

        caller.hand(establish)


def _failure(reason: Exception) -> Any:
    return Failure(reason)  # type: ignore[no-untyped-call]


def _fail(caller: Host, life: int, connected: Deferred[Any], reason: Exception) -> None:
    if caller.lives == life and not connected.called:
        caller.hand(_errback, connected, reason)


def _errback(connected: Deferred[Any], reason: Exception) -> None:
    if not connected.called:
        connected.errback(reason)


@implementer(IStreamClientEndpoint)
class Endpoint:
    """What a node dials another one with. ``called`` returns the other one, None where nobody has the address."""

    def __init__(self, wires: Wires, caller: Host, called: Callable[[], Host | None]) -> None:
        self._wires = wires
        self._caller = caller
        self._called = called

    def connect(self, protocolFactory: Any) -> Deferred[Any]:  # noqa: N803 - the interface's name
        """Open a connection."""
        called = self._called()
        assert called is not None
        return self._wires.connect(self._caller, called, protocolFactory)
