"""A simulated cluster without faults, with helpers that send commands to its nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hypercache.testing.cluster.world import World

if TYPE_CHECKING:
    from collections.abc import Callable


class SimulatedCluster:
    """Nodes numbered from 1, one second after their start."""

    def __init__(self, nodes: int, *settings: str) -> None:
        self.world = World(1, [128] * nodes, [0.0] * nodes, ("resp.databases=1", *settings))
        self.world.start()
        self.world.clock.advance(1.0)

    def ask(self, number: int, *command: bytes) -> Any:
        """Send a command, advance one second and return the reply."""
        replies = self.begin(number, *command)
        self.world.clock.advance(1.0)
        return replies[0]

    def begin(self, number: int, *command: bytes) -> list[Any]:
        """Send a command, and return the list that receives its reply."""
        return self.client(number)(*command)

    def client(self, number: int) -> Callable[..., list[Any]]:
        """Return a persistent client: a function that sends a command and returns the list of all replies."""
        replies: list[Any] = []
        host = self.world.hosts[number]
        assert host.node is not None
        connection = host.node.client(replies.append)

        def ask(*command: bytes) -> list[Any]:
            host.call_soon(connection.ask, *command)
            return replies

        return ask
