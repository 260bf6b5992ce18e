"""An in-memory network with a fake clock, for tests that inspect or change the traffic between nodes."""

from typing import TYPE_CHECKING, Any

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, fail
from twisted.internet.error import ConnectionDone, ConnectionLost, ConnectionRefusedError
from twisted.python.failure import Failure

from hypercache.plugin_loader import Plugins
from hypercache.testing.sim.clock import HeapClock, Timer
from hypercache.wire import Decoder
from hypercache.wire.messages import SCHEMA
from tests.cluster.nodes import Node, Peer, Replica

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path


LATENCY_SECONDS = 0.001
STEP_SECONDS = 0.01
EPOCH_SECONDS = 1_800_000_000


class SteppedClock(HeapClock):
    """Like Twisted's `Clock`, it runs all calls of a step at the step's end. It is faster, because it never sorts the calls."""

    _step_end = 0.0

    def seconds(self) -> float:
        return self._step_end

    def callLater(self, delay: float, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Timer:
        timer = Timer(self, self._step_end + delay, function, args, kwargs)
        self.place(timer)
        return timer

    def advance(self, amount: float) -> None:
        self._step_end += amount
        self.run_until(self._step_end)


class Transport:
    """One end of an in-memory connection."""

    def __init__(self, net: Network, host: str, peer: str) -> None:
        self.net = net
        self.host = host
        self.peer = peer
        self.protocol: Any = None
        self.other: Transport
        self.producer: Any = None
        self.open = True
        self.written = 0
        self.stuck = False
        self._waiting: list[bytes] = []

    def write(self, data: bytes) -> None:
        if not self.open:
            return
        self.written += len(data)
        if self.stuck:
            # The peer is not reading: the data stays in the full send buffer.
            self._waiting.append(data)
            self.producer.pauseProducing()
            return
        self.net.clock.callLater(LATENCY_SECONDS, self.other.deliver, data)

    def unstick(self) -> None:
        self.stuck = False
        waiting, self._waiting = self._waiting, []
        for data in waiting:
            self.write(data)
        if self.open:
            self.producer.resumeProducing()

    def deliver(self, data: bytes) -> None:
        if not self.open or self.net.is_cut(self.host, self.peer):
            return
        for each in self.net.change(self, data):
            if self.open:
                self.protocol.dataReceived(each)

    def loseConnection(self) -> None:
        # As in TCP, buffered data is sent first, so a connection that cannot drain stays open.
        if not self._waiting and not self.net.is_cut(self.host, self.peer):
            self.net.clock.callLater(LATENCY_SECONDS, self.end, ConnectionDone())
            self.net.clock.callLater(LATENCY_SECONDS, self.other.end, ConnectionDone())

    def abortConnection(self) -> None:
        self.net.clock.callLater(0, self.end, ConnectionLost())
        if not self.net.is_cut(self.host, self.peer):
            self.net.clock.callLater(LATENCY_SECONDS, self.other.end, ConnectionLost())

    def end(self, reason: Exception) -> None:
        if self.open:
            self.open = False
            self.protocol.connectionLost(Failure(reason))

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        self.producer = producer

    def unregisterProducer(self) -> None:
        self.producer = None

    def pauseProducing(self) -> None:
        """Reading is not modelled."""

    def resumeProducing(self) -> None:
        """Reading is not modelled."""

    def getPeer(self) -> IPv4Address:
        host, _, port = self.peer.rpartition(":")
        return IPv4Address("TCP", host, int(port))


class Endpoint:
    """Client endpoint of the in-memory network."""

    def __init__(self, net: Network, own: str, address: str) -> None:
        self._net = net
        self._own = own
        self._address = address

    def connect(self, factory: Any) -> Deferred[Any]:
        net = self._net
        listener = net.listeners.get(self._address)
        net.dials.append((self._own, self._address))
        if net.is_cut(self._own, self._address):
            return fail(ConnectionLost())
        if listener is None:
            return fail(ConnectionRefusedError())
        near = Transport(net, self._own, self._address)
        far = Transport(net, self._address, self._own)
        near.other, far.other = far, near
        far.protocol = listener(far)
        near.protocol = factory.buildProtocol(None)
        net.transports += [near, far]
        connected: Deferred[Any] = Deferred()

        def establish() -> None:
            if connected.called:
                # The attempt was cancelled.
                near.open = far.open = False
                return
            far.protocol.makeConnection(far)
            near.protocol.makeConnection(near)
            connected.callback(near.protocol)

        net.clock.callLater(LATENCY_SECONDS, establish)
        return connected


class Network:
    """The nodes and the connections between them.

    Attributes:
        change: hook for data in transit. Gets the receiving transport and the bytes, and returns the chunks to deliver.
    """

    def __init__(self, directory: Path) -> None:
        self.clock = SteppedClock()
        self.directory = directory
        self.plugins = Plugins()
        self.power_losses = 0  # a node that starts after an increase finds that its machine has rebooted
        self.listeners: dict[str, Callable[[Transport], Any]] = {}
        self.transports: list[Transport] = []
        self.dials: list[tuple[str, str]] = []
        self.nodes: list[Peer] = []
        # Takes a node and a seed address, and returns the addresses that DNS gives that node.
        self.resolve: Callable[[Peer, str], list[str]] = lambda node, seed: [seed]
        self.change: Callable[[Transport, bytes], list[bytes]] = lambda transport, data: [data]
        self._cuts: set[frozenset[str]] = set()

    def node(self, number: int, **options: Any) -> Node:
        return Node(self, number, **options)

    def replica(self, number: int, **options: Any) -> Replica:
        return Replica(self, number, **options)

    def endpoint(self, own: str, address: str) -> Endpoint:
        return Endpoint(self, own, address)

    def disconnect(self, address: str) -> None:
        """Close the port and the connections of a dead process."""
        self.listeners.pop(address, None)
        for transport in self.transports:
            if transport.host == address and transport.open:
                transport.open = False
                self.clock.callLater(LATENCY_SECONDS, transport.other.end, ConnectionLost())

    def wall(self) -> float:
        return EPOCH_SECONDS + self.clock.seconds()

    def is_cut(self, one: str, other: str) -> bool:
        return frozenset((one, other)) in self._cuts

    def cut(self, one: Peer, other: Peer) -> None:
        """Silently drop all traffic between two nodes."""
        self._cuts.add(frozenset((one.address, other.address)))

    def heal(self) -> None:
        # A connection that was cut stays dead, because its packets are lost.
        for transport in self.transports:
            if self.is_cut(transport.host, transport.peer):
                transport.deliver = lambda data: None  # type: ignore[method-assign]
        self._cuts.clear()

    def reset(self, one: Peer, other: Peer) -> None:
        """Reset the connections between two nodes. Both ends are notified."""
        for transport in list(self.transports):
            if {transport.host, transport.peer} == {one.address, other.address}:
                transport.end(ConnectionLost())

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / STEP_SECONDS)):
            self.clock.advance(STEP_SECONDS)

    def until(self, condition: Callable[[], object], seconds: float = 10.0) -> None:
        for _ in range(round(seconds / STEP_SECONDS)):
            if condition():
                return
            self.clock.advance(STEP_SECONDS)
        assert condition(), f"did not come true within {seconds:g} s"

    def close(self) -> None:
        for node in self.nodes:
            node.kill()


class RawPeer:
    """A peer that speaks only version 0x01. It records received messages and sends those that the test gives it."""

    def __init__(self, transport: Any = None, on_message: Callable[[RawPeer, Any], None] | None = None) -> None:
        self.transport: Any = transport
        self.received: list[Any] = []
        self.lost = False
        self._decoder = Decoder(SCHEMA)
        self._on_message = on_message

    def makeConnection(self, transport: Any) -> None:
        self.transport = transport
        transport.registerProducer(self, True)

    def dataReceived(self, data: bytes) -> None:
        for event in self._decoder.feed(data):
            self.received.append(event)
            if self._on_message is not None:
                self._on_message(self, event)

    def send(self, *messages: Any) -> None:
        self.transport.write(b"".join(message.encode_frame() for message in messages))

    def of(self, cls: type) -> list[Any]:
        return [message for message in self.received if isinstance(message, cls)]

    def connectionLost(self, reason: Failure) -> None:
        self.lost = True

    def pauseProducing(self) -> None:
        """Writes are never held back here."""

    def resumeProducing(self) -> None:
        """Nothing is held back."""


def connect_raw(net: Network, node: Peer, own: str = "10.9.9.9:5000", on_message: Any = None) -> RawPeer:
    """Return a base peer that has connected to a node."""

    class Once:
        def buildProtocol(self, addr: object) -> RawPeer:
            return RawPeer(on_message=on_message)

    connected: list[RawPeer] = []
    Endpoint(net, own, node.address).connect(Once()).addCallback(connected.append)
    net.run(0.05)
    return connected[0]
