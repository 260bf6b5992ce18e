"""The new primary's side of a takeover. Its own copy becomes the truth, because every copy in sync has every committed write.

1. Each earlier primary resigns. One that is down, has restarted or stays silent has its epoch closed instead.
2. Unless all have committed their last writes, each replica in sync closes those epochs too, and names its tails.
3. This node sends its own version of the keys in all tails as one unit. Replies wait for the commit of that unit.
4. It serves when the lease of each primary that has not resigned has ended.

A member that is in sync and stays silent, or cannot name its tails, is taken out of sync. Each ring change restarts the steps.
"""

from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any

from twisted.logger import Logger

from hypercache.listeners import Listeners
from hypercache.replication._limits import LEASE_MARGIN, MARK_DOWN_SUSPICIONS_COUNT, TAKEOVER_SILENCE_SECONDS
from hypercache.replication._requests import Requests
from hypercache.replication.takeover.resignation import STILL_SENDING
from hypercache.replication.takeover.tails import Keys, differing_keys, tail_request
from hypercache.ring import NO_NODE
from hypercache.slots import SLOTS, slot_of, without
from hypercache.wire.messages import HandoverLagRequest, HandoverLagResponse, TailResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.commits import Committer, Timeouts
    from hypercache.replication.stream.epochs import Epochs
    from hypercache.replication.stream.inbound import Tail
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.replication.takeover.waiting_slots import WaitingSlots
    from hypercache.ring import View

_log = Logger()


class Successor:
    """Takes over the slots that the ring gives this node.

    Args:
        timeouts_of: returns the longer of a member's timeouts and those of this node.
        is_current: returns whether the ring has this boot of the node.

    Attributes:
        must_step_down: whether this node has only a part of a unit, so that another replica must take the slots.
        unfit: called when that has become true.
        overwritten_keys: number of keys sent to replicas because of their tails.
    """

    def __init__(
        self,
        replicator: RingReplicator,
        committer: Committer,
        epochs: Epochs,
        slots: WaitingSlots,
        *,
        clock: IReactorTime,
        timeouts_of: Callable[[int], Timeouts],
        is_current: Callable[[], bool],
    ) -> None:
        self.must_step_down = False
        self.unfit: Listeners[[]] = Listeners()
        self.overwritten_keys = 0
        self._replicator = replicator
        self._committer = committer
        self._epochs = epochs
        self._slots = slots
        self._clock = clock
        self._timeouts_of = timeouts_of
        self._is_current = is_current
        self._was_current = False
        self._earlier: set[int] = set()  # the members that have lost slots which this node holds, and may not have resigned
        self._asked: set[int] = set()  # those of them that this node expects to commit their last writes
        self._committed: dict[int, Tail] = {}  # the tails of the members that have done so
        self._unlinked_at: dict[int, float] = {}  # by member, the clock time of the last traffic on its last link
        # The current attempt.
        self._requests = Requests(replicator, clock)
        self._awaited: set[int] = set()
        self._then: Callable[[], None] = self._ask_for_tails
        self._keys: Keys = {}
        self._leases_end = 0.0
        self._timer: Any = None
        replicator.ring.changed.subscribe(self._ring_changed)
        replicator.unlinked.subscribe(self._note_last_traffic)

    def stop(self) -> None:
        """End the current attempt."""
        self._requests.cancel()
        self._awaited = set()
        self._cancel_timer()

    def _note_last_traffic(self, link: PeerLink) -> None:
        self._unlinked_at[link.node_id] = link.last_received

    def _ring_changed(self, old: View, new: View) -> None:
        replicator, pending = self._replicator, self._slots.pending
        was_current, self._was_current = self._was_current, self._is_current()
        self.stop()
        self.must_step_down = False
        if not (was_current and self._was_current):
            # The earlier views are those of another boot, which had the same number if the node has lost its directory since.
            self._earlier = set()
            self._slots.set_pending({})
            return
        self._earlier = (self._earlier - (new.live - old.live)) | self._former_primaries(old, new)
        before = replicator.led_slots(old)
        led = replicator.led_slots(new).items()
        self._slots.set_pending({name: without(slots, without(before[name], pending.get(name, 0))) for name, slots in led})
        if self._slots.pending:
            # The other components must apply the ring first.
            self._set_timer(0, self._begin)

    def _former_primaries(self, old: View, new: View) -> set[int]:
        """Return the members that may have been the primary of slots that this node holds, and no longer are."""
        if new.version > old.version + 1:
            return (set(old.other_nodes()) | set(new.other_nodes())) - {new.own_id}
        pairs = {(old.of(name), view, count) for (view, count), names in self._replicator.placements(new).items() for name in names}
        return {
            node_id
            for before, view, count in pairs
            for node_id, slots in before.by_primary(view.slots_of(count), count).items()
            if node_id in old.live - new.live or without(slots, view.served_by((node_id,), count))
        } - {new.own_id, NO_NODE}

    # The earlier primaries

    def _begin(self) -> None:
        view = self._replicator.ring.view
        self._keys, self._leases_end = {}, 0.0
        running = {each for each in self._earlier & (view.live | view.syncing) if not self._epochs.has_restarted(each)}
        for node_id in sorted(self._earlier - running):
            self._close_unheard(node_id)
        self._asked |= running
        for node_id in sorted(running):
            self._requests.repeat(node_id, HandoverLagRequest(), partial(self._on_resigned, node_id))
        self._await(running, self._ask_for_tails)

    def _on_resigned(self, node_id: int, response: object) -> bool:
        if node_id not in self._awaited:
            return True
        if response == STILL_SENDING:
            self._restart_timer()
        if not isinstance(response, HandoverLagResponse):
            return False
        view = self._replicator.ring.view
        if node_id not in view.live:
            self._epochs.close(node_id, view.version)
        if response.has_sent_all:
            self._asked.discard(node_id)
            if (tail := self._epochs.tails.get(node_id)) is not None:
                self._committed[node_id] = tail
        self._has_answered(node_id)
        return True

    def _close_unheard(self, node_id: int) -> None:
        """Close the epoch of a member that has not resigned. It may serve until its lease ends, unless it has restarted."""
        if not self._epochs.has_restarted(node_id):
            link = self._replicator.link_to(node_id)
            last_traffic = self._unlinked_at.get(node_id, -inf) if link is None else link.last_received
            self._leases_end = max(self._leases_end, last_traffic + LEASE_MARGIN * self._timeouts_of(node_id).lease)
        self._epochs.close(node_id, self._replicator.ring.view.version)

    # The replicas

    def _ask_for_tails(self) -> None:
        tails = self._epochs.tails
        self._committed = {node_id: tail for node_id, tail in self._committed.items() if tails.get(node_id) is tail}
        senders = tails.keys() - self._committed.keys()
        replicas = self._replicas() if senders else set()
        if replicas and any(tails[each].is_torn for each in senders):
            _log.warn("this node has only a part of the last writes of a failed primary; it steps down and catches up")
            self.must_step_down = True
            self.unfit()
            return
        for node_id in sorted(replicas):
            self._requests.repeat(node_id, tail_request(self._epochs, senders), partial(self._on_tails, node_id))
        self._await(replicas, self._overwrite)

    def _replicas(self) -> set[int]:
        """Return the other members in sync that hold a waiting slot."""
        ring, pending = self._replicator.ring.view, self._slots.pending
        groups = {(ring.of(name).table, self._replicator.count_of(name), slots) for name, slots in pending.items()}
        others = ring.live - {ring.own_id}
        return {node_id for node_id in others if any(table.slots_with(node_id, count) & slots for table, count, slots in groups)}

    def _on_tails(self, node_id: int, response: object) -> bool:
        if not isinstance(response, TailResponse):
            return False
        keys = differing_keys(self._epochs, response)
        if keys is None:
            self._committer.drop(node_id, "may differ from this node in any key after a failover")
            return True
        for name, some in keys.items():
            self._keys.setdefault(name, set()).update(some)
        self._has_answered(node_id)
        return True

    def _overwrite(self) -> None:
        pending = self._slots.pending
        for name in sorted(self._keys.keys() & pending.keys()):
            is_pending = pending[name].to_bytes(SLOTS)
            keys = sorted(key for key in self._keys[name] if is_pending[slot_of(key)])
            self._replicator.overwrite(name, keys)
            self.overwritten_keys += len(keys)
        self._set_timer(max(0.0, self._leases_end - self._clock.seconds()), self._serve)

    def _serve(self) -> None:
        self._requests.cancel()
        is_unheard = bool(self._asked & self._earlier)
        self._earlier, self._asked = set(), set()
        self._replicator.await_all_changes()
        self._slots.serve(is_unheard=is_unheard)

    # Waiting for responses

    def _await(self, members: Iterable[int], then: Callable[[], None]) -> None:
        self._awaited, self._then = set(members), then
        if self._awaited:
            self._restart_timer()
        else:
            then()

    def _has_answered(self, node_id: int) -> None:
        self._awaited.discard(node_id)
        if not self._awaited:
            self._cancel_timer()
            self._then()

    def _restart_timer(self) -> None:
        """Wait for longer than the cluster needs to mark a failed member down."""
        suspicion = max(self._timeouts_of(each).failover_after for each in self._awaited)
        self._set_timer(max(TAKEOVER_SILENCE_SECONDS, MARK_DOWN_SUSPICIONS_COUNT * suspicion), self._on_silence)

    def _on_silence(self) -> None:
        self._restart_timer()
        for node_id in () if self._slots.holding else sorted(self._awaited):
            link = self._replicator.link_to(node_id)
            if link is not None and self._clock.seconds() < link.busy_until:
                continue
            if node_id in self._replicator.ring.view.live:
                self._committer.drop(node_id, "does not respond to a new primary")
            else:
                _log.warn("node {id} did not hand over its slots in time; they fail over", id=node_id)
                self._close_unheard(node_id)
                self._has_answered(node_id)

    def _set_timer(self, seconds: float, then: Callable[[], None]) -> None:
        self._cancel_timer()
        self._timer = self._clock.callLater(seconds, then)

    def _cancel_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
