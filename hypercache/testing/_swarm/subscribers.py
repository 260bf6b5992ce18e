"""Clients that count the keyspace events at each node."""

from collections import Counter, defaultdict
from functools import partial
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from hypercache.testing.cluster.connection import Connection
    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.world import World

_RECONNECT_SECONDS: Final = 0.2
_EVENTS: Final = (b"rpush", b"incrby")


class Subscribers:
    """One subscriber for each node, which reconnects."""

    def __init__(self, world: World) -> None:
        self.counts: defaultdict[str, Counter[int]] = defaultdict(Counter)  # the pushes and increments, by key and node
        self._world = world
        self._connections: dict[Host, Connection] = {}

    def connect(self) -> None:
        """Subscribe at each running node without a subscriber, now and periodically."""
        for host in self._world.hosts.values():
            earlier = self._connections.get(host)
            if host.node is not None and host.is_running and (earlier is None or earlier.is_closed):
                connection = self._connections[host] = host.node.client(partial(self._received, host.number))
                if not connection.is_closed:
                    host.call_soon(connection.ask, b"PSUBSCRIBE", b"__keyspace@*")
        self._world.clock.schedule(_RECONNECT_SECONDS, self.connect)

    def _received(self, node: int, message: Any) -> None:
        if isinstance(message, list) and message[0] == b"pmessage" and message[-1] in _EVENTS:
            self.counts[message[2].partition(b"__:")[2].decode()][node] += 1
