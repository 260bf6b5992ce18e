"""The messages between a subscriber and its feeds. FeedRequest and FeedResponse carry these structs as MessagePack."""

from typing import Final

import msgspec

GONE: Final = "a node has stopped, or was out of reach for too long"
"""The `Page.error` of a feed that its node has closed or does not know. It does no harm if the feed had no slots."""


class Subscription(msgspec.Struct, frozen=True):
    """Opens a feed."""

    sharded: tuple[str, ...]  # the stores of which the feed has its node's primary slots
    whole: tuple[str, ...] = ()  # the stores of which it has its node's whole copy
    snapshots: tuple[str, ...] = ()  # the stores whose present content comes first. One may be named several times
    ring_version: int = 0  # the ring under which all first feeds open; 0 for a member that comes later, without slots
    lineage: bytes = b""  # `hypercache.cluster_state.losses.lineage_of` at that time
    options: frozenset[str] = frozenset()  # for the encoder
    has_changes: bool = True  # False for the snapshots alone


class Poll(msgspec.Struct, frozen=True):
    """Asks a feed for its next page."""

    token: bytes  # identifies the feed
    received: int = 0  # the number of the last page that has arrived
    is_ready: bool = False  # False if the subscriber needs only a page's status, without its data
    generations: dict[str, int] = {}  # the highest generation of each store that any feed has reported
    subscription: Subscription | None = None  # repeated until the feed has answered
    ends: bool = False
    is_merging: bool = False  # whether the subscriber waits for the rest of a handover or a flush


class Entries(msgspec.Struct, frozen=True, tag=0):
    """The next bytes of a snapshot."""

    index: int  # in `Subscription.snapshots`
    data: bytes


class SnapshotEnd(msgspec.Struct, frozen=True, tag=1):
    """Follows a feed's last `Entries`."""


class Section(msgspec.Struct, frozen=True, tag=2):
    """The next bytes of a unit's changes in one store."""

    store: str
    data: bytes


class Commit(msgspec.Struct, frozen=True, tag=3):
    """Ends a unit."""

    key_count: int
    generations: dict[str, int] = {}  # 0 for the stores that are not named


class Move(msgspec.Struct, frozen=True, tag=4):
    """A feed *claims* slots before their first change, and *releases* them after their last."""

    store: str
    is_claim: bool
    ring_version: int  # the version that moved them; 0 for the slots with which the feed opens
    slots: bytes  # `hypercache.slots.numbered`
    history: tuple[str, int] = ("", 0)  # the store's floor and generation. They differ between the two feeds if one missed a flush


Event = Entries | SnapshotEnd | Section | Commit | Move


class Page(msgspec.Struct, frozen=True):
    """The response to a `Poll`."""

    number: int = 0  # counts the pages that have events
    events: list[Event] = []
    age_ms: int = -1  # of the oldest change in this page or after it; -1 if there is none
    pending_keys: int = 0  # the changed keys after this page
    left_out: int = 0  # the keys that the encoder has excluded. In release 0.7.0, all that it cannot express
    error: str = ""  # why the feed has ended, or did not open
    other_stores: tuple[str, ...] = ()  # the stores outside of the subscription that have keys at this node

    @property
    def has_more(self) -> bool:
        """Whether the feed has changes that are not in this page."""
        return self.age_ms >= 0 and bool(self.pending_keys or not self.events)
