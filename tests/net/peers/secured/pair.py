"""Both ends of an in-memory link; the test relays the frames and may alter them."""

import random
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionLost
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from hypercache.core.checksum import crc32
from hypercache.net.auth.credentials import Keyring
from hypercache.net.auth.hmac import SharedKeyProvider
from hypercache.net.layers.signing import SigningFactory
from hypercache.net.peers.lifecycle import LinkState
from hypercache.wire import Capability, Decoder
from hypercache.wire.events import Extended
from hypercache.wire.header import HEADER, MAGIC_NUMBER
from hypercache.wire.messages import Heartbeat, HeartbeatResponse, Hello, HelloReply, ReplicateData, ReplicateResponse
from tests.net.auth.handshakes import key
from tests.net.peers.stubs import MAX_FRAME, Handler, Terms, linked, peer_factory

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.net.auth.credentials import NodeCredential

NOW = 1_800_000_000.0
CAPABILITIES = int(Capability.STAMPS | Capability.MULTIPLEXING | Capability.TRACING | Capability.SIGNING)
DONE = ReplicateResponse(0, 0)
BODY_AT = 14


class PairTerms(Terms):
    """Handshake terms with a new nonce for each Hello."""

    def __init__(self, provider: Any, node_id: int, seed: int, **options: Any) -> None:
        super().__init__(provider, node_id=node_id, **options)
        self.wall = lambda: NOW
        self._rng = random.Random(seed)

    def hello(self, cls: type[Hello | HelloReply], key_id: str) -> Hello | HelloReply:
        nonce = self._rng.randbytes(32)
        return cls(1, 2, self.capabilities, self.node_id, 1, 7, 1, 0, nonce, MAX_FRAME, 0, key_id, f"n{self.node_id}", "", "")


class Side:
    """One end of the link.

    Args:
        node_id: the node's ID.
        clock: shared by both ends.
        dialled: True for the dialer.
        seed: seed for its nonces.
        credentials: its keys.
        provider: replaces the shared-key provider.
        layers: layers in addition to signing.
        capabilities: the capabilities that it advertises.

    Attributes:
        handled: messages that reached its handlers.
        handlers: response function by message type.
        answers: responses and errors received.
    """

    def __init__(
        self,
        node_id: int,
        clock: Clock,
        *,
        dialled: bool,
        seed: int = 1,
        credentials: Iterable[NodeCredential] = (),
        provider: Any = None,
        layers: Iterable[Any] = (),
        capabilities: int = CAPABILITIES,
        **settings: Any,
    ) -> None:
        self.node_id = node_id
        self.clock = clock
        self.handled: list[Any] = []
        self.answers: list[Any] = []
        self.handlers: dict[int, Callable[[Any], Any]] = {
            Heartbeat.TYPE: lambda message: HeartbeatResponse(message.timestamp, 0),
            ReplicateData.TYPE: lambda message: DONE,
        }
        ring = Keyring(list(credentials) or [key()])
        chosen = provider or SharedKeyProvider(lambda: ring, node_id, lambda: NOW, skew=60.0)
        self.terms = PairTerms(chosen, node_id, seed * 100 + node_id, capabilities=capabilities)
        self.factory = peer_factory(
            *[Handler(message_type, self._handle, requires_auth=True) for message_type in self.handlers],
            clock=clock,
            terms=self.terms,
            layers=[SigningFactory(), *layers],
            **settings,
        )
        self.factory.wall = lambda: NOW
        self.link, self.wire = linked(self.factory, dialled=dialled)
        self._unread = b""

    def _handle(self, context: Any, message: Any) -> Any:
        self.handled.append(message)
        return self.handlers[message.TYPE](message)

    def ask(self, message: Any, *, timeout: float | None = None) -> None:
        """Send a request and append its result to `answers`."""
        asked: Deferred[Any] = self.link.request(message, timeout=timeout)
        asked.addErrback(lambda failure: failure.value)
        asked.addCallback(self.answers.append)

    def written(self) -> list[bytes]:
        """Return the frames that were written since the last call."""
        self.clock.advance(0)
        data = b"".join(self.wire.writes)
        self.wire.writes.clear()
        return frames_of(data)

    def feed_input(self, data: bytes, *, cut: Sequence[int] = ()) -> None:
        """Receive bytes, split at the offsets in `cut`."""
        start = 0
        for end in (*sorted(cut), len(data)):
            if end > start and self.link.connected_now:
                self.link.dataReceived(data[start:end])
                start = end

    def lose(self) -> None:
        self.link.connectionLost(Failure(ConnectionLost()))

    @property
    def is_trusted(self) -> bool:
        return self.link.state is LinkState.CONNECTED

    @property
    def is_gone(self) -> bool:
        """Whether it has closed the connection."""
        return self.wire.disconnecting or self.wire.aborted

    @property
    def is_over(self) -> bool:
        """Whether it has closed or is closing the connection and handles no more frames."""
        return self.link.ended


class Pair:
    """Both ends of one link.

    Args:
        seed: seed for the nonces.
        change: maps (sender, frame) to the frames to deliver. By default, frames pass unchanged.
        dialler, listener: options for each side.

    Attributes:
        sent: the unaltered frames that each side wrote.
    """

    def __init__(
        self,
        *,
        seed: int = 1,
        change: Callable[[Side, bytes], list[bytes]] | None = None,
        dialler: dict[str, Any] | None = None,
        listener: dict[str, Any] | None = None,
        **both: Any,
    ) -> None:
        self.clock = Clock()
        self.dialler = Side(5, self.clock, dialled=True, seed=seed, **(both | (dialler or {})))
        self.listener = Side(9, self.clock, dialled=False, seed=seed, **(both | (listener or {})))
        self.change = change
        self.sent: dict[int, list[bytes]] = {5: [], 9: []}
        self.outcome: list[Any] = []

    @property
    def sides(self) -> tuple[Side, Side]:
        return self.dialler, self.listener

    def negotiate(self) -> Pair:
        """Start the handshake and relay frames until both sides are idle."""
        self.dialler.link.negotiate().addBoth(self.outcome.append)
        self.run()
        return self

    def step(self) -> bool:
        """Relay each side's pending frames and return whether there were any."""
        moved = False
        for source, target in (self.sides, self.sides[::-1]):
            frames = source.written()
            self.sent[source.node_id] += frames
            for each in frames:
                moved = True
                for changed in [each] if self.change is None else self.change(source, each):
                    target.feed_input(changed)
        if not moved and any(side.is_gone for side in self.sides):
            # All data written before the close has been delivered.
            self.end()
        return moved

    def run(self) -> None:
        while self.step():
            pass

    def end(self) -> None:
        """Close the connection on both sides."""
        for side in self.sides:
            side.lose()

    @property
    def is_refused(self) -> bool:
        """Whether neither side trusts the other, and nothing was handled."""
        return not any(side.is_trusted or side.handled or side.answers for side in self.sides)

    def is_over(self, seconds: float = 20.0) -> bool:
        """Return whether both sides close the link within `seconds`."""
        for _ in range(round(2 * seconds)):
            self.run()
            self.clock.advance(0.5)
        return all(side.is_over for side in self.sides)


def frames_of(data: bytes) -> list[bytes]:
    """Split a valid byte stream into frames."""
    frames = []
    while data:
        end = BODY_AT + int.from_bytes(data[6:10], "big")
        frames.append(data[:end])
        data = data[end:]
    return frames


def messages_of(frames: Iterable[bytes]) -> list[Any]:
    """Decode version 0x02 frames without verifying signatures."""
    decoder = Decoder()
    decoder.extended = True
    return [event.message for event in decoder.feed(b"".join(frames)) if isinstance(event, Extended)]


def reframed(frame: bytes, payload: bytes | None = None, *, version: int | None = None, message_type: int | None = None) -> bytes:
    """Return the frame with another payload, version or type, and a valid checksum."""
    body = frame[BODY_AT:] if payload is None else payload
    head = (frame[4] if version is None else version, frame[5] if message_type is None else message_type)
    return HEADER.pack(MAGIC_NUMBER, *head, len(body), crc32(body)) + body


def flipped(frame: bytes, bit: int) -> bytes:
    """Return the frame with one bit flipped. The checksum is recomputed if the bit is in the payload."""
    changed = bytearray(frame)
    changed[bit // 8] ^= 1 << bit % 8
    return reframed(bytes(changed)) if bit // 8 >= BODY_AT else bytes(changed)
