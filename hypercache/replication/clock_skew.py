"""Keeps one wrong clock from affecting the data (docs/internals/replication.md, "Clock skew").

Deadlines, expiry and stamps follow the wall clock. While that differs by more than `replication.clock_skew_max` from the clocks of
most ring members, they follow those clocks instead. Within the limit, a failover moves the stamps past the other members' clocks.
"""

from typing import TYPE_CHECKING

from twisted.logger import Logger

from hypercache.changes.stamps import COUNTER_BITS, make_stamp
from hypercache.levels import RAFT, level_of
from hypercache.replication.write_history import failed_between
from hypercache.serving.reasons import CLOCK_SKEW

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.stream.replicator import Ring
    from hypercache.ring import View
    from hypercache.store import Keyspace, Store

_log = Logger()


class ClockSkewMonitor:
    """Compares this node's clock with those of the other members, and chooses the one that the stores follow.

    A clock is known by its *offset*: how far it is ahead of the local monotonic clock, in milliseconds. So a step of the wall clock
    is noticed at once, and the clock of a member that has stopped still counts.

    Args:
        skew_max_ms: how far two clocks may differ and still agree.
        steady: returns monotonic seconds.
    """

    def __init__(
        self, keyspace: Keyspace, ring: Ring, *, wall: Callable[[], float], skew_max_ms: int, steady: Callable[[], float]
    ) -> None:
        self._keyspace = keyspace
        self._ring = ring
        self._wall = wall
        self._skew_max_ms = skew_max_ms
        self._steady = steady
        self._offsets: dict[int, int] = {}  # by member
        self._chosen = self._own_offset()
        self._has_others = False  # whether the clock of another ring member is known
        self._is_wrong = False

    # Input from members

    def on_peer_clock(self, node_id: int, now_ms: int) -> None:
        """Record a member's reported time, in Unix milliseconds."""
        if node_id in self._offsets or node_id in self._ring.view.other_nodes():
            self._offsets[node_id] = now_ms - self._steady_ms()

    def link_up(self, link: PeerLink) -> None:
        """Record the clock in a member's greeting, unless it is far ahead: it is that of its stamps, which never go back."""
        if link.greeting is None:
            return
        offset = (link.greeting.clock >> COUNTER_BITS) - self._steady_ms()
        if offset <= self._chosen + self._skew_max_ms:
            self._offsets[link.node_id] = offset
            self.check()

    def link_down(self, link: PeerLink) -> None:
        """Forget the clock of a member that is not in the ring."""
        if link.node_id not in self._ring.view.other_nodes():
            self._offsets.pop(link.node_id, None)

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Keep the offset, since it is the same member."""

    # The time of the stores

    def adjusted(self, now_ms: int) -> int:
        """Return the time for the stores, given one from the wall clock. Both are Unix milliseconds."""
        if not self._has_others:
            return now_ms
        chosen_ms = self._steady_ms() + self._chosen
        # A long script goes back to the time of its start, although the clock is right.
        return now_ms if self._agree(now_ms, chosen_ms) or self._agree(self._own_offset(), self._chosen) else chosen_ms

    def check(self) -> str:
        """Choose the clock again. Return how this node's differs from it; empty if they agree. Call it several times per second."""
        own, before = self._own_offset(), self._chosen
        others = [self._offsets[node_id] for node_id in self._ring.view.other_nodes() if node_id in self._offsets]
        self._has_others, self._chosen = bool(others), self._choose(own, others)
        if self._chosen < before - self._skew_max_ms and self._ring.view.own_id not in self._ring.view.live:
            self._rewind_stamps()
        was_wrong, self._is_wrong = self._is_wrong, not self._agree(own, self._chosen)
        if not self._is_wrong:
            if was_wrong:
                _log.info("the clock agrees with the other nodes again")
            return ""
        difference = f"{round(abs(own - self._chosen) / 1000)} seconds {'ahead of' if own > self._chosen else 'behind'}"
        if not was_wrong:
            _log.error("{reason}", reason=CLOCK_SKEW.text.format(difference))
        return difference

    def _choose(self, own: int, others: list[int]) -> int:
        """Return the offset with which most clocks agree. In a tie, a clock that has stepped loses, and otherwise this one wins."""
        clocks = [own, *others]

        def support(offset: int) -> tuple[int, bool]:
            return sum(self._agree(offset, each) for each in clocks), self._agree(offset, self._chosen)

        return own if 2 * support(own)[0] > len(clocks) else max([own, self._chosen, *others], key=support)

    def _rewind_stamps(self) -> None:
        """Keep a fast clock at startup out of the stamps. A node that is in sync may have replicated such stamps."""
        self._keyspace.advance(int(self._wall() * 1000))
        for store in self._stamped_stores():
            store.rewind_stamps(store.stamp)

    # Failovers

    def ring_changed(self, old: View, new: View) -> None:
        """Let the writes after a failover win over those that it has lost."""
        self.check()
        if failed_between(old, new):
            self.overtake()

    def overtake(self) -> None:
        """Make all future stamps exceed those that the other members may have issued until now (consistency.md, rule 7)."""
        latest = max((each for each in self._offsets.values() if self._agree(each, self._chosen)), default=self._chosen)
        if latest > self._chosen:
            for store in self._stamped_stores():
                store.observe(make_stamp(self._steady_ms() + latest + 1, 0))

    def _stamped_stores(self) -> list[Store]:
        return [store for store in self._keyspace.kept() if level_of(store) != RAFT]

    def _agree(self, one_ms: int, other_ms: int) -> bool:
        return abs(one_ms - other_ms) <= self._skew_max_ms

    def _own_offset(self) -> int:
        return int(self._wall() * 1000) - self._steady_ms()

    def _steady_ms(self) -> int:
        return int(self._steady() * 1000)
