"""Commits a primary's writes, and keeps its lease (docs/internals/replication.md, "Commits").

The *awaited* members are the replicas in sync, and those that are about to be marked as in sync. A position is committed when each
of them has acknowledged all changes that it was due up to that position. Only a ring change ends the wait for a member.

The lease is a commit in which every awaited replica of this node's slots has taken part, if only with an empty unit. A replica
that has closed this node's epoch acknowledges no unit, and serves only when such a lease has ended.
"""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from twisted.logger import Logger

from hypercache.core import _compiled
from hypercache.levels import QUORUM
from hypercache.listeners import Listeners
from hypercache.replication._limits import GROUP_COMMIT_SECONDS, LATE_ACK_SHARE, SLOWEST_REPLICA_BYTES_PER_SECOND
from hypercache.replication.stream.unit_feed import UnitFeed
from hypercache.slots import without
from hypercache.waiters import round_end_scheduler

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.ring import View
    from hypercache.store import Keyspace, Store

_log = Logger()


class Timeouts(NamedTuple):
    """The settings that limit the waits of a primary, in seconds."""

    lease: float  # `replication.lease`
    failover_after: float  # `cluster.failover_after`
    commit: float  # `cluster.forward_timeout`


class _Send(NamedTuple):
    """When the changes up to a position were sent or queued."""

    position: int
    time: float


class Committer:
    """Follows the acks of the awaited members, and releases the output that waits for them.

    Args:
        boot_of: returns a member's committed boot number.

    Attributes:
        commits: where output asks what it must wait for, and waits.
        late: the awaited members that must cease to be in sync, because they delay the commit.
        late_found: called when `late` has grown.
        stuck: called periodically with each awaited member that is late.
        awaited: the members that a commit waits for.
        lessors: the awaited members that hold a slot of this primary.
        grace_period: returns by how many seconds busy members postpone the timeout of a commit.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        replicator: RingReplicator,
        timeouts: Timeouts,
        *,
        clock: IReactorTime,
        boot_of: Callable[[int], int | None],
    ) -> None:
        self._replicator = replicator
        self._stores = keyspace.stores
        self._timeouts = timeouts
        self._clock = clock
        self._boot_of = boot_of
        self._after_round = round_end_scheduler(clock)
        self.commits = _compiled.Commits(
            replicator.position, self._stores, clock.seconds, self._renew, partial(self._after_round, self._send)
        )
        self.late: frozenset[int] = frozenset()
        self.late_found: Listeners[[]] = Listeners()
        self.stuck: Listeners[[int]] = Listeners()
        self._dropped: set[int] = set()  # the members in `late` that stay there until the ring changes
        self.lessors: frozenset[int] = frozenset()
        self.grace_period: Callable[[], float] = float
        self.awaited: frozenset[int] = frozenset()
        self._sample = _Send(0, clock.seconds())  # kept until all awaited members have acknowledged it, whether output waits or not
        self._lease_number = 0  # counts the leases that have ended early, so that their renewals are ignored
        self._required: dict[int, int] = {}  # by member, a position that it must acknowledge even if it gets no change
        self._sends: deque[_Send] = deque()  # those that are not committed
        self._discounted_until: dict[int, float] = {}  # by member, the end of the time that its acknowledged units account for
        self._maintained_at: float = clock.seconds()
        self._is_waiting = False  # whether the replicator's acks wake `_on_progress`
        self._is_send_put_off = False  # whether changes wait for the commit of the earlier ones, to share a unit
        replicator.commits, replicator.commit_position = self.commits, self._commit_position
        replicator.ring.changed.subscribe(self._ring_changed)
        keyspace.created.subscribe(self._store_created)
        keyspace.defined.subscribe(self.refresh)

    # Members and stores

    def refresh(self) -> None:
        """End the lease, and find whom the stores wait for. Call it if this node may serve other slots than before."""
        view = self._replicator.ring.view
        self.awaited = (view.live | self._replicator.joining).intersection(view.other_nodes())
        self._required = {node_id: position for node_id, position in self._required.items() if node_id in self.awaited}
        unheld = [store.table for store in self._stores.values() if not store.table.awaits_commit]
        self.lessors = self._prepare(self._stores.values())
        if any(table.awaits_commit for table in unheld):
            # The positions of their earlier writes were not recorded.
            self.commits.note_flush()
        self._end_lease()
        self._replicator.progress.check_soon()

    def await_member(self, node_id: int, done: Callable[[bool], None]) -> None:
        """Await a member until the ring changes. ``done`` gets True once it has all changes so far."""
        self._replicator.joining.add(node_id)
        self.refresh()
        self.commits.hold(self._require((node_id,)), done)

    def after_commit(self, done: Callable[[bool], None]) -> None:
        """Call ``done`` with True once the changes so far are committed, in the stores of any level."""
        self.commits.hold(self.commits.next_position(), done)

    def mark_written(self, table: _compiled.Table) -> None:
        """Count a ``quorum`` store as written, and make its replicas acknowledge the next position even if nothing changes."""
        self.commits.note_keys(table, ())
        self._require(self.lessors)

    def drop(self, node_id: int, reason: str) -> None:
        """Take a member out of sync, even if slots are then not served until it has caught up."""
        if node_id not in self._dropped:
            _log.warn("node {id} {reason}; it must catch up", id=node_id, reason=reason)
            self._dropped.add(node_id)
            self.late |= self._dropped
            self.late_found()

    def _store_created(self, store: Store) -> None:
        lessors = self._prepare((store,))
        if not lessors <= self.lessors:
            self.lessors |= lessors
            self._end_lease()

    def _prepare(self, stores: Iterable[Store]) -> frozenset[int]:
        """Tell the tables of some stores what their output waits for. Return the awaited replicas of this primary in them."""
        placements: set[tuple[View, int]] = set()
        for store in stores:
            view, count = self._placement_of(store)
            is_replicated = bool(view.other_nodes()) and (count > 1 or view.pending is not None)
            store.table.commits = self.commits if is_replicated else None
            store.table.awaits_commit = is_replicated and store.level == QUORUM
            if is_replicated:
                placements.add((view, count))
        return frozenset(
            node_id
            for view, count in placements
            if (served := view.served_by((view.own_id,), count))
            for node_id in self.awaited
            if served & view.shared_with(node_id, count)
        )

    def _placement_of(self, store: Store) -> tuple[View, int]:
        return self._replicator.ring.view.of(store.name), self._replicator.replicas_of(store)

    def _ring_changed(self, old: View, new: View) -> None:
        if new.version != old.version:
            # Only a new version voids the mark that a joining replica may have proposed.
            self._replicator.joining.clear()
        self.late, self._dropped = frozenset(), set()
        self.refresh()
        if new.version > old.version + 1 or self._loses_replicas(old, new):
            self.discard()

    def _loses_replicas(self, old: View, new: View) -> bool:
        """Return whether a slot of this primary no longer has enough replicas in sync."""
        return any(
            without(view.short_of_replicas(count), old.of(name).short_of_replicas(count)) & view.served_by((new.own_id,), count)
            for (view, count), name in self._placements().items()
        )

    def _placements(self) -> dict[tuple[View, int], str]:
        """Return the view and the replica count of the replicated stores, each with the name of one such store."""
        return {self._placement_of(store): name for name, store in self._stores.items() if store.table.commits is not None}

    # The lease

    def _end_lease(self) -> None:
        self._lease_number += 1
        self.commits.lease_until = self.commits.renew_at = 0.0

    def _renew(self) -> None:
        now, commits = self._clock.seconds(), self.commits
        commits.renew_at = now + self._timeouts.lease / 2
        if self.lessors:
            commits.renewal = self._require(self.lessors)
            commits.hold(commits.renewal, partial(self._renewed, self._lease_number, now))
        else:
            self._renewed(self._lease_number, now, is_committed=True)

    def _renewed(self, number: int, requested_at: float, is_committed: bool) -> None:
        if is_committed and number == self._lease_number:
            self.commits.lease_until = max(self.commits.lease_until, requested_at + self._timeouts.lease)

    def lease_extension(self) -> Callable[[], None]:
        """Return the function to call once all `lessors` have answered a request for the lease that leaves now."""
        return partial(self._extend_lease, self._lease_number, self._clock.seconds())

    def _extend_lease(self, number: int, requested_at: float) -> None:
        self._renewed(number, requested_at, is_committed=True)
        # A renewal would only wait behind the units that are stuck.
        self.commits.renew_at = max(self.commits.renew_at, self.commits.lease_until)

    def _require(self, members: Iterable[int]) -> int:
        """Make some members take part in the commit of the next position, and return it."""
        position = self._replicator.position.last + 1
        for node_id in members:
            self._required[node_id] = position
            if (peer := self._replicator.peers.get(node_id)) is not None:
                peer.want_unit()
        self._replicator.poke()
        return position

    # Commits

    def _send(self) -> None:
        """Send the changes that output waits for, and ask for their acks."""
        commits, replicator = self.commits, self._replicator
        commits.is_send_scheduled = False
        if not commits.held:
            return
        self._is_send_put_off = bool(self._sends) and self._clock.seconds() < self._sends[-1].time + GROUP_COMMIT_SECONDS
        if not (self._is_send_put_off or replicator.changes.script_suspended()):
            replicator.send_awaited(commits.highest_held)
            if not self._sends or self._sends[-1].position < commits.highest_held:
                self._sends.append(_Send(commits.highest_held, self._clock.seconds()))
        self._release()

    def _has_progressed(self) -> bool:
        return not self.commits.held or self._commit_position() > self.commits.committed

    def _on_progress(self) -> None:
        self._is_waiting = False
        self._release()

    def _release(self) -> None:
        """Release the output whose position is committed, and follow the acks while other output waits."""
        callbacks = self.commits.advance(self._commit_position())
        while self._sends and self._sends[0].position <= self.commits.committed:
            self._sends.popleft()
        if self._is_send_put_off and not self._sends:
            self._is_send_put_off = False
            self._after_round(self._send)
        self._call(callbacks, is_committed=True)
        if self.commits.held and not self._is_waiting:
            self._is_waiting = True
            self._replicator.progress.wait(self._has_progressed, self._on_progress)

    def discard(self) -> None:
        """End the lease, and give up the writes that are not committed."""
        self._end_lease()
        self._give_up()

    def _give_up(self) -> None:
        """Fail the output that waits. Its writes may still take effect."""
        self._sends.clear()
        # A renewal may be among the callbacks.
        self.commits.renew_at = self.commits.lease_until
        if callbacks := self.commits.discard():
            # A ring change may be under way, and a callback may run a client's next commands.
            self._after_round(partial(self._call, callbacks, is_committed=False))
        self._replicator.progress.check_soon()

    def _call(self, callbacks: Iterable[Callable[[bool], object]], *, is_committed: bool) -> None:
        for callback in callbacks:
            try:
                callback(is_committed)
            except Exception:  # noqa: BLE001 - one connection's error must not leave the others without replies
                _log.failure("releasing the replies to committed writes failed")

    def _commit_position(self) -> int:
        position = self._replicator.position.last
        for node_id in self.awaited:
            if (acknowledged := self._acknowledged(node_id)) is not None and acknowledged < position:
                position = acknowledged
        return max(position, self.commits.committed)

    def _acknowledged(self, node_id: int) -> int | None:
        """Return the position up to which a member has acknowledged its changes; None if it owes no ack."""
        peer = self._replicator.peers.get(node_id)
        if peer is None or not isinstance(feed := peer.feed, UnitFeed):
            return 0 if node_id in self._required else None
        if feed.overflowed:
            return 0
        if peer.boot and self._boot_of(node_id) not in (None, peer.boot):
            # It has restarted, and may lack earlier units.
            return 0
        confirmed = feed.window.last_confirmed
        return None if feed.is_confirmed and confirmed >= self._required.get(node_id, 0) else confirmed

    # Late members

    def maintain(self) -> None:
        """Find the members that delay the commit, and give up after the timeout. Call it several times per second."""
        if self._replicator.changes.script_suspended():
            # No unit can leave.
            self._sends.clear()
            return
        self._discount_stall()
        if not self._owing(self._sample.position):
            self._sample = _Send(self._replicator.position.last, self._clock.seconds())
        self._send()
        self._discount_transfers()
        late = self._find_late()
        if late and self._is_overdue(late, self._timeouts.commit + self.grace_period()):
            self._give_up()
        for node_id in sorted(late):
            self.stuck(node_id)
        view = self._replicator.ring.view
        if view.own_id in view.live or not self._replicator.is_resigning:
            self._drop_late(late)

    def _drop_late(self, late: frozenset[int]) -> None:
        for node_id, feed in self._replicator.feeds.items():
            if feed.overflowed and node_id in self.awaited:
                self.drop(node_id, "has missed too many writes")
        # If too many are late, this node is probably the one that is cut off. But a member that joins can replace them.
        is_replaceable = bool(late) and (self._keeps_replicas(late) or bool(self._replicator.joining - late))
        dropped = late if is_replaceable and not self.needs_replicas() else frozenset()
        new, self.late = dropped - self.late, dropped | self._dropped
        if new:
            _log.warn("node {ids} does not acknowledge writes in time; it must catch up", ids=", ".join(map(str, sorted(new))))
            self.late_found()

    def _discount_stall(self) -> None:
        """Do not count this node's own pause against the members. Their acks may be waiting in its sockets."""
        now = self._clock.seconds()
        stall = now - self._maintained_at - LATE_ACK_SHARE * self._timeouts.failover_after / 2
        self._maintained_at = now
        if stall > 0:
            self._sends = deque(_Send(each.position, min(now, each.time + stall)) for each in self._sends)

    def _discount_transfers(self) -> None:
        """Do not count the time that a member's acknowledged units were allowed against the units that have waited behind them."""
        for node_id, feed in self._replicator.feeds.items():
            if isinstance(feed, UnitFeed):
                seconds, feed.acknowledged_bytes = feed.acknowledged_bytes / SLOWEST_REPLICA_BYTES_PER_SECOND, 0
                if seconds and self._sends:
                    self._discounted_until[node_id] = min(self._clock.seconds(), self._owed_since(node_id) + seconds)

    def _owed_since(self, node_id: int) -> float:
        """Return the time from which the wait for a member's ack of the oldest send counts."""
        return max(self._sends[0].time, self._discounted_until.get(node_id, 0.0))

    def _find_late(self) -> frozenset[int]:
        if not self._sends:
            return frozenset()
        seconds = LATE_ACK_SHARE * self._timeouts.failover_after
        return frozenset(node_id for node_id in self._owing(self._sends[0].position) if self._is_overdue((node_id,), seconds))

    def is_stuck(self) -> bool:
        """Return whether an ack is late, even if no output waits for it."""
        waited: float = self._clock.seconds() - self._sample.time
        return waited > LATE_ACK_SHARE * self._timeouts.failover_after and bool(self._owing(self._sample.position))

    def _owing(self, position: int) -> list[int]:
        """Return the awaited members that have yet to acknowledge a position."""
        return [each for each in self.awaited if (acknowledged := self._acknowledged(each)) is not None and acknowledged < position]

    def _is_overdue(self, members: Collection[int], seconds: float) -> bool:
        """Return whether the oldest send has taken more than some seconds, and the time that large units need."""
        feeds = (peer.feed for node_id in members if (peer := self._replicator.peers.get(node_id)) is not None)
        size = max((feed.unacknowledged_bytes for feed in feeds if isinstance(feed, UnitFeed)), default=0)
        waited: float = self._clock.seconds() - max(map(self._owed_since, members))
        return waited > seconds + size / SLOWEST_REPLICA_BYTES_PER_SECOND

    def _keeps_replicas(self, members: frozenset[int]) -> bool:
        """Return whether all slots that have enough replicas in sync would also have enough without some members."""
        return all(
            view.short_of_replicas(count, without_nodes=members) == view.short_of_replicas(count)
            for view, count in self._placements()
        )

    def needs_replicas(self) -> bool:
        """Return whether this primary can serve none of its slots until a replica joins. A slow one is then better than none."""
        slots = [(view.served_by((view.own_id,), count), view.short_of_replicas(count)) for view, count in self._placements()]
        return any(own for own, _ in slots) and not any(without(own, short) for own, short in slots)
