"""Puts the units of all feeds into one order. It does no I/O.

The units of different feeds concern different slots, so their order matters in two cases only:

- After a handover, a feed's claim and everything behind it waits until the old primary's feed has released the slots.
- After a flush, all units wait until every feed with slots in that store has reached the new generation. They then become one unit,
  which empties the store and has only the changes of that generation.
"""

from collections import defaultdict, deque
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import FeedError
from hypercache.external_replicas.outbound.messages import Commit, Move, Section
from hypercache.limits import MIB
from hypercache.slots import SLOTS, from_numbered, without

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

_HELD_MAX_BYTES: Final = 16 * MIB
"""Beyond this, the feeds that have reported a flush keep their units until the others have followed."""


class Unit(msgspec.Struct):
    """Changes that the consumer must apply together."""

    sections: dict[str, list[bytes]]  # the encoded changes of each store
    key_count: int
    since: float  # the time of the oldest change
    generations: dict[str, int] = {}
    flushed: list[str] = []  # the stores to empty first


class _Stream(msgspec.Struct):
    """The data that has arrived from one feed."""

    sections: dict[str, list[bytes]] = {}  # of the unit that is incomplete
    queue: deque[Unit | Move] = msgspec.field(default_factory=deque)  # from a claim that waits
    slot_count: int = 0  # of all stores, after the last move that has arrived
    slots: dict[str, int] = {}  # as of the head of the queue
    generations: dict[str, int] = {}  # the same


class Merger:
    """Calls ``emit`` with each unit when its turn has come. `add` raises FeedError if the feeds contradict each other."""

    def __init__(self, emit: Callable[[Unit], None]) -> None:
        self.generations: dict[str, int] = {}  # the highest that any feed has reached
        self._emit = emit
        self._streams: defaultdict[int, _Stream] = defaultdict(_Stream)
        self._emitted_generations: dict[str, int] = {}
        self._held: list[Unit] = []  # until the feeds agree on the generations
        self._held_bytes = 0
        # By store and ring version, the slots that no feed has claimed yet, and the `Move.history` of each release.
        self._released: dict[tuple[str, int], list[tuple[int, tuple[str, int]]]] = {}

    @property
    def is_waiting(self) -> bool:
        """Whether a handover or a flush is incomplete."""
        return bool(self._held or self._released or any(each.queue for each in self._streams.values()))

    @property
    def waiting_units(self) -> list[Unit]:
        """The units whose turn has not come."""
        return [*self._held, *(each for stream in self._streams.values() for each in stream.queue if isinstance(each, Unit))]

    def is_blocked(self, node_id: int) -> bool:
        """Return whether a feed waits for another one's release, or for its flush while too much is held."""
        stream = self._streams[node_id]
        return bool(stream.queue) or (self._held_bytes > _HELD_MAX_BYTES and self._is_current(stream))

    def needs(self, node_id: int) -> bool:
        """Return whether a feed has slots, so that changes would be lost with it."""
        return self._streams[node_id].slot_count > 0

    def covers(self, stores: Iterable[str]) -> bool:
        """Return whether some feed has claimed each slot of these stores."""
        return all(sum(each.slots.get(name, 0).bit_count() for each in self._streams.values()) == SLOTS for name in stores)

    def add(self, node_id: int, event: Section | Commit | Move, since: float) -> None:
        """Take a feed's next event. ``since`` is the time of the oldest change in it."""
        stream = self._streams[node_id]
        if isinstance(event, Section):
            stream.sections.setdefault(event.store, []).append(event.data)
        elif isinstance(event, Commit):
            stream.queue.append(Unit(stream.sections, event.key_count, since, event.generations))
            stream.sections = {}
            self._advance(stream)
        else:
            stream.slot_count += len(event.slots) // 2 * (1 if event.is_claim else -1)
            stream.queue.append(event)
            while any([self._advance(each) for each in self._streams.values()]):  # noqa: C419 - each one gets its turn
                pass

    def _advance(self, stream: _Stream) -> bool:
        """Process a stream up to a claim that must wait. Return whether anything was processed."""
        count = len(stream.queue)
        while stream.queue:
            head = stream.queue[0]
            if isinstance(head, Unit):
                stream.generations = head.generations
                for name, generation in head.generations.items():
                    self.generations[name] = max(generation, self.generations.get(name, 0))
                self._held.append(head)
                self._held_bytes += sum(len(data) for sections in head.sections.values() for data in sections)
            elif not self._move(stream, head):
                break
            stream.queue.popleft()
            if self._held and all(map(self._is_current, self._streams.values())):
                self._emit_held()
        return len(stream.queue) < count

    def _move(self, stream: _Stream, move: Move) -> bool:
        """Apply a claim or a release. Return False if it must wait."""
        slots, key = from_numbered(move.slots), (move.store, move.ring_version)
        if not move.is_claim:
            self._released.setdefault(key, []).append((slots, move.history))
        elif move.ring_version:
            releases = self._released.get(key, [])
            if without(slots, sum(released for released, _ in releases)):
                return False
            if any(released & slots and history != move.history for released, history in releases):
                raise FeedError(f"store {move.store} was flushed while its slots were handed over")
            self._released[key] = [(rest, history) for released, history in releases if (rest := without(released, slots))]
            if not self._released[key]:
                del self._released[key]
            stream.generations = stream.generations | {move.store: move.history[1]}
        stream.slots[move.store] = stream.slots.get(move.store, 0) ^ slots
        return True

    def _is_current(self, stream: _Stream) -> bool:
        """Return whether a feed has reached the highest generation of each store in which it has slots."""
        return all(stream.generations.get(name, 0) == each for name, each in self.generations.items() if stream.slots.get(name))

    def _emit_held(self) -> None:
        held, self._held, self._held_bytes = self._held, [], 0
        generations = self.generations
        flushed = [name for name, generation in generations.items() if generation != self._emitted_generations.get(name, 0)]
        unit = Unit({}, sum(each.key_count for each in held), min(each.since for each in held), flushed=flushed)
        for each in held:
            for name, sections in each.sections.items():
                if each.generations.get(name, 0) == generations.get(name, 0):
                    unit.sections.setdefault(name, []).extend(sections)
        self._emitted_generations = dict(generations)
        self._emit(unit)
