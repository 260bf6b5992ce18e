"""Decodes a large value from another node in steps, before it is applied. The inverse of `hypercache.values._pieces`.

That applies to a collection or stream above 256 KiB, and to a blob or a tagged string above 4 MiB.
Values of plug-in types are decoded in one step.
"""

from collections import deque
from functools import cache
from io import BytesIO
from itertools import batched
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import MalformedMessageError
from hypercache.limits import KIB, MIB
from hypercache.values import blobs
from hypercache.values._pieces import array_header
from hypercache.values._versions import BATCH_MAX_COUNT, PIECE_BYTES
from hypercache.values.expiring_hashes import EXPIRING_HASH, has_field_ttls
from hypercache.values.hashes import HASH
from hypercache.values.lists import LIST
from hypercache.values.registry import BUILT_IN_CODE_MAX, Encoded
from hypercache.values.sets import SET
from hypercache.values.sorted_sets import SORTED_SET
from hypercache.values.streams import STREAM, Consumer, ExactNode, Id, Pending, Stream
from hypercache.values.strings import STRING
from hypercache.values.tags import split_tags, value_offset

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_COPIED_MIN_BYTES: Final = 4 * MIB
"""Decoding a blob or a tagged string only copies it, which is slow from this size on."""

_OBJECTS_STEP_BYTES: Final = 64 * KIB
"""The input of one step that creates a Python object for each element."""

_INDEX_BYTES: Final = 22
"""The most memory per element of a hash table, which the compiled core allocates at once."""

_POINTER_BYTES: Final = 8
"""Any step may copy the array of the elements so far, which has this much for each."""

_INDEXED_WIDTHS: Final = {SET.code: 1, HASH.code: 2, SORTED_SET.code: 2}
_ARRAY_HEAD_MAX_BYTES: Final = 5
_SCORE_BYTES: Final = 9

_decoder_of: Final = cache(msgspec.msgpack.Decoder)


def is_slow_to_decode(data: bytes) -> bool:
    """Return whether a serialized value that is not a plain string should be decoded ahead. That of a plug-in cannot be."""
    if len(data) <= PIECE_BYTES or (offset := value_offset(data)) >= len(data):
        return False
    return len(data) > _COPIED_MIN_BYTES if data[offset] in (STRING.code, blobs.BLOB.code) else data[offset] <= BUILT_IN_CODE_MAX


def is_collection(data: bytes) -> bool:
    """Return whether the first chunk of a serialized value that is not a plain string is that of a collection or a stream."""
    offset = value_offset(data)
    return offset < len(data) and data[offset] in (*_COLLECTION_STEPS, EXPIRING_HASH.code, STREAM.code)


class DecodedAhead:
    """Stands for an `Encoded` in a received message.

    Args:
        data: the serialized value with its tags, for which `is_slow_to_decode` holds.
        free: frees a value in steps. It gets the decoded value if that is not taken.
    """

    __slots__ = ("_free", "_is_complete", "_value", "data")

    def __init__(self, data: bytes, free: Callable[[Any], None]) -> None:
        self.data: Final = data
        self._free = free
        self._value: Any = None
        self._is_complete = False

    def __len__(self) -> int:
        return len(self.data)

    def __del__(self) -> None:
        if self._value is not None:
            self._free(self._value)

    @property
    def tag_list(self) -> bytes:
        """The tags of the value."""
        return split_tags(Encoded(self.data[: value_offset(self.data) + 1]))[1]

    def steps(self, core: Any, rest: deque[bytes] | None = None) -> Iterator[int]:
        """Decode the value, with the module of the compiled core. An error only ends the steps; storing the value reports it.

        It yields the bytes that the next step may allocate, or 0 if that is little.
        If `is_collection` holds for `data`, it may be only the first chunk. The others are then removed from ``rest`` one by one.
        """
        offset = value_offset(self.data)
        code, reader = self.data[offset], _Reader(self.data, offset + 1, core, rest or deque())
        decode = _STEPS.get(code, _COLLECTION_STEPS.get(code) if rest else None)
        try:
            if not decode and code in _INDEXED_WIDTHS:
                count = _Reader(self.data, offset + 1, core, deque()).array()
                yield _INDEX_BYTES * min(count, len(self.data)) // _INDEXED_WIDTHS[code]
            for value in decode(reader) if decode else core.decode_large_in_steps(self.data, offset):
                self._value = value
                yield _POINTER_BYTES * len(value) if code in _INDEXED_WIDTHS else 0
        except MalformedMessageError, msgspec.MsgspecError, LookupError, ValueError, OverflowError, MemoryError:
            return
        self._is_complete = True

    def take(self) -> Any:
        """Return the value without its tags, once. Otherwise, and if the steps have failed, return None."""
        value = self._value if self._is_complete else None
        if value is not None:
            self._value = None
        return value


class _Reader:
    """Reads MessagePack items one after another."""

    def __init__(self, data: bytes, position: int, core: Any, rest: deque[bytes]) -> None:
        self.data, self.position, self.core = data, position, core
        self._rest = rest  # the chunks that follow `data`

    def _read_on(self) -> None:
        self.data, self.position = self.data[self.position :] + self._rest.popleft(), 0

    def array(self) -> int:
        """Enter an array, and return its length."""
        while self._rest and len(self.data) < self.position + _ARRAY_HEAD_MAX_BYTES:
            self._read_on()
        first = self.data[self.position]
        size = 0 if first & 0xF0 == 0x90 else {0xDC: 2, 0xDD: 4}[first]
        self.position += 1 + size
        return int.from_bytes(self.data[self.position - size : self.position]) if size else first & 0x0F

    def item(self, kind: Any) -> Any:
        """Read one item."""
        return next(self.batches(1, kind))[0]

    def batches(self, count: int, kind: Any, width: int = 1, *, has_scores: bool = False) -> Iterator[list[Any]]:
        """Read ``count`` groups of ``width`` items, as flat lists. With ``has_scores``, each is a member and its score."""
        skip = self._skip_scored if has_scores else self.core.skip_items
        while count:
            start, most = self.position, min(count, BATCH_MAX_COUNT)
            try:
                self.position, found = skip(self.data, start, width, most, _OBJECTS_STEP_BYTES)
            except ValueError:
                if not self._rest:
                    raise
                self._read_on()
                continue
            count -= found
            yield _decoder_of(list[kind]).decode(array_header(found * width) + self.data[start : self.position])

    def _skip_scored(self, data: bytes, start: int, width: int, most: int, max_bytes: int) -> tuple[int, int]:
        """Like the core's ``skip_items``, which refuses floats."""
        end, count = start, 0
        while count < most and end < start + max_bytes:
            end, count = self.core.skip_items(data, end, 1, 1, 1)[0] + _SCORE_BYTES, count + 1
            if end > len(data):
                raise ValueError("a score is missing")
        return end, count

    def end(self) -> None:
        """Raise ValueError if input is left."""
        if self._rest or self.position != len(self.data):
            raise ValueError("data follows the value")


# Each of these yields the value as far as it is built. They may refuse unusual input, which is then decoded in one step.


def _string(reader: _Reader) -> Iterator[bytes | None]:
    copy, view = BytesIO(), memoryview(reader.data)
    for start in range(reader.position, len(view), MIB):
        copy.write(view[start : start + MIB])
        yield None
    yield copy.getvalue()


def _list(reader: _Reader) -> Iterator[Any]:
    value = reader.core.LargeList()
    for batch in reader.batches(reader.array(), bytes):
        value.push(batch, left=False)
        yield value
    reader.end()


def _filled(reader: _Reader, value: Any, width: int, *, has_scores: bool = False) -> Iterator[Any]:
    """Fill a set, a hash or a sorted set, whose elements have ``width`` items."""
    count = reader.array()
    for batch in reader.batches(count // width, bytes | float if has_scores else bytes, width, has_scores=has_scores):
        for element in batched(batch, width, strict=True):
            value.put(*element)
        yield value
    if count != width * len(value):
        raise ValueError("a member is repeated")
    reader.end()


def _expiring_hash(reader: _Reader) -> Iterator[Any]:
    value, parts, count = reader.core.LargeHash(), reader.array(), reader.array()
    for batch in reader.batches(count // 2, bytes, 2):
        for field, text in zip(batch[::2], batch[1::2], strict=True):
            value.put(field, text)
        yield value
    if (parts, count, reader.array()) != (2, 2 * len(value), len(value)):
        raise ValueError("the fields and the deadlines do not match")
    fields = iter(value)
    for batch in reader.batches(len(value), int):
        for deadline, field in zip(batch, fields, strict=False):
            if deadline > 0:
                value.expire_at(field, deadline)
        yield value
    reader.end()
    if not has_field_ttls(value):
        raise MalformedMessageError("no field has a deadline")


def _stream(reader: _Reader) -> Iterator[Stream]:
    stream, has_times = Stream(), {5: False, 6: True}[reader.array()]
    stream.last_id, stream.deleted_id, stream.added = reader.item(Id), reader.item(Id), reader.item(int)
    for nodes in reader.batches(reader.array(), ExactNode):
        stream.fill(nodes)
        yield stream
    for _ in range(reader.array()):
        if reader.array() != 5:
            raise ValueError("a group has other fields")
        group = stream.create_group(reader.item(bytes), reader.item(Id), reader.item(int))
        for name, seen_ms in reader.item(list[tuple[bytes, int]]):
            group.consumers[name] = Consumer(seen_ms)
        for batch in reader.batches(reader.array(), tuple[Id, Pending]):
            for entry, pending in batch:
                group.deliver(entry, pending.consumer, pending)
            yield stream
    if has_times:
        stream.set_consumer_times(reader.item(list[tuple[int, int]]))
    reader.end()
    yield stream


_STEPS: Final[dict[int, Callable[[_Reader], Iterator[Any]]]] = {
    STRING.code: _string,
    EXPIRING_HASH.code: _expiring_hash,
    STREAM.code: _stream,
    blobs.BLOB.code: lambda reader: blobs.decode_in_steps(reader.data, reader.position),
}

_COLLECTION_STEPS: Final[dict[int, Callable[[_Reader], Iterator[Any]]]] = {
    LIST.code: _list,
    SET.code: lambda reader: _filled(reader, reader.core.LargeSet(), 1),
    HASH.code: lambda reader: _filled(reader, reader.core.LargeHash(), 2),
    SORTED_SET.code: lambda reader: _filled(reader, reader.core.LargeSortedSet(), 2, has_scores=True),
}
"""For a value in chunks. The compiled core is faster, but needs all of the data at once."""
