"""Units on a storage node: their parts wait in memory until the commit, and then become one backend write.

The messages are those of `hypercache.changes.units`, except that a commit's position is the request number of its first part.
"""

from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from hypercache.changes.apply import NOT_A_MEMBER, REFUSED, RETRY_LATER
from hypercache.changes.units import PART, UNIT, Part, UnitHead
from hypercache.errors import MalformedMessageError
from hypercache.replication.stream.handler import ReplicateHandler
from hypercache.storage_tier.server.writes import REJECTED_SINGLE
from hypercache.wire.messages import DONE

if TYPE_CHECKING:
    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.storage_tier.server.writes import WriteHandler
    from hypercache.wire.messages import ReplicateData


class UnitHandler(ReplicateHandler):
    """Handles ReplicateData on a storage node."""

    def __init__(self, writes: WriteHandler) -> None:
        applier: Any = writes  # it writes replicated records to the backend instead of to stores
        super().__init__(applier, lambda context, _: REJECTED_SINGLE if context.link.member else NOT_A_MEMBER)
        self._writes = writes
        # The parts by link and request number. A sender has one unit in transit, and ends it with a commit even after a failure.
        self._parts: dict[PeerLink, dict[int, Part]] = {}

    def handle(self, context: PeerContext, message: ReplicateData) -> Any:
        """Return the response to a change, or a Deferred for it."""
        link, extension = context.link, context.extension
        if not message.operation & PART and message.operation != UNIT:
            return super().handle(context, message)
        if not link.member:
            return NOT_A_MEMBER
        if extension is None or extension.exchange is None:
            return REFUSED
        if message.operation & PART:
            part = Part(replace(message, operation=message.operation ^ PART), extension)
            self._parts.setdefault(link, {})[extension.exchange] = part
            return DONE
        staged = self._parts.pop(link, {})
        self.drop_abandoned()
        try:
            head = UnitHead.decode(message.key)
        except MalformedMessageError:
            return REFUSED
        numbers = range(head.position, head.position + head.parts)
        if not all(number in staged for number in numbers):
            return RETRY_LATER
        return self._writes.apply_unit([staged[number] for number in numbers])

    def drop_abandoned(self) -> None:
        """Drop the parts that arrived on links that are lost."""
        self._parts = {link: parts for link, parts in self._parts.items() if link.connected_now}
