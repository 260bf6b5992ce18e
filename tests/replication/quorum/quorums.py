"""Nodes with a quorum store on an in-memory network, and their clients."""

from typing import TYPE_CHECKING, Any

from hypercache.cluster_state.commands import CreateStore
from hypercache.resp import RequestParser, Session, engine_for
from hypercache.slots import SLOTS, slot_of
from tests.cluster.network import Network
from tests.cluster.nodes import Node
from tests.resp.exchange import request

if TYPE_CHECKING:
    from hypercache.replication.quorum.store import QuorumStore

LEASE_SECONDS = 2.0
TIMEOUT_SECONDS = 5.0
STORE = "sure"
# Few virtual nodes keep ring computation fast.
SETTINGS = ("cluster.vnodes=16", f"replication.lease={LEASE_SECONDS}", f"cluster.forward_timeout={TIMEOUT_SECONDS}")


class QuorumNode(Node):
    """A node with shortcuts to its quorum store. ``keeps`` has ``persistence.…`` settings without the section name."""

    def __init__(self, net: Network, number: int, *, keeps: tuple[str, ...] = (), **options: Any) -> None:
        super().__init__(net, number, overrides=[*SETTINGS, *(f"persistence.{each}" for each in keeps)], **options)
        self.ring, self.quorum = self.parts.data.sharding.ring, self.parts.data.sharding.quorum
        self.named = self.parts.cluster.consensus.stores
        self.server = self.parts.server.clients.server
        self.router = self.server.router

    def link_to(self, node_id: int) -> Any:
        return self.membership.link_to(node_id)

    @property
    def id(self) -> int:
        return self.identity.node_id

    @property
    def part(self) -> QuorumStore:
        """This node's state for the quorum store."""
        return self.quorum.stores[STORE]

    def stored(self, key: bytes) -> bytes | None:
        """Return this node's local value of a key, as a replica or as the primary."""
        record = self.part.store.record(key)
        return None if record is None else record.value

    def client(self) -> Client:
        return Client(self)


class Client:
    """Client with blocking and non-blocking commands."""

    def __init__(self, node: QuorumNode) -> None:
        self._node = node
        self._replies: list[bytes] = []
        self.session = Session(1, node.keyspace, node.server, node.now_ms())
        self._engine = engine_for(self.session, node.server.table, RequestParser(), self._ready)
        store = node.keyspace.named(STORE)
        assert store is not None
        self.session.store = store

    def send(self, *arguments: bytes | str | int) -> None:
        """Send a command without waiting for the reply."""
        self._feed(request(*arguments))

    def _feed(self, data: bytes) -> None:
        self._replies.append(self._engine.feed(data, self._node.now_ms()))
        self._node.replication.changes.schedule_dispatch()

    def _ready(self) -> None:
        self._feed(b"")

    @property
    def waits(self) -> bool:
        return self._engine.stalled

    def replies(self) -> bytes:
        """Return and clear the replies received so far."""
        replies, self._replies = b"".join(self._replies), []
        return replies

    def run(self, *arguments: bytes | str | int, seconds: float = 12.0) -> bytes:
        """Run one command and return its reply."""
        self.send(*arguments)
        self._node.net.until(lambda: not self.waits, seconds)
        return self.replies()


class QuorumGroup:
    """Nodes that serve one quorum store.

    Args:
        net: the test network.
        size: number of nodes.
        keeps: persistence settings (see `QuorumNode`).
    """

    def __init__(self, net: Network, size: int = 3, *, keeps: tuple[str, ...] = ()) -> None:
        self.net = net
        self.keeps = keeps
        self.nodes: list[QuorumNode] = []
        first = self.add()
        net.until(lambda: first.leads)
        for _ in range(size - 1):
            self.add()
        self.settle()

    def add(self, number: int = 0, **options: Any) -> QuorumNode:
        """Start a new node, or restart node ``number``."""
        known = number or len(self.nodes) + 1
        join = () if known == 1 else (self.nodes[0].address,)
        options.setdefault("keeps", self.keeps)
        node = QuorumNode(self.net, known, join=join, **options)
        if number:
            self.nodes[number - 1] = node
        else:
            self.nodes.append(node)
        return node

    def settle(self, seconds: float = 40.0) -> None:
        """Wait until all live nodes are in the ring and in sync, and no plan is in progress."""
        self.net.until(self._is_settled, seconds)

    def _is_settled(self) -> bool:
        alive = [node for node in self.nodes if node.clock.alive]
        states = [node.cluster_state for node in alive]
        ids = {node.id for node in alive}
        return all(
            state == states[0]
            and state.plan is None
            and ids <= {each.node_id for each in state.ring}
            and all(state.members[node_id].may_be_primary for node_id in ids)
            for state in states
        )

    def make(self, replicas: int = 0) -> None:
        """Create the store and wait until every slot is served."""
        leader = next(node for node in self.nodes if node.leads)
        assert leader.propose(CreateStore(STORE, "quorum", replicas)).ok
        self.served()

    def served(self, seconds: float = 20.0) -> None:
        """Wait until every slot is served."""
        self.net.until(lambda: self.serving() == SLOTS and self.leased(), seconds)

    def serving(self) -> int:
        """Return the number of slots served by live nodes."""
        parts = [node.quorum.stores.get(STORE) for node in self.nodes if node.clock.alive]
        return sum(sum(part.primary.owned) for part in parts if part is not None)

    def leased(self) -> bool:
        return all(node.quorum.holds_lease() for node in self.nodes if node.clock.alive)

    def primary_of(self, key: bytes) -> QuorumNode:
        """Return the node that serves a key."""
        slot = slot_of(key)
        (found,) = [node for node in self.nodes if node.clock.alive and node.part.primary.owned[slot]]
        return found

    def others(self, *nodes: QuorumNode) -> list[QuorumNode]:
        return [node for node in self.nodes if node not in nodes]

    def cut(self, node: QuorumNode) -> None:
        """Partition a node from all others."""
        for other in self.others(node):
            self.net.cut(node, other)
