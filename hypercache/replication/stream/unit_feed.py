"""Feed that sends a member its changes as atomic units (`hypercache.changes.units`).

A unit has every key that is queued, read between two commands, so it never has half a transaction. Each unit builds on the
previous one. If one fails, the keys of all unacknowledged units are queued again, and the next unit includes them.

A member that commits wait for gets whole units of any size. Any other is catching up, so its backlog leaves in parts.

A feed outlives its link: the keys that accumulate while the member is offline are its hints (hinted handoff).
"""

from collections import deque
from typing import TYPE_CHECKING

from hypercache.changes._relocation_codec import Side
from hypercache.changes.message_builder import EncodedRequest, FrozenPayload, records_request
from hypercache.changes.outbox import COPIED, Change
from hypercache.changes.record_batches import PROMPT
from hypercache.changes.units import PART, UNIT, UNIT_GAP_COUNT
from hypercache.replication.stream._limits import (
    PARTIAL_UNIT_BYTES,
    PARTIAL_UNIT_KEYS_COUNT,
    UNIT_REFUSALS_MAX_COUNT,
    UNIT_RELOCATIONS_MAX_COUNT,
)
from hypercache.replication.stream._relocations import Relocations
from hypercache.replication.stream.epochs import CLOSED
from hypercache.replication.stream.feed import Feed, FeedLimits, backoff_ms, is_full, is_retryable
from hypercache.replication.stream.outgoing_unit import OutgoingUnit
from hypercache.wire.parts import needs_fragments

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Mapping

    from hypercache.changes.record_batches import Keys
    from hypercache.replication.stream._begun_requests import BegunRequests
    from hypercache.replication.stream.backfill import Backfill
    from hypercache.replication.stream.recipient import Recipient
    from hypercache.replication.stream.request_writer import Batch
    from hypercache.store import Store
    from hypercache.store._relocation import Move, Swap
    from hypercache.wire import Message
    from hypercache.wire.extension import Trace
    from hypercache.wire.parts import Payload


class UnitFeed(Feed):
    """The stream of changes to a member, and the backfills that it has asked for.

    Args:
        stores: the node's stores by name.
        begun: the forwarded requests that the node has begun.
        tokens: yields numbers that no feed of this node, in any boot, has had.

    Attributes:
        was_linked: whether the member has had a link since this node started. Until then, its keys are only queued.
        frame_bytes: the largest payload that the link does not fragment.
        acknowledged_bytes: the size of the units that have left `unacknowledged_bytes` with an ack. Its reader resets it.
        wants_acks: whether a caller is waiting for acks.
        token: changes whenever the feed drops changes (`hypercache.replication.sync.joining`).
    """

    extended = True

    def __init__(
        self, limits: FeedLimits, recipient: Recipient, stores: Mapping[str, Store], begun: BegunRequests, tokens: Iterator[int]
    ) -> None:
        super().__init__(limits, recipient.reference_to)
        self.recipient = recipient
        self.wants_acks = False
        self.was_linked = False
        self.frame_bytes = self.framer.max_frame
        self.acknowledged_bytes = 0
        self.token = next(tokens)
        self._tokens = tokens
        self._stores = stores
        self._begun = begun
        # Whether a unit is due even without changes.
        self._wants_unit = False
        # The unacknowledged units by position, except those of the compiled core, and the one that is partly sent.
        self._units: dict[int, OutgoingUnit] = {}
        self._sending: OutgoingUnit | None = None
        # The position of the last empty unit, and that of the last unit with changes before it.
        self._last_empty = (0, 0)
        # Units up to this position have failed, and their keys were queued again.
        self._failed_up_to = 0
        self._last_prompt = 0  # the number of the last ack request
        self._backfills: deque[Backfill] = deque()  # those with keys that are not sent yet
        self._acknowledged_floors: dict[str, int] = {}  # by store, since the member was last linked
        # For the next unit. The floors are an ordered set of store names, and are read when it is built:
        self._floors: dict[str, None] = {}
        self._relocations = Relocations()
        self._overwritten: dict[str, set[bytes]] = {}

    @property
    def is_steady(self) -> bool:
        """Whether nothing is queued, so that the compiled core may send the next unit. Its units must build on another."""
        return bool(self.window.last_sent) and self.is_idle and not (self.retry_at_ms or self._is_suspended)

    @property
    def _is_suspended(self) -> bool:
        """Whether the member has missed changes, but may still take over. Its tail could not name a gap before later units."""
        return self.overflowed and self.recipient.needs_whole_units()

    @property
    def is_confirmed(self) -> bool:
        """Whether the member has acknowledged every change that was queued for it."""
        return self._last_with_changes <= self.window.last_confirmed and not (self.outbox.count or self._floors)

    @property
    def _last_with_changes(self) -> int:
        """Like `SendWindow.last_sent`, but without empty units."""
        empty, before = self._last_empty
        return before if self.window.last_sent == empty else self.window.last_sent

    @property
    def has_bulk(self) -> bool:
        """Whether so much is in transit that the member will lag for much longer than a round trip."""
        window = self.window
        return self._sending is not None or not window.is_open or window.size >= window.max_bytes // 2

    @property
    def unacknowledged_bytes(self) -> int:
        """The size of the units that Python has built and the member has not acknowledged. All large units are among them."""
        return sum(unit.size for unit in self._units.values())

    @property
    def queued_position(self) -> int:
        """The lowest position of a unit that has, or builds on, all changes queued so far."""
        window = self.window
        return max(window.last_sent, window.last_confirmed, self._failed_up_to) + bool(self.outbox.count or self._floors)

    def is_delivering(self, position: int) -> bool:
        """Return True if the member has not acknowledged a `queued_position` yet, and can be expected to. One refusal is normal."""
        is_accepting = self.was_linked and self.attempts <= 1
        return is_accepting and self.window.last_confirmed < position and not self.is_in_sync

    @property
    def has_unsent(self) -> bool:
        """Whether a unit or an ack request is due, or a unit is partly sent."""
        return self._is_unit_due or self.wants_acks or self._sending is not None

    @property
    def _is_unit_due(self) -> bool:
        return bool(self.outbox.count or self._floors or self._wants_unit or self._relocations.steps)

    @property
    def has_background(self) -> bool:
        """Whether a backfill has keys that are not sent yet."""
        return bool(self._backfills)

    @property
    def takes_relocations(self) -> bool:
        """Whether the member can be expected to have what it was sent, and to accept the next unit."""
        is_regular = self.was_linked and not (self.overflowed or self.backs_off or self._overwritten)
        return is_regular and len(self._relocations.steps) < UNIT_RELOCATIONS_MAX_COUNT and self.recipient.needs_whole_units()

    def changed(self, store: str, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change] | None = None) -> None:
        """Queue changed keys."""
        self._queue(store, whole, deadlines, discount=self.recipient.needs_whole_units())

    def _queue(
        self, store: str, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change] | None, *, discount: bool
    ) -> None:
        # The outbox of a member that keeps refusing units must not grow without limit.
        discount = discount and self.was_linked and self.attempts < UNIT_REFUSALS_MAX_COUNT
        if not self.outbox.add(store, whole, deadlines, discount=discount):
            self.on_overflow()

    def traced(self, store: str, key: bytes, trace: Trace) -> None:
        """Attach a trace to the next request for a changed key."""
        self.writer.traced.add(store, key, trace)

    def add_floor(self, store: str) -> None:
        """Queue a store's floor."""
        self._floors[store] = None

    def send_floors(self, stores: Mapping[str, Store]) -> None:
        """Queue the floors that the member has not acknowledged yet."""
        for name, store in stores.items():
            if store.floor and self._acknowledged_floors.get(name) != store.floor:
                self.add_floor(name)

    def flushed(self, store: str) -> None:
        """Queue a store's floor, and drop the store's queued keys, which the floor covers."""
        self.outbox.forget(store)
        self.writer.traced.forget_store(store)
        self.add_floor(store)

    def add_backfill(self, backfill: Backfill) -> None:
        """Queue a backfill, to be sent alongside the units. An empty one completes at once."""
        if backfill.keys:
            self._backfills.append(backfill)
        backfill.check()

    def prompt(self) -> None:
        """Request immediate acks, which a member otherwise delays, for the requests in flight and the next ones."""
        self.wants_acks = not self.is_in_sync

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
            self.add_floor(store.name)
            # After an overflow, a comparison sends the keys.
            if not self.overflowed:
                self._queue(store.name, dict.fromkeys(store.keys(), COPIED), None, discount=True)

    def _forget_placed(self, relocations: Relocations) -> None:
        for name, key in relocations.placed:
            self.writer.versions.forget(name, key)

    def overwrite(self, store: str, keys: Collection[bytes]) -> None:
        """Make the next unit replace the member's versions of some keys, whatever their stamps."""
        self._overwritten.setdefault(store, set()).update(keys)
        self.outbox.add_copies(store, keys)

    def restart(self) -> None:
        """Drop all changes that the member has not acknowledged. It must compare its copies before it joins."""
        self._requeue()
        self.outbox.clear()
        self._floors, self._acknowledged_floors, self._overwritten = {}, {}, {}
        self.retry_at_ms, self.overflowed = 0, False
        self.token = next(self._tokens)

    def begin_epoch(self) -> None:
        """Make the next unit stand alone, so that the member takes it only in the ring version that it names."""
        self._requeue()

    def want_unit(self) -> None:
        """Send a unit even if nothing changes."""
        self._wants_unit = self.was_linked

    def unlinked(self) -> None:
        """Handle the loss of the link: backfills fail, and changes stay queued for the next link."""
        backfills, self._backfills = self._backfills, deque()
        for each in backfills:
            each.abort()
        self._requeue()
        self._wants_unit = False

    def linked(self, *, restarted: bool) -> None:
        """Handle a new link. A member that has ``restarted`` may have lost everything that it was sent."""
        # Also if it has the same boot number: a start on an old copy of its directory reuses one.
        self._acknowledged_floors.clear()
        self.attempts = self.retry_at_ms = 0
        self._requeue()
        if restarted:
            self.writer.versions.stamps.clear()

    def retry_now(self, now_ms: int) -> None:
        """Retry with the next send, without waiting for the back-off."""
        if self.retry_at_ms:
            self.attempts = self.retry_at_ms = 0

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

    def next_prompt(self, number: int) -> list[Payload]:
        """Return an ack request if a caller is waiting for acks or the window is full, and otherwise nothing."""
        frames: list[Payload] = []
        last = next(reversed(self.window.requests), None)
        # Ack requests count towards the window, so repeated ones could keep it full.
        is_due = self.wants_acks if self.window.is_open else last != self._last_prompt
        if last is not None and is_due and (name := self.window.requests[last].store) in self._stores:
            self.writer.number = self._last_prompt = number
            self.writer.write(name, b"", records_request(name, PROMPT, number), COPIED, None, frames)
        self.wants_acks = False
        return frames

    def next_backfill(self, now_ms: int, number: int, stream: int) -> Payload | None:
        """Return the next request of a backfill, for a stream or for 0, or None if there is nothing to send now."""
        self.writer.number, self.writer.stream = number, stream
        frames: list[Payload] = []
        # A key that no longer exists needs no request.
        while self._backfills and self.window.is_open and not frames:
            backfill = self._backfills[0]
            key = backfill.keys.popleft()
            if not backfill.keys:
                self._backfills.popleft()
            self.writer.write_key(self._stores[backfill.store], key, COPIED, now_ms, frames, backfill)
            backfill.check()
        return frames[0] if frames else None

    def _may_begin(self, now_ms: int) -> bool:
        if self.retry_at_ms <= now_ms:
            self.retry_at_ms = 0
        return self._is_unit_due and not (self.retry_at_ms or self._is_suspended) and self.window.is_open

    def _begin(self, now_ms: int, position: int, settled: int, reserve: Callable[[int], int]) -> None:
        """Turn what is queued into a unit."""
        stores = self._stores
        if any(stores.get(each.name) is not each for each in self._relocations.stores):
            self.drop_relocations()
        floors = {name: stores[name].floor for name in self._floors if name in stores and stores[name].floor}
        if self._overwritten and (self.recipient.is_old() or not self.recipient.needs_whole_units()):
            # A partial unit might lack their records. A member that gets such units compares its copies anyway.
            self._overwritten = {}
        for name, keys in self._overwritten.items():
            # An overflow may have removed them.
            self.outbox.add_copies(name, keys)
        unit, self._floors = OutgoingUnit(position, 0, self._pop_keys(), floors, deque()), {}
        unit.relocations, self._relocations = self._relocations, Relocations()
        unit.overwritten, self._overwritten = {name: keys for name, keys in self._overwritten.items() if name in stores}, {}
        unit.begun = self._begun.encode(self.window.replies_sent, self.frame_bytes)
        unit.first = reserve(unit.max_requests + UNIT_GAP_COUNT)
        unit.encode(self.writer, stores, now_ms, settled, self.recipient.epoch(), self.frame_bytes)
        if not (unit.keys or unit.floors):
            self._last_empty = position, self._last_with_changes
        self._units[position] = self._sending = unit
        self.window.last_sent, self.window.replies_sent, self._wants_unit = position, self._begun.replies.end, False

    def _pop_keys(self) -> dict[str, Keys]:
        """Remove the keys of the next unit from the outbox, and return those of existing stores."""
        outbox, stores, keys = self.outbox, self._stores, dict[str, list[tuple[bytes, Change]]]()
        if self.recipient.needs_whole_units():
            while (popped := outbox.pop_batch(len(outbox))) is not None:
                keys.setdefault(popped[0], []).extend(popped[1])
        else:
            size = 0
            for _ in range(PARTIAL_UNIT_KEYS_COUNT):
                if size > PARTIAL_UNIT_BYTES or (single := outbox.pop()) is None:
                    break
                name, key, change = single
                keys.setdefault(name, []).append((key, change))
                size += stores[name].table.size_of(key) if name in stores else 0
        return {name: some for name, some in keys.items() if name in stores}

    def on_overflow(self) -> None:
        """Handle dropped changes. The member must compare its copies."""
        self.overflowed = True
        self.token = next(self._tokens)
        self.drop_relocations()

    # Responses

    def acknowledged(self, number: int) -> None:
        """Handle a success response."""
        sent = self.window.pop(number)
        if sent.backfill is not None:
            sent.backfill.on_response(accepted=True)
        elif sent.operation == UNIT and sent.stamp > self._failed_up_to:
            self.window.last_confirmed = max(self.window.last_confirmed, sent.stamp)
            self.attempts = 0
            unit = self._units.pop(sent.stamp, None)
            if unit is not None:
                self._acknowledged_floors.update(unit.floors)
                self.acknowledged_bytes += unit.size

    def on_failure(self, number: int, response: Message | None, now_ms: int) -> None:
        """Send a failed unit's changes again, or end a backfill. An ack request needs no retry."""
        sent = self.window.requests[number]
        if sent.operation in (UNIT, PART) and sent.stamp > self._failed_up_to:
            unit = self._units.get(sent.stamp)
            keys: Mapping[str, Batch] = {sent.store: sent.batch} if unit is None else unit.keys
            self._requeue()
            self._refused(response, keys, now_ms)
        self.window.pop(number)
        if sent.backfill is not None:
            self._backfill_failed(sent.backfill, sent.key, response)
        elif response == CLOSED:
            self.recipient.on_closed()

    def _backfill_failed(self, backfill: Backfill, key: bytes, response: Message | None) -> None:
        self.failures += 1
        if is_full(response):
            self.recipient.on_full(backfill.store, 1)
        self.writer.versions.forget(backfill.store, key)
        backfill.on_response(accepted=False)
        if backfill in self._backfills:
            self._backfills.remove(backfill)

    def _refused(self, response: Message | None, keys: Mapping[str, Batch], now_ms: int) -> None:
        """Decide when to send the changes of a failed unit again."""
        if is_full(response):
            self._report_full(keys)
        self.refused += not (response is None or is_retryable(response))
        if self.attempts or is_full(response):
            # The first retry is immediate: most often the member lacked the base of a delta, and now gets the full value.
            self.retry_at_ms = now_ms + backoff_ms(self.attempts - 1)
        self.attempts += 1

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
        self._last_empty = 0, 0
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
        self._floors |= dict.fromkeys(unit.floors)
        for name, overwritten in unit.overwritten.items():
            self._overwritten.setdefault(name, set()).update(overwritten)
        for name, keys in unit.keys.items():
            self._put_back_keys(name, keys)

    def _put_back_keys(self, name: str, keys: Batch) -> None:
        whole = {key: Change(0, change.stamp, change.floor) if change.follows else change for key, change in keys}
        self._queue(name, whole, None, discount=True)
