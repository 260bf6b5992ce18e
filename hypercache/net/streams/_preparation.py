"""Delays a reassembled message until slow work on it is done, in steps between which the event loop runs.

Other frames overtake fragments anyway, so to its sender and its handler the message only seems to have arrived later.
"""

from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING

from hypercache._tasks import WorkQueue, scheduler_of
from hypercache.wire.events import Extended

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.wire import Message

    Prepare = Callable[[Message], tuple[Message, Iterator[None] | None]]


class PreparedMessages:
    """The reassembled messages of one link that wait for their steps, or for those of an earlier one.

    They count towards the reassembly budget.
    """

    __slots__ = ("_link", "_queue")

    def __init__(self, link: PeerLink) -> None:
        self._link = link
        self._queue = WorkQueue(scheduler_of(link.factory.clock), "replication")

    def __len__(self) -> int:
        return len(self._queue)

    def delays(self, event: Extended) -> bool:
        """Return False if a message must be handled now. Otherwise it is passed to `PeerLink.receive_prepared` later."""
        factory = self._link.factory
        if factory.prepare is None or not self._link.member:
            return False
        message, steps = factory.prepare(event.message)
        if steps is None and not self._queue:
            return False
        link, prepared = self._link, Extended(message, event.extension, event.size)
        self._queue.add(takewhile(lambda _: not link.ended, steps or ()), partial(self._deliver, prepared))
        factory.parts.held += event.size
        return True

    def _deliver(self, event: Extended) -> None:
        self._link.factory.parts.held -= event.size
        self._link.receive_prepared(event)
