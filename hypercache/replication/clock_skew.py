"""Detects clock skew between this node and the other members (docs/internals/replication.md).

A node refuses stamps that are more than `replication.clock_skew_max` ahead of its clock. While this node's clock is ahead of most
others, its writes could not be replicated, so it refuses them. Once the clock is correct again, the stamps issued in the meantime
are rewritten and their records are replicated. Within the limit, a failover moves the stamps past the failed member's clock.
"""

from typing import TYPE_CHECKING, Any, Final

from twisted.logger import Logger

from hypercache.changes.stamps import make_stamp, milliseconds_of
from hypercache.levels import RAFT, level_of
from hypercache.replication.write_history import failed_between
from hypercache.serving.reasons import CLOCK_AHEAD

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.changes.dispatcher import Changes
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.ring import View
    from hypercache.store import Keyspace

_log = Logger()
_HLC_BITS: Final = 16


class ClockSkewMonitor:
    """Tracks the offsets of the members' clocks from this node's.

    Args:
        skew_max_ms: how far a stamp may be ahead.
        steady: returns monotonic seconds. It lets a step of the wall clock be detected before the next message from a member.
    """

    def __init__(
        self, keyspace: Keyspace, changes: Changes, *, wall: Callable[[], float], skew_max_ms: int, steady: Callable[[], float]
    ) -> None:
        self._steady = steady
        self._keyspace = keyspace
        self._changes = changes
        self._wall = wall
        self._skew_max_ms = skew_max_ms
        # By connected member: how far its clock is ahead of the local monotonic clock, in milliseconds.
        self._offsets: dict[int, int] = {}
        self._last_offsets: dict[int, int] = {}  # the same for the members that have disconnected
        self._was_ahead = False

    # Input from members

    def on_peer_clock(self, node_id: int, now_ms: int) -> None:
        """Record a member's reported time, in Unix milliseconds."""
        if node_id in self._offsets:
            self._offsets[node_id] = now_ms - self._steady_ms()

    def link_up(self, link: PeerLink) -> None:
        """Record the clock in a member's greeting. Base peers send none."""
        if link.greeting is not None:
            self._last_offsets.pop(link.node_id, None)
            self._offsets[link.node_id] = (link.greeting.clock >> _HLC_BITS) - self._steady_ms()

    def link_down(self, link: PeerLink) -> None:
        """Stop counting the offset of a disconnected member."""
        if link.node_id in self._offsets:
            self._last_offsets[link.node_id] = self._offsets.pop(link.node_id)

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Keep the offset, since it is the same member."""

    # Consequences

    def ring_changed(self, old: View, new: View) -> None:
        """Let the writes after a failover win over those that it has lost."""
        if failed := failed_between(old, new):
            self.overtake(failed)

    def overtake(self, failed: Iterable[int]) -> None:
        """Make all future stamps exceed those that some members may have issued until now (consistency.md, rule 7).

        A member's stamps follow its own clock, or that of a member whose stamps it has received.
        """
        offsets = [*self._offsets.values(), *(self._last_offsets[each] for each in failed if each in self._last_offsets)]
        steady_ms, now_ms = self._steady_ms(), self._now_ms()
        latest_ms = max((steady_ms + each for each in offsets if steady_ms + each - now_ms < self._skew_max_ms), default=0)
        if latest_ms > now_ms:
            for store in filter(_is_corrected, self._keyspace.kept()):
                store.observe(make_stamp(latest_ms + 1, 0))

    def seconds_ahead(self) -> int:
        """Return by how many seconds this clock is ahead of most others, if they would refuse its stamps; otherwise 0."""
        excessive = [ahead for ahead in self._ahead() if ahead > self._skew_max_ms]
        seconds = max(1, min(excessive) // 1000) if 2 * len(excessive) > len(self._offsets) else 0
        if seconds and not self._was_ahead:
            _log.error("refusing writes: {reason}", reason=CLOCK_AHEAD.text.format(seconds))
        elif self._was_ahead and not seconds:
            _log.info("the clock is no longer ahead of most other nodes: accepting writes again")
        self._was_ahead = bool(seconds)
        return seconds

    def refusal(self) -> str:
        """Return the error for local writes, or an empty string if they are allowed."""
        seconds = self.seconds_ahead()
        return f"{CLOCK_AHEAD.code} {CLOCK_AHEAD.text.format(seconds)}" if seconds else ""

    def correct(self, *, latest: bool) -> None:
        """Correct the stamps issued while this clock was ahead, if the clock is now known to be right.

        It is known to be right if most members agree with it, or if no other node holds replicas. Otherwise the clock may have been
        set back by mistake.

        Args:
            latest: whether this node's primary slots hold the latest data. After a restart, other nodes may have accepted writes.
        """
        self._keyspace.peak_ms = max(self._keyspace.peak_ms, self._now_ms())
        limit = make_stamp(self._now_ms() + self._skew_max_ms, 0)
        affected = [store for store in self._keyspace.kept() if store.stamp > limit and _is_corrected(store)]
        if not affected or not (self._keyspace.alone or self._majority_agrees):
            return
        self._keyspace.advance(self._now_ms())
        ahead_ms = max(milliseconds_of(store.stamp) for store in affected) - self._now_ms()
        count = sum(self._changes.correct(store, limit, anew=latest) for store in affected)
        if count:
            _log.warn(
                "the clock was {seconds} seconds ahead and is correct again: restamped {count} records and deletions",
                seconds=ahead_ms // 1000,
                count=count,
            )

    @property
    def _majority_agrees(self) -> bool:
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
    """Return True if clock correction applies to the store. Stamps in Raft stores are shared with a majority."""
    return level_of(store) != RAFT
