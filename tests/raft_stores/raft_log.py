"""Nodes on a fake Raft log, which applies proposals to all of them in order when the test delivers them."""

import random
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hypercache.cluster_state.commands import CreateStore, DropStore, proposal
from hypercache.cluster_state.machine import ControlMachine
from hypercache.raft_stores.gateway import Gateway
from hypercache.raft_stores.machine import ClusterMachine
from hypercache.raft_stores.named_stores import ClusterStores
from hypercache.raft_stores.read_sets import ReadSetCheck
from hypercache.raft_stores.stores import RaftStores
from hypercache.replication.resolvers import ConflictResolvers
from hypercache.store import built_in_policies
from tests.resp.exchange import NOW_MS, EngineClient, request

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.changes.version_vectors import Resolver
    from hypercache.store import Store

NODE_ID = 1


class ListLog:
    """A fake log with one leader.

    Attributes:
        entries: the applied entries, as prepared by the leader.
        waiting: the proposals and reads for the next `deliver`.
        leads: whether the node is the leader.
    """

    def __init__(self) -> None:
        self.machines: list[ClusterMachine] = []
        self.entries: list[bytes] = []
        self.waiting: list[tuple[Deferred[Any], Callable[[], Any]]] = []
        self.reads = 0
        self.leads = True

    def propose(self, data: bytes) -> Deferred[bytes]:
        answer: Deferred[bytes] = Deferred()
        self.waiting.append((answer, lambda: self.commit(data)))
        return answer

    def read(self) -> Deferred[None]:
        self.reads += 1
        ready: Deferred[None] = Deferred()
        self.waiting.append((ready, lambda: None))
        return ready

    def turn(self) -> None:
        """Do nothing: the test calls `deliver`."""

    def proposals_after(self, index: int, max_count: int) -> list[tuple[int, bytes]]:
        return list(enumerate(self.entries[index:], index + 1))

    def commit(self, data: bytes) -> bytes:
        data = self.machines[0].prepare(data)
        self.entries.append(data)
        answers = [machine.apply(len(self.entries), NODE_ID, data) for machine in self.machines]
        assert len(set(answers)) == 1
        return answers[0]

    def deliver(self) -> None:
        waiting, self.waiting = self.waiting, []
        for answer, result in waiting:
            answer.callback(result())

    def fail(self, error: Exception) -> None:
        """Fail all pending proposals and reads."""
        self.waiting, waiting = [], self.waiting
        for answer, _ in waiting:
            answer.errback(error)


def make_machine(wall: Callable[[], float] = lambda: NOW_MS / 1000) -> ClusterMachine:
    return ClusterMachine(ControlMachine(), RaftStores(), wall, random.Random(7))


class RaftNode:
    """A node with one client, plus the state machines of other members."""

    def __init__(
        self, *, others: int = 0, now_ms: int = NOW_MS, resolvers: Mapping[str, Resolver] | None = None, tiered: bool = False
    ) -> None:
        self.clock = Clock()
        self.client = EngineClient()
        self.client.now_ms = now_ms
        self.log = ListLog()
        self.machine = make_machine(lambda: self.client.now_ms / 1000)
        self.log.machines = [self.machine, *(make_machine() for _ in range(others))]
        self.machine.read_sets = ReadSetCheck(self.log.proposals_after)
        self.gateway = Gateway(self.log, self.machine.stores, self.clock)
        resolver_registry = ConflictResolvers(resolvers or {}, self.clock, tiered=tiered)
        self.stores = ClusterStores(
            self.log, self.machine, self.client.keyspace, built_in_policies(), self.clock, resolver_registry
        )
        self.machine.on_control.subscribe(self.stores.changed)
        self.client.server.cluster.stores = self.stores

    def create(self, name: str = "accounts", level: str = "raft", **options: Any) -> None:
        self.log.commit(proposal(CreateStore(name, level, **options)))

    def drop(self, name: str = "accounts") -> None:
        self.log.commit(proposal(DropStore(name)))

    def store(self, name: str = "accounts") -> Store:
        store = self.client.keyspace.named(name)
        assert store is not None
        return store

    def turn(self) -> None:
        """Run the reactor and the log until both are idle."""
        for _ in range(1000):
            self.clock.advance(0)
            if not self.log.waiting:
                return
            self.log.deliver()
        raise AssertionError("it never rests")

    def raw(self, data: bytes) -> bytes:
        """Send bytes and return all replies, including deferred ones."""
        return self.rest(self.client.raw(data))

    def rest(self, replies: bytes = b"") -> bytes:
        """Return the deferred replies."""
        while self.client.engine.stalled:
            self.turn()
            replies += self.client.raw(b"")
        return replies

    def run(self, *args: bytes | str | int) -> bytes:
        return self.raw(request(*args))
