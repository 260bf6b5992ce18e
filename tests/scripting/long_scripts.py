"""Test nodes with a clock that makes short scripts appear slow."""

from typing import TYPE_CHECKING, Any

from tests.routing.routes import RouterNet

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.routing.routes import Client, Node

STEP_SECONDS = 0.01
"""The clock advances this much on each read; a script reads it every few thousand instructions."""

TURN_SECONDS = 0.001

LONG = "for i = 1, 300000 do end "
"""Lua code that takes a few time slices."""

ENDLESS = "while true do end"


class Busy:
    """Clock that advances while a script runs."""

    def __init__(self, clock: Any) -> None:
        self._clock = clock
        self._more = 0.0

    def seconds(self) -> float:
        self._more += STEP_SECONDS
        return float(self._clock.seconds()) + self._more

    def callLater(self, delay: float, function: Callable[..., None], *args: object) -> Any:
        # With zero delay, the fake clock would run all slices in one step.
        return self._clock.callLater(delay or TURN_SECONDS, function, *args)


def make_busy(node: Node) -> Node:
    """Make a node suspend its scripts."""
    clock = Busy(node.net.clock)
    node.server.scheduler.clock = clock
    node.server.scripting.seconds = clock.seconds
    return node


def busy_node() -> Node:
    """Return a standalone node that suspends its scripts."""
    return make_busy(RouterNet(1).nodes[1])


def turn(node: Node, count: int = 1) -> None:
    """Run `count` reactor iterations."""
    for _ in range(count):
        node.net.clock.advance(TURN_SECONDS)


def finish(node: Node, *clients: Client) -> list[bytes]:
    """Run until no script is suspended, and return each client's replies."""
    for _ in range(10_000):
        if not node.server.scheduler.suspended:
            break
        turn(node)
    assert not node.server.scheduler.suspended, "it never ends"
    turn(node, 5)
    for client in clients:
        # The client port polls waiting clients in the same way.
        client.send(b"")
    return [client.replies() for client in clients]
