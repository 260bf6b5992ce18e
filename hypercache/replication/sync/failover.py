"""Failover: the replicas of a failed primary agree on its last unit before one of them serves (consistency.md, rule 20).

When a node is declared down or has restarted, each other replica stops accepting its changes and sends the rest a FailoverRequest
with its position in that node's stream. A replica that is further ahead sends the keys of the missing units, as one unit. So all
end up with the longest history that any of them has, which includes every write that WAIT has confirmed.

A replica that has a part of a transaction, or cannot be sent those keys, reports itself as not in sync if another one is. It is
then not promoted, and catches up as after a restart. The replicas that are in sync discard any writes of the failed node that
arrive later (docs/internals/copies.md).

A node that steps down hands its slots over instead. If it fails or restarts before that has ended, the node that waits for it
begins the failover, and the other replicas join on its request.

A failover ends only when the failed node's lease has ended, counted from the last traffic that this node has got from it.

A failover has no time limit. A silent replica may have confirmed writes, so it is awaited until it responds or is marked down.
"""

from enum import Enum, auto
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from hypercache.core._compiled import RecentReplies
from hypercache.errors import HyperCacheError
from hypercache.listeners import Listeners
from hypercache.replication.stream.inbound import Backlog
from hypercache.replication.stream.peer_feed import AckWatch
from hypercache.replication.stream.unit_feed import UnitFeed
from hypercache.replication.sync._limits import FAILOVER_MAX_SECONDS, FAILOVER_SUPPLY_SECONDS, HANDOVER_RETRY_SECONDS, LEASE_MARGIN
from hypercache.ring import View
from hypercache.slots import SLOTS, slot_of
from hypercache.wire import ErrorCode, Extension, More
from hypercache.wire.messages import FailoverRequest, FailoverResponse, GenericError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.errors import RequestError
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.stream.inbound import InboundStreams
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.store import Keyspace
    from hypercache.wire import Message

_log = Logger()

_RESPONSE_HEAD_BYTES: Final = 64
"""Maximum size of a FailoverResponse, excluding its begun requests."""


class Outcome(Enum):
    """The result of a failover for this node."""

    PENDING = auto()
    BEHIND = auto()  # another replica is in sync, and this node waits to be marked as not in sync
    IN_SYNC = auto()
    UNKNOWN = auto()  # no replica is known to be in sync, so all copies are merged


class FailedNode(msgspec.Struct, eq=False):
    """A member that has failed and has not caught up yet, and this node's state of its stream at that time."""

    node_id: int
    boot: int
    view: View  # the last committed view in which it was in sync
    position: int
    torn: bool
    backlog: Backlog
    outcome: Outcome = Outcome.PENDING
    awaited: set[int] = set()  # the replicas that have not responded yet
    responses: list[FailoverResponse] = []
    supplied: set[int] = set()  # the replicas for which keys or floors that they lack were queued
    lagging: set[int] = set()  # the replicas that this node could not bring in sync
    timeout: Any = None  # logs a warning
    lease_ends: float = 0.0  # the clock time until which it may serve with this node's acks
    begun: bytes = b""  # the table of begun requests in the last unit
    replies: dict[int, RecentReplies] = {}  # its replies to forwarded writes, by the replica that has got them in a unit
    copied: dict[tuple[str, bytes], int] = {}  # `InboundStream.copied`. These records are dropped, so they cannot be supplied
    unanswered: set[int] = set()  # the replicas that were not sent this node's response yet


class Failover:
    """Runs a failover for each member that fails while this node is in sync.

    Args:
        is_awaited: returns whether a handover waits for a member.
        lease_of: returns the length of a member's lease, in seconds.

    Attributes:
        failed: the members that have failed, by node id.
        boot_of: returns a member's committed boot number, or None without a control plane.
        begun: called with a member's id when its failover has begun between two ring changes.
        finished: callbacks, called with a failed member's id and whether this node is in sync, once its slots may be served.
        on_behind: called when `is_behind` becomes True.
        supplied_keys: number of keys sent to replicas that lacked them.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        replicator: RingReplicator,
        inbound: InboundStreams,
        *,
        clock: IReactorTime,
        boot_of: Callable[[int], int | None],
        lease_of: Callable[[int], float],
        is_awaited: Callable[[int], bool] = lambda node_id: False,
    ) -> None:
        self._lease_of = lease_of
        self._unlinked_at: dict[int, float] = {}  # by member, the clock time of the last traffic on its last link
        self._handed_over_until: dict[tuple[int, int], int] = {}  # positions, by successor and replica
        self._stepped_down: dict[int, View] = {}  # as `FailedNode.view`, for the members that have had no failover since
        self._is_awaited = is_awaited
        self.begun: Listeners[[int]] = Listeners()
        self.failed: dict[int, FailedNode] = {}
        self.boot_of = boot_of
        self.finished: list[Callable[[int, bool], None]] = []
        self.on_behind: Listeners[[]] = Listeners()
        self.supplied_keys = 0
        self._keyspace = keyspace
        self._replicator = replicator
        self._inbound = inbound
        self._clock = clock
        self._committed = replicator.ring.view
        replicator.ring.changed.subscribe(self._ring_changed)
        replicator.unlinking.subscribe(self._note_last_traffic)

    def _note_last_traffic(self, link: PeerLink) -> None:
        self._unlinked_at[link.node_id] = link.last_received

    def _lease_end(self, node_id: int) -> float:
        link = self._replicator.link_to(node_id)
        last_traffic = self._unlinked_at.get(node_id, -inf) if link is None else link.last_received
        return last_traffic + LEASE_MARGIN * self._lease_of(node_id)

    @property
    def pending(self) -> set[int]:
        """The failed members whose slots this node must not serve yet."""
        return set(self.pending_views())

    def pending_views(self) -> dict[int, View]:
        """Return each member of `pending` with the last committed view in which it was in sync."""
        return {each.node_id: each.view for each in self.failed.values() if each.outcome in (Outcome.PENDING, Outcome.BEHIND)}

    def overdue(self) -> dict[int, list[int]]:
        """Return, for each failed member whose failover has taken long, the replicas that it waits for."""
        return {each.node_id: sorted(each.awaited) for each in self.failed.values() if each.awaited and not each.timeout.active()}

    @property
    def is_behind(self) -> bool:
        """Whether this node must be marked as not in sync, so that another replica is promoted."""
        return any(failed.outcome is Outcome.BEHIND for failed in self.failed.values())

    def has_complete_units(self, node_id: int) -> bool:
        """Return True if a member has not failed, and all its changes have arrived here in units."""
        return node_id not in self.failed and not self._inbound.is_torn(node_id)

    def has_received(self, node_id: int, position: int) -> bool | None:
        """Return whether a member's changes up to a position are part of the agreed history; None while that is not decided."""
        stream = self._inbound.by_node.get(node_id)
        if node_id in self.pending:
            return None
        is_in_sync = self._committed.own_id in self._committed.live
        return stream is not None and is_in_sync and stream.has_received(position, has_failed=node_id in self.failed)

    def has_restarted(self, node_id: int) -> bool:
        """Return True if a member has restarted since its last unit. Its disk may have changes that it will not send."""
        stream = self._inbound.by_node.get(node_id)
        return stream is not None and self._has_restarted(node_id, stream.boot)

    def has_stepped_back(self, node_id: int) -> bool:
        """Return True if a member gives up its slots because it lacks data that this node has. It has none that this node lacks."""
        return any(node_id in failed.lagging and failed.outcome is not Outcome.UNKNOWN for failed in self.failed.values())

    # Starting and ending

    def _ring_changed(self, old: View, new: View) -> None:
        before, after = self._committed, self._replicator.ring.view
        self._committed, own = after, after.own_id
        for node_id, failed in list(self.failed.items()):
            failed.lagging -= after.live - before.live
            failed.awaited &= after.live
            failed.unanswered &= after.live
            if node_id in after.live or own not in after.live:
                self._finish(self.failed.pop(node_id), Outcome.UNKNOWN)
                self._inbound.restart_range(node_id)
            elif failed.outcome is Outcome.BEHIND and not self._may_step_down():
                self._finish_unknown(failed)
            else:
                self._decide(failed)
        self._stepped_down = {node_id: view for node_id, view in self._stepped_down.items() if node_id not in after.live}
        if own in before.live and own in after.live:
            # A member without a stream has sent this node nothing.
            left = dict.fromkeys((before.live - after.live) & self._inbound.by_node.keys(), before)
            for node_id, view in sorted((self._stepped_down | left).items()):
                has_failed = node_id not in after.syncing or self.has_restarted(node_id)
                if has_failed and (node_id in left or self._is_awaited(node_id)):
                    self._begin(node_id, view)
                else:
                    self._stepped_down[node_id] = view
            for node_id in after.live - before.live:
                self._on_in_sync(node_id, before)
        else:
            self._stepped_down.clear()
            for stream in self._inbound.by_node.values():
                stream.forget_received()

    def _on_in_sync(self, node_id: int, before: View) -> None:
        """Prepare a member's failover. It may fail before its first unit has arrived."""
        link = self._replicator.link_to(node_id)
        stream = self._inbound.by_node.get(node_id)
        if stream is None and link is not None:
            stream = self._inbound.of(link)
        if stream is not None and not any(view.served_by((node_id,)) for view in (before, *before.stores.values())):
            stream.rejoined()

    def can_replace(self, node_id: int) -> bool:
        """Return True if a member has stepped down, and gets a failover unless it completes its handovers."""
        return node_id in self._stepped_down

    def replace(self, node_id: int) -> bool:
        """Begin the failover of a member that has stepped down. Return False if there is no such member."""
        view = self._stepped_down.get(node_id)
        if view is not None:
            self._begin(node_id, view)
            self.begun(node_id)
        return view is not None

    def _begin(self, node_id: int, before: View) -> None:
        stream, after = self._inbound.by_node[node_id], self._committed
        failed = FailedNode(node_id, stream.boot, before, stream.position, stream.torn, stream.pop_backlog(), begun=stream.begun)
        failed.replies[after.own_id], stream.replies = stream.replies, RecentReplies()
        if stream.copied and not self._replicator.changes.script_suspended():
            failed.torn, failed.copied = False, stream.copied
            self._drop_copied(failed)
        if not self._has_restarted(node_id, stream.boot):
            failed.lease_ends = self._lease_end(node_id)
        self.failed[node_id] = failed
        self._stepped_down.pop(node_id, None)
        self._inbound.failover_changed()
        failed.awaited = {peer for peer in before.live & after.live - {after.own_id} if _share_slots(before, node_id, peer)}
        failed.unanswered = set(failed.awaited)
        if self._is_awaited(node_id):
            # The ring no longer shows the replicas of the slots that a plan has taken from it.
            failed.awaited |= set(filter(self._replicator.link_to, before.live & after.live))
        failed.timeout = self._clock.callLater(FAILOVER_MAX_SECONDS, self._warn_of_delay, failed)
        for peer in sorted(failed.awaited):
            self._request(failed, peer)
        self._decide(failed)

    def _has_restarted(self, node_id: int, boot: int) -> bool:
        link = self._replicator.link_to(node_id)
        return self.boot_of(node_id) not in (None, boot) or (link is not None and link.boot != boot)

    def _decide(self, failed: FailedNode) -> None:
        """Determine the outcome once all replicas have responded."""
        if failed.awaited or failed.outcome is not Outcome.PENDING:
            return
        intact = [each for each in failed.responses if not each.torn]
        # A torn replica that is ahead of these has confirmed writes that they lack.
        latest = max([each.position for each in intact] + [0 if failed.torn else failed.position])
        is_complete = all(each.position <= latest for each in failed.responses) and failed.position <= latest
        if is_complete and not failed.torn and all(each.supplied for each in intact):
            self._finish(failed, Outcome.IN_SYNC)
        elif intact and self._may_step_down() and (is_complete or not all(each.supplied or failed.torn for each in intact)):
            _log.warn("this node lacks changes of failed node {id} that another replica has; it catches up", id=failed.node_id)
            failed.outcome = Outcome.BEHIND
            self._clock.callLater(0, self.on_behind)
        else:
            self._finish_unknown(failed)

    def _may_step_down(self) -> bool:
        return bool(self._committed.live - {self._committed.own_id})

    def _warn_of_delay(self, failed: FailedNode) -> None:
        for peer in sorted(failed.awaited):
            _log.warn("the failover of node {id} waits until node {peer} responds or is marked down", id=failed.node_id, peer=peer)

    def _finish_unknown(self, failed: FailedNode) -> None:
        _log.warn("no replica was in sync with failed node {id}; its last transactions may be incomplete", id=failed.node_id)
        self._finish(failed, Outcome.UNKNOWN)

    def _finish(self, failed: FailedNode, outcome: Outcome) -> None:
        if failed.timeout.active():
            failed.timeout.cancel()
        failed.awaited.clear()
        # Deferred, because a ring change may still be under way.
        is_current = self.failed.get(failed.node_id) is failed
        self._clock.callLater(
            max(0.0, failed.lease_ends - self._clock.seconds()) if is_current else 0, self._publish, failed, outcome
        )

    def _publish(self, failed: FailedNode, outcome: Outcome) -> None:
        if failed.outcome in (Outcome.PENDING, Outcome.BEHIND):
            failed.outcome = outcome
            self._inbound.failover_changed()
            for callback in self.finished:
                callback(failed.node_id, outcome is Outcome.IN_SYNC)

    def _drop_copied(self, failed: FailedNode) -> None:
        """Drop the records that may be stale writes. If the plan is abandoned, this node would send them to the new primary."""
        for store in self._keyspace.stores.values():
            keys = [key for (name, key), stamp in failed.copied.items() if name == store.name and store.last_stamp(key) == stamp]
            if keys:
                self._replicator.changes.forget_keys(store, keys)

    # Requesting

    def _request(self, failed: FailedNode, peer: int) -> None:
        if peer not in failed.awaited:
            return
        link = self._replicator.link_to(peer)
        if link is None:
            self._retry(failed, peer)
        else:
            request = FailoverRequest(failed.node_id, failed.position, failed.torn)
            extension = Extension(more=More(view=self._committed.version))
            try:
                link.ask(request, partial(self._on_response, failed, peer), timeout=FAILOVER_MAX_SECONDS, extension=extension)
            except HyperCacheError:
                self._retry(failed, peer)

    def _retry(self, failed: FailedNode, peer: int) -> None:
        self._clock.callLater(HANDOVER_RETRY_SECONDS, self._request, failed, peer)

    def _on_response(self, failed: FailedNode, peer: int, number: int, response: Message | RequestError) -> None:
        if peer not in failed.awaited:
            return
        if not isinstance(response, FailoverResponse):
            self._retry(failed, peer)
            return
        # Do not wait for its request: it must have these keys before any change that this node makes as the new primary.
        lacks_units = not response.torn and 0 < response.position < failed.position
        is_behind = response.torn or (lacks_units and not self._supply(failed, peer, response.position))
        if is_behind and response.position and not failed.torn and peer in failed.unanswered:
            failed.lagging.add(peer)
        failed.awaited.remove(peer)
        replies = failed.replies[peer] = RecentReplies()
        failed.responses.append(msgspec.structs.replace(response, begun=replies.receive(response.begun)))
        self._decide(failed)

    # Responding

    def answer(self, peer: int, request: FailoverRequest, version: int) -> Message | Deferred[Message]:
        """Send a replica what it lacks of a failed member's changes, then respond. ``version`` is the replica's ring version."""
        if version > self._committed.version:
            return GenericError(ErrorCode.STALE_RING, 0, "this node has not applied that ring version yet")
        if request.node_id in self._stepped_down and version > self._stepped_down[request.node_id].version:
            self.replace(request.node_id)
        failed = self.failed.get(request.node_id)
        if failed is None:
            return FailoverResponse(0, True, False)
        if not request.torn and request.position >= failed.position and not self._lacks_handed_over(peer, failed.node_id):
            return self._response(failed, peer, supplied=True)
        # This node may have counted on the step-down of a lagging replica.
        if request.torn or peer in failed.lagging or not self._supply(failed, peer, request.position):
            return self._response(failed, peer, supplied=False)
        if peer not in failed.supplied and not self._lacks_handed_over(peer, failed.node_id):
            return self._response(failed, peer, supplied=True)
        result: Deferred[Message] = Deferred()
        watch = AckWatch(self._replicator.peers[peer])
        feed = watch.peer.feed
        # One refusal is normal, if the replica lacks the base of a delta.
        failures_max = feed.failures + 1
        self._replicator.progress.wait(
            lambda: watch.is_in_sync() or feed.failures > failures_max,
            lambda: result.callback(self._response(failed, peer, supplied=watch.is_in_sync())),
            FAILOVER_SUPPLY_SECONDS,
        )
        return result

    def _response(self, failed: FailedNode, peer: int, *, supplied: bool) -> FailoverResponse:
        failed.unanswered.discard(peer)
        if not supplied and not failed.torn:
            failed.lagging.add(peer)
        # The replica lacks at most the latest replies.
        link, replies = self._replicator.link_to(peer), failed.replies[self._committed.own_id]
        max_bytes = 0 if link is None else link.carries(FailoverResponse.TYPE) - _RESPONSE_HEAD_BYTES
        return FailoverResponse(failed.position, failed.torn, supplied, replies.encode(failed.begun, 0, max_bytes))

    def _supply(self, failed: FailedNode, peer: int, position: int) -> bool:
        """Queue the keys that a replica at ``position`` lacks. Returns False if this node no longer has them all."""
        replicator = self._replicator
        if not failed.backlog.covers(position) or replicator.link_to(peer) is None:
            return False
        feed = replicator.peers[peer].feed
        if peer not in failed.supplied:
            missing = self._held_by(peer, self._keys_after(failed.backlog, position))
            if failed.copied and any((name, key) in failed.copied for name in missing for key in missing[name]):
                return False
            self._queue(peer, missing)
            if feed.floors.queued or any(missing.values()):
                failed.supplied.add(peer)
        feed.prompt()
        replicator.poke()
        return True

    def _keys_after(self, backlog: Backlog, position: int) -> Mapping[str, Collection[bytes]]:
        """Return the keys of the units after a position, by store. One that is gone needs a tombstone to be sent as a deletion."""
        versions = backlog.versions_after(position)
        for store in self._keyspace.stores.values():
            view, count = self._replicator.ring.view.of(store.name), self._replicator.replicas_of(store)
            for key, stamp in versions.get(store.name, {}).items() if store.backing is None else ():
                if (
                    store.floor < stamp <= store.latest_lost_tombstone
                    and not store.last_stamp(key)
                    and view.holds(slot_of(key), count)
                ):
                    store.add_tombstone(key, stamp)
        return versions

    def _held_by(self, peer: int, keys_by_store: Mapping[str, Collection[bytes]]) -> dict[str, list[bytes]]:
        """Return the keys that are in a replica's slots."""
        replicator, found = self._replicator, {}
        for name, keys in keys_by_store.items():
            store = self._keyspace.stores.get(name)
            if store is not None:
                view, count = replicator.ring.view.of(name), replicator.replicas_of(store)
                found[name] = sorted(key for key in keys if peer in view.targets(slot_of(key), count))
        return found

    def _queue(self, peer: int, keys_by_store: Mapping[str, Collection[bytes]]) -> None:
        """Queue the floors and some keys for a replica."""
        self._replicator.send_floors(peer, with_all_keys=True)
        for name, keys in keys_by_store.items():
            self._replicator.peers[peer].feed.outbox.add_copies(name, keys)
            self.supplied_keys += len(keys)

    # Handovers

    def handed_over(self, successor: int, replica: int) -> None:
        """Record that a replica lacks this node's last writes to slots that it has handed over.

        If the successor fails before it has passed them on, its failover must not close this node's epochs without them.
        """
        peer = self._replicator.peers.get(replica)
        if peer is not None and isinstance(peer.feed, UnitFeed):
            self._handed_over_until[successor, replica] = peer.feed.queued_position

    def _lacks_handed_over(self, replica: int, successor: int) -> bool:
        peer = self._replicator.peers.get(replica)
        return peer is not None and peer.feed.window.last_confirmed < self._handed_over_until.get((successor, replica), 0)

    def pass_on(self, source: int, lagging: Mapping[int, int], stores: Collection[str], slots: int) -> None:
        """Queue an old primary's last writes to some slots for the other replicas. Call it before this node serves those slots.

        ``lagging`` has the positions of the members that may lack such writes. A replica that the backlog does not cover is
        compared instead, and is torn until then.
        """
        replicator, stream = self._replicator, self._inbound.by_node.get(source)
        opened = [store for name, store in self._keyspace.stores.items() if name in stores]
        views = [(replicator.ring.view.of(each.name), replicator.replicas_of(each)) for each in opened]
        others = sorted(self._committed.live & replicator.peers.keys() - {source})
        replicas = [peer for peer in others if any(slots & view.shared_with(peer, count) for view, count in views)]
        backlog = None if stream is None or stream.torn else stream.backlog
        covered = []
        for peer in lagging.keys() & replicas:
            if backlog is not None and lagging[peer] and backlog.covers(lagging[peer]):
                covered.append(lagging[peer])
            else:
                replicator.peers[peer].feed.on_overflow()
        if backlog is not None and covered:
            flags, found = slots.to_bytes(SLOTS), self._keys_after(backlog, min(covered))
            keys = {name: [key for key in found[name] if flags[slot_of(key)]] for name in found if name in stores}
            # All replicas get the keys, so that the backlog of the next primary has them too.
            for peer in replicas:
                self._queue(peer, self._held_by(peer, keys))
        replicator.poke()


def _share_slots(view: View, one: int, other: int) -> bool:
    """Return True if this node and two others hold a slot of some store together."""
    views = {view, *view.stores.values()}
    return any(each.shared_with(one, each.table.length) & each.shared_with(other, each.table.length) for each in views)
