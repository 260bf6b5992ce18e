"""The state machine of raft stores. The same entries give every member the same records.

Only entries advance the time: a key expires on all members at the first entry whose timestamp reaches its deadline. Local reads,
memory pressure and a process's hash seed do not affect the state.
"""

import hashlib
import random
import secrets
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.msgpack import Ext
from twisted.logger import Logger

from hypercache.changes._large_values import LargeValues
from hypercache.cluster_state.state import Level, StoreDefinition
from hypercache.errors import ConfigurationError, MalformedMessageError
from hypercache.listeners import Listeners
from hypercache.raft_stores._limits import RAFT_SNAPSHOT_PIECE_BYTES
from hypercache.raft_stores.applier import Applier
from hypercache.raft_stores.batches import CURRENT_RULES, LEVEL_3_RULES, LEVEL_6_RULES, LEVEL_7_RULES, decode_batch, encode_answer
from hypercache.raft_stores.snapshot_chunks import END, frame, frame_in_pieces, frames
from hypercache.resp.execution.batch import batch_keys
from hypercache.resp.execution.effects import logged_value
from hypercache.resp.execution.import_source import IMPORTER_BIT
from hypercache.resp.execution.refusing_log import RefusingLog
from hypercache.resp.replies import error, null_array
from hypercache.store import EvictionPolicy, Store, built_in_policies, policy_named
from hypercache.values import encoded
from hypercache.values._pieces import array_header, encoded_pieces, is_plain_string
from hypercache.values._versions import LargeValue, large_value
from hypercache.values.tags import with_tags

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from hypercache.resp.contracts import StoreLog
    from hypercache.store.store import Events
    from hypercache.store.table import Frozen

_log = Logger()
_NO_STORE: Final = error("ERR no such store")
_RECORD_BYTES: Final = 16
"""The maximum overhead of a record in a snapshot, besides its key and value."""

_TYPED: Final = 1
"""The MessagePack extension type for values other than strings."""

_BIN_32: Final = b"\xc6"
_EXT_32: Final = b"\xc9"

_Record = tuple[bytes, bytes | Ext, int]
_encode: Final = msgspec.msgpack.Encoder().encode
_head: Final = msgspec.msgpack.Decoder(int)
_records: Final = msgspec.msgpack.Decoder(tuple[int, list[_Record]])


def dropped_log(name: str) -> RefusingLog:
    """Return the stand-in log for clients that still have a dropped store selected."""
    return RefusingLog(f"ERR no such store '{name}': it was dropped")


_NO_GATEWAY: Final = RefusingLog("CLUSTERDOWN this node takes no part in the Raft group")


class LoadedStores(msgspec.Struct):
    """The raft stores in a decoded snapshot: the log time, and the stores by number."""

    now_ms: int
    stores: dict[int, Store]


class RaftStores:
    """The state of all stores of level raft."""

    def __init__(
        self,
        policies: Mapping[str, EvictionPolicy] | None = None,
        report_failure: Callable[[str, Exception], None] = lambda _, failure: None,
        touched: Callable[[], None] = lambda: None,
        events: Callable[[], Events | None] = lambda: None,
        is_own_entry: Callable[[], bool] = lambda: True,
    ) -> None:
        self.stores: dict[str, Store] = {}  # by name; `Keyspace.logged` is the same object
        self.now_ms = 0  # log time, Unix milliseconds
        self.applied_index = 0  # index of the last applied entry; too low from the installation of a snapshot to the next entry
        # Returns the receiver of keyspace events, or None. Only one member publishes them.
        self.events = events
        self.touched = touched  # called when entries may have changed keys that clients have read here
        # Called for each batch of commands with the store's number, the batch's keys, its proposer, and whether its marks held.
        self.batch_applied: Listeners[[int, list[bytes], int, bool]] = Listeners()
        self.flushed: Listeners[[str]] = Listeners()  # called with the name of a store that an entry has flushed
        self.reservation_applied: Listeners[[list[bytes]]] = Listeners()  # called with each command for store 0
        self._is_own_entry = is_own_entry  # returns True at only one of the members that apply an entry
        self._by_number: dict[int, Store] = {}
        self._importing = False
        self._policies = built_in_policies() if policies is None else policies
        self._applier = Applier(report_failure)
        self._events: Events | None = None
        self._open: Callable[[int], StoreLog] | None = None

    # Store definitions

    def open(self, log_of: Callable[[int], StoreLog]) -> None:
        """Start serving clients. ``log_of`` takes a store's number and returns the log for its commands."""
        self._open = log_of
        for number, store in self._by_number.items():
            store.log = log_of(number)

    def define(self, definitions: Mapping[str, StoreDefinition]) -> None:
        """Create, change and drop stores to match the definitions in the cluster state."""
        wanted = {each.created_index: each for each in definitions.values() if each.level == Level.RAFT}
        for number in self._by_number.keys() - wanted.keys():
            self._drop(number)
        for number in sorted(wanted.keys() - self._by_number.keys()):
            self._add(number, self._make(wanted[number]))
        for number, definition in wanted.items():
            store = self._by_number[number]
            store.maxmemory, store.ttl_ms = definition.maxmemory, definition.ttl_ms
            if store.policy.name != definition.eviction:
                store.policy = self._policy_of(definition)

    def _policy_of(self, definition: StoreDefinition) -> EvictionPolicy:
        try:
            return policy_named(definition.eviction, self._policies)
        except ConfigurationError:
            _log.warn("store {name}: {eviction} is no policy here", name=definition.name, eviction=definition.eviction)
            return self._policies["none"]

    def _make(self, definition: StoreDefinition) -> Store:
        policy = self._policy_of(definition)
        # The generator serves only for sampling, which is local to this node.
        rng = random.Random(definition.created_index)
        store = Store(definition.name, origin=0, rng=rng, policy=policy, maxmemory=definition.maxmemory, ttl_ms=definition.ttl_ms)
        store.table.keeps_field_order = True
        store.advance(self.now_ms)
        store.events = self._events
        store.instance = secrets.token_hex(8).encode()
        return store

    def _add(self, number: int, store: Store) -> None:
        store.log = _NO_GATEWAY if self._open is None else self._open(number)
        store.importing = self._importing
        self._by_number[number] = self.stores[store.name] = store

    def _drop(self, number: int) -> None:
        store = self._by_number.pop(number)
        store.log = dropped_log(store.name)
        store.discard_all()
        # A client that has it selected keeps the store object alive.
        store.release_all()
        if self.stores.get(store.name) is store:
            del self.stores[store.name]

    # Entries

    def set_importing(self, *, importing: bool) -> None:
        """Turn import mode on or off, as the next entry says. At its end, the keys that have expired meanwhile are removed."""
        if importing != self._importing:
            self._importing = importing
            for store in self._by_number.values():
                store.importing = importing
                store.expire_due()
            self.touched()

    def advance(self, when_ms: int) -> None:
        """Advance the log time to ``when_ms`` (Unix milliseconds), never backwards, and expire the keys that are due."""
        events = self.events()
        if events is not self._events:
            self._events = events
            for store in self._by_number.values():
                store.events = events
        if when_ms > self.now_ms:
            self.now_ms = when_ms
            for store in self._by_number.values():
                if store.soonest <= when_ms:
                    store.advance(when_ms)
                    store.expire_due()
                    self.touched()

    def apply(self, when_ms: int, seed: int, batch: bytes, proposer: int = 0) -> bytes:
        """Apply an entry with the leader's time and seed. Returns its result, which is empty if the entry is malformed."""
        self.advance(when_ms)
        now = self.now_ms
        try:
            units = decode_batch(batch)
        except MalformedMessageError as exc:
            _log.error("{fault}", fault=exc)
            return b""
        applier, rules = self._applier, units[0] if units else None
        applier.begin(
            seed,
            uses_legacy_rules=rules not in (LEVEL_3_RULES, LEVEL_6_RULES, LEVEL_7_RULES, CURRENT_RULES),
            has_current_rules=rules in (LEVEL_6_RULES, LEVEL_7_RULES, CURRENT_RULES),
            estimates_stream_nodes=rules not in (LEVEL_7_RULES, CURRENT_RULES),
            precedes_level_8=rules != CURRENT_RULES,
        )
        replies = []
        for number, resp, requests in units:
            store = self._by_number.get(number)
            if store is None:
                for request in () if number else requests:
                    self.reservation_applied(request)
                replies.append([_NO_STORE] * len(requests))
                continue
            if store.now_ms != now:
                store.advance(now)
            flushes, hits, misses = store.local_flushes, store.hits, store.misses
            replies.append(applier.run(store, resp, requests))
            if not self._is_own_entry():
                # Every member runs the command, but its look-ups count once.
                store.hits, store.misses = hits, misses
            if store.local_flushes != flushes:
                self.flushed(store.name)
            if len(requests) == 1 and (keys := batch_keys(requests[0])):
                self.batch_applied(number, keys, proposer, replies[-1][0] != null_array(resp & ~IMPORTER_BIT))
            if store.soonest <= now:
                # A command set a deadline in the past.
                store.expire_due()
        self.touched()
        return encode_answer(replies)

    # Queries for the leader's maintenance

    def due(self, now_ms: int) -> bool:
        """Return True if an entry with this time, in Unix milliseconds, would expire a key."""
        return any(store.soonest <= now_ms for store in self._by_number.values())

    def numbered(self, number: int) -> Store | None:
        """Return a store by its number in the log."""
        return self._by_number.get(number)

    def over_bound(self) -> list[tuple[int, Store]]:
        """Return the stores, with their numbers, that exceed their memory limit on this node and allow eviction."""
        return [
            (number, store)
            for number, store in self._by_number.items()
            if store.maxmemory and store.policy.evicts and store.used_bytes() > store.maxmemory
        ]

    # Snapshots

    def prepare_freeze(self) -> bool:
        """Do a short part of the work that open backups would add to `freeze`. Return True if none is left."""
        return all(store.prepare_freeze() for store in self._by_number.values())

    def freeze(self) -> Iterator[bytes]:
        """Return a point-in-time snapshot as chunks, which may be consumed later or on another thread."""
        frozen = [(number, store.freeze(reads_versions=True)) for number, store in sorted(self._by_number.items())]
        return _snapshot_chunks(self.now_ms, frozen)

    def load(self, stream: Iterable[bytes], definitions: Mapping[str, StoreDefinition]) -> LoadedStores:
        """Decode the chunks of `freeze` without changing live state. Raises MalformedMessageError if they are corrupt."""
        return self.load_frames(frames(stream), definitions)

    def load_frames(self, payloads: Iterator[bytes], definitions: Mapping[str, StoreDefinition]) -> LoadedStores:
        """Like `load`, but take frame payloads (`hypercache.raft_stores.snapshot_chunks`)."""
        stores = {each.created_index: self._make(each) for each in definitions.values() if each.level == Level.RAFT}
        try:
            now_ms = _head.decode(next(payloads, b""))
            for payload in payloads:
                if not payload:
                    break
                number, records = _records.decode(payload)
                load = stores[number].load
                for key, value, deadline in records:
                    load(key, _value_in(value) if isinstance(value, Ext) else value, deadline)
            else:
                raise MalformedMessageError("a snapshot ends within the stores")
        except (msgspec.MsgspecError, KeyError) as exc:
            raise MalformedMessageError(f"the stores of a snapshot are damaged: {exc}") from None
        for store in stores.values():
            store.advance(now_ms)
        return LoadedStores(now_ms, stores)

    def adopt(self, loaded: LoadedStores) -> None:
        """Install a loaded snapshot.

        Existing store objects are reused, as clients may have them selected. `define` drops the rest.
        """
        self.now_ms = loaded.now_ms
        for number, store in loaded.stores.items():
            existing = self._by_number.get(number)
            if existing is None:
                self._add(number, store)
            else:
                existing.become(store)
                existing.advance(loaded.now_ms)
                existing.invalidated = None
        if self.due(self.now_ms):
            # Only import mode leaves expired keys in a snapshot. No read may remove them before the next entry.
            self.set_importing(importing=True)

    def digest(self) -> int:
        """Return an order-independent checksum of the log time and all records."""
        total = self.now_ms
        for number, store in self._by_number.items():
            for key, value, deadline in store.freeze().records():
                record = _encode((number, key, _written(encoded(value)), deadline))
                total += int.from_bytes(hashlib.blake2b(record, digest_size=8).digest(), "big")
        return total & 0xFFFF_FFFF_FFFF_FFFF


def _written(value: bytes) -> bytes | Ext:
    """Return a value in snapshot form. A release that supports only strings rejects the other types."""
    return value if type(value) is bytes else Ext(_TYPED, bytes(value))


def _value_in(written: Ext) -> Any:
    if written.code != _TYPED:
        raise MalformedMessageError(f"the stores of a snapshot have an extension of kind {written.code}")
    data, large = bytes(written.data), LargeValues(free=lambda _: None)
    ahead = large.add(data)
    if (steps := large.steps()) is not None:
        # A snapshot is loaded on a thread, which passes the interpreter lock to the event loop between the steps.
        for _ in steps:
            pass
        if (value := ahead.take()) is not None:
            return with_tags(value, ahead.tag_list)
    return logged_value(data)


def _large_record(number: int, key: bytes, large: LargeValue, deadline: int) -> Iterator[bytes]:
    """Return the frame of ``(number, [(key, value, deadline)])``. No step holds the interpreter lock for long."""
    pieces = list(encoded_pieces(large))
    size = sum(map(len, pieces)).to_bytes(4)
    value_head = _BIN_32 + size if is_plain_string(large) else _EXT_32 + size + bytes((_TYPED,))
    head = array_header(2) + _encode(number) + array_header(1) + array_header(3) + _encode(key) + value_head
    return frame_in_pieces([head, *pieces, _encode(deadline)])


def _snapshot_chunks(now_ms: int, stores: list[tuple[int, Frozen]]) -> Iterator[bytes]:
    yield frame(_encode(now_ms))
    while stores:
        number, frozen = stores.pop(0)
        records: list[_Record] = []
        size = 0
        for key, stored, deadline in frozen.records():
            if (large := large_value(stored, frozen)) is not None:
                yield from _large_record(number, key, large, deadline)
                continue
            value = encoded(stored)
            record_bytes = len(key) + len(value) + _RECORD_BYTES
            size += record_bytes
            if size > RAFT_SNAPSHOT_PIECE_BYTES and records:
                yield frame(_encode((number, records)))
                records, size = [], record_bytes
            records.append((key, _written(value), deadline))
        if records:
            yield frame(_encode((number, records)))
    yield END
