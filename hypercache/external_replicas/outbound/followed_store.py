"""One store of an outbound feed: its changed keys, and the slots that the feed answers for.

After a takeover, the new primary also sends the keys that it has expired or evicted while it waited.
"""

from typing import TYPE_CHECKING, Any, NamedTuple

from hypercache.errors import FeedError
from hypercache.external_replicas.outbound._limits import FEED_UNIT_KEYS_COUNT
from hypercache.external_replicas.outbound.messages import Move
from hypercache.limits import FEED_FLUSH_WAIT_SECONDS, FEED_RESEND_MAX_COUNT
from hypercache.slots import ALL_SLOTS, SLOTS, slot_of, to_numbered, without
from hypercache.store.changed_keys import add_feed, new_changed_keys, remove_feed

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.external_replicas.outbound.placement import Placement
    from hypercache.ring import View
    from hypercache.store import Store


class _Gain(NamedTuple):
    """Slots that were assigned to this node, and that the feed has not claimed yet."""

    ring_version: int
    slots: int
    former_primaries: dict[int, int | None]
    given_up: int  # `WaitingSlots.given_up` at that time


class FollowedStore:
    """Records the changes of the node's primary slots, or with ``is_whole`` of all slots. ``on_change`` must not use the store.

    A flush starts a new *generation*, whose first unit has all keys of the claimed slots. Methods raise FeedError if the feed
    can no longer continue the data that it has sent.
    """

    def __init__(self, name: str, placement: Placement, on_change: Callable[[], None], *, is_whole: bool) -> None:
        self.name = name
        self.store: Store | None = None  # None until it exists and has slots here
        self.generation = 0
        self.assigned = self._claimed = ALL_SLOTS if is_whole else placement.assigned(name)
        self._placement = placement
        self._is_whole = is_whole
        self._gains: list[_Gain] = []
        self._losses: list[tuple[int, int]] = []  # the ring version and the slots that it has taken away
        # The keys that changed before their slots were claimed. The old primary's last unit lacks an expiry or an eviction here.
        self._early_keys: dict[bytes, None] = {}
        self._wanted_generation = 0
        self._wanted_since = 0.0
        self._recorder: Any = new_changed_keys([b""])
        self._recorder.on_first = on_change
        self._follow_slots()

    @property
    def pending_count(self) -> int:
        """The number of changed keys. A flush counts as one."""
        return abs(int(self._recorder.count)) + len(self._early_keys)

    @property
    def has_work(self) -> bool:
        """Whether there are changes or moves to report, now or soon."""
        return bool(self.pending_count or self._gains or self._losses or self._wanted_generation > self.generation)

    @property
    def is_leaving(self) -> bool:
        """Whether slots must be released now, before their next primary changes this node's copy."""
        return bool(self._losses)

    @property
    def is_settled(self) -> bool:
        """Whether the claimed slots can be read: none waits for data, and no flush has records left to restore."""
        if self.store is not None and self.store.table.settles:
            return False
        return self._is_whole or not self._placement.unserved(self.name, self._claimed & self.assigned)

    def attach(self, store: Store) -> None:
        """Record the changes of the store, if it has slots here."""
        if self.store is None and (self.assigned or self._claimed):
            self.store = store
            add_feed(store.table, self._recorder)

    def detach(self) -> None:
        """Stop recording."""
        if self.store is not None:
            remove_feed(self.store.table, self._recorder)
            self.store = None

    def ring_changed(self, old: View, ring_version: int) -> None:
        """Note the slots that have moved. It must be called before commands run under the new ring."""
        placement = self._placement
        before, self.assigned = self.assigned, self.assigned if self._is_whole else placement.assigned(self.name)
        gained, lost = without(self.assigned, before), without(before, self.assigned)
        if gained & self._claimed or without(lost, self._claimed):
            raise FeedError("slots have moved twice in a short time")
        if gained:
            former = placement.former_primaries(old, self.name, gained)
            self._gains.append(_Gain(ring_version, gained, former, placement.waiting_slots.given_up))
            self._follow_slots()
        if lost:
            self._losses.append((ring_version, lost))
        if not all(placement.are_running(each.former_primaries) for each in self._gains) or (gained and not placement.is_in_sync):
            raise FeedError("a primary has failed")

    def want_generation(self, generation: int, now: float) -> None:
        """Follow a flush that another feed has reported."""
        if not self._claimed:
            self.generation = max(self.generation, generation)
        elif generation > max(self.generation, self._wanted_generation):
            self._wanted_generation, self._wanted_since = generation, now

    def first_claim(self) -> list[Move]:
        """Return the claim of the slots with which the feed opens."""
        return [Move(self.name, True, 0, to_numbered(self._claimed))] if self._claimed else []

    def claim(self) -> list[Move]:
        """Claim the slots whose takeover has ended."""
        moves, waiting = [], []
        for gain in self._gains:
            if gain.given_up != self._placement.waiting_slots.given_up:
                raise FeedError("a primary has not handed its slots over in time")
            unserved = self._placement.unserved(self.name, gain.slots)
            if served := without(gain.slots, unserved):
                self._claimed |= served
                moves.append(self._move(gain.ring_version, served, is_claim=True))
            if unserved:
                waiting.append(gain._replace(slots=unserved))
        self._gains = waiting
        if moves:
            self._follow_slots()
        return moves

    def take(self, now: float) -> list[bytes]:
        """Return and forget the changed keys of the claimed slots. This may start a generation."""
        changed, store = self._recorder.take(), self.store
        keys = self._put_off_unclaimed(changed or ()) if self._gains or self._early_keys else list(changed or ())
        count = 0 if store is None else store.count
        # A large store waits for the flush itself, which is probably on its way.
        is_due = count <= FEED_UNIT_KEYS_COUNT or now >= self._wanted_since + FEED_FLUSH_WAIT_SECONDS
        if changed is not None and not (self._wanted_generation > self.generation and is_due):
            return keys
        if count > FEED_RESEND_MAX_COUNT:
            raise FeedError(f"the content of store {self.name} was replaced")
        self.generation = max(self.generation + 1, self._wanted_generation)
        claimed = self._claimed.to_bytes(SLOTS)
        return [key for key in store.keys() if claimed[slot_of(key)]] if store is not None and count else []  # noqa: SIM118

    def _put_off_unclaimed(self, changed: Iterable[bytes]) -> list[bytes]:
        """Add keys to `_early_keys`, and remove and return those whose slots are claimed."""
        self._early_keys.update(dict.fromkeys(changed))
        claimed = self._claimed.to_bytes(SLOTS)
        keys = [key for key in self._early_keys if claimed[slot_of(key)]]
        for key in keys:
            del self._early_keys[key]
        if len(self._early_keys) > FEED_RESEND_MAX_COUNT:
            raise FeedError(f"too many keys of store {self.name} have changed during a handover")
        return keys

    def release(self) -> list[Move]:
        """Release the slots that have moved away. Their last changes must have been taken."""
        losses, self._losses = self._losses, []
        moves = [self._move(ring_version, slots, is_claim=False) for ring_version, slots in losses]
        for _, slots in losses:
            self._claimed = without(self._claimed, slots)
            self._follow_slots()
        return moves

    def _move(self, ring_version: int, slots: int, *, is_claim: bool) -> Move:
        floor = 0 if self.store is None else self.store.floor
        return Move(self.name, is_claim, ring_version, to_numbered(slots), (str(floor), self.generation))

    def _follow_slots(self) -> None:
        slots, keyspace = self.assigned | self._claimed, self._placement.keyspace
        self._recorder.limit_to(slots.to_bytes(SLOTS))
        # A node that returns may learn of an old flush only during the takeover. Its first claim then has the right floor.
        self._recorder.ignores_floors = not self._claimed
        store = keyspace.named(self.name) if self._is_whole else keyspace.stores.get(self.name)
        if not slots:
            self.detach()
        elif store is not None:
            self.attach(store)
