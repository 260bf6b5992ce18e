"""A replica's state of the units that it receives from each member (`hypercache.changes.units`)."""

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.changes._relocation_codec import SWAP
from hypercache.changes.units import FORGET, UNIT_GAP_COUNT, Part
from hypercache.core._compiled import RecentReplies
from hypercache.limits import WAIT_INTERRUPTED_MAX_COUNT
from hypercache.listeners import Listeners
from hypercache.replication.stream._limits import UNIT_BACKLOG_MAX_BYTES
from hypercache.wire import Operation
from hypercache.wire.messages import SlotRecords

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.changes.units import UnitHead
    from hypercache.net.peers.protocol import PeerLink

_BATCHES: Final = (int(Operation.RECORDS), FORGET)
_ENTRY_BYTES: Final = 160
"""Memory of a backlog entry, excluding its data."""

_Entry = tuple[int, str, bytes, bool]
"""A position, a store, a key or a batch of records, and whether it is a batch."""


class Tail(NamedTuple):
    """The end of a stream that is closed: the units that are not known to be committed."""

    position: int  # this node has all its changes up to here
    since: int  # it can name the keys of the units after this position
    entries: Sequence[_Entry]
    is_torn: bool  # as in `InboundStream`
    begun: bytes
    replies: RecentReplies

    def keys_after(self, position: int) -> dict[str, set[bytes]] | None:
        """Return the keys, by store, in which a replica at another position may differ. Return None if any key may."""
        if self.is_torn or position < self.since:
            return None
        keys: dict[str, set[bytes]] = {}
        for _, store, data, is_batch in (each for each in self.entries if each[0] > position):
            found = (each.key for each in SlotRecords.decode_payload(data).records) if is_batch else (data,)
            keys.setdefault(store, set()).update(found)
        return keys


class InboundStream:
    """The units received from one member.

    Attributes:
        boot: the member's boot number when it sent the last unit.
        position: that unit's position; 0 for none.
        expected: the position on which the next unit may build; 0 if it must stand alone.
        epoch: that of the last unit that stood alone (`hypercache.replication.stream.epochs`).
        min_epoch: units of an earlier epoch are refused.
        begun: the table of begun requests in the last unit.
        replies: the replies to forwarded writes in the latest units.
        is_torn: whether only a part of a unit could be applied. It lasts until the member has repeated the unit.
        screened: whether each unit must take the Python path.
        may_miss_drop: the same, because the member may not have applied the drop of a store.
    """

    __slots__ = (
        "_earlier",
        "_entries",
        "_entries_bytes",
        "_first",
        "_last_part",
        "_parts",
        "_settled",
        "_since",
        "_streams",
        "begun",
        "boot",
        "epoch",
        "expected",
        "is_torn",
        "may_miss_drop",
        "min_epoch",
        "position",
        "replies",
        "screened",
        "staged_bytes",
    )

    def __init__(self, streams: InboundStreams, boot: int) -> None:
        self.boot = boot
        self.position = self.expected = self.epoch = self.min_epoch = 0
        self.begun = b""
        self.replies = RecentReplies()
        self.is_torn = self.screened = self.may_miss_drop = False
        self._streams = streams
        self._parts: dict[int, Part] = {}
        # The backlog: the changes after `_since`, unless they are committed. All replicas in sync have those up to `_settled`.
        self._entries: deque[_Entry] = deque()
        self.staged_bytes = 0
        self._last_part = self._entries_bytes = self._since = self._settled = 0
        # The changes after this position up to `position` have all arrived; 0 for none. The same for earlier ranges.
        # A write that was given up may have got the position of the first unit.
        self._first = 0
        self._earlier: deque[range] = deque(maxlen=WAIT_INTERRUPTED_MAX_COUNT)

    @property
    def fast_position(self) -> int:
        """The position on which a unit must build for the compiled core to apply it; 0 for none."""
        return 0 if self.screened or self.may_miss_drop else self.expected

    def stage(self, number: int, part: Part) -> None:
        """Store a part until its commit. The first part of a unit drops those of one that the sender has abandoned."""
        if number > self._last_part + UNIT_GAP_COUNT:
            self.drop_parts()
        self._parts[number] = part
        self.staged_bytes += len(part.message.value)
        self._last_part = max(self._last_part, number)

    def drop_parts(self) -> None:
        """Drop the stored parts, because their commit cannot arrive."""
        self._parts, self._last_part, self.staged_bytes = {}, 0, 0

    def pop_parts(self, head: UnitHead, number: int) -> list[Part] | None:
        """Return the parts of the commit with a request number, or None if one is missing. All stored parts are dropped."""
        staged = self._parts
        self.drop_parts()
        if head.parts > len(staged):
            return None
        parts = [staged[each] for each in range(number - head.parts, number) if each in staged]
        return parts if len(parts) == head.parts else None

    def is_next(self, head: UnitHead, boot: int) -> bool:
        """Return True if a unit is in order."""
        if head.previous:
            return head.previous == self.expected and boot == self.boot
        return head.position > self.position or boot != self.boot

    def applied_parts(self, head: UnitHead, boot: int, parts: Sequence[Part]) -> None:
        """Record that a unit was applied."""
        self.boot = boot
        self._set_torn(is_torn=False)
        self._first = self._first or head.position
        for message, _ in parts:
            is_batch = message.operation in _BATCHES
            if message.operation == SWAP or (message.operation == Operation.APPLY and not message.key):
                # The backlog would need all keys of the store.
                self._since = head.position
            else:
                data = message.value if is_batch else message.key
                self._entries.append((head.position, message.store, data, is_batch))
                self._entries_bytes += len(data) + _ENTRY_BYTES
        self.begun = self.replies.receive(head.begun)
        self._advance(head.position, head.settled)

    def applied_batch(self, position: int, settled: int, store: str, batch: bytes, delta_keys: Iterable[bytes] = ()) -> None:
        """Record that the compiled core has applied a unit that consists of one batch, and of deltas for some keys."""
        for key in delta_keys:
            self._entries.append((position, store, key, False))
            self._entries_bytes += len(key) + _ENTRY_BYTES
        self._entries.append((position, store, batch, True))
        self._entries_bytes += len(batch) + _ENTRY_BYTES
        self._advance(position, settled)

    def abandon_unit(self) -> None:
        """Record that only some of a unit was applied. The next unit must stand alone."""
        self.expected = 0
        self._set_torn(is_torn=True)

    def _set_torn(self, *, is_torn: bool) -> None:
        if is_torn != self.is_torn:
            self.is_torn = is_torn
            self._streams.torn_changed()

    def settle(self, position: int) -> None:
        """Record that the member has committed a position."""
        self._advance(self.position, position, expected=self.expected)

    def _advance(self, position: int, settled: int, expected: int | None = None) -> None:
        self.position, self.expected = position, position if expected is None else expected
        if settled > self._settled:
            self._settled = settled
        entries, limit = self._entries, self._streams.backlog_bytes
        while entries and (entries[0][0] <= settled or self._entries_bytes > limit):
            dropped, _, data, _ = entries.popleft()
            self._entries_bytes -= len(data) + _ENTRY_BYTES
            if dropped > self._since:
                self._since = dropped

    def close(self) -> Tail:
        """Return the tail, and begin again without any unit."""
        since = self._since if self._since > self._settled else 0
        tail = Tail(max(self.position, self._settled), since, self._entries, self.is_torn, self.begun, self.replies)
        if self._first:
            self._earlier.append(range(self._first + 1, self.position + 1))
        self._entries, self.replies, self.begun, self.is_torn = deque(), RecentReplies(), b"", False
        self.position = self.expected = self._first = self._entries_bytes = self._since = self._settled = 0
        return tail

    def has_received(self, position: int) -> bool:
        """Return whether the changes that a position covers have arrived in a unit."""
        return 0 < self._first < position <= self.position or any(position in each for each in self._earlier)

    def forget_received(self) -> None:
        """Make `has_received` false for the closed streams, because this node is not in sync and may discard their changes."""
        self._earlier.clear()


class InboundStreams:
    """The streams from all members.

    Attributes:
        by_node: the streams by node id.
        backlog_bytes: each stream's share of `UNIT_BACKLOG_MAX_BYTES`.
        torn_changed: called when only a part of a unit could be applied, and when the member has repeated that unit.
    """

    def __init__(self) -> None:
        self.by_node: dict[int, InboundStream] = {}
        self.backlog_bytes = UNIT_BACKLOG_MAX_BYTES
        self.torn_changed: Listeners[[]] = Listeners()

    def of(self, link: PeerLink) -> InboundStream | None:
        """Return the stream from a link's peer, or None if that sends no units."""
        return self.of_member(link.node_id, link.boot) if link.member and link.extended else None

    def of_member(self, node_id: int, boot: int = 0) -> InboundStream:
        """Return the stream from a member. A new one is of ``boot``."""
        stream = self.by_node.get(node_id)
        if stream is None:
            stream = self.by_node[node_id] = InboundStream(self, boot)
            self.backlog_bytes = UNIT_BACKLOG_MAX_BYTES // len(self.by_node)
        return stream

    def link_lost(self, link: PeerLink) -> None:
        """Drop a member's incomplete unit."""
        if (stream := self.by_node.get(link.node_id)) is not None:
            stream.drop_parts()
