"""Nodes whose scripts take long by the clock, though they do not."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from tests.routing.routes import Net

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.routing.routes import Client, Node

STEP_SECONDS = 0.01
"""So much later it is each time that somebody asks: a script does so every few thousand instructions."""

TURN_SECONDS = 0.001

LONG = "for i = 1, 300000 do end "
"""What takes a few slices of time."""

ENDLESS = "while true do end"


class Busy:
    """A clock that goes on while a script runs."""

    def __init__(self, clock: Any) -> None:
        self._clock = clock
        self._more = 0.0

    def seconds(self) -> float:
        self._more += STEP_SECONDS
        return float(self._clock.seconds()) + self._more

    def callLater(self, delay: float, function: Callable[..., None], *args: object) -> Any:
        # Else the memory's clock would do all of it in one go.
        return self._clock.callLater(delay or TURN_SECONDS, function, *args)


def make_busy(node: Node) -> Node:
    """Have a node's scripts be set aside."""
    clock = Busy(node.net.clock)
    node.server.scheduler.clock = clock
    node.server.scripting.seconds = clock.seconds
    return node


def busy_node() -> Node:
    """Return a node by itself whose scripts are set aside."""
    return make_busy(Net(1).nodes[1])


def turn(node: Node, count: int = 1) -> None:
    """Let the reactor turn."""
    for _ in range(count):
        node.net.clock.advance(TURN_SECONDS)


def finish(node: Node, *clients: Client) -> list[bytes]:
    """Return what each client was answered once nothing is aside any more."""
    for _ in range(10_000):
        if not node.server.scheduler.suspended:
            break
        turn(node)
    assert not node.server.scheduler.suspended, "it never ends"
    turn(node, 5)
    for client in clients:
        # As the door does now and then for who waits.
        client.send(b"")
    return [client.replies() for client in clients]
