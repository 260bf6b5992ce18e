"""Encodes records as the RDB entries and commands that Redis 7.0, Redis 8 and Valkey 9 all accept.

A replica does not report errors. So data that only some servers take is sent only if an option names its kind
(`hypercache.config.data_kinds`). Otherwise the encoder raises FeedError, unless that kind is excluded. A hash is sent without its
field TTLs first, because Valkey 9.1 cannot restore our DUMP of them.

`tests/external_replicas/test_extremes.py` moves these values to and from real servers:

- Stream ids that differ by 2**63 or more in one part begin a new node, because a listpack node holds signed differences.
- Redis 8.8 and Valkey 9.1 changed the listpack encoding of a stream field or value of 16,378, 2,097,146 or 268,435,450 bytes, and
  a server aborts when it reads the other form. Such a stream is sent up to that node, then with XADD and XSETID. DUMP and
  ``redis-cli --rdb`` have no commands and no known reader, so they use the encoding of Redis 8.8.
- Redis refuses a field TTL after the year 4199, which a dump of Valkey can have. It gets the latest that it accepts.
- Redis 7.4 and Valkey refuse LREM with a count of -2**63. They get a count of 0.
- The delivery count after XCLAIM with FORCE depends on the feature level, so it is sent as RETRYCOUNT.
"""

from collections import defaultdict, deque
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, Final

from hypercache.config.data_kinds import FIELD_TTLS, PORTABLE_KINDS, TAGS, kind_of_type
from hypercache.core import _compiled
from hypercache.core.dumps import crc64, encode_large, encode_value
from hypercache.errors import FeedError
from hypercache.external_replicas.deltas import changed_fields, replayable
from hypercache.external_replicas.refusals import would_lack
from hypercache.limits import DELTA_VALUE_MIN_BYTES, KIB
from hypercache.resp.arguments import INT64_MAX
from hypercache.slots import SLOTS, slot_of
from hypercache.store._frozen_record import FROZEN_MIN_BYTES
from hypercache.store.operation_log import encoded_command
from hypercache.store.rdb_snapshot import large_entry
from hypercache.store.tagging import tag_stats
from hypercache.values import measured, rdb, type_name_of, type_of
from hypercache.values._pieces import untagged_pieces
from hypercache.values._rdb_pieces import TYPES
from hypercache.values._versions import LargeValue
from hypercache.values.expiring_hashes import ExpiringHash, has_field_ttls
from hypercache.values.hashes import Hash
from hypercache.values.lists import List
from hypercache.values.sets import Set
from hypercache.values.sorted_sets import SortedSet
from hypercache.values.streams import Stream
from hypercache.values.tags import Tagged, without_tags

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable, Iterator, Sequence

    from hypercache.store import Store
    from hypercache.store.rdb_snapshot import RdbSnapshot
    from hypercache.store.table import Row
    from hypercache.values._pieces import Piece
    from hypercache.values.rdb_modules import Converters

EXCLUDED: Final = "exclude-"
"""With a kind of data, an option: the replica goes without it. The name of a kind alone is an option too: the replica takes it."""

LATE_FIELD_TTLS: Final = "late-field-ttls"
"""An option: its HPEXPIREAT accepts any deadline, as that of Valkey does."""

COMMANDS: Final = "commands"
"""An option: the client gets the commands that follow the snapshot."""

_REDIS_TYPES: Final = (bytes, List, Set, SortedSet, Hash, Stream)
_NATIVE_TYPES: Final = (*_REDIS_TYPES, ExpiringHash)
_FIELDS_PER_COMMAND_COUNT: Final = 1000
_STEP_KEYS_COUNT: Final = 1024
_BATCH_BYTES: Final = 64 * KIB
_STRING_VERSION_MIN_BYTES: Final = 64 * KIB
"""The version of a shorter string is kept only once it was changed in place. Most are only ever overwritten."""

_LEFT_OUT_MAX_COUNT: Final = 100_000
"""Beyond this many, keys that are left out are counted only in the snapshot."""


def _split_stream(key: bytes, value: Any) -> tuple[Any, list[Sequence[bytes]]]:
    """Return the part of a value that all servers can restore, and the commands that add the rest.

    Servers differ in the encoding of some stream entries, and Redis does not announce its version.
    """
    if not isinstance(value, Stream) or (count := rdb.portable_nodes(value)) == len(value.nodes):
        return value, []
    head = Stream()
    head.fill(value.nodes[:count])
    head.last_id, head.added, head.groups = head.top_id, value.added, value.groups
    entries = value.range(value.nodes[count].ids[0])
    # XSETID refuses other numbers, which the cluster has only after an XSETID of its own.
    added, deleted_id = min(max(value.added, len(value)), INT64_MAX), min(value.deleted_id, value.last_id)
    return head, [
        *((b"XADD", key, b"%d-%d" % entry, *row) for entry, row in entries),
        (b"XSETID", key, b"%d-%d" % value.last_id, b"ENTRIESADDED", b"%d" % added, b"MAXDELETEDID", b"%d-%d" % deleted_id),
    ]


def _is_portable(large: LargeValue) -> Generator[bytes, None, bool]:
    """Return whether `_split_stream` would leave a value whole. Yield an empty piece after each node of a stream."""
    for node in large.value.nodes if large.version.kind.values is Stream else ():
        if not rdb.is_portable(node):
            return False
        yield b""
    return True


def _command_pieces(before: Sequence[bytes], size: int, pieces: Iterable[Piece], after: Sequence[bytes]) -> Iterator[Piece]:
    """Yield a command in RESP. The argument between ``before`` and ``after`` has ``size`` bytes, and is given in pieces."""
    head, tail = (b"".join(b"$%d\r\n%b\r\n" % (len(each), each) for each in arguments) for arguments in (before, after))
    yield b"*%d\r\n%b$%d\r\n" % (len(before) + 1 + len(after), head, size)
    yield from pieces
    yield b"\r\n" + tail


def _drained(pieces: deque[bytes]) -> Iterator[bytes]:
    """Remove and yield the pieces, so that they are freed one by one."""
    while pieces:
        yield pieces.popleft()


class _Batches:
    """Encoded commands, joined as they are added. No single step then joins or frees millions of them."""

    def __init__(self) -> None:
        self._full: list[bytes] = []
        self._last = bytearray()

    def __iter__(self) -> Iterator[bytes]:
        return chain(self._full, [bytes(self._last)] if self._last else ())

    def extend(self, commands: Iterable[bytes]) -> None:
        for data in commands:
            self._last += data
            if len(self._last) >= _BATCH_BYTES:
                self._full.append(bytes(self._last))
                self._last.clear()


class RedisEncoder:
    """The `hypercache.external_replicas.outbound.feed.Encoder` of one replica. It tracks the versions of its large values."""

    def __init__(self, options: frozenset[str], converters: Converters) -> None:
        self.resent_bytes = 0
        self._options = options
        self._converters = converters
        self._versions: defaultdict[str, dict[bytes, tuple[int, int]]] = defaultdict(dict)  # the stamp and the deadline
        self._forgotten: set[str] = set()  # the stores whose snapshot says nothing about the replica's versions any more
        self._left_out: defaultdict[str, set[bytes]] = defaultdict(set)
        self._unnamed_left_out = 0
        self._after_snapshot: defaultdict[str, _Batches] = defaultdict(_Batches)  # the commands that complete it

    @property
    def left_out(self) -> int:
        """The number of keys whose type is excluded."""
        return self._unnamed_left_out + sum(map(len, self._left_out.values()))

    def snapshot(self, store: Store, owned: bytes) -> RdbSnapshot:
        """Take a snapshot without tags, field TTLs and the types that are left out."""
        return store.open_snapshot(owned, store.now_ms, partial(self._entry, store))

    def after_snapshots(self) -> Iterator[tuple[str, bytes]]:
        """Yield the commands that add what the snapshots lack: field TTLs, and stream entries without a portable encoding."""
        while self._after_snapshot:
            name, batches = self._after_snapshot.popitem()
            for data in batches:
                yield name, data

    def forget(self, store: str, slots: int) -> None:
        """Send the next change of each large value of a slot set in full."""
        flags = slots.to_bytes(SLOTS)
        self._versions[store] = {key: version for key, version in self._versions[store].items() if not flags[slot_of(key)]}
        self._forgotten.add(store)
        if 0 not in flags:
            self._left_out.pop(store, None)

    def changes(self, store: Store, keys: list[bytes]) -> Iterator[bytes | Iterator[Piece]]:
        """Yield the commands for some changed keys. Those that send a large value are an iterator of pieces."""
        versions, left_out = self._versions[store.name], self._left_out[store.name]
        if EXCLUDED + TAGS not in self._options and tag_stats(store)[0]:
            for key in filter(store.table.tags, keys):
                self._require_excluded(TAGS, key)
        for start in range(0, len(keys), _STEP_KEYS_COUNT):
            step = keys[start : start + _STEP_KEYS_COUNT]
            known = {key: versions.pop(key) for key in versions.keys() & step} if versions else {}
            if left_out:
                left_out.difference_update(step)
            commands, others = _compiled.state_commands(store.table, step, DELTA_VALUE_MIN_BYTES)
            yield commands
            for key in others:
                found = self._commands(store, key, known.get(key))
                yield b"".join(map(encoded_command, found)) if isinstance(found, list) else found

    def _entry(self, store: Store, row: Row) -> bytes | Iterator[Piece]:
        return self._large_entry(store, row) if type(row[1]) is LargeValue else self._whole_entry(store, row)

    def _large_entry(self, store: Store, row: Row) -> Iterator[Piece]:
        key, large, deadline, stamp = row
        kind = large.version.kind.values
        if large.tags:
            self._require_excluded(TAGS, key)
        if kind not in _NATIVE_TYPES or (COMMANDS in self._options and not (yield from _is_portable(large))):
            # Only hashes, sets and sorted sets can have changed since the snapshot was taken.
            yield self._whole_entry(store, (key, large.value, deadline, stamp))
            return
        if store.name not in self._forgotten and key not in self._versions[store.name]:
            self._remember_large(store, key, deadline, stamp)
        yield from large_entry(key, deadline, self._large_pieces(key, large, self._after_snapshot[store.name]))

    def _large_pieces(self, key: bytes, large: LargeValue, rest: _Batches) -> Iterator[Piece]:
        """Yield the RDB encoding of a value without its field TTLs, and add the commands that set them to ``rest``."""
        if large.version.kind.values is not ExpiringHash:
            yield from encode_large(large)
            return
        yield TYPES[Hash]
        yield rdb.encode_length(large.version.count)
        for rows in large.batches():
            commands = self._ttl_commands(key, zip(rows[::3], rows[2::3], strict=True))
            rest.extend(map(encoded_command, commands))
            del rows[2::3]
            yield _compiled.rdb_items(rows)

    def _whole_entry(self, store: Store, row: Row) -> bytes:
        key, tagged, deadline, stamp = row
        if type(tagged) is Tagged:
            self._require_excluded(TAGS, key)
        value = without_tags(tagged)
        head, rest = _split_stream(key, value) if COMMANDS in self._options else (value, [])
        pieces = self._pieces(key, head)
        if pieces is None:
            self._unnamed_left_out += not self._leave_out(store, key)
            return b""
        if store.name not in self._forgotten and key not in self._versions[store.name]:
            self._remember(store, key, value, deadline, stamp)
        if has_field_ttls(value):
            rest = self._set_field_ttls(key, value, value.deadlines)
        if rest:
            self._after_snapshot[store.name].extend(map(encoded_command, rest))
        return rdb.file_entry(key, deadline, pieces)

    def _commands(self, store: Store, key: bytes, known: tuple[int, int] | None) -> list[Sequence[bytes]] | Iterator[Piece]:
        found = store.table.record(key)
        if found is None:
            return [(b"UNLINK", key)]
        value, deadline, stamp = without_tags(found[0]), found[1], found[2]
        commands = None if known is None else self._delta(store, key, value, known[0], stamp)
        if known is not None and commands is not None:
            if deadline != known[1]:
                commands.append((b"PEXPIREAT", key, b"%d" % deadline) if deadline else (b"PERSIST", key))
        elif measured(value) >= FROZEN_MIN_BYTES and type_of(value).values in _NATIVE_TYPES:
            self._remember(store, key, value, deadline, stamp)
            return self._large_commands(key, store.freeze_value(value), deadline, is_resent=known is not None)
        elif type(value) is bytes:
            commands = [(b"SET", key, value, b"PXAT", b"%d" % deadline) if deadline else (b"SET", key, value)]
        elif commands := self._restore(key, value, deadline):
            self.resent_bytes += 0 if known is None else sum(sum(map(len, each)) for each in commands)
        else:
            self._leave_out(store, key)
            # The key may have had another type before.
            return [(b"UNLINK", key)]
        self._remember(store, key, value, deadline, stamp)
        return commands

    def _large_commands(self, key: bytes, large: LargeValue, deadline: int, *, is_resent: bool) -> Iterator[Piece]:
        """Yield the commands that send a whole value. The pieces are empty until the size of the value is known."""
        if type(large.value) is bytes:
            expiry = (b"PXAT", b"%d" % deadline) if deadline else ()
            yield from _command_pieces((b"SET", key), len(large.value), untagged_pieces(large), expiry)
            return
        if not (yield from _is_portable(large)):
            data = b"".join(map(encoded_command, self._restore(key, large.value, deadline)))
            self.resent_bytes += len(data) if is_resent else 0
            yield data
            return
        dump: deque[bytes] = deque()
        rest = _Batches()
        checksum = size = 0
        for piece in chain(self._large_pieces(key, large, rest), [rdb.VERSION.to_bytes(2, "little")]):
            if piece:
                dump.append(bytes(piece))
                checksum, size = crc64(dump[-1], checksum), size + len(piece)
            yield b""
        dump.append(checksum.to_bytes(8, "little"))
        size += len(dump[-1])
        self.resent_bytes += size if is_resent else 0
        yield from _command_pieces((b"RESTORE", key, b"%d" % deadline), size, _drained(dump), (b"REPLACE", b"ABSTTL"))
        yield from rest

    def _restore(self, key: bytes, value: Any, deadline: int) -> list[Sequence[bytes]]:
        """Return the commands that send a whole value; none if it is left out."""
        head, rest = _split_stream(key, value)
        if (pieces := self._pieces(key, head)) is None:
            return []
        if has_field_ttls(value):
            rest = self._set_field_ttls(key, value, value.deadlines)
        return [(b"RESTORE", key, b"%d" % deadline, rdb.with_footer(pieces, crc64), b"REPLACE", b"ABSTTL"), *rest]

    def _delta(self, store: Store, key: bytes, value: Any, base: int, stamp: int) -> list[Sequence[bytes]] | None:
        """Return the commands that turn an earlier version into this one, except for the deadline; None if there are none."""
        logged = store.operation_log.since(key, base, stamp) if base != stamp else None
        if logged is None:
            return None
        if type_of(value).values not in (Hash, ExpiringHash):
            return replayable(logged) if not logged or type_of(value).values in _REDIS_TYPES else None
        fields = changed_fields(logged)
        if fields is None:
            return None
        values = {field: value.get(field) for field in fields}
        present = [each for pair in values.items() if pair[1] is not None for each in pair]
        missing = [field for field, text in values.items() if text is None]
        commands: list[Sequence[bytes]] = [(name, key, *rest) for name, rest in ((b"HSET", present), (b"HDEL", missing)) if rest]
        return commands + self._set_field_ttls(key, value, fields) if has_field_ttls(value) else commands

    def _pieces(self, key: bytes, value: Any) -> list[bytes] | None:
        """Return the RDB encoding of a value without its field TTLs; None if it is left out."""
        if has_field_ttls(value):
            return encode_value(Hash(value.items()))
        if type_of(value).values in _REDIS_TYPES:
            return encode_value(value)
        kind = kind_of_type(type_name_of(value))
        pieces = self._converters.encode(value) if kind in self._options else None
        if pieces is None:
            self._require_excluded(kind, key)
        return pieces

    def _require_excluded(self, kind: str, key: bytes) -> None:
        """Raise FeedError unless the replica may go without data of this kind."""
        if EXCLUDED + kind not in self._options:
            # Field TTLs follow the snapshot as commands.
            has_form = kind in PORTABLE_KINDS and (kind != FIELD_TTLS or COMMANDS in self._options)
            raise FeedError(would_lack(kind, key, may_support=has_form and kind not in self._options))

    def _set_field_ttls(self, key: bytes, value: ExpiringHash, fields: Iterable[bytes]) -> list[Sequence[bytes]]:
        return self._ttl_commands(key, ((field, value.deadlines.get(field, 0)) for field in fields))

    def _ttl_commands(self, key: bytes, deadlines: Iterable[tuple[bytes, int]]) -> list[Sequence[bytes]]:
        """Return the commands that set the deadlines of some fields; 0 is for none."""
        by_deadline: defaultdict[int, list[bytes]] = defaultdict(list)
        latest = INT64_MAX if LATE_FIELD_TTLS in self._options else rdb.FIELD_DEADLINE_MAX_MS
        for field, deadline in deadlines:
            if deadline:
                by_deadline[min(deadline, latest)].append(field)
        if by_deadline and FIELD_TTLS not in self._options:
            self._require_excluded(FIELD_TTLS, key)
            return []
        return [
            (b"HPEXPIREAT", key, b"%d" % deadline, b"FIELDS", b"%d" % len(some), *some)
            for deadline, named in by_deadline.items()
            for start in range(0, len(named), _FIELDS_PER_COMMAND_COUNT)
            if (some := named[start : start + _FIELDS_PER_COMMAND_COUNT])
        ]

    def _remember(self, store: Store, key: bytes, value: Any, deadline: int, stamp: int) -> None:
        """Note the version that the replica gets, if the value is large."""
        log, size = store.operation_log, len(value) if type(value) is bytes else measured(value)
        if size < DELTA_VALUE_MIN_BYTES:
            return
        if log.leads_to(key, stamp) or type(value) is not bytes or size >= _STRING_VERSION_MIN_BYTES:
            self._remember_large(store, key, deadline, stamp)

    def _remember_large(self, store: Store, key: bytes, deadline: int, stamp: int) -> None:
        if stamp:
            self._versions[store.name][key] = stamp, deadline
            if store.table.stamp_of(key) == stamp:
                store.operation_log.begin_at(key, stamp)

    def _leave_out(self, store: Store, key: bytes) -> bool:
        """Count a key as left out. Return False if there are too many to keep its name."""
        keys = self._left_out[store.name]
        if len(keys) < _LEFT_OUT_MAX_COUNT:
            keys.add(key)
        return key in keys
