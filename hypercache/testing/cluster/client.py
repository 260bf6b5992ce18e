"""A simulated client that keeps its connection, so that the server's state of that connection matters."""

from typing import TYPE_CHECKING, Any, Final

import hiredis

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.testing.cluster.machine import Machine
    from hypercache.testing.cluster.world import World

_POLL_SECONDS: Final = 0.25


class PersistentClient:
    """A connection to a node or a proxy that is up. It has one pipeline in flight at most."""

    def __init__(self, world: World, machine: Machine[Any]) -> None:
        assert machine.node is not None
        self.machine = machine
        self.pushes: list[Any] = []  # what has arrived while no reply was due
        self._world = world
        self._connection = machine.node.client(self._received)
        self._commands: Sequence[Sequence[bytes]] = ()
        self._replies: list[Any] = []
        self._done: Callable[[list[Any]], object] | None = None  # None while no reply is due

    @property
    def is_closed(self) -> bool:
        """Whether the connection has ended."""
        return bool(self._connection.is_closed)

    def send(self, commands: Sequence[Sequence[bytes]], done: Callable[[list[Any]], object] = lambda _: None) -> list[Any]:
        """Send commands in one write. Return the list that collects their replies, and that ``done`` gets when it is complete.

        If the connection ends, each missing reply is a `hiredis.ReplyError`.
        """
        assert self._done is None, "a pipeline is in flight"
        self._commands, self._replies, self._done = commands, [], done
        if not self.is_closed:
            self.machine.call_soon(self._connection.ask_all, [list(each) for each in commands])
        self._world.clock.schedule(_POLL_SECONDS, self._watch, self._replies)
        return self._replies

    def close(self) -> None:
        """Disconnect."""
        self._connection.close()

    def _watch(self, replies: list[Any]) -> None:
        """Notice that the process has died."""
        while replies is self._replies and self._done is not None:
            if not self.is_closed:
                self._world.clock.schedule(_POLL_SECONDS, self._watch, replies)
                return
            self._received(hiredis.ReplyError("the connection is closed"))

    def _received(self, reply: Any) -> None:
        if self._done is None:
            self.pushes.append(reply)
            return
        command = b" ".join(self._commands[len(self._replies)])
        self._world.trace(f"{command[:60]!r} at {self.machine.name}: {reply!r:.500}")
        self._replies.append(reply)
        if len(self._replies) == len(self._commands):
            done, self._done = self._done, None
            done(self._replies)
