"""Routers with stub rings and stub links, to test command forwarding. There is no membership, Raft or replication."""

import random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hypercache.errors import DeadlineError, LinkLostError
from hypercache.limits import FORWARD_BATCH_BYTES
from hypercache.memory_share import MemoryShare
from hypercache.net.streams.fragments import ReassemblyBudget
from hypercache.resp import RequestParser, ServerContext, Session, built_in_commands, engine_for
from hypercache.resp.parameters import Parameters
from hypercache.ring import RingMember, SlotTable, View
from hypercache.routing.command_handler import CommandHandler
from hypercache.routing.router import Router
from hypercache.slots import slot_of
from hypercache.store import Keyspace
from tests.resp.exchange import NOW_MS, NoClients, request

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from hypercache.resp.table import Command as Entry
    from hypercache.wire import Message

LATENCY_SECONDS = 0.001


class Ring:
    """Ring stub whose view the test sets."""

    is_provisional = False
    suspects: frozenset[int] = frozenset()

    def __init__(self, view: View) -> None:
        self.view = view


class Context:
    """Stub of a handler's peer context."""

    member = True
    trace = None
    link = None


class Wire:
    """Link to another node.

    Attributes:
        fault: ``""`` (none), ``"unanswered"`` (the request runs and the response is lost) or ``"lost"`` (the request is lost).
        answered: number of responses sent.
    """

    def __init__(self, net: RouterNet, target: int) -> None:
        self._net = net
        self._target = target
        self.fault = ""
        self.context: Any = Context()
        self.frames: list[Message] = []
        self.answered = 0
        self.factory = SimpleNamespace(memory=MemoryShare(), parts=ReassemblyBudget())
        # There is no replication here, so nothing needs buffering.
        self.kept = self
        self.conn = self.greeting = None
        self.asks_positions = True
        self.peer_keeps_replies = False
        self.last_received = float("inf")

    def ask(self, message: Message, sink: Callable[[int, Any], None], *, timeout: float, **options: object) -> int:
        """Send a request, as `hypercache.net.peers.protocol.PeerLink.ask` does."""
        self.frames.append(message)
        # A fragmented message arrives after a short one that was sent just after it.
        parts = 1 + len(getattr(message, "commands", b"")) // FORWARD_BATCH_BYTES
        self._net.clock.callLater(parts * LATENCY_SECONDS, self._arrive, message, sink, timeout)
        return 0

    def _arrive(self, message: Message, sink: Callable[[int, Any], None], timeout: float) -> None:
        if self.fault == "lost":
            self._net.clock.callLater(timeout, sink, 0, DeadlineError("no answer"))
            return
        handler: Any = self._net.nodes[self._target].handler
        answer = handler.handle(self.context, type(message).decode_payload(message.encode_payload()))
        if self.fault == "unanswered":
            self._net.clock.callLater(LATENCY_SECONDS, sink, 0, LinkLostError("gone"))
        elif isinstance(answer, Deferred):
            answer.addCallback(self._reply, sink)
        else:
            self._reply(answer, sink)

    def _reply(self, answer: Message, sink: Callable[[int, Any], None]) -> None:
        self.answered += 1
        self._net.clock.callLater(LATENCY_SECONDS, sink, 0, answer)


class Node:
    """A node with in-memory clients."""

    def __init__(self, net: RouterNet, node_id: int, view: View) -> None:
        rng = random.Random(node_id)
        self.net = net
        self.ring: Any = Ring(view)
        self.wires: dict[int, Wire] = {}
        self.failures: list[Exception] = []
        self.keyspace = Keyspace(origin=node_id, rng=rng)
        self.keyspace.advance(NOW_MS)
        table = built_in_commands().extended(net.commands)
        self.server = ServerContext(
            version="0",
            run_id="0" * 40,
            started_ms=NOW_MS,
            password=b"",
            clients=NoClients(),
            keyspace=self.keyspace,
            rng=rng,
            report_failure=lambda _, failure: self.failures.append(failure),
            sections={},
        )
        self.server.table = table
        self.server.config.parameters = Parameters([])
        self.router = self.server.router = Router(
            self.ring,
            replicas=net.replicas,
            link_to=self.link_to,
            clock=net.clock,
            client_address=lambda node: ("127.0.0.1", 7000 + node),
        )
        self.handler = CommandHandler(self.server, table, clock=net.clock, wall=net.wall, after=lambda: None)

    def link_to(self, node_id: int) -> Any:
        """Return the link to another node."""
        return self.wires.get(node_id)

    @property
    def store(self) -> Any:
        """The default store."""
        return self.keyspace.stores["default"]

    def client(self) -> Client:
        """Return a new client of this node."""
        return Client(self)


class Client:
    """A client that waits for its replies."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._replies: list[bytes] = []
        self.session = Session(1, node.keyspace, node.server, NOW_MS)
        self._engine = engine_for(self.session, node.server.table, RequestParser(), self._ready)

    def send(self, data: bytes) -> None:
        """Feed bytes to the engine and buffer the immediate replies."""
        self._replies.append(self._engine.feed(data, self._node.net.now_ms()))

    def _ready(self) -> None:
        self.send(b"")

    def replies(self) -> bytes:
        """Return and clear the buffered replies."""
        replies, self._replies = b"".join(self._replies), []
        return replies

    def raw(self, data: bytes, seconds: float = 20.0) -> bytes:
        """Send bytes and return all replies to them."""
        self.send(data)
        clock = self._node.net.clock
        end = clock.seconds() + seconds
        while self._engine.stalled and clock.seconds() < end:
            clock.advance(LATENCY_SECONDS)
        assert not self._engine.stalled, "no reply"
        return self.replies()

    def run(self, *arguments: bytes | str | int) -> bytes:
        """Run one command."""
        return self.raw(request(*arguments))

    def gets_unknown(self, *arguments: bytes | str | int) -> bool:
        """Run a command, if one is given. Return whether the replies begin with `-UNKNOWN`, and the connection stays open."""
        replies = self.run(*arguments) if arguments else self.raw(b"")
        return replies.startswith(b"-UNKNOWN ") and not self.session.closing


class RouterNet:
    """Nodes 1 to ``count`` in one ring.

    Args:
        count: number of nodes.
        replicas: number of copies of each slot.
        commands: extra commands for every node.
        primary: makes databases 0 and 1 unsharded, with this node first in their replica list.
    """

    def __init__(self, count: int, *, replicas: int = 1, commands: Iterable[Entry] = (), primary: int = 0) -> None:
        self.primary = primary
        self.clock = Clock()
        self.commands = list(commands)
        self.replicas = replicas
        self.members = [RingMember(node, 64) for node in range(1, count + 1)]
        self.nodes: dict[int, Node] = {}
        for node in range(1, count + 1):
            self.nodes[node] = Node(self, node, self.view(node))
        for own, each in self.nodes.items():
            each.wires = {other: Wire(self, other) for other in self.nodes if other != own}

    def view(self, own: int, *, gone: Collection[int] = (), version: int = 1) -> View:
        """Return the ring as a node sees it."""
        table = SlotTable.of(self.members, self.replicas)
        live, stores = {member.node_id for member in self.members} - set(gone), {}
        if self.primary:
            anchored = table.anchored_at(
                next(slot for slot, nodes in enumerate(table.lists) if nodes[0] == self.primary), self.replicas
            )
            stores = dict.fromkeys(("default", "db1"), View(anchored, own, live, version=version))
        return View(table, own, live, version=version, stores=stores)

    def change(self, *, gone: Collection[int] = (), version: int, nodes: Collection[int] = ()) -> None:
        """Install a new ring view on the given nodes (default: all)."""
        for node in nodes or self.nodes:
            self.nodes[node].ring.view = self.view(node, gone=gone, version=version)

    def wall(self) -> float:
        """Return Unix seconds."""
        return NOW_MS / 1000 + self.clock.seconds()

    def now_ms(self) -> int:
        """Return Unix milliseconds."""
        return int(self.wall() * 1000)

    def key_of(self, node: int, number: int = 0, prefix: str = "key") -> bytes:
        """Return a key whose primary in the initial ring is `node`."""
        primaries = self.view(1).primaries
        found = (key for each in range(1 << 20) if primaries[slot_of(key := b"%s:%d" % (prefix.encode(), each))] == node)
        for _ in range(number):
            next(found)
        return next(found)
