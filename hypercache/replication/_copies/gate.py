"""Applies the rule to the changes that arrive from members (consistency.md, rule 21).

Invariants:
- No data is exchanged with a member until its failover has ended here, and it has reported its copies since.
- No version of a replaced copy is applied.
- A unit or batch is accepted as a whole, and only if no version in it is both stale and later than the local one.
- The primary replicates each version that it takes from a diverged copy (`Relay`).
"""

from functools import cache
from typing import TYPE_CHECKING, Final

from twisted.logger import Logger

from hypercache.changes.record_codec import SETS
from hypercache.listeners import Listeners
from hypercache.replication._copies.rule import NO_COPY, Role, Verdict, judge
from hypercache.replication._copies.stale_floors import StaleFloors
from hypercache.replication.sync._screening import (
    floors_in,
    merges_all_writes,
    take_floor,
    versions_by_store,
)
from hypercache.slots import SLOTS, flags_of, slot_of
from hypercache.store._relocation import is_swap_floor
from hypercache.wire import Operation

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.changes.units import Part
    from hypercache.cluster_state.state import ControlState
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication._copies.copies import Copies
    from hypercache.replication._copies.relay import Relay
    from hypercache.replication._copies.reports import Report
    from hypercache.replication._dropped_stores import DroppedStores
    from hypercache.replication.stream.inbound import InboundStreams
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.replication.sync.failover import Failover
    from hypercache.replication.sync.groups import SyncGroups
    from hypercache.store import Keyspace, Store
    from hypercache.wire.messages import ReplicateData

_log = Logger()
_DISCARDED: Final = "node {node} has writes to store {store} from before its failover; they are discarded"
_MERGED: Final = (
    "node {node} has writes to store {store} that no failover has covered; they are merged by stamp, so a transaction may be "
    "partly overwritten"
)


class CopyGate:
    """Screens the changes of the members that are not settled (`hypercache.replication.sync._screening.Gate`).

    Attributes:
        discarded: number of stale writes discarded.
        merged: number of writes taken from copies that had diverged.
        on_merge: called when versions are taken by their stamps.
        arriving: called with a member, a store and the versions that this node, while not settled, is about to apply outside units.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        replicator: RingReplicator,
        copies: Copies,
        *,
        failover: Failover,
        groups: SyncGroups,
        inbound: InboundStreams,
        relay: Relay,
        dropped_stores: DroppedStores,
        state: Callable[[], ControlState],
    ) -> None:
        self.discarded = self.merged = 0
        self.on_merge: Listeners[[]] = Listeners()
        self.arriving: Listeners[[int, str, Iterable[tuple[bytes, int]]]] = Listeners()
        self._keyspace = keyspace
        self._replicator = replicator
        self._ring = replicator.ring
        self._copies = copies
        self._reports = copies.reports.by_node
        self._failover = failover
        self._groups = groups
        self._inbound = inbound
        self._relay = relay
        self._dropped_stores = dropped_stores
        self._stale_floors = StaleFloors(replicator)
        self._state = state
        self._logged: set[tuple[int, str, str]] = set()  # the member, store and text of each warning, until the member is settled
        copies.changed.subscribe(self._screen_all)
        failover.begun.subscribe(self._screen)
        copies.reports.received.subscribe(self._screen)

    # Members

    def _screen_all(self) -> None:
        """Determine again whose units the compiled core may apply."""
        for node_id in self._inbound.by_node:
            self._screen(node_id)

    def _screen(self, node_id: int) -> None:
        """Keep the compiled core from applying a member's units while they may be refused."""
        stream = self._inbound.by_node.get(node_id)
        if stream is None:
            return
        stream.screened = node_id not in self._ring.view.live or self._is_early(node_id) or self._judged(node_id) is not None
        if self._logged and not stream.screened:
            self._logged = {each for each in self._logged if each[0] != node_id}

    def is_unannounced(self, link: PeerLink) -> bool:
        """Return True if this node cannot judge a member's writes yet, and so exchanges no data with it."""
        has_restarted = link.boot > (self._failover.boot_of(link.node_id) or link.boot)
        return has_restarted or self._is_early(link.node_id)

    def _is_early(self, node_id: int) -> bool:
        """Return True if a member's failover is running, or it or this node has yet to learn of its own failure."""
        committed, report = self._ring.view, self._reports.get(node_id)
        if not self._copies.stores or node_id in self._failover.pending:
            return True
        if report is not None and report.version > committed.version and not report.is_recipient_in_sync:
            # Its clients would see the writes of its successor among its own.
            return committed.own_id in committed.live or self._is_unknowing(node_id)
        return self._is_unknowing(node_id)

    def _has_failed(self, node_id: int) -> bool:
        """Return True if a member is neither in sync nor handing its slots over."""
        is_handing_over = node_id in self._copies.step_downs and node_id not in self._failover.failed
        return node_id not in self._ring.view.live and not is_handing_over

    def _is_unknowing(self, node_id: int) -> bool:
        """Return True if a member has failed, and has not reported its copies since."""
        report, member = self._reports.get(node_id), self._state().members.get(node_id)
        return self._has_failed(node_id) and (report is None or (member is not None and report.version < member.synced_until))

    def _judged(self, node_id: int) -> Report | None:
        """Return the report by which a member's changes are judged; None if they are all accepted."""
        report = self._reports.get(node_id)
        return None if report is None or report.is_settled else report

    def keeps_back(self, node_id: int, store: Store, key: bytes, is_unit: bool) -> bool:
        """Return True if this node must not send a queued key to a member. The comparison with the primary sends it instead.

        The member would refuse the key, and this node's other changes would wait behind it.
        """
        if is_unit and self._copies.is_settled:
            return False
        if not self._copies.stores or merges_all_writes(store):
            return False
        copies, slot = self._copies.of(store.name), slot_of(key)
        own, primary = copies.table.at(slot), copies.placement.primary(slot)
        own_id = self._ring.view.own_id
        if own.is_attached:
            # A missing key may have been dropped. Members would refuse its deletion, and all changes behind it.
            return own.role is Role.FOLLOWER and own_id not in self._ring.view.live and not store.last_stamp(key)
        report = self._reports.get(primary)
        theirs = NO_COPY if report is None else report.copies.of(store.name).at(slot)
        if theirs.role is not Role.PRIMARY or not theirs.replaces(own) or self._copies.is_settled:
            return False
        # After a failure of this node, the primary's report may be from before the failover. A missing key may have been dropped.
        return self._has_failed(own_id) or not theirs.accepts_writes_of(own) or not store.last_stamp(key)

    # Replacement

    def trusts(self, node_id: int) -> bool:
        """Return True if a member has not reported that it has copies which may be replaced."""
        return self._judged(node_id) is None

    def decide_on_floor(self, node_id: int, store: Store, floor: int) -> None:
        """Apply the floor of a member's replaced copy, unless it is discarded."""
        if self._screen_floor(node_id, self._judged(node_id), store.name, floor):
            take_floor(self._replicator, store, floor)
        else:
            self.count_discarded(node_id, store.name, 1)

    def count_discarded(self, node_id: int, name: str, count: int) -> None:
        """Count and log the writes of a member that this node has not taken."""
        if count:
            self.discarded += count
            self._warn_once(node_id, name, _DISCARDED)

    # Changes

    def accepts_unit(self, link: PeerLink, parts: Iterable[Part]) -> bool:
        """Return False if a unit must be refused."""
        changes = [(message, extension.stamp) for message, extension in parts]
        if not self._dropped_stores.accepts(link, (message.store for message, _ in changes)):
            return False
        self._screen(link.node_id)
        return self._accepts_stream(link, changes)

    def accepts_single(self, link: PeerLink, message: ReplicateData, stamp: int) -> bool:
        """Return False if a change outside a unit must be refused."""
        is_accepted = self._dropped_stores.accepts(link, (message.store,)) and self._accepts_stream(link, [(message, stamp)])
        if is_accepted and not self._copies.is_settled and (message.operation in SETS or message.operation == Operation.DELETE):
            self.arriving(link.node_id, message.store, [(message.key, stamp)])
        return is_accepted

    def accepts(self, link: PeerLink, name: str, versions: Iterable[tuple[bytes, int]]) -> bool:
        """Return False if the records of a comparison, given as (key, stamp) pairs, must be refused."""
        if not self._dropped_stores.accepts(link, (name,)) or self.is_unannounced(link):
            return False
        report = self._judged(link.node_id)
        if report is not None:
            versions = list(versions)
            if not self._accepts(link.node_id, report, name, versions, is_own_write=False):
                return False
        if not self._copies.is_settled:
            self.arriving(link.node_id, name, versions)
        return True

    def _accepts_stream(self, link: PeerLink, changes: list[tuple[ReplicateData, int]]) -> bool:
        if self.is_unannounced(link):
            return False
        node_id, report = link.node_id, self._judged(link.node_id)
        floors = [self._screen_floor(node_id, report, name, floor) for name, floor in floors_in(changes).items()]
        if not all(floors):
            return False
        if report is None:
            return True
        by_store = versions_by_store(changes).items()
        accepted = [self._accepts(node_id, report, name, versions, is_own_write=True) for name, versions in by_store]
        return all(accepted)

    def _screen_floor(self, node_id: int, report: Report | None, name: str, floor: int) -> bool:
        """Judge the floor of a flush or a swap, and return False if it must be refused. A stale one must delete nothing."""
        store = self._keyspace.by_name(name, create=True)
        if store is None or floor <= store.floor or merges_all_writes(store) or not self._copies.stores:
            return True
        view, count = self._copies.of(name).placement.view, self._copies.of(name).placement.count
        is_swap = is_swap_floor(floor)
        # A sharded store has no one primary that could discard a flush.
        if not is_swap and (report is None or not view.unsharded):
            return True
        slot = next((each for each in (() if view.unsharded else range(SLOTS)) if self._is_primary(name, each)), 0)
        # A node that holds no slot would pass a flush on.
        verdict, unheld = Verdict.ACCEPT, Verdict.ACCEPT if is_swap else Verdict.REFUSE
        if report is not None:
            verdict = self._verdict(node_id, report, name, slot, is_own_write=True, unheld=unheld)
        if verdict is Verdict.DISCARD and view.unsharded:
            return False
        serves = self.serves(name, slot)
        is_planned = view.unsharded and node_id in view.targets(slot, count) and node_id not in view.holders(slot, count)
        if verdict is Verdict.ACCEPT and is_swap and (is_planned or serves):
            # Only the node that serves a store swaps it. So this member has passed on a swap that a failover has lost.
            verdict = Verdict.DISCARD
        if verdict is Verdict.ACCEPT:
            return True
        if verdict is Verdict.REFUSE or (verdict is Verdict.DISCARD and not serves):
            return False
        if verdict is Verdict.DISCARD:
            # The records of a slot that waits are not rewritten, so the floor would delete them.
            is_waiting = self._groups.waiting_of(name) is not None or self._ring.view.awaiting_slots(name)
            is_overwritten = not is_waiting and self._stale_floors.overwrite(store, floor)
            self.count_discarded(node_id, name, int(is_overwritten))
            return is_overwritten
        take_floor(self._replicator, store, floor)
        return True

    def _accepts(self, node_id: int, report: Report, name: str, versions: list[tuple[bytes, int]], *, is_own_write: bool) -> bool:
        """Return False if one of some versions is stale, so that none may be applied."""
        store = self._keyspace.by_name(name, create=True)
        if store is None or store.write_refusal:
            return True
        later = {key: stamp for key, stamp in versions if store.is_later(key, stamp)}
        if merges_all_writes(store):
            self._replicate(node_id, store, later)
            return True
        verdict_in = cache(lambda slot: self._verdict(node_id, report, name, slot, is_own_write=is_own_write))
        if any(verdict_in(slot_of(key)) in (Verdict.DISCARD, Verdict.REFUSE) for key in later):
            return False
        taken = {key: stamp for key, stamp in later.items() if verdict_in(slot_of(key)) is Verdict.MERGE}
        if taken:
            self.on_merge()
            self._log_merge(node_id, name, list(taken))
        if not is_own_write and store.latest_lost_tombstone:
            # No comparison lists the recent removals, so a copy that is merged would keep these keys.
            taken |= {key: own for key, stamp in versions if (own := store.tombstone(key)) > stamp}
        self._replicate(node_id, store, taken)
        return True

    def _replicate(self, node_id: int, store: Store, taken: Mapping[bytes, int]) -> None:
        """Send the replicas the versions that result from a member's changes in this node's primary slots."""
        self._relay.add(node_id, store, {key: stamp for key, stamp in taken.items() if self._is_primary(store.name, slot_of(key))})

    def _verdict(
        self, node_id: int, report: Report, name: str, slot: int, *, is_own_write: bool, unheld: Verdict = Verdict.ACCEPT
    ) -> Verdict:
        """Judge a member's later versions in a slot. ``unheld`` is the result if this node has no copy to judge by."""
        copies, committed = self._copies.of(name), self._ring.view
        placement, own, sender = copies.placement, copies.table.at(slot), report.copies.of(name).at(slot)
        if sender.open.last > committed.version and own.role is Role.PRIMARY:
            # This node may have been replaced.
            return Verdict.REFUSE
        if node_id == placement.primary(slot) or (sender.is_attached and node_id in committed.live):
            return Verdict.ACCEPT
        if not placement.view.holds(slot, placement.count):
            return unheld
        # A failure ends the stream of a former primary, also in the slots that it had yet to hand over.
        is_own_write = is_own_write and not self._has_failed(node_id)
        known = (each.copies.of(name).at(slot) for each in self._copies.reports.reachable())
        return judge(own, sender, is_primary=placement.primary(slot) == committed.own_id, is_own_write=is_own_write, known=known)

    def _is_primary(self, name: str, slot: int) -> bool:
        return self._copies.of(name).table.at(slot).role is Role.PRIMARY

    def serves(self, name: str, slot: int) -> bool:
        """Return True if this node is a slot's primary, and has no reason to doubt that."""
        self._keyspace.before_advance()
        return not self._groups.holding and self._is_primary(name, slot)

    def _log_merge(self, node_id: int, name: str, keys: list[bytes]) -> None:
        self.merged += len(keys)
        self._warn_once(node_id, name, _MERGED)
        self._copies.unclean(name, flags_of(map(slot_of, keys)))

    def _warn_once(self, node_id: int, name: str, text: str) -> None:
        if (node_id, name, text) not in self._logged:
            self._logged.add((node_id, name, text))
            _log.warn(text, node=self._state().format_nodes(node_id), store=name)
