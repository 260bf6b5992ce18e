"""Blobs: named, editable byte arrays, in which plug-ins keep large values of their own types.

A blob records which ranges were written, so a change is replicated and logged as a *patch* of those bytes. A node needs no plug-in
to store a blob or to apply a patch. The bytes are held in immutable pages, which copies share. A stored blob keeps the
pages that it replaces until the change is committed, so that it can be rolled back.

The encoding is a u8 length, the type name, and the bytes. A patch is a u32 count of leading bytes that it keeps, the new u32 size,
and then any number of ranges, each with a u32 offset, a u32 length and the bytes. Integers are big-endian.

A patch may start with *splices*, which are applied first, in order. Each is the u32 0xFFFFFFFF, a u32 offset, the u32 number of
bytes that it removes, the u32 number that it inserts, and those bytes.
"""

import re
import struct
from operator import attrgetter, index
from typing import TYPE_CHECKING, Final

from hypercache.errors import MalformedMessageError
from hypercache.limits import VALUE_MAX_BYTES
from hypercache.values.registry import BUILT_IN_CODE_MAX, ValueType, register

if TYPE_CHECKING:
    from collections.abc import Iterator

_PAGE_BITS: Final = 12
_PAGE_BYTES: Final = 1 << _PAGE_BITS
_STEP_BYTES: Final = 256 * _PAGE_BYTES
_WITHIN_PAGE: Final = _PAGE_BYTES - 1
_ZERO_PAGE: Final = bytes(_PAGE_BYTES)
_PAGE_OVERHEAD_BYTES: Final = 56
_OVERHEAD_BYTES: Final = 240
_PAIR: Final = struct.Struct(">II")
_SPLICE: Final = struct.Struct(">4sIII")
_SPLICE_MARK: Final = b"\xff" * 4
_TYPE_NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,64}")


class Blob:
    """A byte array of ``size`` zeros. ``type_name`` is the reply to TYPE: 1 to 64 letters, digits and any of ``_.-``.

    Access outside of the array raises IndexError, an argument of the wrong type TypeError, and a size above 512 MiB ValueError.
    The blob is then unchanged.
    """

    __slots__ = ("_kept", "_pages", "_replaced", "_size", "_splices", "_type_name", "_written", "is_committed", "stored_size")

    type_name: str = property(attrgetter("_type_name"), doc="The reply to TYPE.")  # type: ignore[assignment]
    """The reply to TYPE."""

    def __init__(self, type_name: str, size: int = 0) -> None:
        if not _TYPE_NAME.fullmatch(type_name):
            raise ValueError(f"{type_name[:80]!r} is not a valid type name")
        self._type_name = type_name
        self._pages: list[bytes] = []  # all are full, except for the last
        self._size = 0
        # Since the last patch: the splices; and after those, the smallest size and the length of each written range by its offset.
        self._splices: tuple[tuple[int, int, bytes], ...] = ()
        self._kept = 0
        self._written: dict[int, int] = {}
        # At the last commit: the size, or 0 if there was none; and the pages that were replaced since, by number.
        self.stored_size = 0
        self._replaced: dict[int, bytes] | None = None
        self.is_committed = False  # whether it is unchanged since then
        if size:
            self.resize(size)

    def __len__(self) -> int:
        """Return the size in bytes."""
        return self._size

    def __bytes__(self) -> bytes:
        """Return a copy of the whole array."""
        return b"".join(self._pages)

    def __getitem__(self, offset: int) -> int:
        """Return one byte."""
        if offset < 0:
            raise IndexError("negative offset")
        return self._pages[offset >> _PAGE_BITS][offset & _WITHIN_PAGE]

    def read(self, offset: int, length: int) -> bytes:
        """Return a range of bytes."""
        end = offset + length
        if not 0 <= offset <= end <= self._size:
            raise IndexError("the range is outside of the blob")
        first, start = offset >> _PAGE_BITS, offset & _WITHIN_PAGE
        if 0 < length <= _PAGE_BYTES - start:
            return self._pages[first][start : start + length]
        return b"".join(self._pages[first : (end + _WITHIN_PAGE) >> _PAGE_BITS])[start : start + length]

    def write(self, offset: int, data: bytes) -> None:
        """Overwrite a range of bytes."""
        if type(offset) is not int or type(data) is not bytes:
            offset, data = index(offset), bytes(memoryview(data))
        length = len(data)
        if not 0 <= offset <= self._size - length:
            raise IndexError("the range is outside of the blob")
        if length > self._written.get(offset, 0):
            self._written[offset] = length
        if self.is_committed:
            self.is_committed, self._replaced = False, {}
        pages, replaced, number, start, done = self._pages, self._replaced, offset >> _PAGE_BITS, offset & _WITHIN_PAGE, 0
        while done < length:
            page, chunk = pages[number], data[done : done + _PAGE_BYTES - start]
            if replaced is not None and number not in replaced:
                replaced[number] = page
            pages[number] = b"".join((page[:start], chunk, page[start + len(chunk) :]))
            number, start, done = number + 1, 0, done + _PAGE_BYTES - start

    def resize(self, size: int) -> None:
        """Truncate the array, or extend it with zeros."""
        size = index(size)
        if size < 0:
            raise IndexError("negative size")
        if size == self._size:
            return
        self._check_growth(size)
        pages = self._pages
        count = (size + _WITHIN_PAGE) >> _PAGE_BITS
        self._keep_pages_from(max(0, min(count, len(pages)) - 1))
        if pages:
            pages[-1] = pages[-1].ljust(_PAGE_BYTES, b"\0")
        pages[count:] = [_ZERO_PAGE] * (count - len(pages))
        if size & _WITHIN_PAGE:
            pages[-1] = pages[-1][: size & _WITHIN_PAGE]
        self._size, self._kept = size, min(self._kept, size)

    def splice(self, offset: int, length: int, data: bytes) -> None:
        """Replace a range by data of any length. The following bytes move, but are not part of the patch.

        So they are not replicated, unless the command has called `write` or `resize` before.
        """
        if type(offset) is not int or type(length) is not int or type(data) is not bytes:
            offset, length, data = index(offset), index(length), bytes(memoryview(data))
        size = self._size
        if not 0 <= offset <= offset + length <= size:
            raise IndexError("the range is outside of the blob")
        if size - length + len(data) > VALUE_MAX_BYTES:
            self._check_growth(size - length + len(data))
        if length == size:
            if self.is_committed and 0 < size <= _PAGE_BYTES:
                # A shortcut for small JSON documents.
                self.is_committed, self._replaced = False, {0: self._pages[0]}
            else:
                self._keep_pages_from(0)
            self._size = size = len(data)
            self._pages = [data] if 0 < size <= _PAGE_BYTES else _paged(data, 0)
            self._splices, self._kept, self._written = (), 0, {0: size}
            return
        if length == len(data):
            self.write(offset, data)
            return
        start, end = offset & ~_WITHIN_PAGE, offset + length
        is_unmodified = self._kept == size and not self._written
        self._keep_pages_from(start >> _PAGE_BITS)
        self._pages[start >> _PAGE_BITS :] = _paged(
            b"".join((self.read(start, offset - start), data, self.read(end, size - end))), 0
        )
        self._size += len(data) - length
        if is_unmodified and end < size:
            self._splices += ((offset, length, data),)
            self._kept = self._size
        else:
            self._rewrite_from(offset)

    def _rewrite_from(self, offset: int) -> None:
        """Put all bytes from an offset on into the next patch."""
        self._kept = min(self._kept, offset)
        self._written[offset] = self._size - offset

    def _check_growth(self, size: int) -> None:
        if size > max(self._size, VALUE_MAX_BYTES):
            raise ValueError(f"a blob has at most {VALUE_MAX_BYTES} bytes")

    def _keep_pages_from(self, first: int) -> None:
        """Remember the pages from a number on, before they are replaced."""
        if self.is_committed:
            self.is_committed, self._replaced = False, {}
        if (replaced := self._replaced) is not None:
            for page in self._pages[first:]:
                replaced.setdefault(first, page)
                first += 1

    def commit(self) -> None:
        """Make the current bytes, which the replicas have or will get, the base of the next patch and of `roll_back`."""
        self._kept = self.stored_size = self._size
        self._splices, self._replaced, self.is_committed = (), None, True
        if self._written:
            self._written = {}

    def roll_back(self) -> None:
        """Undo all changes since the last `commit`, if there was one."""
        if self._replaced is None:
            return
        pages, count = self._pages, (self.stored_size + _WITHIN_PAGE) >> _PAGE_BITS
        pages[count:] = [_ZERO_PAGE] * (count - len(pages))
        for number, page in self._replaced.items():
            if number < count:
                pages[number] = page
        self._size = self.stored_size
        self.commit()

    def rewrite_all(self) -> None:
        """Put all bytes into the next patch, because the last one has not reached the blob's key."""
        self._splices, self._kept, self._written = (), 0, {0: self._size}
        self._keep_pages_from(len(self._pages))

    def copy(self) -> Blob:
        """Return an independent blob. It costs one pointer per 4 KiB."""
        clone = Blob(self.type_name)
        clone._pages, clone._size, clone._kept = self._pages.copy(), self._size, self._size
        return clone

    def encoded_pages(self) -> list[bytes]:
        """Return the parts of its encoding, without copying the bytes."""
        return [bytes((len(self.type_name),)), self.type_name.encode(), *self._pages]

    @property
    def is_new(self) -> bool:
        """Whether the next patch describes the complete blob."""
        return not self._kept

    def skip_complete_patch(self) -> bool:
        """If the next patch would contain every byte, and so be no shorter than the blob, discard it and return True."""
        if self._kept or self._written.get(0) != self._size:
            return False
        self._splices, self._kept, self._written = (), self._size, {}
        return True

    def take_patch(self) -> bytes:
        """Return the changes since the last patch, or since the blob was created, copied or decoded."""
        size = self._size
        parts: list[bytes] = []
        if self._splices:
            for offset, length, data in self._splices if self._kept else ():
                parts += (_SPLICE.pack(_SPLICE_MARK, offset, length, len(data)), data)
            self._splices = ()
        parts.append(_PAIR.pack(self._kept, size))
        for offset, length in self._written.items():
            if offset < size:
                data = self.read(offset, min(length, size - offset))
                parts += (_PAIR.pack(offset, len(data)), data)
        self._kept, self._written = size, {}
        return b"".join(parts)


def patched(base: object, type_name: str, patch: bytes) -> Blob:
    """Apply a patch to ``base`` in place, or to a new blob if it keeps nothing. Raises MalformedMessageError if it does not fit."""
    try:
        splices, pos = [], 0
        while patch.startswith(_SPLICE_MARK, pos):
            _, offset, length, inserted = _SPLICE.unpack_from(patch, pos)
            pos += _SPLICE.size + inserted
            splices.append((offset, length, patch[pos - inserted : pos]))
        kept, size = _PAIR.unpack_from(patch, pos)
        ranges, pos = [], pos + _PAIR.size
        while pos < len(patch):
            offset, length = _PAIR.unpack_from(patch, pos)
            pos += _PAIR.size + length
            if pos > len(patch) or offset + length > size:
                raise MalformedMessageError("a patch has a range that is too long")
            ranges.append((offset, patch[pos - length : pos]))
        blob = base if kept else Blob(type_name)
    except (struct.error, ValueError) as error:
        raise MalformedMessageError(f"a patch is damaged: {error}") from None
    if type(blob) is Blob:
        blob.roll_back()
    if type(blob) is not Blob or blob.type_name != type_name or _size_after(len(blob), splices) < kept:
        raise MalformedMessageError("a patch does not fit its value")
    if size > max(len(blob), VALUE_MAX_BYTES):
        raise MalformedMessageError("a patch makes its value too large")
    for splice in splices:
        blob.splice(*splice)
    blob.resize(kept)
    blob.resize(size)
    for offset, data in ranges:
        blob.write(offset, data)
    blob.commit()
    return blob


def _size_after(size: int, splices: list[tuple[int, int, bytes]]) -> int:
    """Return the size of a blob after splices, or -1 if one is outside of it."""
    for offset, length, data in splices:
        if offset + length > size:
            return -1
        size += len(data) - length
    return size


def _paged(data: bytes, start: int) -> list[bytes]:
    return [data[pos : pos + _PAGE_BYTES] for pos in range(start, len(data), _PAGE_BYTES)]


def _encode(blob: Blob) -> bytes:
    return b"".join(blob.encoded_pages())


def decode_in_steps(data: bytes, offset: int = 0) -> Iterator[Blob]:
    """Decode the data from an offset on, and yield the blob after each step. Raises MalformedMessageError."""
    start = offset + 1 + data[offset] if offset < len(data) else offset
    type_name = data[offset + 1 : start].decode("latin-1")
    if len(data) <= start or not _TYPE_NAME.fullmatch(type_name):
        raise MalformedMessageError("a blob is empty or has no valid type name")
    blob = Blob(type_name)
    for first in range(start, len(data), _STEP_BYTES):
        blob._pages += _paged(data[first : first + _STEP_BYTES], 0)
        blob._size = blob._kept = min(first + _STEP_BYTES, len(data)) - start
        yield blob


def _decode(data: bytes) -> Blob:
    *_, blob = decode_in_steps(data)
    return blob


BLOB: Final = register(
    ValueType(
        name="",
        code=8,
        values=Blob,
        encode=_encode,
        decode=_decode,
        copy=Blob.copy,
        measure=lambda blob: _OVERHEAD_BYTES + blob._size + len(blob._pages) * _PAGE_OVERHEAD_BYTES,
        encoding=lambda blob, packing: "raw",
    )
)
assert BLOB.code == BUILT_IN_CODE_MAX
