"""Moves blocked clients from this node's wait queues to the primary of their keys, and counts the keys that they wait for there.

A client stays here in a ``raft`` store, if its keys have several primaries, if its request exceeds 60 KiB, or if it reads the local
replica after READONLY. So does a plug-in's write, which cannot be undone, and any write during an import with guards. A client also
waits here while the primary cannot be reached.
"""

from typing import TYPE_CHECKING, Final

from hypercache.backoff import Backoff
from hypercache.resp.execution._limits import BLOCKED_SLICE_SECONDS
from hypercache.resp.execution.waiters import BlockedClient

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.execution.blocking import Place
    from hypercache.resp.execution.wait_queue import WaitQueue
    from hypercache.resp.execution.waiters import Forwarder, WaitElsewhere, Waiter

_RETURN_BACKOFF: Final = Backoff(0.01, BLOCKED_SLICE_SECONDS)
"""When a wait that a primary has returned is forwarded again."""


class WaitsElsewhere:
    """The local clients that wait at other nodes. ``forget`` removes a waiter from the ``queues``.

    Attributes:
        forwarder: None if all clients wait here.
        keys, deletion_keys: per key, the number of such clients, and of those that its deletion concerns.
    """

    def __init__(
        self,
        clock: IReactorTime,
        queues: Mapping[Place, WaitQueue],
        is_local: Callable[[Place], bool],
        forget: Callable[[Waiter], None],
    ) -> None:
        self.forwarder: Forwarder | None = None
        self.keys: dict[Place, int] = {}
        self.deletion_keys: dict[Place, int] = {}
        self._clock, self._queues, self._is_local, self._forget = clock, queues, is_local, forget

    def forward(self, client: BlockedClient, avoided: object = None) -> bool:
        """Let a client wait at the primary of its keys, except on the link ``avoided``. Return False if it must wait here."""
        forwarder = self.forwarder
        link = None if forwarder is None else forwarder.link_for(client)
        if forwarder is None or link is None or link is avoided or not forwarder.forward(client, link):
            return False
        client.start_timer()
        return True

    def forward_unless_local(self, client: BlockedClient, avoided: object = None) -> bool:
        """Like `forward`, but faster for a local key."""
        is_local = client.session.forwarded or not client.store_keys or self._is_local(client.store_keys[0])
        return not is_local and self.forward(client, avoided)

    def set_wait(self, client: BlockedClient, wait: WaitElsewhere | None) -> None:
        """Begin or end a client's wait at another node."""
        client.elsewhere, change = wait, -1 if wait is None else 1
        for store_key in client.store_keys:
            add_count(self.keys, store_key, change)
            if client.needs_key:
                add_count(self.deletion_keys, store_key, change)

    def forward_later(self, client: BlockedClient) -> None:
        """Forward a returned wait again soon. After the longest delay, `move` does that."""

        def retry() -> None:
            self._move_client(client)
            self.forward_later(client)

        delay = _RETURN_BACKOFF.delay(client.returns)
        client.returns += 1
        if delay < _RETURN_BACKOFF.limit and not client.over and client.elsewhere is None:
            self._clock.callLater(delay, retry)

    def move(self, queue: WaitQueue) -> None:
        """Forward the clients of a remote key. A lane whose first client must wait here is not searched."""
        for lane in queue.lanes():
            first = lane.first if lane.waiting else None
            if self.forwarder is None or not isinstance(first, BlockedClient):
                continue
            if first.session.forwarded or self.forwarder.link_for(first) is not None:
                for *_, client in list(lane.waiting):
                    assert isinstance(client, BlockedClient), "another node has a lane of its own"
                    self._move_client(client)

    def _move_client(self, client: BlockedClient) -> None:
        """Take a client out of the queues if it can wait at another node. That of another member goes back there."""
        queue = self._queues.get(client.store_keys[0])
        if queue is None or client not in queue or self._is_local(client.store_keys[0]):
            return
        if client.session.forwarded:
            client.leave()
        elif not client.trying and self.forward(client):
            self._forget(client)


def add_count(counts: dict[Place, int], store_key: Place, change: int) -> None:
    """Change a key's count, and remove it at zero."""
    if total := counts.get(store_key, 0) + change:
        counts[store_key] = total
    else:
        del counts[store_key]
