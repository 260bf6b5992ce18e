"""Redis' RDB value format, so that DUMP and RESTORE work between HyperCache and Redis in both directions.

A dump consists of the type, the value, the format version (2 bytes) and a checksum (8 bytes), little endian.
"""

import string
import struct
from functools import lru_cache
from itertools import chain
from math import inf, nan
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import MalformedMessageError
from hypercache.values.expiring_hashes import ExpiringHash
from hypercache.values.hashes import Hash
from hypercache.values.listpack import (
    UNPORTABLE_LENGTHS,
    PackedError,
    listpack,
    read_intset,
    read_listpack,
    read_ziplist,
    read_zipmap,
)
from hypercache.values.lists import List
from hypercache.values.registry import Encoded, decoded, encoded, type_of
from hypercache.values.sets import Set
from hypercache.values.sorted_sets import SortedSet
from hypercache.values.streams import Consumer, Node, Pending, Stream, by_name

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterable, Iterator, Sequence

    from hypercache.values.streams import Id


VERSION: Final = 10
"""The version that Redis 7.0 writes."""

VERSION_MAX: Final = 15
"""The version that Redis 8.10 writes. A later one is read as this one, because Redis gives each new encoding a new type."""

VALKEY_VERSION: Final = 80
"""The version that Valkey 9 writes. From type 22 on, its types differ from those of Redis. A later one is read as this one."""

FIELD_DEADLINE_MAX_MS: Final = (1 << 46) - 1
"""The latest deadline of a hash field that Redis accepts, in the year 4199. A dump of Valkey may have a later one."""

FIRST_RECENT_TYPE: Final = 22
"""The first type that Redis 7.2 lacks."""

TEMPLATE_TYPES: Final = range(29, 33)
"""The hashes of Redis 8.10 that share a list of field names, the *template*. A dump contains it, and a file refers to it by id."""

_TEMPLATES_VERSION: Final = 15
_LEVEL_7_VERSION_MAX: Final = 14
_VERSIONS: Final = range(2 * VALKEY_VERSION)
"""A dump does not name its server. Those below `VALKEY_VERSION` count as dumps of Redis, and as many others as dumps of Valkey."""
_VALKEY_HASH: Final = 22
_FOOTER: Final = struct.Struct("<HQ")
_ID: Final = struct.Struct(">QQ")
_MS: Final = struct.Struct("<q")
_UNKNOWN: Final = (1 << 64) - 1
_DELTA_MAX: Final = (1 << 63) - 1
LIBRARY: Final = 245
AUXILIARY: Final = 250
EXPIRY_MS: Final = 252
TAGS_FIELD: Final = b"hypercache-tags"
"""Auxiliary field: the tag list of the next key (`hypercache.values.tags`)."""
_PLAIN: Final = 1
_PACKED: Final = 2
MODULE_STRING: Final = 5
_MODULE_END: Final = 0
_MODULE_HEAD_MAX_BYTES: Final = 32


def module_type_id(name: str, version: int) -> int:
    """Return a module type id: a name of 9 characters, 6 bits each, and a version."""
    number = 0
    for letter in name:
        number = number << 6 | _LETTERS.index(letter)
    return number << 10 | version


_LETTERS: Final = string.ascii_uppercase + string.ascii_lowercase + string.digits + "-_"
OWN_MODULE_TYPE: Final = "hypercach"
"""The module type of blobs and the values of plug-ins, in HyperCache's own format."""
_MODULE: Final = module_type_id(OWN_MODULE_TYPE, 1)


# Writing


def encode_length(number: int) -> bytes:
    """Encode a length or another unsigned number."""
    if number < 1 << 6:
        return bytes((number,))
    if number < 1 << 14:
        return (0x4000 | number).to_bytes(2, "big")
    if number < 1 << 32:
        return b"\x80" + number.to_bytes(4, "big")
    return b"\x81" + number.to_bytes(8, "big")


def encode_string(text: bytes) -> bytes:
    """Encode a string without compression."""
    return encode_length(len(text)) + text


_cached_length: Final = lru_cache(maxsize=1024)(encode_length)
"""For the elements of a collection, whose lengths repeat. A hit takes a third of the time of a call."""


def _strings(texts: Iterable[bytes]) -> list[bytes]:
    return [_cached_length(len(text)) + text for text in texts]


def encode_value(value: Any) -> list[bytes]:
    """Encode a value as a list of pieces, starting with its type."""
    kind = type_of(value).values
    if kind is List:
        return [b"\x01", encode_length(len(value)), *_strings(value)]
    if kind is Set:
        return [b"\x02", encode_length(len(value)), *_strings(value)]
    if kind is SortedSet:
        pairs = [encode_string(member) + struct.pack("<d", score) for score, member in value.order]
        return [b"\x05", encode_length(len(value)), *pairs]
    if kind is ExpiringHash:
        return [b"\x18", *_fields(value)]
    if kind is Hash:
        return [b"\x04", encode_length(len(value)), *_strings(chain.from_iterable(value.items()))]
    if kind is Stream:
        return encode_stream(value)
    if kind is bytes:
        return [b"\x00", encode_string(value)]
    return own_module_pieces([encoded(value)])


def own_module_pieces(pieces: list[Any]) -> list[Any]:
    """Encode a blob or a plug-in's value like a Redis module type, given the pieces of its serialized form."""
    head = encode_length(_MODULE), encode_length(MODULE_STRING), encode_length(sum(map(len, pieces)))
    return [b"\x07", *head, *pieces, encode_length(_MODULE_END)]


def _fields(value: ExpiringHash) -> Iterable[bytes]:
    """Return the earliest deadline, then each field preceded by its deadline relative to 1 ms before that."""
    before, deadlines, length = value.soonest - 1, value.deadlines, _cached_length
    rows = [
        b"".join((length(deadlines.get(field, before) - before), length(len(field)), field, length(len(text)), text))
        for field, text in value.items()
    ]
    return [_MS.pack(before + 1), encode_length(len(value)), *rows]


def encode_valkey_hash(value: ExpiringHash) -> list[bytes]:
    """Encode a hash as Valkey 9 does: each field and value, then its deadline or -1."""
    rows = [b"".join((*_strings(pair), _MS.pack(value.deadlines.get(pair[0], -1)))) for pair in value.items()]
    return [bytes((_VALKEY_HASH,)), encode_length(len(value)), *rows]


def portable_nodes(value: Stream) -> int:
    """Return how many leading nodes of a stream all servers encode equally (`hypercache.values.listpack.UNPORTABLE_LENGTHS`)."""
    return next((count for count, node in enumerate(value.nodes) if not is_portable(node)), len(value.nodes))


def is_portable(node: Node) -> bool:
    """Return whether all servers encode a node of a stream equally."""
    return UNPORTABLE_LENGTHS.isdisjoint(map(len, chain.from_iterable(node.rows)))


def encode_stream(value: Stream, *, is_padded: bool = False) -> list[bytes]:
    """Encode a stream. ``is_padded`` is for the servers before Redis 8.8 and Valkey 9.1, and changes no `portable_nodes`."""
    return [piece for piece in stream_pieces(value, is_padded=is_padded) if piece]


def stream_pieces(value: Stream, *, is_padded: bool = False) -> Iterator[bytes]:
    """Yield the pieces of `encode_stream`, and empty ones. Each takes the time of one node or one pending entry."""
    yield b"\x13"
    nodes: list[Node] = []
    for node in value.nodes:
        nodes += _split_at_jumps(node)
        yield b""
    yield encode_length(len(nodes))
    for node in nodes:
        yield encode_string(_ID.pack(*node.ids[0])) + encode_string(listpack(_node_elements(node), is_padded=is_padded))
    yield from map(encode_length, (len(value), *value.last_id, *value.first_id, *value.deleted_id, value.added, len(value.groups)))
    for name, group in by_name(value.groups):
        yield encode_string(name)
        yield from (encode_length(number & _UNKNOWN) for number in (*group.last_id, group.entries_read, len(group.pending)))
        for entry, pending in group.pending.items():
            yield _ID.pack(*entry) + _MS.pack(pending.time_ms) + encode_length(pending.count)
        yield encode_length(len(group.consumers))
        for consumer_name, consumer in by_name(group.consumers):
            yield encode_string(consumer_name) + _MS.pack(consumer.seen_ms) + encode_length(len(consumer.pending))
            yield from (_ID.pack(*entry) for entry in consumer.pending)


def _split_at_jumps(node: Node) -> Iterator[Node]:
    """Yield the parts of a node in which each id differs from the first by signed 64-bit numbers.

    Redis lets a larger difference wrap around instead, but earlier releases cannot read that.
    """
    start, (first_ms, first_number) = 0, node.ids[0]
    if node.ids[-1][0] - first_ms <= _DELTA_MAX and max(map(itemgetter(1), node.ids)) <= _DELTA_MAX:
        yield node
        return
    for index, (ms, number) in enumerate(node.ids):
        if ms - first_ms > _DELTA_MAX or abs(number - first_number) > _DELTA_MAX:
            yield Node(node.ids[start:index], node.rows[start:index])
            start, first_ms, first_number = index, ms, number
    yield Node(node.ids[start:], node.rows[start:])


def _node_elements(node: Node) -> list[bytes | int]:
    """Return the elements of a node's listpack: the first entry's field names, then each entry as a delta from the first."""
    fields, first = node.rows[0][::2], node.ids[0]
    elements: list[bytes | int] = [len(node.ids), 0, len(fields), *fields, 0]
    for entry, row in zip(node.ids, node.rows, strict=True):
        same = row[::2] == fields
        content: tuple[bytes | int, ...] = row[1::2] if same else (len(row) // 2, *row)
        elements += (2 if same else 0, entry[0] - first[0], entry[1] - first[1], *content, len(content) + 3)
    return elements


def dump(value: Any, checksum: Callable[[bytes], int]) -> bytes:
    """Return the DUMP payload of a value. ``checksum`` computes Redis' CRC-64."""
    return with_footer(encode_value(value), checksum)


def file_entry(key: bytes, deadline: int, pieces: Sequence[bytes], tag_list: bytes = b"") -> bytes:
    """Return a key's entry in an RDB file. ``pieces`` is the result of `encode_value`."""
    tags = bytes((AUXILIARY,)) + encode_string(TAGS_FIELD) + encode_string(tag_list) if tag_list else b""
    expiry = bytes((EXPIRY_MS,)) + _MS.pack(deadline) if deadline else b""
    return b"".join((tags, expiry, pieces[0], encode_string(key), *pieces[1:]))


def dump_libraries(texts: Iterable[bytes], checksum: Callable[[bytes], int]) -> bytes:
    """Return the FUNCTION DUMP payload for the libraries' source code."""
    return with_footer([bytes((LIBRARY,)) + encode_string(text) for text in texts], checksum)


def with_footer(pieces: Iterable[bytes], checksum: Callable[[bytes], int], version: int = VERSION) -> bytes:
    """Return a dump of the pieces of an encoded value."""
    data = b"".join((*pieces, version.to_bytes(2, "little")))
    return data + checksum(data).to_bytes(8, "little")


# Reading


class Reader:
    """Reads one value."""

    idempotency_ids = 0  # the number of ids of XADD IDMP that were passed over
    id_mask = _UNKNOWN  # makes the sum of a stream id and a difference wrap around, as in Redis

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.at = 0
        self.templates: dict[int, list[bytes]] = {}  # the hash templates of a file, by id

    def take(self, size: int) -> bytes:
        """Read raw bytes."""
        end = self.at + size
        if end > len(self._data):
            raise PackedError("a value is cut short")
        taken, self.at = self._data[self.at : end], end
        return taken

    def skip(self, size: int) -> None:
        """Pass over raw bytes."""
        self.take(size)

    def length(self) -> int:
        """Read a length or another unsigned number."""
        number, special = self._length()
        if special:
            raise PackedError("expected a length")
        return number

    def _length(self) -> tuple[int, bool]:
        first = self.take(1)[0]
        kind = first >> 6
        if kind == 0:
            return first, False
        if kind == 1:
            return (first & 63) << 8 | self.take(1)[0], False
        if kind == 3:
            return first & 63, True
        return int.from_bytes(self.take(4 if first == 0x80 else 8), "big"), False

    def string(self) -> bytes:
        """Read a string, which may be integer-encoded or compressed."""
        number, special = self._length()
        if not special:
            return self.take(number)
        if number < 3:
            return b"%d" % int.from_bytes(self.take(1 << number), "little", signed=True)
        if number > 3:
            raise PackedError("a string is packed in an unknown way")
        size, raw_size = self.length(), self.length()
        return _lzf_decompress(self.take(size), raw_size)

    def skip_string(self) -> None:
        """Pass over a string without decompressing it."""
        number, special = self._length()
        if special and number > 3:
            raise PackedError("a string is packed in an unknown way")
        if special and number == 3:
            number = self.length()
            self.length()
        elif special:
            number = 1 << number
        self.skip(number)

    def strings(self, count: int) -> list[bytes]:
        """Read several strings."""
        data, found = self._data, []
        for _ in range(count):
            # Fast path for short strings with a one-byte length.
            begin = self.at + 1
            end = begin + data[self.at]
            if end - begin < 64 and end <= len(data):
                found.append(data[begin:end])
                self.at = end
            else:
                found.append(self.string())
        return found

    def id(self) -> Id:
        """Read a 16-byte stream id."""
        found: Id = _ID.unpack(self.take(_ID.size))
        return found

    def stream_node(self) -> tuple[list[Id], list[tuple[bytes, ...]]]:
        """Read a node of a stream. Return the ids and the rows of the entries that are not deleted."""
        first: Id = _ID.unpack(self.string())
        entries = list(_entries(first, read_listpack(self.string()), self.id_mask))
        return [entry for entry, _ in entries], [row for _, row in entries]

    def milliseconds(self) -> int:
        """Read a Unix time."""
        found: int = _MS.unpack(self.take(_MS.size))[0]
        return found


def _lzf_decompress(data: bytes, size: int) -> bytes:
    """Decompress LZF data."""
    found = bytearray()
    pos = 0
    while pos < len(data):
        control = data[pos]
        pos += 1
        if control < 32:
            found += data[pos : pos + control + 1]
            pos += control + 1
            continue
        count = control >> 5
        if count == 7:
            count += data[pos]
            pos += 1
        back = (control & 31) << 8 | data[pos]
        pos += 1
        begin = len(found) - back - 1
        if begin < 0:
            raise PackedError("a compressed string has an invalid back reference")
        count += 2
        # A reference that overlaps its own output repeats it.
        found += found[begin : begin + count] if count <= back else (found[begin:] * (count // (back + 1) + 1))[:count]
        if len(found) > size:
            break
    if len(found) != size:
        raise PackedError("a compressed string has another length")
    return bytes(found)


def _pairs(texts: Sequence[bytes]) -> Iterable[tuple[bytes, bytes]]:
    if len(texts) % 2:
        raise PackedError("a pair lacks its second half")
    return zip(texts[::2], texts[1::2], strict=True)


def _distinct(members: Sequence[bytes]) -> Sequence[bytes]:
    """Return the members after checking that there are no duplicates."""
    if len(set(members)) != len(members):
        raise PackedError("duplicate member")
    return members


def _hash(texts: Sequence[bytes]) -> Hash:
    _distinct(texts[::2])
    return Hash(_pairs(texts))


def _scores(texts: Sequence[bytes]) -> SortedSet:
    return _sorted_set([(member, float(score)) for member, score in _pairs(texts)])


def _sorted_set(pairs: Sequence[tuple[bytes, float]]) -> SortedSet:
    if any(score != score for _, score in pairs):
        raise PackedError("a score is not a number")
    _distinct([member for member, _ in pairs])
    return SortedSet(pairs)


def _expiring(rows: Iterable[tuple[bytes, bytes, int]]) -> Hash:
    """Build a hash from (field, value, deadline) triples. Deadline 0 means no TTL."""
    found = list(rows)
    deadlines = {field: deadline for field, _, deadline in found if deadline}
    pairs = [(field, text) for field, text, _ in found]
    _distinct([field for field, _ in pairs])
    return ExpiringHash(pairs, deadlines) if deadlines else Hash(pairs)


def _timed_fields(reader: Reader) -> Hash:
    first = reader.milliseconds()
    rows = []
    for _ in range(reader.length()):
        since = reader.length()
        rows.append((reader.string(), reader.string(), since and first + since - 1))
    return _expiring(rows)


def _packed_timed_fields(reader: Reader) -> Hash:
    reader.milliseconds()
    texts = read_listpack(reader.string())
    return _expiring((field, text, int(deadline)) for field, text, deadline in zip(*[iter(texts)] * 3, strict=True))


def _valkey_timed_fields(reader: Reader) -> Hash:
    return _expiring([(reader.string(), reader.string(), max(0, reader.milliseconds())) for _ in range(reader.length())])


def _own_template(reader: Reader) -> list[bytes]:
    """Read the field names that precede the values in a dump: a listpack, or a number of strings."""
    form = reader.length()
    if form > 1:
        raise PackedError("a hash template is kept in an unknown way")
    return reader.strings(reader.length()) if form else read_listpack(reader.string())


def _shared_template(reader: Reader, number: int) -> list[bytes]:
    if number not in reader.templates:
        raise PackedError(f"the hash template {number} is missing")
    return reader.templates[number]


def _templated(fields: Sequence[bytes], texts: Sequence[bytes]) -> Hash:
    if len(fields) != len(texts):
        raise PackedError(f"a hash has {len(texts)} values for {len(fields)} fields")
    return Hash(zip(_distinct(fields), texts, strict=True))


def _template_listpack(reader: Reader, *, is_shared: bool) -> Hash:
    fields = [] if is_shared else _own_template(reader)
    number, *texts = read_listpack(reader.string())
    return _templated(_shared_template(reader, int(number)) if is_shared else fields, texts)


def _template_array(reader: Reader, *, is_shared: bool) -> Hash:
    fields = _shared_template(reader, reader.length()) if is_shared else _own_template(reader)
    return _templated(fields, reader.strings(len(fields)))


def _old_score(reader: Reader) -> float:
    size = reader.take(1)[0]
    return {253: nan, 254: inf, 255: -inf}[size] if size > 252 else float(reader.take(size))


def _quicklist(reader: Reader, *, second: bool) -> List:
    found: list[bytes] = []
    for _ in range(reader.length()):
        container = reader.length() if second else _PACKED
        if container not in (_PLAIN, _PACKED):
            raise PackedError("a part of a list is kept in an unknown way")
        text = reader.string()
        found += [text] if container == _PLAIN else read_listpack(text) if second else read_ziplist(text)
    return List(found)


def _stream(reader: Reader, version: int) -> Stream:
    """Read a stream. Each of the five versions adds fields to the previous one."""
    value = Stream()
    nodes: list[Node] = []
    for _ in range(reader.length()):
        ids, rows = reader.stream_node()
        if ids:
            nodes.append(Node(ids, rows, len(ids), sum(map(len, chain.from_iterable(rows)))))
    value.fill(nodes)
    count = reader.length()
    if count != len(value):
        raise PackedError("a stream has another length")
    value.last_id = max((reader.length(), reader.length()), value.top_id)
    value.added = count
    if version > 1:
        reader.length(), reader.length()
        value.deleted_id = reader.length(), reader.length()
        value.added = reader.length()
    for _ in range(reader.length()):
        name = _new(reader.string(), value.groups)
        last_id = reader.length(), reader.length()
        read = reader.length() if version > 1 else value.place_of(last_id)
        group = value.create_group(name, last_id, -1 if read == _UNKNOWN else read)
        pending: dict[Id, Pending] = {}
        for _ in range(reader.length()):
            entry = _new(reader.id(), pending)
            pending[entry] = Pending(b"", reader.milliseconds(), reader.length())
        for _ in range(reader.length()):
            consumer = _new(reader.string(), group.consumers)
            group.consumers[consumer] = Consumer(reader.milliseconds())
            if version > 2:
                group.consumers[consumer].active_ms = reader.milliseconds()
            for _ in range(reader.length()):
                entry = reader.id()
                group.deliver(entry, consumer, pending.pop(entry))
        for _ in range(reader.length() if version > 4 else 0):
            # XNACK released this entry. It goes to a consumer with an empty name, as XPENDING shows it in Redis.
            entry = reader.id()
            group.consumers.setdefault(b"", Consumer(0))
            group.deliver(entry, b"", pending.pop(entry))
        if pending:
            raise PackedError("a pending entry has no consumer")
    if version > 3:
        _skip_idempotency_ids(reader)
    return value


def _skip_idempotency_ids(reader: Reader) -> None:
    """Pass over the state of XADD IDMP: two limits, the ids of each producer, and two counters."""
    reader.length(), reader.length()
    for _ in range(reader.length()):
        reader.skip_string()
        for _ in range(reader.length()):
            reader.skip_string()
            reader.length(), reader.length()
            reader.idempotency_ids += 1
    reader.length(), reader.length()


def _new[Name: (bytes, Id)](name: Name, existing: Container[Name]) -> Name:
    if name in existing:
        raise PackedError("a stream has a group, a consumer or a delivery twice")
    return name


def _entries(first: Id, elements: list[bytes], mask: int) -> Iterable[tuple[Id, tuple[bytes, ...]]]:
    count = int(elements[2])
    fields = elements[3 : 3 + count]
    template = [each for field in fields for each in (field, b"")]
    pos = 4 + count
    while pos < len(elements):
        flags = int(elements[pos])
        entry = (first[0] + int(elements[pos + 1])) & mask, (first[1] + int(elements[pos + 2])) & mask
        pos += 3
        if flags & 2:
            template[1::2] = elements[pos : pos + count]
            row = tuple(template)
            pos += count
        else:
            size = 2 * int(elements[pos])
            row = tuple(elements[pos + 1 : pos + 1 + size])
            pos += 1 + size
        pos += 1
        if not flags & 1:
            yield entry, row


def _plugin_value(reader: Reader) -> Any:
    if (reader.length(), reader.length()) != (_MODULE, MODULE_STRING):
        raise PackedError("it is of a module that is not here")
    value = decoded(Encoded(reader.string()))
    if reader.length() != _MODULE_END:
        raise PackedError("trailing data after a module value")
    return value


_READERS: Final[dict[int, Callable[[Reader], Any]]] = {
    0: Reader.string,
    1: lambda reader: List(reader.strings(reader.length())),
    2: lambda reader: Set(_distinct(reader.strings(reader.length()))),
    3: lambda reader: _sorted_set([(reader.string(), _old_score(reader)) for _ in range(reader.length())]),
    4: lambda reader: _hash(reader.strings(2 * reader.length())),
    5: lambda reader: _sorted_set([(reader.string(), struct.unpack("<d", reader.take(8))[0]) for _ in range(reader.length())]),
    7: _plugin_value,
    9: lambda reader: _hash(read_zipmap(reader.string())),
    10: lambda reader: List(read_ziplist(reader.string())),
    11: lambda reader: Set(read_intset(reader.string())),
    12: lambda reader: _scores(read_ziplist(reader.string())),
    13: lambda reader: _hash(read_ziplist(reader.string())),
    14: lambda reader: _quicklist(reader, second=False),
    15: lambda reader: _stream(reader, 1),
    16: lambda reader: _hash(read_listpack(reader.string())),
    17: lambda reader: _scores(read_listpack(reader.string())),
    18: lambda reader: _quicklist(reader, second=True),
    19: lambda reader: _stream(reader, 2),
    20: lambda reader: Set(_distinct(read_listpack(reader.string()))),
    21: lambda reader: _stream(reader, 3),
    24: _timed_fields,
    25: _packed_timed_fields,
    26: lambda reader: _stream(reader, 4),
    27: lambda reader: _stream(reader, 5),
}
_VALKEY_READERS: Final = {code: read for code, read in _READERS.items() if code < FIRST_RECENT_TYPE} | {
    _VALKEY_HASH: _valkey_timed_fields
}
_READERS_WITH_TEMPLATES: Final = _READERS | {
    29: lambda reader: _template_listpack(reader, is_shared=False),
    30: lambda reader: _template_listpack(reader, is_shared=True),
    31: lambda reader: _template_array(reader, is_shared=False),
    32: lambda reader: _template_array(reader, is_shared=True),
}


def is_valkey(version: int) -> bool:
    """Return whether a version has the types and opcodes of Valkey instead of those of Redis."""
    return version >= VALKEY_VERSION


def _readers_of(version: int) -> dict[int, Callable[[Reader], Any]]:
    if is_valkey(version):
        return _VALKEY_READERS
    return _READERS_WITH_TEMPLATES if version >= _TEMPLATES_VERSION else _READERS


def is_known_type(code: int, version: int) -> bool:
    """Return whether `read_value` decodes a type."""
    return code in _readers_of(version)


def read_value(reader: Reader, code: int, version: int) -> Any:
    """Decode a value of the type ``code``. Raises ValueError, LookupError or struct.error if it is unknown or damaged."""
    return _readers_of(version)[code](reader)


def module_name(module_id: int) -> str:
    """Return the name in a module type id; empty for the types of HyperCache plug-ins."""
    return "" if module_id == _MODULE else packed_name(module_id >> 10, 9)


def packed_name(number: int, length: int) -> str:
    """Return a name that has 6 bits for each character."""
    return "".join(_LETTERS[number >> 6 * place & 63] for place in reversed(range(length)))


def without_footer(data: bytes) -> bytes:
    """Return the encoded value in a dump."""
    return data[: -_FOOTER.size]


def version_of(data: bytes) -> int:
    """Return the format version of a dump."""
    return int.from_bytes(data[-_FOOTER.size : -8], "little")


def module_code(data: bytes) -> int:
    """Return the type code of a dump that contains a blob or a plug-in's value; -1 for any other."""
    if data[:1] != b"\x07":
        return -1
    reader = Reader(data[1:_MODULE_HEAD_MAX_BYTES])
    try:
        return reader.take(1)[0] if (reader.length(), reader.length(), reader.length())[:2] == (_MODULE, MODULE_STRING) else -1
    except ValueError:
        return -1


def is_valid_dump(data: bytes, checksum: Callable[[bytes], int], *, precedes_level_8: bool = False) -> bool:
    """Return whether a dump has a supported version, and a valid checksum or none. Redis 8.10 replicates HIMPORT without one.

    With ``precedes_level_8``, it accepts only what release 0.7.0 does, which its Raft log entries require.
    """
    if len(data) < _FOOTER.size:
        return False
    version, expected = _FOOTER.unpack(data[-_FOOTER.size :])
    if precedes_level_8:
        return bool((version <= _LEVEL_7_VERSION_MAX or version == VALKEY_VERSION) and expected == checksum(data[:-8]))
    return version in _VERSIONS and (not expected or expected == checksum(data[:-8]))


def restore(data: bytes, *, wraps_ids: bool = True, new_reader: Callable[[bytes], Reader] = Reader) -> Any:
    """Decode a dump whose checksum has been verified. Raises MalformedMessageError for an unknown or corrupt value.

    Without ``wraps_ids``, it reads a stream as the releases before 0.6.0 do, which their Raft log entries require.
    """
    reader = new_reader(data[: -_FOOTER.size])
    if not wraps_ids:
        reader.id_mask = -1
    try:
        value = read_value(reader, reader.take(1)[0], version_of(data))
        if reader.at != len(data) - _FOOTER.size or (not value and type(value) is not bytes):
            raise PackedError("trailing data, or an empty value")
    except (ValueError, KeyError, IndexError, struct.error) as error:
        raise MalformedMessageError(f"a dumped value is damaged: {error}") from None
    return value


def restore_libraries(data: bytes) -> list[bytes]:
    """Return the libraries' source code from a verified dump. Raises MalformedMessageError for any other content."""
    reader = Reader(data[: -_FOOTER.size])
    texts = []
    try:
        while reader.at < len(data) - _FOOTER.size:
            if reader.take(1)[0] != LIBRARY:
                raise MalformedMessageError("given type is not a function")
            texts.append(reader.string())
    except ValueError as error:
        raise MalformedMessageError("failed loading the given functions payload") from error
    return texts
