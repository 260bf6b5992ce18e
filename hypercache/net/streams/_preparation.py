"""Delays a reassembled message until slow work on it is done, in steps between which the event loop runs.

Other frames overtake fragments anyway, so to its sender and its handler the message only seems to have arrived later.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache._tasks import WorkQueue, scheduler_of
from hypercache.net.peers.protocol_errors import FrameError
from hypercache.wire import ErrorCode
from hypercache.wire.events import Extended

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.wire import Message

    Prepare = Callable[[Message], tuple[Message, Iterator[int] | None]]

_NO_MEMORY: Final = "a value does not fit into the free memory (memory.limit)"


class PreparedMessages:
    """The reassembled messages of one link that wait for their steps, or for those of an earlier one.

    They count towards the reassembly budget. If the steps exhaust the memory, the sender must retry the message later.
    """

    __slots__ = ("_lacks_memory", "_link", "_queue")

    def __init__(self, link: PeerLink) -> None:
        self._link = link
        self._queue = WorkQueue(scheduler_of(link.factory.clock), "replication")
        self._lacks_memory = False  # whether that has ended the steps of the first message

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
        prepared = Extended(message, event.extension, event.size)
        self._queue.add(self._while_possible(steps or ()), partial(self._deliver, prepared))
        factory.parts.held += event.size
        return True

    def _while_possible(self, steps: Iterable[int]) -> Iterator[None]:
        """Run steps, each of which yields what the next one allocates at once."""
        for size in steps:
            self._lacks_memory = not self._link.factory.memory.fits(size)
            if self._lacks_memory or self._link.ended:
                return
            yield

    def _deliver(self, event: Extended) -> None:
        link, lacks_memory, self._lacks_memory = self._link, self._lacks_memory, False
        link.factory.parts.held -= event.size
        if not lacks_memory:
            link.receive_prepared(event)
        elif not link.ended:
            link.responder.refuse(FrameError(event.message.TYPE, ErrorCode.RATE_LIMITED, _NO_MEMORY), event.extension)
