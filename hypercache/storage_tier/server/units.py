"""Units on a storage node: their parts wait in memory until the commit, and then become one backend write.

The messages are those of `hypercache.changes.units`, except that a commit's position is the request number of its first part.
"""

from typing import TYPE_CHECKING, Any

import msgspec
from msgspec.structs import replace

from hypercache.changes.apply import NOT_A_MEMBER, REFUSED, RETRY_LATER
from hypercache.changes.units import PART, UNIT, Part, UnitHead
from hypercache.errors import MalformedMessageError
from hypercache.replication.stream.handler import ReplicateHandler
from hypercache.storage_tier._limits import STORAGE_UNIT_SHARE
from hypercache.storage_tier.server.writes import REJECTED_SINGLE, memory_of
from hypercache.wire.messages import DONE

if TYPE_CHECKING:
    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.storage_tier.server.writes import WriteHandler
    from hypercache.wire.messages import ReplicateData, ReplicateResponse


class _Staged(msgspec.Struct):
    """The unit that is arriving on one link."""

    parts: dict[int, Part] = {}  # by request number
    size: int = 0  # its part of `WriteHandler.held_bytes`
    refusal: ReplicateResponse | None = None  # the response to its commit, once a part has not fitted


class UnitHandler(ReplicateHandler):
    """Handles ReplicateData on a storage node."""

    def __init__(self, writes: WriteHandler) -> None:
        applier: Any = writes  # it writes replicated records to the backend instead of to stores
        super().__init__(applier, lambda context, _: REJECTED_SINGLE if context.link.member else NOT_A_MEMBER)
        self._writes = writes
        # A sender has one unit in transit, and ends it with a commit even after a failure.
        self._units: dict[PeerLink, _Staged] = {}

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
            self._stage(self._units.setdefault(link, _Staged()), extension.exchange, part)
            return DONE
        unit = self._units.pop(link, _Staged())
        staged = self._release(unit)
        self.drop_abandoned()
        if unit.refusal is not None:
            return unit.refusal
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
        for link in [link for link in self._units if not link.connected_now]:
            self._release(self._units.pop(link))

    def _stage(self, unit: _Staged, number: int, part: Part) -> None:
        """Keep a part. If it does not fit, drop the unit: its sender retries, or sends the changes singly if it is too large."""
        writes, size = self._writes, memory_of(part.message)
        if unit.refusal is not None:
            return
        if writes.reserve(size):
            unit.parts[number] = part
            unit.size += size
            return
        is_too_large = unit.size + size > max(writes.memory.space_bytes // STORAGE_UNIT_SHARE, writes.held_bytes - unit.size)
        unit.refusal = REJECTED_SINGLE if is_too_large else RETRY_LATER
        self._release(unit)
        self.drop_abandoned()

    def _release(self, unit: _Staged) -> dict[int, Part]:
        """Remove and return the parts of a unit."""
        self._writes.held_bytes -= unit.size
        parts, unit.parts, unit.size = unit.parts, {}, 0
        return parts
