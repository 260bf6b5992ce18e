"""Feed that sends a member its changes as atomic units (`hypercache.changes.units`).

A unit has every key that is queued, read between two commands, so it never has half a transaction. Each unit builds on the
previous one. If one fails, the keys of all unacknowledged units are queued again, and the next unit includes them.

A member that may be promoted gets units of any size. If a unit is impossible, the feed sends single changes. The member then
counts as not in sync until the next unit.

A unit is impossible after an outbox overflow, if the member keeps refusing one of several stores, and beyond `UNIT_MAX_BYTES` or
the related counts for a member that is catching up. The metric ``hypercache_replication_unit_fallbacks_total`` counts these
cases.
"""

import sys
from collections import deque
from enum import Enum, auto
from typing import TYPE_CHECKING, Any

from hypercache.changes._relocation_codec import Side
from hypercache.changes.message_builder import EncodedRequest, FrozenPayload
from hypercache.changes.outbox import COPIED, Change
from hypercache.changes.units import PART, UNIT, UNIT_GAP_COUNT
from hypercache.limits import UNIT_MAX_BYTES
from hypercache.replication.stream._limits import (
    UNIT_KEYS_MAX_COUNT,
    UNIT_PARTS_MAX_COUNT,
    UNIT_REFUSALS_MAX_COUNT,
    UNIT_RELOCATIONS_MAX_COUNT,
)
from hypercache.replication.stream._relocations import Relocations
from hypercache.replication.stream.feed import Feed, is_full, is_retryable, is_success
from hypercache.replication.stream.outgoing_unit import OutgoingUnit
from hypercache.replication.stream.retries import backoff_ms
from hypercache.slots import ALL_SLOTS, SLOTS, slot_of
from hypercache.wire.parts import needs_fragments

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from hypercache.changes.record_batches import Keys
    from hypercache.replication.stream._begun_requests import BegunRequests
    from hypercache.replication.stream.request_writer import Batch, Sent
    from hypercache.store import Store
    from hypercache.store._relocation import Move, Swap
    from hypercache.wire import Message
    from hypercache.wire.parts import Payload


class _Mode(Enum):
    UNITS = auto()
    SINGLE = auto()  # a unit is impossible
    DRAINING = auto()  # the next unit waits for the responses to single changes, which may need a retry


class UnitFeed(Feed):
    """The stream of changes to a member. The other arguments are those of `Feed`.

    Args:
        stores: the node's stores by name.
        begun: the forwarded requests that the node has begun.

    Attributes:
        was_linked: whether the member has had a link since this node started. Until then, its keys are only queued.
        frame_bytes: the largest payload that the link does not fragment.
        fallbacks: how often a unit was impossible.
        lacks_settled: whether the member's backlog may begin after the settled position that it has been sent.
    """

    def __init__(self, stores: Mapping[str, Store], begun: BegunRequests, **options: Any) -> None:
        super().__init__(extended=True, **options)
        self.was_linked = False
        self.frame_bytes = self.framer.max_frame
        self.fallbacks = 0
        self.lacks_settled = False
        self._stores = stores
        self._begun = begun
        self._mode = _Mode.UNITS
        # Whether a unit is due even without changes.
        self._wants_unit = False
        # The unacknowledged units by position, except those of the compiled core, and the one that is partly sent.
        self._units: dict[int, OutgoingUnit] = {}
        self._sending: OutgoingUnit | None = None
        # The position of the last empty unit, and that of the last unit with changes before it.
        self._last_empty = (0, 0)
        # Units up to this position have failed, and their keys were queued again.
        self._failed_up_to = 0
        # After a refusal, when the next unit is due, in Unix milliseconds; otherwise 0.
        self._resume_ms = 0
        self._relocations = Relocations()  # for the next unit

    @property
    def sends_units(self) -> bool:
        """Whether changes leave through `next_unit` rather than `produce`."""
        return self.was_linked and self._mode is not _Mode.SINGLE

    @property
    def is_steady(self) -> bool:
        """Whether nothing is queued, so that the compiled core may send the next unit."""
        return self.was_linked and self._mode is _Mode.UNITS and self.is_idle and not self.checks_keys and not self._resume_ms

    @property
    def is_behind(self) -> bool:
        """Whether the member may lack changes even after all requests in flight. Single changes count only with the next unit."""
        return super().is_behind or self._mode is _Mode.SINGLE

    @property
    def is_confirmed(self) -> bool:
        """Whether the member has acknowledged every change that was queued for it."""
        is_acknowledged = self._last_with_changes <= self.window.last_confirmed
        return is_acknowledged and self._mode is _Mode.UNITS and not (self.outbox.count or self.floors.queued)

    @property
    def may_be_torn(self) -> bool:
        """Whether the next unit may be the member's first, or its first after changes outside a unit."""
        return self._wants_unit or not self.window.last_sent

    @property
    def _last_with_changes(self) -> int:
        """Like `SendWindow.last_sent`, but without empty units. A member that lacks only those is not behind in a failover."""
        empty, before = self._last_empty
        return before if self.window.last_sent == empty else self.window.last_sent

    @property
    def has_bulk(self) -> bool:
        """Whether so much is in transit that the member will lag for much longer than a round trip."""
        window = self.window
        is_busy = self._sending is not None or not window.is_open or window.size >= window.max_bytes // 2
        return is_busy and self._mode is _Mode.UNITS

    @property
    def unacknowledged_bytes(self) -> int:
        """The size of the units that Python has built and the member has not acknowledged. All large units are among them."""
        return sum(unit.size for unit in self._units.values())

    @property
    def queued_position(self) -> int:
        """The lowest position of a unit that has, or builds on, all changes queued so far."""
        window = self.window
        return max(window.last_sent, window.last_confirmed, self._failed_up_to) + bool(self.outbox.count or self.floors.queued)

    def is_delivering(self, position: int) -> bool:
        """Return True if the member has not acknowledged a `queued_position` yet, and can be expected to. One refusal is normal."""
        is_accepting = self.was_linked and self._mode is _Mode.UNITS and self.retries.attempts <= 1
        return is_accepting and self.window.last_confirmed < position and not self.is_in_sync

    @property
    def retry_at_ms(self) -> int:
        """When refused changes are retried, in Unix milliseconds; 0 if there are none."""
        return self._resume_ms or super().retry_at_ms

    @property
    def has_changes(self) -> bool:
        """Whether changes are queued, or a unit is due or partly sent."""
        is_due = bool(self._relocations.steps) or (self._wants_unit and self.sends_units)
        return is_due or super().has_changes or self._sending is not None

    @property
    def takes_relocations(self) -> bool:
        """Whether the member can be expected to have what it was sent, and to accept the next unit."""
        is_regular = self.was_linked and self._mode is _Mode.UNITS and not (self.overflowed or self.backs_off or self.checks_keys)
        return is_regular and len(self._relocations.steps) < UNIT_RELOCATIONS_MAX_COUNT and self.recipient.needs_whole_units()

    def changed(self, store: str, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change] | None = None) -> None:
        """Queue changed keys."""
        self._queue(store, whole, deadlines, discount=self.recipient.needs_whole_units())

    def _queue(
        self, store: str, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change] | None, *, discount: bool
    ) -> None:
        # The outbox of a member that keeps refusing units must not grow without limit.
        discount = discount and self.sends_units and self.retries.attempts < UNIT_REFUSALS_MAX_COUNT
        if not self.outbox.add(store, whole, deadlines, discount=discount):
            self.on_overflow()

    def move(self, move: Move) -> None:
        """Queue a move, if that saves sending the value. The caller queues both keys in any case."""
        name, versions = move.source.name, self.writer.versions
        is_unsent = move.is_journaled or move.key in self.outbox.keys_of(name)
        if self._relocations.add_move(move, versions.of(name, move.key) if is_unsent else move.follows):
            versions.forget(name, move.key)
            versions.record_sent(move.target.name, move.new_key, move.stamp, is_full_value=True)

    def swap(self, swap: Swap, total: Callable[[Store], int]) -> None:
        """Queue a swap that is about to run. ``total`` returns `Swap.checksum` of all of a store's keys."""
        one, other = outdated = [dict.fromkeys(self.outbox.keys_of(store.name), COPIED) for store in swap.stores]
        sides = [
            Side(store.floor, swap.checksum(store, store.floor, keys, total(store)), keys)
            for store, keys in zip(swap.stores, outdated, strict=True)
        ]
        self._forget_placed(self._relocations)
        if self._relocations.add_swap(swap, sides) > self.framer.max_frame // 2:
            self.swap_in_full(swap, swap.stores)
            return
        self.writer.versions.follow_swap(swap._replace(outdated=(one, other)))
        for store in swap.stores:
            self.flushed(store.name)
        for store, keys in zip(swap.stores, outdated, strict=True):
            self._queue(swap.other(store).name, keys, None, discount=True)

    def swap_in_full(self, swap: Swap, held: Collection[Store]) -> None:
        """Queue a swap that is about to run as two floors, and all keys of the stores that the member holds."""
        self.drop_relocations()
        for store in swap.stores:
            self.flushed(store.name)
        for store in held:
            self._queue(store.name, dict.fromkeys(swap.other(store).keys(), COPIED), None, discount=True)

    def drop_relocations(self, *earlier: Relocations) -> None:
        """Send the keys in place of the queued relocations, and of those of failed units."""
        dropped, self._relocations = (*earlier, self._relocations), Relocations()
        for each in dropped:
            self._forget_placed(each)
        swapped = {store for each in dropped for store in each.swapped if self._stores.get(store.name) is store}
        for store in sorted(swapped, key=lambda each: each.name):
            self.floors.add([store.name])
            # After an overflow, anti-entropy sends the keys.
            if not self.overflowed:
                self._queue(store.name, dict.fromkeys(store.keys(), COPIED), None, discount=True)

    def _forget_placed(self, relocations: Relocations) -> None:
        for name, key in relocations.placed:
            self.writer.versions.forget(name, key)

    def resend(self, store: str, keys: Collection[bytes]) -> None:
        """Queue the full records of keys, whatever the member has acknowledged."""
        for key in keys:
            self.writer.versions.forget(store, key)
        self.outbox.add_copies(store, keys)

    def forget(self, stores: Collection[str]) -> None:
        """Drop the changes to some stores that are queued or in unacknowledged units."""
        self._requeue()
        for name in stores:
            self.outbox.forget(name)

    def want_unit(self) -> None:
        """Send a unit even if nothing changes, so that the member knows its position and that it is in sync."""
        self._wants_unit = self.was_linked

    def resume_units(self, *, with_backlog: bool = False) -> bool:
        """Return to units once the backlog is sent, or ``with_backlog`` as the first unit. Returns whether it did."""
        if self._mode is not _Mode.SINGLE or self.overflowed or self.recipient.is_resyncing():
            return False
        if self.has_unsent and not with_backlog:
            return False
        self._mode = _Mode.DRAINING
        self._wants_unit = self.wants_acks = True
        return True

    def unlinked(self) -> None:
        """Handle the loss of the link (`Feed.unlinked`)."""
        super().unlinked()
        self._requeue()
        self._wants_unit = False

    def linked(self, *, restarted: bool) -> None:
        """Handle a new link (`Feed.linked`)."""
        super().linked(restarted=restarted)
        self._requeue()
        self._resume_ms = 0
        if restarted:
            self.writer.versions.stamps.clear()

    def retry_now(self, now_ms: int) -> None:
        """Retry with the next send, without waiting for the back-off."""
        super().retry_now(now_ms)
        self._resume_ms = 0

    # Sending

    def next_unit(self, now_ms: int, position: int, settled: int, reserve: Callable[[int], int]) -> tuple[int, list[Payload]]:
        """Return the next requests of the current or a new unit, and the number of the first. No command may be in progress.

        Args:
            now_ms: Unix milliseconds.
            position: as in `UnitHead`.
            settled: as in `UnitHead`.
            reserve: reserves consecutive request numbers and returns the first.
        """
        if self._sending is None and self._may_begin(now_ms):
            self._begin(now_ms, position, settled, reserve)
        unit = self._sending
        frames: list[Payload] = []
        if unit is None:
            return 0, frames
        first = self.writer.number = unit.first
        # An ack request names the store of the last request.
        name = next(iter(unit.keys or self._stores))
        unit.fragmented = {number for number in unit.fragmented if number in self.window.requests}
        while unit.requests and self.window.is_open:
            operation, _, payload = unit.requests[0]
            is_fragmented = needs_fragments(payload, self.frame_bytes) or type(payload) is FrozenPayload
            # Other frames overtake fragments, so the commit waits for them. The member reassembles only a few messages at a time.
            if unit.fragmented and (operation == UNIT or is_fragmented):
                break
            if is_fragmented:
                unit.fragmented.add(self.writer.number)
            unit.requests.popleft()
            self.writer.write(
                name, b"", EncodedRequest(UNIT if operation == UNIT else PART, unit.position, payload), COPIED, None, frames
            )
        unit.first = self.writer.number
        if not unit.requests:
            self._sending = None
        return first, frames

    def _may_begin(self, now_ms: int) -> bool:
        if self._mode is _Mode.DRAINING:
            if any(map(_is_single_change, self.window.requests.values())):
                return False
            self._mode = _Mode.SINGLE if self.retries.keys or self.retries.floors else _Mode.UNITS
        if self._resume_ms <= now_ms:
            self._resume_ms = 0
        is_due = bool(self.outbox.count or self.floors.queued or self._wants_unit or self._relocations.steps)
        return is_due and self._mode is _Mode.UNITS and not self._resume_ms and self.window.is_open

    def _begin(self, now_ms: int, position: int, settled: int, reserve: Callable[[int], int]) -> None:
        """Turn everything that is queued into a unit, or fall back to single changes if that is too large."""
        stores = self._stores
        if len(self.outbox) > UNIT_KEYS_MAX_COUNT and self.may_be_torn and not self.recipient.needs_whole_units():
            self._fall_back()
            return
        if self.checks_keys or any(stores.get(each.name) is not each for each in self._relocations.stores):
            self.drop_relocations()
            if self._mode is not _Mode.UNITS:
                return
        # The unit has the current records, so it needs the rest of the transactions that have written them.
        for name in stores if self.checks_keys else ():
            if (queued := self.outbox.keys_of(name)) and (related := self.recipient.related_keys(name, queued)):
                self.outbox.add_copies(name, related)
        relocations, self._relocations = self._relocations, Relocations()
        max_bytes, max_parts = (
            (sys.maxsize, sys.maxsize) if self.recipient.needs_whole_units() else (UNIT_MAX_BYTES, UNIT_PARTS_MAX_COUNT)
        )
        first = reserve(min(len(self.outbox), max_parts) + len(self.floors.queued) + len(relocations.steps) + UNIT_GAP_COUNT)
        unit = OutgoingUnit(
            position,
            first,
            {},
            self.floors.pop_all(stores),
            deque(),
            max_bytes,
            max_parts,
            relocations=relocations,
            begun=self._begun.encode(self.window.replies_sent, self.frame_bytes),
        )
        while (popped := self.outbox.pop_batch(len(self.outbox))) is not None:
            name, keys = popped
            if name in stores:
                unit.keys.setdefault(name, []).extend(self._needed(name, keys) if self.checks_keys else keys)
        self._units[position] = unit
        if not unit.encode(self.writer, stores, now_ms, settled, self.frame_bytes):
            self._put_back(self._units.pop(position))
            self.drop_relocations(relocations)
            self._fall_back()
            return
        if not (unit.keys or unit.floors):
            self._last_empty = position, self._last_with_changes
        if self.may_be_torn:
            self.lacks_settled = settled < position - 1
        self._sending, self.window.last_sent, self._wants_unit = unit, position, False
        self.window.replies_sent = self._begun.replies.end

    def _may_batch(self) -> bool:
        """Return False if this node is not settled after a ring change. A member may then refuse some keys and take the others."""
        return not self.checks_keys or any(map(self.recipient.needed_slots, self._stores))

    def _needed(self, name: str, keys: Keys) -> Keys:
        """Return those keys that the member needs under the current ring."""
        slots = self.recipient.needed_slots(name)
        if slots == ALL_SLOTS:
            return keys
        is_needed = slots.to_bytes(SLOTS)
        return [each for each in keys if is_needed[slot_of(each[0])] or self.recipient.needs_key(name, each[0])]

    def _fall_back(self) -> None:
        if self.was_linked and self._mode is not _Mode.SINGLE:
            self._mode = _Mode.SINGLE
            self._resume_ms = 0
            self.fallbacks += 1
            self.drop_relocations()

    def on_overflow(self) -> None:
        """Handle dropped changes (`Feed.on_overflow`). Without them, no unit is complete."""
        super().on_overflow()
        self._fall_back()
        if self._sending is not None:
            self._requeue()

    # Responses

    def acknowledged(self, number: int) -> None:
        """Handle a success response."""
        sent = self.window.requests[number]
        if sent.operation not in (UNIT, PART):
            retries = self.retries.attempts
            super().acknowledged(number)
            if self.sends_units:
                self.retries.attempts = retries
            return
        self.window.pop(number)
        if sent.operation == UNIT and sent.stamp > self._failed_up_to:
            self.window.last_confirmed = max(self.window.last_confirmed, sent.stamp)
            self.retries.attempts = 0
            unit = self._units.pop(sent.stamp, None)
            if unit is not None:
                self.floors.acknowledged.update(unit.floors)

    def on_response(self, number: int, response: Message | None, now_ms: int) -> None:
        """Handle the response to a request. ``response`` is None if none arrived and the outcome is unknown."""
        sent = self.window.requests[number]
        if sent.operation not in (UNIT, PART) or is_success(response):
            super().on_response(number, response, now_ms)
            return
        if sent.stamp > self._failed_up_to:
            unit = self._units.get(sent.stamp)
            keys: Mapping[str, Batch] = {sent.store: sent.batch} if unit is None else unit.keys
            self._requeue()
            self._refused(response, keys, now_ms)
        self.window.pop(number)

    def _refused(self, response: Message | None, keys: Mapping[str, Batch], now_ms: int) -> None:
        """Decide how and when to send the changes of a failed unit again."""
        if is_full(response):
            self._report_full(keys)
        # One store that the member cannot accept must not keep it from getting the others.
        blocks_others = self.retries.attempts >= UNIT_REFUSALS_MAX_COUNT and response is not None and len(keys) > 1
        if blocks_others or not (response is None or is_retryable(response)):
            self._fall_back()
        elif self.sends_units and (self.retries.attempts or is_full(response)):
            # The first retry is immediate: most often the member lacked the base of a delta, and now gets the full value.
            self._resume_ms = now_ms + backoff_ms(self.retries.attempts - 1)
        self.retries.attempts += 1

    def _report_full(self, keys: Mapping[str, Batch]) -> None:
        """Report the records that the member had no memory for. Stores with a limit of their own are the likely cause."""
        stores = [self._stores[name] for name in keys if name in self._stores]
        for store in [each for each in stores if each.maxmemory] or stores:
            if count := sum(store.contains(key) for key, _ in keys[store.name]):
                self.recipient.on_full(store.name, count)

    def _requeue(self) -> None:
        """Queue the keys of all unacknowledged units again."""
        units, self._units, self._sending = self._units, {}, None
        in_flight = self.window.requests.values()
        compiled = [each for each in in_flight if each.operation == UNIT and each.batch and each.stamp > self._failed_up_to]
        self._failed_up_to, self.window.last_sent = max(self._failed_up_to, self.window.last_sent), 0
        self.window.replies_sent = 0
        if units or compiled:
            self.failures += 1
            self._wants_unit = True
        for sent in compiled:
            self._put_back_keys(sent.store, sent.batch)
            self._forget_versions(sent.store, sent.batch)
        for unit in units.values():
            self._put_back(unit)
            for name, keys in unit.keys.items():
                self._forget_versions(name, keys)
        self.drop_relocations(*(unit.relocations for unit in units.values()))

    def _forget_versions(self, name: str, keys: Batch) -> None:
        """Send these keys in full the next time, because the member may lack the versions that it was sent."""
        for key, _ in keys if self.writer.versions.stamps else ():
            self.writer.versions.forget(name, key)

    def _put_back(self, unit: OutgoingUnit) -> None:
        self.floors.add(unit.floors)
        for name, keys in unit.keys.items():
            self._put_back_keys(name, keys)

    def _put_back_keys(self, name: str, keys: Batch) -> None:
        whole = {key: Change(0, change.stamp, change.floor) if change.follows else change for key, change in keys}
        self._queue(name, whole, None, discount=True)


def _is_single_change(sent: Sent) -> bool:
    """Return True unless a request belongs to a unit or a backfill, or only asks for acks."""
    return sent.operation not in (UNIT, PART) and sent.backfill is None and bool(sent.stamp or sent.batch)
