"""This node's clock beside those of the members, and what follows where they are too far apart (docs/internals/replication.md).

A stamp that is more than `replication.clock_skew_max` ahead of a node's clock is refused there. So while this clock is ahead of
most others, what is written here would have no copies: it is refused. Once it is right again, the stamps that were given meanwhile
are corrected, and all that they were for is copied.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from twisted.logger import Logger

from hypercache.changes.stamps import make_stamp, milliseconds_of
from hypercache.levels import ASYNC

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.changes.dispatcher import Changes
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.store import Keyspace, Store

_log = Logger()
_HLC_BITS: Final = 16
_AHEAD: Final = (
    "CLOCKAHEAD the clock of this node is {seconds} seconds ahead of most others, which would refuse copies of what is written "
    "here: set it right"
)


class ClockSkewMonitor:
    """Watches how far the members' clocks are from this node's.

    Args:
        skew_max_ms: by how much a stamp may be ahead, in milliseconds.
        steady: returns seconds that no setting of the clock changes: a step of it is then noticed before a member is heard again.
    """

    def __init__(
        self, keyspace: Keyspace, changes: Changes, *, wall: Callable[[], float], skew_max_ms: int, steady: Callable[[], float]
    ) -> None:
        self._steady = steady
        self._keyspace = keyspace
        self._changes = changes
        self._wall = wall
        self._skew_max_ms = skew_max_ms
        # By member that is linked: how far its clock is ahead of the steady one, in milliseconds.
        self._offsets: dict[int, int] = {}
        self._refusal = ""

    # What is heard

    def heard(self, node_id: int, now_ms: int) -> None:
        """Take what a member says the time is, Unix milliseconds."""
        if node_id in self._offsets:
            self._offsets[node_id] = now_ms - self._steady_ms()

    def link_up(self, link: PeerLink) -> None:
        """Take the clock in the greeting of a member; base peers tell none."""
        if link.greeting is not None:
            self._offsets[link.node_id] = (link.greeting.clock >> _HLC_BITS) - self._steady_ms()

    def link_down(self, link: PeerLink) -> None:
        """Forget the clock of a member that is away."""
        self._offsets.pop(link.node_id, None)

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Go on: it is the same member."""

    # What follows

    def refusal(self) -> str:
        """Return the error line to writes that would be run here; empty where they may be."""
        behind = [ahead for ahead in self._ahead() if ahead > self._skew_max_ms]
        before, self._refusal = self._refusal, ""
        if 2 * len(behind) > len(self._offsets):
            self._refusal = _AHEAD.format(seconds=min(behind) // 1000)
        if self._refusal and not before:
            _log.error("no writes are taken: {reason}", reason=self._refusal.partition(" ")[2])
        elif before and not self._refusal:
            _log.info("the clock is no more ahead of most others: writes are taken again")
        return self._refusal

    def correct(self, *, latest: bool) -> None:
        """Correct the stamps that were given while this clock was ahead, where it is known to be right by now.

        It is where most members agree, and where no other node has any copies. Else it may be this clock that was set wrong.

        Args:
            latest: whether what this node holds as a primary is the latest there is; after a start others may have taken writes.
        """
        limit = make_stamp(self._now_ms() + self._skew_max_ms, 0)
        late = [store for store in self._keyspace.kept() if store.stamp > limit and _is_corrected(store)]
        if not late or not (self._keyspace.alone or self._is_agreed):
            return
        self._keyspace.advance(self._now_ms())
        ahead_ms = max(milliseconds_of(store.stamp) for store in late) - self._now_ms()
        count = sum(self._changes.correct(store, limit, anew=latest) for store in late)
        if count:
            _log.warn(
                "the clock was {seconds} seconds ahead and is right again: {count} records and deletions are stamped anew, copied",
                seconds=ahead_ms // 1000,
                count=count,
            )

    @property
    def _is_agreed(self) -> bool:
        agreeing = sum(abs(ahead) <= self._skew_max_ms for ahead in self._ahead())
        return 2 * agreeing > len(self._offsets)

    def _ahead(self) -> list[int]:
        """Return how far this clock is ahead of each member's, in milliseconds."""
        own = self._now_ms() - self._steady_ms()
        return [own - offset for offset in self._offsets.values()]

    def _steady_ms(self) -> int:
        return int(self._steady() * 1000)

    def _now_ms(self) -> int:
        return int(self._wall() * 1000)


def _is_corrected(store: Any) -> bool:
    """Say whether a store's stamps are its node's own affair: others are agreed on, or held by a majority."""
    kept: Store = store
    return kept.level == ASYNC and kept.log is None
