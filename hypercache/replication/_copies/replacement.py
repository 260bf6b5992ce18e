"""The replaced node's side of a comparison with a primary (docs/internals/copies.md).

It pulls the keys that the primary does not have in its version, as if it lacked them, and keeps each until the primary's version
has arrived or there is none.

A full node drops its versions first, so that no primary evicts for them. Its copy is then *incomplete*, and has no closed epochs.
"""

from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import msgspec
from twisted.internet.defer import Deferred, ensureDeferred
from xxhash import xxh64_intdigest

from hypercache.changes.stamps import origin_of
from hypercache.errors import HyperCacheError, LinkLostError
from hypercache.replication._copies.rule import Copy
from hypercache.replication.sync._packed_pull import KnownRecords
from hypercache.replication.sync._screening import is_replaceable
from hypercache.replication.sync.diff import keys_of, listed_records, slot_pull
from hypercache.slots import ALL_SLOTS, SLOTS, flags_of, slot_of, without
from hypercache.wire import Extension, Message, More, Status
from hypercache.wire.messages import ReplaceRequest, ReplaceResponse, SlotPullResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Coroutine, Iterable, Sequence

    from twisted.python.failure import Failure

    from hypercache.replication._copies.copies import Copies
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.replication.sync.job import SyncJob
    from hypercache.store import Store

_Response = TypeVar("_Response", bound=Message)


class _InterruptedError(HyperCacheError):
    """The primary cannot continue now, so the comparison must try again."""


class _Overwrite(msgspec.Struct, eq=False):
    """A pull whose records replace later ones."""

    node_id: int
    store: Store
    stamps: dict[bytes, int]  # the local versions of the keys that have not arrived
    arrived: list[bytes] = []  # the keys that were dropped for an older version
    has_missed: bool = False  # whether a record could not replace its key


class Replacement:
    """Replaces this node's copies by those of their primaries (`hypercache.replication.sync.job.Replacer`)."""

    def __init__(self, anti_entropy: AntiEntropy, copies: Copies) -> None:
        self._anti_entropy = anti_entropy
        self._replicator = anti_entropy.replicator
        self._changes = anti_entropy.replicator.changes
        self._keyspace = anti_entropy.keyspace
        self._copies = copies
        self._overwrites: list[_Overwrite] = []
        # By primary and store. A later floor comes from that primary, unless the ring changes.
        self._confirmed_floors: set[tuple[int, str]] = set()
        self._floor_checks: set[tuple[int, str]] = set()
        self._sweeps: dict[tuple[int, str], SyncJob] = {}  # they last until this node is settled
        copies.changed.subscribe(self._copies_changed)
        copies.reports.received.subscribe(self.check_floors)
        self._was_in_sync = False
        self._replicator.ring.changed.subscribe(lambda old, new: self._ring_changed())

    def _ring_changed(self) -> None:
        self._confirmed_floors.clear()
        committed = self._replicator.ring.view
        was_in_sync, self._was_in_sync = self._was_in_sync, committed.own_id in committed.live
        if was_in_sync and committed.own_id not in committed.live | committed.syncing and not self._changes.script_suspended():
            # The failover has ended this node's stream. The comparisons send the writes that are not discarded.
            self._replicator.forget_queued([name for name, each in self._keyspace.stores.items() if is_replaceable(each)])

    def _copies_changed(self) -> None:
        if self._copies.is_settled:
            self._sweeps.clear()

    def replaced_slots(self, node_id: int, name: str) -> int:
        """See `Replacer`."""
        store = self._keyspace.stores.get(name)
        return 0 if store is None else self._copies.replaced_by(node_id, store)

    def not_awaited(self, node_id: int, name: str, slots: int) -> int:
        """See `Replacer`."""
        return self._copies.not_awaited(node_id, name, slots)

    # Keys

    def replace(
        self,
        node_id: int,
        name: str,
        slots: Sequence[int],
        hashes: Collection[int] | None,
        done: Callable[[bool], None],
        *,
        at_once: bool,
    ) -> int:
        """See `Replacer`."""
        store = self._keyspace.stores[name]
        self._changes.drain()
        stamps = {key: store.last_stamp(key) for key in keys_of(store, slots, hashes)}
        _run(self._replace(node_id, store, slots, stamps, at_once=at_once), done)
        return len(stamps)

    async def _replace(self, node_id: int, store: Store, slots: Sequence[int], stamps: dict[bytes, int], *, at_once: bool) -> None:
        if discarded := self._count_unreplicated(store, stamps):
            await self._request(node_id, ReplaceRequest(0, discarded, store.name, b""), ReplaceResponse)
        if at_once:
            self._mark_incomplete(store, self._drop(node_id, store, stamps))
        else:
            await self._overwrite(_Overwrite(node_id, store, stamps), slots)

    def _count_unreplicated(self, store: Store, stamps: dict[bytes, int]) -> int:
        """Return how many of some versions may be writes that no replica has. A full cache has evicted older ones there."""
        table = self._copies.of(store.name).table
        if store.backing is not None:
            keys = list(filter(store.is_queued, stamps))
        else:
            keys = [key for key, stamp in stamps.items() if stamp > store.latest_lost_tombstone]
        return sum(not table.at(slot_of(key)).is_attached for key in keys)

    async def _overwrite(self, overwrite: _Overwrite, slots: Sequence[int]) -> None:
        node_id, store, omitted = overwrite.node_id, overwrite.store, set(map(xxh64_intdigest, overwrite.stamps))
        known = KnownRecords.of(each for each in listed_records(store, slots) if each.key_hash not in omitted)
        self._overwrites.append(overwrite)
        try:
            pull = slot_pull(store.name, slots, known, self._replicator.link_to(node_id))
            response = await self._request(node_id, pull, SlotPullResponse)
            if response.status != Status.SUCCESS or overwrite.has_missed:
                raise _InterruptedError("some records of the primary have not arrived")
        except HyperCacheError:
            # A record may have been refused after its key was dropped.
            self._mark_incomplete(store, flags_of(slot_of(key) for key in overwrite.arrived if not store.last_stamp(key)))
            raise
        finally:
            self._overwrites.remove(overwrite)
        self._drop(node_id, store, overwrite.stamps)

    def make_way(self, node_id: int, name: str, versions: Iterable[tuple[bytes, int]]) -> None:
        """Drop the later versions that would keep a member's records, given as (key, stamp) pairs, from being applied now."""
        store = self._keyspace.stores.get(name)
        overwrites = [each for each in self._overwrites if (each.node_id, each.store.name) == (node_id, name)]
        if store is None or not (overwrites or store.latest_lost_tombstone):
            return
        versions = list(versions)
        if removed := {key: own for key, stamp in versions if (own := store.tombstone(key)) > stamp}:
            self._resolve_removals(node_id, store, removed)
        for each in overwrites:
            later = {key: own for key, stamp in versions if (own := each.stamps.pop(key, 0)) > stamp}
            try:
                self._drop(node_id, each.store, later)
                each.arrived += later
            except _InterruptedError:
                each.has_missed = True

    def _resolve_removals(self, node_id: int, store: Store, removed: dict[bytes, int]) -> None:
        """Handle recent removals that are later than a member's records. No comparison lists them."""
        replaced = self.replaced_slots(node_id, store.name).to_bytes(SLOTS)
        # One by the member itself has only overtaken the record.
        store.forget_removals([key for key, stamp in removed.items() if replaced[slot_of(key)] and origin_of(stamp) != node_id])
        if store.backing is None and is_replaceable(store):
            merged = [key for key in removed if not replaced[slot_of(key)]]
            for key in merged:
                store.add_tombstone(key, removed[key])
            for job in self._jobs_of(store) if merged else ():
                job.pull_again(store.name, flags_of(map(slot_of, merged)))

    def _drop(self, node_id: int, store: Store, stamps: dict[bytes, int]) -> int:
        """Drop the keys that still have these stamps, and return their slots. A key that has expired since is still in the log."""
        keys = [key for key, stamp in stamps.items() if store.last_stamp(key) in (stamp, 0)]
        if not keys:
            return 0
        slots = flags_of(map(slot_of, keys))
        self._require_replaced(node_id, store, slots)
        self._changes.forget_keys(store, keys)
        return slots

    def _mark_incomplete(self, store: Store, slots: int) -> None:
        """Record that keys of some slots were dropped before the primary's versions have arrived."""
        if slots:
            for job in self._jobs_of(store):
                job.pull_again(store.name, slots)
            self._copies.half_replaced()
            self._copies.update(store.name, slots, Copy.half_replaced)

    # Floors

    def check_floors(self, node_id: int) -> bool:
        """See `Replacer`. A node also has the floors of the stores that it does not hold."""
        is_waiting = False
        for store in () if self._copies.is_settled else list(self._keyspace.stores.values()):
            check = node_id, store.name
            if store.floor <= store.creation_floor or check in self._confirmed_floors:
                continue
            is_unsharded = self._copies.of(store.name).placement.view.unsharded
            if is_unsharded and self._copies.replaced_by(node_id, store) & flags_of((0,)):
                is_waiting = True
                if check not in self._floor_checks:
                    self._floor_checks.add(check)
                    _run(self._check_floor(node_id, store), partial(self._floor_checked, check))
        return is_waiting

    async def _check_floor(self, node_id: int, store: Store) -> None:
        own = store.floor
        response = await self._request(node_id, ReplaceRequest(0, 0, store.name, own.to_bytes(16)), ReplaceResponse)
        floor = int.from_bytes(response.floor)
        if floor >= own:
            self._confirmed_floors.add((node_id, store.name))
        elif own == store.floor:
            self._require_replaced(node_id, store, flags_of((0,)))
            self._changes.reset(store, floor)
            for job in self._jobs_of(store):
                job.abort()
            self._copies.half_replaced()
            self._copies.update(store.name, ALL_SLOTS, lambda copy: copy.detached().half_replaced())

    def _floor_checked(self, check: tuple[int, str], has_succeeded: bool) -> None:
        self._floor_checks.remove(check)

    # Full memory

    @property
    def lacks_memory(self) -> bool:
        """See `Replacer`."""
        return bool(self._sweeps)

    def has_swept(self) -> bool:
        """Return True if `free_memory` has begun and ended. The rest of the primaries' keys then fits only if they evict."""
        return self.lacks_memory and all(job.over for job in self._sweeps.values())

    def free_memory(self) -> bool:
        """Begin to drop what the primaries lack, in all slots. Return True until that has ended.

        Otherwise the primaries would evict their recent keys to make room while this node keeps its old ones.
        """
        for store in () if self._copies.is_settled else list(self._keyspace.stores.values()):
            for node_id in self._copies.reports.by_node:
                if (
                    (node_id, store.name) not in self._sweeps
                    and store.count
                    and (slots := self.replaced_slots(node_id, store.name))
                ):
                    self._sweeps[node_id, store.name] = self._anti_entropy.sweep(node_id, store.name, slots)
        return self.lacks_memory and not self.has_swept()

    # Internals

    def _jobs_of(self, store: Store) -> list[SyncJob]:
        return [job for jobs in self._anti_entropy.jobs.values() for job in jobs if store.name in job.stores]

    def _require_replaced(self, node_id: int, store: Store, slots: int) -> None:
        is_current = self._keyspace.stores.get(store.name) is store and not self._changes.script_suspended()
        if not is_current or without(slots, self._copies.replaced_by(node_id, store)):
            raise _InterruptedError("the copies have changed")

    async def _request(self, node_id: int, request: Message, expected: type[_Response]) -> _Response:
        link, answered = self._replicator.link_to(node_id), Deferred[list[Any]]()
        if link is None:
            raise LinkLostError(f"node {node_id} is away")
        timeout, extension = link.factory.settings.bulk_timeout, Extension(more=More(view=self._replicator.ring.view.version))
        link.ask(request, lambda _, response: answered.callback([response]), timeout=timeout, extension=extension)
        (response,) = await answered
        if not isinstance(response, expected):
            raise _InterruptedError("the primary has refused the request")
        return response


def _run(work: Coroutine[Any, Any, None], done: Callable[[bool], None]) -> None:
    """Call ``done`` with whether some work has succeeded."""

    def failed(failure: Failure) -> None:
        done(False)
        failure.trap(HyperCacheError)

    ensureDeferred(work).addCallbacks(lambda _: done(True), failed)
