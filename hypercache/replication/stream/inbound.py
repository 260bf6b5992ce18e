"""A replica's state of the units that it receives from each member (`hypercache.changes.units`).

A replica is torn once it gets a change that it lacks outside a unit. That lasts until the next unit that was built after the
change, or until a sender that was no primary gets in sync. Records of slots that it only copies for a plan do not prevent its
promotion. A failover drops those that have arrived since the last unit.
"""

import sys
from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.changes._relocation_codec import SWAP
from hypercache.changes.record_codec import stamp_in
from hypercache.changes.units import UNIT_GAP_COUNT, Part
from hypercache.core._compiled import RecentReplies
from hypercache.limits import WAIT_INTERRUPTED_MAX_COUNT
from hypercache.listeners import Listeners
from hypercache.replication.stream._limits import COPIED_KEYS_MAX_COUNT, UNIT_BACKLOG_MAX_BYTES
from hypercache.slots import flags_of, slot_of, without
from hypercache.wire import Operation
from hypercache.wire.messages import SlotRecords

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from hypercache.changes.units import UnitHead
    from hypercache.net.peers.protocol import PeerLink

_RECORDS: Final = int(Operation.RECORDS)
_ENTRY_BYTES: Final = 160
"""Memory of a backlog entry, excluding its data."""


class Backlog(NamedTuple):
    """The keys of the latest units, for replicas that lack them after the sender has failed or has handed its slots over."""

    since: int  # it has all units after this position that another replica may lack
    settled: int  # as in `UnitHead`
    # The position, the store, a key or a batch, whether it is a batch, and the key's stamp if that is known.
    entries: Sequence[tuple[int, str, bytes, bool, int]]

    def covers(self, position: int) -> bool:
        """Return True if it has everything that a replica at ``position`` lacks."""
        return max(position, self.settled) >= self.since

    def keys_after(self, position: int) -> dict[str, set[bytes]]:
        """Return the keys that changed after a position, by store."""
        return {store: set(stamps) for store, stamps in self.versions_after(position).items()}

    def versions_after(self, position: int) -> dict[str, dict[bytes, int]]:
        """Like `keys_after`, with the last stamp of each key, or 0."""
        versions: dict[str, dict[bytes, int]] = {}
        for _, store, data, is_batch, stamp in [each for each in self.entries if each[0] > position]:
            found = {each.key: stamp_in(each) for each in SlotRecords.decode_payload(data).records} if is_batch else {data: stamp}
            versions.setdefault(store, {}).update(found)
        return versions


class InboundStream:
    """The units received from one member.

    Attributes:
        boot: the member's boot number when it sent the last unit.
        position: that unit's position; 0 for none.
        expected: the position on which the next unit may build; 0 if it must stand alone.
        begun: the table of begun requests in that unit.
        replies: the replies to forwarded writes in the latest units.
        copied: the stamps by store and key of the records since that unit, if all were for slots that a plan is copying here.
        screened: whether each unit must be checked (`hypercache.replication.sync._screening.Gate`).
        may_miss_drop: the same, because the member may not have applied the drop of a store.
    """

    __slots__ = (
        "_earlier",
        "_entries",
        "_entries_bytes",
        "_first",
        "_last_part",
        "_parts",
        "_records_request",
        "_settled",
        "_since",
        "_streams",
        "_torn",
        "begun",
        "boot",
        "copied",
        "expected",
        "may_miss_drop",
        "position",
        "replies",
        "screened",
    )

    def __init__(self, streams: InboundStreams, boot: int) -> None:
        self.boot = boot
        self.position = self.expected = 0
        self.begun = b""
        self.replies = RecentReplies()
        self._torn = True
        self.copied: dict[tuple[str, bytes], int] = {}
        self.screened = self.may_miss_drop = False
        self._records_request = (0, 0)  # boot and number of the last request of anti-entropy that was applied since the last unit
        self._streams = streams
        self._parts: dict[int, Part] = {}
        self._entries: deque[tuple[int, str, bytes, bool, int]] = deque()
        self._last_part = self._entries_bytes = self._since = self._settled = 0
        # The changes from this position to `position` have all arrived; 0 for none. The same for earlier ranges.
        self._first = 0
        self._earlier: deque[range] = deque(maxlen=WAIT_INTERRUPTED_MAX_COUNT)

    @property
    def torn(self) -> bool:
        """Whether this node may have a part of a transaction, because changes have arrived outside a unit since the last one."""
        return self._torn

    @torn.setter
    def torn(self, torn: bool) -> None:
        self.copied = {}
        if torn != self._torn:
            self._torn = torn
            self._streams.torn_changes += 1

    @property
    def is_intact(self) -> bool:
        """Whether no copy that could be promoted is torn. The slots that this node is copying for a plan may be."""
        return not self._torn or bool(self.copied)

    @property
    def fast_position(self) -> int:
        """The position on which a unit must build for the compiled core to apply it; 0 for none."""
        return 0 if self._torn or self.screened or self.may_miss_drop else self.expected

    def stage(self, number: int, part: Part) -> None:
        """Store a part until its commit. The first part of a unit drops those of one that the sender has abandoned."""
        if number > self._last_part + UNIT_GAP_COUNT:
            self._parts = {}
        self._parts[number] = part
        self._last_part = max(self._last_part, number)

    def drop_parts(self) -> None:
        """Drop the stored parts, because their commit cannot arrive."""
        self._parts, self._last_part = {}, 0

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

    def applied_records(self, boot: int, number: int, copied: Mapping[tuple[str, bytes], int] | None = None) -> None:
        """Record that the records of anti-entropy with a request number were applied. ``copied`` lists those for a plan."""
        was_intact, earlier = self.is_intact, self.copied
        self.torn, self._records_request = True, max(self._records_request, (boot, number))
        if copied and was_intact and len(earlier) < COPIED_KEYS_MAX_COUNT:
            earlier.update(copied)
            self.copied = earlier

    def applied_parts(self, head: UnitHead, boot: int, parts: Sequence[Part], number: int = sys.maxsize) -> None:
        """Record that the unit with a request number was applied. By default, it is the latest request."""
        # The first unit after a failover no longer has the writes that it has discarded.
        first = head.position + (not self._first and boot == self.boot and bool(self.position))
        if boot != self.boot or not self.is_intact:
            # The backlog lacks the changes that arrived outside a unit.
            self.pop_backlog()
            self._since = head.position - 1 if self.torn else 0
            if boot != self.boot:
                self.boot, self._settled = boot, 0
        self._first = self._first or first
        for message, extension in parts:
            if message.operation == SWAP:
                # The backlog would need all keys of both stores.
                self._since = head.position
            is_batch = message.operation == _RECORDS
            data = message.value if is_batch else message.key
            self._entries.append((head.position, message.store, data, is_batch, extension.stamp))
            self._entries_bytes += len(data) + _ENTRY_BYTES
        # Records may overtake a unit of several parts. They are then newer than it, and only the next unit matches them.
        if self._records_request <= (boot, number):
            self.torn = False
        elif not self.copied:
            self.torn = True
        self._records_request = (0, 0)
        self.begun = self.replies.receive(head.begun)
        self._advance(head.position, head.settled)

    def applied_batch(self, position: int, settled: int, store: str, batch: bytes, delta_keys: Iterable[bytes] = ()) -> None:
        """Record that the compiled core has applied a unit that consists of one batch, and of deltas for some keys."""
        for key in delta_keys:
            self._entries.append((position, store, key, False, 0))
            self._entries_bytes += len(key) + _ENTRY_BYTES
        self._entries.append((position, store, batch, True, 0))
        self._entries_bytes += len(batch) + _ENTRY_BYTES
        self._advance(position, settled)

    def abandon_unit(self) -> None:
        """Record that the compiled core has applied only some of a unit. The next unit must stand alone."""
        self.torn, self.expected = True, 0

    def _advance(self, position: int, settled: int) -> None:
        self.position = self.expected = position
        if settled > self._settled:
            self._settled = settled
        entries, limit = self._entries, self._streams.backlog_bytes
        while entries and (entries[0][0] <= settled or self._entries_bytes > limit):
            dropped, _, data, _, _ = entries.popleft()
            self._entries_bytes -= len(data) + _ENTRY_BYTES
            if dropped > self._since:
                self._since = dropped

    @property
    def backlog(self) -> Backlog:
        """The backlog. It is valid until the next unit."""
        return Backlog(self._since, self._settled, self._entries)

    def pop_backlog(self) -> Backlog:
        """Remove and return the backlog. The next unit must stand alone."""
        backlog = self.backlog
        self._entries, self._entries_bytes, self._since = deque(), 0, self.position
        self._end_range()
        return backlog

    def _end_range(self) -> None:
        if self._first:
            self._earlier.append(range(self._first, self.position + 1))
        self._first = self.expected = 0

    def has_received(self, position: int, *, has_failed: bool = False) -> bool:
        """Return whether the changes that a position covers have arrived in a unit, before the failover if it ``has_failed``."""
        is_in_latest = 0 < self._first <= position <= self.position and not has_failed
        return is_in_latest or any(position in each for each in self._earlier)

    def restart_range(self) -> None:
        """Make `has_received` false for the latest range and the next unit, because they may stand for discarded writes."""
        self._first = self.expected = 0

    def rejoined(self) -> None:
        """Record that the member has got in sync without having been a primary.

        None of its changes since its failover is part of a transaction that counts. So those outside a unit tear nothing, and the
        next failover needs only the units that the backlog has.
        """
        self._since = 0
        if self.torn:
            self._end_range()
            self.torn = False

    def forget_received(self) -> None:
        """Make `has_received` false for all changes so far, because this node is not in sync and may discard them."""
        self._earlier.clear()
        self._first = self._first and self.position + 1


class InboundStreams:
    """The streams from all members.

    Attributes:
        by_node: the streams by node id.
        backlog_bytes: each stream's share of `UNIT_BACKLOG_MAX_BYTES`.
        torn_changes: how often a result of `is_torn` has changed, or a failover has begun or ended.
        outside_unit: called with the sender's id for each message with changes that is accepted outside a unit.
    """

    def __init__(self) -> None:
        self.by_node: dict[int, InboundStream] = {}
        self.backlog_bytes = UNIT_BACKLOG_MAX_BYTES
        self.torn_changes = 0
        self.outside_unit: Listeners[[int]] = Listeners()

    def of(self, link: PeerLink) -> InboundStream | None:
        """Return the stream from a link's peer, or None if that sends no units."""
        if not (link.member and link.extended):
            return None
        stream = self.by_node.get(link.node_id)
        if stream is None:
            stream = self.by_node[link.node_id] = InboundStream(self, link.boot)
            self.backlog_bytes = UNIT_BACKLOG_MAX_BYTES // len(self.by_node)
            self.torn_changes += 1
        return stream

    def failover_changed(self) -> None:
        """Record that a failover has begun or ended, so that the router decides again which reads this node may serve."""
        self.torn_changes += 1

    def link_lost(self, node_id: int) -> None:
        """Drop a member's incomplete unit."""
        if (stream := self.by_node.get(node_id)) is not None:
            stream.drop_parts()

    def restart_range(self, node_id: int) -> None:
        """Call `InboundStream.restart_range` for a member."""
        if (stream := self.by_node.get(node_id)) is not None:
            stream.restart_range()

    def copies_attached(self, node_id: int, copying: Callable[[str], int]) -> None:
        """Record that copies have begun to follow a member. ``copying`` returns a store's slots that are still being copied."""
        for sender, stream in self.by_node.items():
            if sender == node_id or any(
                without(flags_of({slot_of(key) for name, key in stream.copied if name == store}), copying(store))
                for store in {name for name, _ in stream.copied}
            ):
                stream.copied = {}

    def unsettled_keys(self, node_id: int) -> dict[str, set[bytes]]:
        """Return the keys of a member's units that another replica may lack, by store."""
        stream = self.by_node.get(node_id)
        return {} if stream is None else stream.backlog.keys_after(stream.backlog.settled)

    def is_torn(self, node_id: int) -> bool:
        """Return True if this node may have a part of one of a member's transactions."""
        stream = self.by_node.get(node_id)
        return stream is not None and stream.torn
