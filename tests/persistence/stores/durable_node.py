"""A node with `persistence.fsync = "always"` on a simulated disk, and its clients."""

from hypercache.resp import RequestParser, Session, engine_for
from hypercache.resp.execution.blocking import WaitQueues
from hypercache.testing.sim.disk import SimulatedDisk
from tests.persistence.stores.nodes import StoreNode
from tests.resp.exchange import EngineClient, request


class DurableNode(StoreNode):
    def __init__(self) -> None:
        super().__init__(SimulatedDisk(), "mode=log", "fsync=always")
        first = EngineClient()
        self.server, self.errors = first.server, first.failures
        self.server.keyspace = self.keyspace
        self.server.waiting = WaitQueues(self.server, self.clock)


class DurableClient:
    def __init__(self, node: DurableNode) -> None:
        self.node = node
        self.session = Session(1, node.keyspace, node.server, node.now_ms)
        self.engine = engine_for(self.session, node.server.table, RequestParser())

    def send(self, data: bytes = b"") -> bytes:
        """Return the replies that do not wait for the disk."""
        return self.engine.feed(data, self.node.now_ms)

    def raw(self, data: bytes) -> bytes:
        """Return all replies."""
        replies = self.send(data)
        for _ in range(100):
            if not self.engine.stalled:
                return replies
            self.node.settle()
            replies += self.send()
        raise AssertionError("no reply")

    def run(self, *args: bytes | str | int) -> bytes:
        return self.raw(request(*args))
