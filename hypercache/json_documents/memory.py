"""The memory that a JSON command needs: mostly that of the Python objects for the values that it decodes."""

import re
from typing import TYPE_CHECKING, Any, Final

from hypercache.commands import Allocates, Blob, Extent

if TYPE_CHECKING:
    from collections.abc import Callable

_COPIES_COUNT: Final = 5
_VALUE_BYTES: Final = 200
_SEARCH_FACTOR: Final = 3
"""A path that can match many values also needs an object for each match."""

_SLICE: Final = re.compile(rb"\[(-?\d{1,18})?:(-?\d{1,18})?\]")
_SHORT_SLICE_MAX_COUNT: Final = 1000

_SMALL_TEXT_BYTES: Final = 8192
_SMALL_TEXT_VALUE_BYTES: Final = 16
"""A text that is too small to sample is assumed to have a value in this many bytes."""
_SAMPLES_COUNT: Final = 16
_SAMPLE_BYTES: Final = 512
_ROOTS: Final = (b"$", b".")


def declaration(name: str, keys: tuple[int, int, int], *, is_stored: bool) -> Allocates:
    """Return the declaration of a command with some key positions."""
    positions = slice(keys[0], keys[1] + 1 or None, keys[2])

    def select(store: Any, request: list[bytes]) -> Extent:
        blobs = [blob for key in request[positions] if type(blob := store.stored(key)) is Blob]
        if (size := sum(map(len, request[2:])) + sum(map(len, blobs))) <= _SMALL_TEXT_BYTES:
            # A closer estimate would take half as long as the command.
            return Extent(size, size // _SMALL_TEXT_VALUE_BYTES)
        extents = [_extent(len(each), lambda at, size, text=each: text[at : at + size]) for each in request[2:]]  # type: ignore[misc]
        is_root = all(each in _ROOTS for each in request[2 : 3 if name == "json.set" else None])
        if is_root and name in ("json.del", "json.forget"):
            return Extent()
        is_search = any(_matches_many(each) for each in request[2:] if each[:1] in _ROOTS)
        is_decoded = not is_root or name not in ("json.get", "json.set")
        for blob in blobs:
            size, count = _extent(len(blob), blob.read)
            extents.append(Extent(size, is_decoded * count * (_SEARCH_FACTOR if is_search else 1)))
        return Extent(sum(each.size for each in extents), sum(each.strings for each in extents))

    return Allocates(select, _COPIES_COUNT + is_stored, _VALUE_BYTES, is_stored=is_stored)


def _matches_many(path: bytes) -> bool:
    """Return whether a path can match many values. One short slice, as for a page of an array, does not."""
    if b"*" in path or b".." in path or b"?" in path:
        return True
    if path.count(b":") == 1 and (found := _SLICE.search(path)):
        start, end = int(found[1] or 0), int(found[2] or 0)
        is_from_end = end < 0 or not found[2]
        return (start < 0) != is_from_end or end - start > _SHORT_SLICE_MAX_COUNT
    return b":" in path


def _extent(size: int, read: Callable[[int, int], bytes]) -> Extent:
    """Estimate the number of values in a text from the punctuation in some samples."""
    if size <= _SAMPLES_COUNT * _SAMPLE_BYTES:
        return Extent(size, size // _SMALL_TEXT_VALUE_BYTES)
    sample = b"".join([read(index * (size // _SAMPLES_COUNT), _SAMPLE_BYTES) for index in range(_SAMPLES_COUNT)])
    return Extent(size, (len(sample) - len(sample.translate(None, b",[{"))) * size // len(sample))
