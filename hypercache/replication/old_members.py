"""Replication with members of 0.7.0, for the rolling upgrade from it. Nothing here acts at level 8. The next release deletes it.

Units, digests, pulls and HandoverLagRequest are the same in both releases. The rest is translated:

| 0.7.0 | this node |
|---|---|
| judges each copy by its history (CopyReport), and saves it | reports and saves one that it makes from the ring |
| names no epoch | derives it from the ring, and from the member's last report |
| does not know AwaitReplica | answers in its place. The member waits for no replica, and sends what an overflow has dropped |
| does not notice that this node's feed has dropped changes | takes it out of sync again |
| hands slots over without all writes, if its successor compares them | merges its copy first |
| gives all replicas the longest history after a failure (FailoverRequest) | does so too, in place of TailRequest |
| records a loss when it gets in sync, because level 7 has no elections | does so too |
"""

import zlib
from enum import IntEnum
from functools import partial
from struct import iter_unpack
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec
from twisted.internet.defer import Deferred, ensureDeferred

from hypercache.changes.outbox import COPIED, Change
from hypercache.cluster_state._holders import by_holders, ring_stores
from hypercache.cluster_state.state import Loss, LossKind
from hypercache.errors import RequestError
from hypercache.releases import COMMITS_LEVEL, LOWEST_LEVEL
from hypercache.replication._requests import NOT_YET, in_version
from hypercache.replication.sync.handlers import SyncHandler, ring_version_of
from hypercache.replication.sync.job import SyncJob
from hypercache.replication.sync.joining import Opening
from hypercache.replication.takeover.resignation import STILL_SENDING
from hypercache.slots import ALL_SLOTS, slot_of, to_bitmap, without
from hypercache.wire import Operation
from hypercache.wire.messages import (
    AwaitReplica,
    AwaitResponse,
    CopyReport,
    CopyReportResponse,
    FailoverRequest,
    FailoverResponse,
    HandoverLagRequest,
    HandoverLagResponse,
    ReplaceRequest,
    ReplaceResponse,
    TailRequest,
    TailResponse,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.cluster_state.state import ControlState
    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.service import Replication
    from hypercache.replication.stream.inbound import Tail
    from hypercache.ring import View
    from hypercache.wire import Message
    from hypercache.wire.messages import ReplicateData

_EXPIRED_MAX_COUNT: Final = 8192
_NO_EPOCH: Final = -1
_NO_FAILOVER: Final = FailoverResponse(0, True, False)


def is_old(link: PeerLink | None) -> bool:
    """Return whether a link's peer runs 0.7.0."""
    # The byte is that of `hypercache.cluster.nodes.members.announcement_of`.
    return link is not None and link.extended and link.greeting is not None and link.greeting.clock >> 8 & 0xFF == LOWEST_LEVEL


class _Role(IntEnum):
    DETACHED = 0
    FOLLOWER = 1
    PRIMARY = 2


class _Copy(NamedTuple):
    """The history of a copy. A set of epochs, which are ring versions, is a tuple with one tuple of (first, last) ranges."""

    open: tuple[tuple[tuple[int, int], ...]] = ((),)  # it may have any of their writes
    closed: tuple[tuple[tuple[int, int], ...]] = ((),)  # it has all their writes that count
    role: _Role = _Role.DETACHED
    served: int = 0  # the last epoch in which it was the primary's, if a successor may lack those writes

    @classmethod
    def in_sync(cls, version: int, role: _Role) -> _Copy:
        """Return a copy that replaces all earlier ones."""
        return cls((((version, version),),), (((0, version - 1),),), role, version if role is _Role.PRIMARY else 0)


class OldMembers:
    """Stands between a node's replication and the members of 0.7.0. Build it after the other components."""

    def __init__(self, replication: Replication, state: Callable[[], ControlState]) -> None:
        self._replication = replication
        self._replicator = replicator = replication.replicator
        self._keyspace = replication.anti_entropy.keyspace
        self._clock = replication.anti_entropy.clock
        self._state = state
        self._met: set[int] = set()  # the members whose last link was one of 0.7.0
        self._reported: dict[int, int] = {}  # by member, the ring version of the last report on its link
        self._sent: dict[int, tuple[View, bool]] = {}  # by member, the inputs of this node's last report on its link
        self._saved_version = 0
        self._tokens: dict[int, int] = {}  # by member that is not in sync, `UnitFeed.token` before it could compare any slot
        self._merges: dict[int, SyncJob | None] = {}  # by former primary, in this ring version; None if it has succeeded
        replicator.ask_old = self._ask
        replicator.linked.subscribe(self._link_up)
        replicator.ring.changed.subscribe(self._ring_changed)
        replication.changed_primary.subscribe(self._maintain_soon)
        replication.catch_up.progressed.subscribe(self._maintain_soon)

    def handlers(self) -> list[SyncHandler]:
        """Return the handlers of the requests that only 0.7.0 needs."""
        return [
            SyncHandler(CopyReport, self._note_report),
            SyncHandler(ReplaceRequest, self._name_floor),
            SyncHandler(FailoverRequest, self._answer_failover),
        ]

    def _link_up(self, link: PeerLink) -> None:
        self._reported.pop(link.node_id, None)
        self._sent.pop(link.node_id, None)
        self._met = self._met | {link.node_id} if is_old(link) else self._met - {link.node_id}
        self._maintain_soon()

    def _ring_changed(self, old: View, new: View) -> None:
        for job in filter(None, self._merges.values()):
            self._clock.callLater(0, job.abort)
        self._merges = {}
        for node_id in self._tokens.keys() & new.live:
            if self._lacks_changes(node_id):
                self._replication.committer.drop(node_id, "has missed writes while it caught up")
        # A member that is down, or has just left, compares all slots again.
        self._tokens = {node_id: token for node_id, token in self._tokens.items() if self._keeps_token(node_id, old, new)}
        self._maintain_soon()

    def _keeps_token(self, node_id: int, old: View, new: View) -> bool:
        return node_id in new.syncing - old.live or (node_id in new.live and self._lacks_changes(node_id))

    def resignation_for(self, node_id: int, response: Message) -> Message:
        """Return the response to a successor. One that lacks changes must compare the slots."""
        is_untrue = isinstance(response, HandoverLagResponse) and self._lacks_changes(node_id)
        return HandoverLagResponse(False, b"", b"") if is_untrue else response

    def _lacks_changes(self, node_id: int) -> bool:
        """Return whether a member's feed has dropped changes since it began to catch up."""
        token = getattr(self._replicator.feeds.get(node_id), "token", None)
        return node_id in self._met and self._tokens.get(node_id, token) != token

    # Histories

    def _maintain_soon(self) -> None:
        if self._state().feature_level < COMMITS_LEVEL:
            self._clock.callLater(0, self.maintain)

    def maintain(self) -> None:
        """Save and report this node's history if it has changed. A report admits its units, so it waits for a resignation."""
        replication, view, state = self._replication, self._replicator.ring.view, self._state()
        if state.feature_level >= COMMITS_LEVEL or not replication.is_current() or self._replicator.is_resigning:
            return
        if view.own_id in view.live and view.version != self._saved_version and replication.standings.files is not None:
            self._saved_version = view.version
            replication.standings.files.save_standings(state.lineage_id.to_bytes(8) + self._encode(view, is_source=False))
        is_source = replication.catch_up.is_current and replication.is_source()
        for node_id in sorted(self._met):
            link = self._replicator.link_to(node_id)
            if link is None or self._sent.get(node_id) == (view, is_source):
                continue
            self._sent[node_id] = view, is_source
            if node_id not in view.live:
                self._tokens.setdefault(node_id, getattr(self._replicator.feeds[node_id], "token", 0))
            report = CopyReport(view.version, view.own_id in view.live, node_id in view.live, self._encode(view, is_source))
            link.request(report).addErrback(self._report_failed, node_id)

    def _report_failed(self, failure: object, node_id: int) -> None:
        self._sent.pop(node_id, None)

    def _encode(self, ring: View, is_source: bool) -> bytes:
        """Return the histories by store. The empty name stands for the sharded stores with the default number of replicas."""
        own = self._state().members.get(ring.own_id)
        last = 0 if own is None else own.synced_until - 1
        if ring.own_id in ring.live:
            copy = _Copy.in_sync(ring.version, _Role.FOLLOWER)
        elif last > 0:
            copy = _Copy((((last, last),),), served=0 if self._replication.resignation.has_sent_all else last)
        else:
            copy = _Copy()
        default = ring, self._replicator.count_of("")
        tables = []
        for (view, count), names in (self._replicator.placements(ring) | {default: [""]}).items():
            held, served = view.slots_of(count), view.served_by((ring.own_id,), count) if is_source else 0
            primary = _Copy.in_sync(ring.version, _Role.PRIMARY)
            entries = (primary, served), (copy, without(held, served)), (_Copy(), without(ALL_SLOTS, held))
            tables.append((names, [(each, zlib.compress(to_bitmap(slots))) for each, slots in entries if slots]))
        return msgspec.msgpack.encode(tables)

    def _note_report(self, context: PeerContext, report: CopyReport) -> Message:
        self._reported[context.node_id] = report.ring_version
        return CopyReportResponse()

    def _name_floor(self, context: PeerContext, request: ReplaceRequest) -> Message:
        if request.floor and not self._replication.is_source():
            return NOT_YET
        store = self._keyspace.stores.get(request.store)
        return ReplaceResponse((0 if store is None else store.floor).to_bytes(16))

    # A member's changes

    def epoch_of(self, link: PeerLink, changes: Iterable[tuple[ReplicateData, int]]) -> int:
        """Return the epoch of a member's changes, each with its stamp. One that catches up sends only its floors."""
        node_id, view, epochs = link.node_id, self._replicator.ring.view, self._replication.epochs
        if node_id in view.live:
            return view.version
        if node_id in epochs.departures.keys() - epochs.tails.keys() and not epochs.has_restarted(node_id):
            return epochs.departures[node_id].view.version
        for message, stamp in changes:
            name, store = message.store, self._keyspace.stores.get(message.store)
            is_later_floor = message.operation == Operation.APPLY and not message.key and store is not None and stamp > store.floor
            if is_later_floor and view.of(name).unsharded and self._primaries(name)[0] != node_id:
                return _NO_EPOCH
        return self._reported.get(node_id, _NO_EPOCH)

    def takes_records(self, link: PeerLink, name: str, keys: Iterable[bytes]) -> bool:
        """Return whether a member may send records that no catch-up has asked for: as their primary, or in a handover."""
        if not is_old(link):
            return False
        primaries = self._primaries(name)
        return link.node_id in self._merges or all(primaries[slot_of(key)] == link.node_id for key in keys)

    def _primaries(self, name: str) -> tuple[int, ...]:
        return self._replicator.ring.view.of(name).primaries_by(self._replicator.count_of(name))

    # Requests to a member

    def _ask(self, link: PeerLink, request: Message) -> Deferred[Any] | None:
        """Return the response to a request, or None if it can be sent as it is."""
        if isinstance(request, TailRequest) and not self._met.isdisjoint([link.node_id, *(e.node_id for e in request.streams)]):
            return ensureDeferred(self._fail_over(link, request))
        if isinstance(request, AwaitReplica) and is_old(link):
            return ensureDeferred(self._await_replica(link, request))
        if isinstance(request, HandoverLagRequest) and is_old(link):
            return ensureDeferred(self._take_over(link))
        return None

    def _request(self, link: PeerLink, request: Message, view: View) -> Deferred[Any]:
        return link.request(request, extension=in_version(view.version))

    async def _await_replica(self, link: PeerLink, request: AwaitReplica) -> Message:
        if request.token:
            return AwaitResponse(request.token, 0, b"")
        view, stores = self._replicator.ring.view, self._keyspace.stores
        before = {name: store.floor for name, store in stores.items() if store.log is None}
        floors = {name: (await self._request(link, ReplaceRequest(0, 0, name, b""), view)).floor for name in before}
        # A unit may have brought a later one meanwhile.
        floors |= {name: store.floor.to_bytes(16) for name, store in stores.items() if store.floor != before.get(name)}
        return AwaitResponse(link.boot, 0, msgspec.msgpack.encode(Opening(floors, {})))

    async def _take_over(self, link: PeerLink) -> Message:
        node_id, view, merges = link.node_id, self._replicator.ring.view, self._merges
        if merges.get(node_id) is not None:
            return STILL_SENDING
        response: HandoverLagResponse = await self._request(link, HandoverLagRequest(), view)
        if merges is not self._merges:
            return NOT_YET
        if not (response.has_sent_all or node_id in merges):
            pending, done = dict(self._replication.slots.pending), partial(_note_merge, merges)
            merges[node_id] = SyncJob(self._replication.anti_entropy, node_id, pending, lambda: None, done, merges=True)
            return STILL_SENDING
        for lagging in view.live.intersection(each for each, _ in iter_unpack(">QQ", response.lagging)):
            self._replication.committer.drop(lagging, "lacks the last writes of a former primary")
        return HandoverLagResponse(True, b"", b"")

    async def _fail_over(self, link: PeerLink, request: TailRequest) -> Message:
        """Get the changes that a replica has of some failed members, and queue those that it lacks."""
        view, tails, unequal = self._replicator.ring.view, self._replication.epochs.tails, {}
        for node_id, tail in [(each.node_id, tails[each.node_id]) for each in request.streams]:
            theirs: FailoverResponse = await self._request(link, FailoverRequest(node_id, tail.position, tail.is_torn), view)
            if view is not self._replicator.ring.view:
                raise RequestError("the ring has changed")
            if theirs == _NO_FAILOVER:
                continue
            if theirs.torn or not theirs.supplied or not self._supply(link.node_id, tail, theirs.position):
                unequal[node_id] = 0, None
            elif theirs.position > tail.position:
                # The writes that it has sent must not run again.
                tails[node_id] = tail._replace(position=theirs.position, since=theirs.position, begun=theirs.begun)
        return TailResponse(msgspec.msgpack.encode(unequal))

    def _answer_failover(self, context: PeerContext, request: FailoverRequest) -> Message | Deferred[Message]:
        epochs, version = self._replication.epochs, ring_version_of(context) or 0
        if version > self._replicator.ring.view.version:
            return NOT_YET
        if request.node_id in epochs.departures:
            epochs.close(request.node_id, version)
        tail = epochs.tails.get(request.node_id)
        if tail is None:
            return _NO_FAILOVER
        if request.torn or not self._supply(context.node_id, tail, request.position):
            return FailoverResponse(tail.position, tail.is_torn, False, tail.begun)
        has_arrived: Deferred[bool] = Deferred()
        self._replication.committer.after_commit(has_arrived.callback)
        return has_arrived.addCallback(
            lambda has: FailoverResponse(tail.position, tail.is_torn, True, tail.begun) if has else NOT_YET
        )

    def _supply(self, node_id: int, tail: Tail, position: int) -> bool:
        """Queue the keys that a replica at a position lacks. Return False if they are unknown."""
        keys = tail.keys_after(position) if position < tail.position else {}
        if keys is None:
            return False
        self._replicator.queue_changes()
        for name in sorted(keys.keys() & self._keyspace.stores.keys()):
            store, view, count = self._keyspace.stores[name], self._replicator.ring.view.of(name), self._replicator.count_of(name)
            # A deletion may have left no tombstone.
            deleted = Change(0, store.stamp, store.floor)
            held = (key for key in sorted(keys[name]) if node_id in view.targets(slot_of(key), count))
            self._replicator.feeds[node_id].changed(name, {key: COPIED if store.last_stamp(key) else deleted for key in held})
        return True

    def expire_due_keys(self, old: View, new: View) -> None:
        """Delete this primary's expired keys before a ring change. A successor may have removed its copies without an event."""
        for store in self._keyspace.stores.values() if self._met and not self._replicator.changes.script_suspended() else ():
            for key in store.table.due(_EXPIRED_MAX_COUNT, store.owned) if store.log is None else ():
                store.contains(key)

    # Losses

    def findings(self, data_since: int) -> tuple[Loss, ...]:
        """Return `MemberLevel.findings`: the slots without a holder in sync, if this node has lost their last copy.

        ``data_since`` is the first boot whose data it has kept. It has merged the copies of all other holders by now.
        """
        state, ring = self._state(), self._replicator.ring.view
        own = state.absences.get(ring.own_id)
        if state.feature_level >= COMMITS_LEVEL or own is None or not 0 < own.boot < data_since:
            return ()
        if any(store.count for store in self._keyspace.stores.values() if store.log is None):
            kind, lacking = LossKind.PARTIAL, [each.node_id for each in state.absences.values() if 0 < each.left_index < own.index]
        else:
            kind, lacking = LossKind.TOTAL, list(state.absences)
        found = []
        for holders, names in by_holders(
            state, ring_stores(state, self._keyspace.databases), lambda name: ring.of(name).table
        ).items():
            if slots := holders.held_by((ring.own_id,)) & holders.held_only_by((ring.own_id, *lacking)):
                found.append(Loss(kind, tuple(names), to_bitmap(slots)))
        return tuple(found)


def _note_merge(merges: dict[int, SyncJob | None], job: SyncJob, has_succeeded: bool) -> None:
    if has_succeeded:
        merges[job.node_id] = None
    else:
        del merges[job.node_id]
