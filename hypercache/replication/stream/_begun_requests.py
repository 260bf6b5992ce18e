"""The latest Command of each member that this node has begun to run. Each unit carries the table (docs/internals/routing.md).

    is_complete u8, then for each member: node id u64, request number u32

A member numbers its requests across all links. The numbers wrap around, so a number *covers* itself and those shortly before it.

A unit also carries the replies to the writes that have run since the unit on which it builds.
"""

import struct
from typing import TYPE_CHECKING, Final

from hypercache.core._compiled import RecentReplies
from hypercache.limits import BEGUN_WINDOW_COUNT, UNIT_REPLIES_FRAME_DIVISOR
from hypercache.replication.stream._limits import BEGUN_FORGET_SECONDS, BEGUN_MEMBERS_MAX_COUNT

if TYPE_CHECKING:
    from hypercache.net.peers.protocol import PeerLink

_ENTRY: Final = struct.Struct(">QI")
_NUMBER: Final = struct.Struct(">I")
_NUMBER_AT: Final = _ENTRY.size - _NUMBER.size


class BegunRequests:
    """The table of one node. The compiled core updates it in place.

    Attributes:
        table: the encoded table.
        replies: the replies to the latest requests that may have written.
    """

    __slots__ = ("_entries", "replies", "table")

    def __init__(self) -> None:
        self.table = bytearray(b"\1")
        self.replies = RecentReplies()
        self._entries: dict[int, tuple[int, tuple[PeerLink, ...]]] = {}  # by node id, its entry's offset and links, latest first

    def record(self, link: PeerLink, number: int) -> None:
        """Record that a member's request is about to run."""
        offset = self.offset_of(link)
        if offset and not _covers(_NUMBER.unpack_from(self.table, offset)[0], number):
            _NUMBER.pack_into(self.table, offset, number)

    def record_replies(self, link: PeerLink, number: int, replies: bytes) -> None:
        """Record the replies to a request that may have written."""
        self.replies.record(self.id_of(link), number, replies)

    def id_of(self, link: PeerLink) -> int:
        """Return a link's id in `replies`. A member that restarts repeats its request numbers, and may repeat its boot number."""
        return 0 if link.own_greeting is None else link.own_greeting.link_id

    def encode(self, replies_sent: int, frame_bytes: int) -> bytes:
        """Return `UnitHead.begun` for a member that has the replies up to an offset."""
        return self.replies.encode(bytes(self.table), replies_sent, frame_bytes // UNIT_REPLIES_FRAME_DIVISOR)

    def offset_of(self, link: PeerLink) -> int:
        """Return the offset of a member's number, which is valid as long as the link. It is 0 if the table is full."""
        offset, links = self._entries.get(link.node_id) or (self._make_room(link.last_received), ())
        if not offset:
            return 0
        if not links or links[0].boot != link.boot:
            self.table[offset : offset + _ENTRY.size] = _ENTRY.pack(link.node_id, 0)
        if not links or links[0] is not link:
            # A link that was replaced may still bring a request after the first of its successor.
            self._entries[link.node_id] = offset, (link, *(each for each in links if each is not link and not each.ended))
        return offset + _NUMBER_AT

    def _make_room(self, now: float) -> int:
        for node_id, (_, links) in self._entries.items():
            if all(each.ended and now - each.last_received > BEGUN_FORGET_SECONDS for each in links):
                return self._entries.pop(node_id)[0]
        if len(self._entries) < BEGUN_MEMBERS_MAX_COUNT:
            return len(self.table)
        self.table[0] = 0
        return 0


def may_have_begun(table: bytes, node_id: int, number: int) -> bool:
    """Return False if a table proves that its node had not begun a member's request. An empty or malformed one proves nothing."""
    if len(table) % _ENTRY.size != 1:
        return True
    latest = dict(_ENTRY.iter_unpack(table[1:])).get(node_id)
    return not table[0] if latest is None else _covers(latest, number)


def _covers(latest: int, number: int) -> bool:
    return (latest - number) & 0xFFFFFFFF < BEGUN_WINDOW_COUNT
