"""A simulated client's connection to the client port of a node or a proxy."""

from functools import partial
from typing import TYPE_CHECKING, Any

import hiredis
from twisted.internet.protocol import connectionDone
from twisted.internet.testing import StringTransport

from hypercache.resp.replies import bulks

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.store import Store
    from hypercache.testing.cluster.process import SimulatedProcess
    from hypercache.testing.sim.clock import NodeClock


class Connection:
    """A connection without latency. ``done`` gets each reply and push, and an error for each command cut off by a close."""

    def __init__(
        self, node: SimulatedProcess, clock: NodeClock, done: Callable[[Any], None], *, clustered: bool, store: Store | None
    ) -> None:
        self._node = node
        self._clock = clock
        self._done = done
        self._reader = hiredis.Reader()
        self._unanswered = 0
        self._is_asking = False
        self._transport = _Transport(self._poll_soon)
        self._protocol = node.clients.buildProtocol(None)
        self.session = self._protocol.session
        self.session.clustered = clustered
        if store is not None:
            self.session.use_database(-1, store)
        if node.env.ports.listening("resp") is None:
            self._transport.disconnecting = True
        else:
            self._protocol.makeConnection(self._transport)
            self.session.is_disconnected = partial(getattr, self._transport, "disconnecting")

    @property
    def is_closed(self) -> bool:
        """Whether either side has closed it, or the process has died."""
        return self._transport.disconnecting or self._node.has_ended

    def ask(self, *command: bytes) -> None:
        """Send a command."""
        self.ask_all([list(command)])

    def ask_all(self, commands: list[list[bytes]]) -> None:
        """Send commands in one write."""
        self._unanswered += len(commands)
        self._is_asking = True
        self._protocol.dataReceived(b"".join(map(bulks, commands)))
        self._is_asking = False
        self._poll()

    def half_close(self) -> None:
        """Send an EOF, and keep reading."""
        if not self._protocol.on_input_end():
            self._transport.loseConnection()

    def close(self) -> None:
        """Disconnect."""
        self._unanswered = 0
        self._transport.loseConnection()

    def _poll_soon(self) -> None:
        if not self._is_asking:
            self._clock.callLater(0, self._poll)

    def _poll(self) -> None:
        if self._node.has_ended:
            return
        self._reader.feed(self._transport.io.getvalue())
        self._transport.clear()
        while (reply := self._reader.gets()) is not False:
            self._unanswered = max(0, self._unanswered - 1)
            self._done(reply)
        if self._transport.disconnecting:
            self._protocol.connectionLost(connectionDone)
            while self._unanswered:
                self._unanswered -= 1
                self._done(hiredis.ReplyError(self.session.withheld_error or "the connection is closed"))


class _Transport(StringTransport):
    """The node's end of the connection."""

    def __init__(self, changed: Callable[[], None]) -> None:
        super().__init__(lenient=True)
        self._changed = changed

    def write(self, data: bytes) -> None:
        self.io.write(data)
        self._changed()

    def loseConnection(self) -> None:
        self.disconnecting = True
        self._changed()

    def unregisterProducer(self) -> None:
        """Unregister the producer, if there is one. Like a socket, and unlike `StringTransport`, it may be closed twice."""
        self.producer = self.streaming = None
