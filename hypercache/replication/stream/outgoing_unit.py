"""Encodes queued keys and floors as the parts and the commit of a unit (`hypercache.changes.units`)."""

from collections import deque
from itertools import batched
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.changes.message_builder import EncodedRequest, records_request
from hypercache.changes.outbox import COPIED, Change
from hypercache.changes.record_batches import encode_records_batch
from hypercache.changes.stamps import milliseconds_of
from hypercache.changes.units import PART, UnitHead, commit_request, forget_request
from hypercache.limits import UNIT_DEADLINE_ONLY_MIN_BYTES
from hypercache.replication.stream._limits import FORGET_KEYS_COUNT
from hypercache.replication.stream._relocations import Relocations

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.replication.stream.request_writer import RequestWriter
    from hypercache.store import Store

Keys = list[tuple[bytes, Change]]

_COMMIT_BYTES: Final = 512
"""Maximum size of a commit, excluding its batch and its begun requests."""


class OutgoingUnit(msgspec.Struct):
    """A unit that was built in Python and is not acknowledged yet."""

    position: int
    first: int  # the first request number
    keys: dict[str, Keys]
    floors: dict[str, int]
    requests: deque[EncodedRequest]  # those not sent yet
    size: int = 0
    singles: list[tuple[str, bytes, EncodedRequest, int]] = []  # the keys that have a part of their own, with their values' sizes
    fragmented: set[int] = set()  # the numbers of the parts in flight that the link sends in fragments
    relocations: Relocations = msgspec.field(default_factory=Relocations)
    overwritten: dict[str, set[bytes]] = {}  # by store, the keys that the replica forgets before it applies the others
    begun: bytes = b""  # as in `UnitHead`

    @property
    def max_requests(self) -> int:
        """At most how many parts it has."""
        keys = sum(map(len, self.keys.values())) + sum(map(len, self.overwritten.values()))
        return keys + len(self.floors) + len(self.relocations.steps)

    @property
    def _next_number(self) -> int:
        return self.first + len(self.requests)

    def _add(self, request: EncodedRequest) -> None:
        self.requests.append(request)
        self.size += len(request.payload)

    def encode(
        self, writer: RequestWriter, stores: Mapping[str, Store], now_ms: int, settled: int, epoch: int, frame_bytes: int
    ) -> None:
        """Read the records and build the requests.

        ``settled`` is as in `UnitHead`. ``frame_bytes`` is the largest payload that the link does not fragment.
        """
        for name, keys in self.overwritten.items():
            for some in batched(sorted(keys), FORGET_KEYS_COUNT, strict=False):
                self._add(forget_request(name, some, self._next_number))
            for key in keys:
                writer.versions.forget(name, key)
        for step in self.relocations.steps:
            self._add(writer.framer.part(stores[step.message.store], *step, self._next_number))
        for name in self.floors:
            self._add(writer.framer.floor(stores[name], self._next_number))
        batches: list[tuple[str, bytes]] = []
        for name, changes in self.keys.items():
            self._encode_keys(writer, stores[name], changes, now_ms, batches)
        fits = bool(batches) and len(batches[-1][1]) + len(self.begun) + _COMMIT_BYTES <= frame_bytes
        last_store, last_batch = batches.pop() if fits else ("", b"")
        for name, batch in batches:
            self._add(records_request(name, batch, self._next_number, PART))
        latest = max([stores[name].stamp for name in (*self.keys, *self.floors)], default=0)
        head = UnitHead(self.position, writer.window.last_sent, settled, len(self.requests), self.begun)
        self._add(commit_request(head, milliseconds_of(latest), last_store, last_batch, self._next_number, epoch))
        while self.singles:
            writer.note_version(*self.singles.pop())
        writer.traced.traces.clear()

    def _encode_keys(self, writer: RequestWriter, store: Store, keys: Keys, now_ms: int, batches: list[tuple[str, bytes]]) -> None:
        """Add a store's keys as parts and ``batches``."""
        name, versions, traces = store.name, writer.versions, writer.traced.traces
        if placed := self.relocations.placed:
            keys = [each for each in keys if placed.get((name, each[0])) != store.table.stamp_of(each[0])]
        singles = keys
        if store.conflict_resolver is None and writer.batches_fit:
            unbatched: Any = {**versions.stamps, **traces} if traces else versions.stamps
            keys = [(each[0], COPIED) if each[1].follows and _is_small(store, each[0]) else each for each in keys]
            singles, start = [], 0
            while start < len(keys):
                batch, in_batch, individual, start = encode_records_batch(store, keys, start, unbatched)
                singles += individual
                if in_batch:
                    batches.append((name, batch))
        for key, change in singles:
            base, record = versions.of(name, key), store.record(key)
            trace = traces.get((name, key))
            request = writer.framer.change(store, key, change, now_ms, self._next_number, trace=trace, base_stamp=base, flags=PART)
            if request is not None:
                self._add(request)
                self.singles.append((name, key, request, 0 if record is None else record.size))


def _is_small(store: Store, key: bytes) -> bool:
    """Return True if a record is so small that a new deadline is sent with its value, which needs no base."""
    record = store.record(key, packed=True)
    return record is None or record.size < UNIT_DEADLINE_ONLY_MIN_BYTES
