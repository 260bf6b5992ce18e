"""The tags of a record, and their encoding.

A *tag list* is the sorted, distinct tags of one record as one byte string, empty for none. Outside the table, a tagged value is a
`Tagged`, which has its own type code. So tags go wherever an encoded value goes, and a release without tags rejects the value.

Sizes are in bytes, and numbers are big-endian:

    tag list  | size 2 | tag | size 2 | tag | ...
    Encoded   | code 1 | size 2 | tag list | code of the value's type 1 | value |
"""

from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import MalformedMessageError
from hypercache.limits import KEY_TAGS_MAX_COUNT, TAG_MAX_BYTES
from hypercache.values.registry import Encoded, ValueType, decoded, encoded, encoded_for_digest, measured, register, type_of
from hypercache.values.strings import STRING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

_CODE: Final = 7
_SIZE_BYTES: Final = 2


class Tagged(msgspec.Struct, frozen=True, gc=False):
    """A value and its tag list. A table stores the two separately, so commands see only the value."""

    value: Any
    tags: bytes


class TagCursor(msgspec.Struct, frozen=True, array_like=True):
    """The progress of a scan for the keys that had one of several tags when it started."""

    index: str  # identifies the node's tag index
    sequence: int  # the index's sequence number at the start
    tags_done: int = 0
    position: int = 1 << 32  # in the entries of the next tag; a scan goes downwards


def pack_tags(tags: Iterable[bytes]) -> bytes:
    """Return the tag list of some tags, which must be within the limits."""
    return b"".join([len(tag).to_bytes(_SIZE_BYTES) + tag for tag in sorted(set(tags))])


def unpack_tags(tag_list: bytes) -> list[bytes]:
    """Return the tags of a tag list. Raises MalformedMessageError if it is damaged."""
    tags, end = [], 0
    while end < len(tag_list):
        begin = end + _SIZE_BYTES
        end = begin + int.from_bytes(tag_list[end:begin])
        if end > len(tag_list) or end - begin > TAG_MAX_BYTES:
            raise MalformedMessageError("a tag is truncated or too long")
        tags.append(tag_list[begin:end])
    if len(tags) > KEY_TAGS_MAX_COUNT or any(first >= second for first, second in pairwise(tags)):
        raise MalformedMessageError("a record has too many tags, or they are not sorted")
    return tags


def with_tags(value: Any, tag_list: bytes) -> Any:
    """Return a `Tagged`, or the value itself if the tag list is empty."""
    return Tagged(value, tag_list) if tag_list else value


def without_tags(value: Any) -> Any:
    """Return the value of a `Tagged`, or any other value itself."""
    return value.value if type(value) is Tagged else value


def split_tags(data: bytes) -> tuple[bytes, bytes]:
    """Split a serialized value into the serialized value without tags, and its tag list.

    Raises MalformedMessageError if the tags are damaged.
    """
    return _split(data, 1) if type(data) is Encoded and data[:1] == bytes((_CODE,)) else (data, b"")


def value_offset(data: bytes) -> int:
    """Return where the type code follows the tags in an `Encoded` that is not empty. It is 0 without tags."""
    return 1 + _SIZE_BYTES + int.from_bytes(data[1 : 1 + _SIZE_BYTES]) if data[0] == _CODE else 0


def _split(data: bytes, offset: int) -> tuple[bytes, bytes]:
    begin = offset + _SIZE_BYTES
    end = begin + int.from_bytes(data[offset:begin])
    tag_list = data[begin:end]
    if end >= len(data) or data[end] == _CODE or not unpack_tags(tag_list):
        raise MalformedMessageError("a tagged value lacks its tags or its value")
    return data[end + 1 :] if data[end] == STRING.code else Encoded(memoryview(data)[end:]), tag_list


def _encode(tagged: Tagged, encode: Callable[[Any], bytes] = encoded) -> bytes:
    value = encode(tagged.value)
    code = bytes((STRING.code,)) if type(value) is bytes else b""
    return b"".join((len(tagged.tags).to_bytes(_SIZE_BYTES), tagged.tags, code, value))


def _decode(data: bytes) -> Tagged:
    value, tag_list = _split(data, 0)
    return Tagged(decoded(value), tag_list)


TAGGED: Final = register(
    ValueType(
        "tagged",
        _CODE,
        Tagged,
        _encode,
        _decode,
        copy=lambda tagged: Tagged(type_of(tagged.value).copy(tagged.value), tagged.tags),
        measure=lambda tagged: len(tagged.tags) + (len(tagged.value) if type(tagged.value) is bytes else measured(tagged.value)),
        encoding=lambda tagged, packing: type_of(tagged.value).encoding(tagged.value, packing),
        encode_for_digest=lambda tagged: _encode(tagged, encoded_for_digest),
    )
)
