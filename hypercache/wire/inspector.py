"""Offline frame inspector: turns a byte stream into rows, and rows into text or JSON (wire-protocol.md, section 6).

Unlike the live decoder, it works on finite input, so an incomplete frame at the end is searched for frames inside it. It buffers at
most one frame.
"""

import json
from typing import TYPE_CHECKING, Any, Final

from hypercache.core.checksum import crc32
from hypercache.errors import MalformedMessageError
from hypercache.limits import HEADER_BYTES, MAX_FRAME_BYTES
from hypercache.wire.extension import decode_extended
from hypercache.wire.header import EXTENDED_VERSION, HEADER, MAGIC, NAMED_TYPE
from hypercache.wire.jsonform import extension_fields, fields_of
from hypercache.wire.messages import SCHEMA

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from hypercache.wire.schema import Schema

Row = dict[str, Any]
_DUMP_WIDTH: Final = 16


class Inspection:
    """The inspection of one input."""

    def __init__(self, chunks: Iterable[bytes], schema: Schema = SCHEMA, *, max_frame: int = MAX_FRAME_BYTES) -> None:
        self._chunks = iter(chunks)
        self._schema = schema
        self._max_frame = max_frame  # maximum payload in bytes; a header with a larger length is invalid
        self._data = b""
        self._base = 0
        self._ended = False
        self._failed_bytes = 0
        self.sound = True  # whether every byte so far belonged to a valid frame

    def rows(self) -> Iterator[Row]:
        """Yield one row per frame, bad header, run of garbage or truncated end, ordered by offset."""
        covered = 0
        for start, stop, row in self._items():
            if start > covered:
                self.sound = False
                yield {"offset": covered, "garbage": start - covered}
            if not row.get("valid") or "error" in row:
                self.sound = False
            yield row
            covered = max(covered, stop)
        end = self._base + len(self._data)
        if end > covered:
            self.sound = False
            yield {"offset": covered, "garbage": end - covered}

    def held(self) -> bytes:
        """Return the buffered part of the input."""
        return self._data

    def payload_at(self, row: Row) -> bytes:
        """Return the payload of the valid row yielded last, for a hex dump."""
        start = row["offset"] - self._base + HEADER_BYTES
        return self._data[start : start + row["length"]]

    def _items(self) -> Iterator[tuple[int, int, Row]]:
        """Yield (start, end, row) for frames, bad headers and the truncated end."""
        pos = 0
        unfinished = -1
        doubtful: list[tuple[int, int, Row]] = []
        while True:
            pos = self._next_magic(pos)
            if pos < 0:
                break
            complete = self._reach(pos, HEADER_BYTES)
            if complete:
                _, version, message_type, length, checksum = HEADER.unpack_from(self._data, pos - self._base)
                if length <= self._max_frame:
                    complete = self._reach(pos, HEADER_BYTES + length)
            if not complete:
                # The input ends inside this candidate. It may be a false match with real frames inside it.
                unfinished = pos if unfinished < 0 else unfinished
                pos += len(MAGIC)
                continue
            row: Row = {"offset": pos, "version": version, "type": message_type, "name": self._name(message_type)}
            row |= {"length": length, "checksum": checksum}
            stop = self._validate(pos, row)
            if not stop:
                pos += len(MAGIC)
            elif row["valid"]:
                yield from doubtful
                doubtful, unfinished = [], -1
                yield pos, stop, row
                pos = stop
            else:
                item = (pos, stop, row)
                if unfinished < 0:
                    yield item
                else:
                    doubtful.append(item)
                pos += len(MAGIC)
        if unfinished < 0:
            unfinished = self._partial_magic()
        if unfinished >= 0:
            end = self._base + len(self._data)
            yield unfinished, end, {"offset": unfinished, "truncated": True, "available": end - unfinished}

    def _validate(self, pos: int, row: Row) -> int:
        """Validate a candidate and complete its row. Return its end offset, or 0 if it is just garbage."""
        length: int = row["length"]
        if length > self._max_frame:
            row |= {"valid": False, "fields": None, "error": f"the length exceeds the limit of {self._max_frame} bytes"}
            return pos + HEADER_BYTES
        if self._failed_bytes + length > 4 * self._max_frame + 16 * pos:
            return 0
        start = pos - self._base + HEADER_BYTES
        payload = self._data[start : start + length]
        computed = crc32(payload)
        if computed != row["checksum"]:
            self._failed_bytes += length
            row |= {"valid": False, "fields": None, "expected": computed}
            return pos + HEADER_BYTES
        row["valid"] = True
        self._describe(row, payload)
        return pos + HEADER_BYTES + length

    def _describe(self, row: Row, payload: bytes) -> None:
        cls = self._schema.by_type(row["type"])
        try:
            extended = row["version"] == EXTENDED_VERSION
            is_part = False
            if extended:
                extension, payload = decode_extended(payload, self._max_frame)
                row["extension"] = extension_fields(extension)
                is_part = extension.more is not None and extension.more.part is not None
            if cls is None or is_part:
                row["fields"] = {"payload": payload.hex()}
            else:
                message = cls.decode_body(payload) if extended else cls.decode_payload(payload)
                row["fields"] = fields_of(message)
                if cls.TYPE == NAMED_TYPE:
                    row["name"] = message.ID
        except MalformedMessageError as error:
            row |= {"fields": None, "error": str(error)}

    def _name(self, message_type: int) -> str | None:
        cls = self._schema.by_type(message_type)
        return None if cls is None else cls.__name__

    def _next_magic(self, pos: int) -> int:
        """Return the offset of the next magic number from ``pos`` on, or -1. Earlier input is discarded."""
        while True:
            found = self._data.find(MAGIC, pos - self._base)
            if found >= 0:
                return self._base + found
            pos = max(pos, self._base + len(self._data) - len(MAGIC) + 1)
            if not self._more(pos):
                return -1

    def _reach(self, pos: int, size: int) -> bool:
        """Buffer ``size`` bytes from ``pos`` on, discarding earlier input. Return False if the input ends first."""
        end = pos + size
        have = self._base + len(self._data)
        if have >= end:
            return True
        if self._ended:
            return False
        pieces = [self._data[pos - self._base :]]
        self._base = pos
        while have < end and not self._ended:
            piece = next(self._chunks, None)
            if piece is None:
                self._ended = True
            else:
                pieces.append(piece)
                have += len(piece)
        self._data = b"".join(pieces)
        return have >= end

    def _more(self, keep_from: int) -> bool:
        """Read one chunk and discard the input before ``keep_from``. Return False at the end of the input."""
        piece = None if self._ended else next(self._chunks, None)
        if piece is None:
            self._ended = True
            return False
        drop = max(0, keep_from - self._base)
        self._data = self._data[drop:] + piece
        self._base += drop
        return True

    def _partial_magic(self) -> int:
        for length in (3, 2, 1):
            if self._data.endswith(MAGIC[:length]):
                return self._base + len(self._data) - length
        return -1


def as_json(row: Row) -> str:
    """Return a row as one line of JSON."""
    return json.dumps(row, ensure_ascii=False)


def as_text(row: Row, payload: bytes) -> str:
    """Return a row as text. ``payload`` is empty unless the frame is valid."""
    if "garbage" in row:
        return f"Offset {row['offset']}: {row['garbage']} bytes of garbage\n"
    if "truncated" in row:
        return f"Offset {row['offset']}: truncated, {row['available']} bytes available\n"
    lines = [
        f"Offset: {row['offset']}",
        f"Magic: 0x{int.from_bytes(MAGIC, 'big'):08X} ({MAGIC.decode()})",
        f"Version: {row['version']}",
        f"Type: 0x{row['type']:02X} ({row['name'] or 'Unknown'})",
        f"Length: {row['length']} bytes",
        f"Checksum: 0x{row['checksum']:08X}",
    ]
    if not row["valid"]:
        reason = f"expected 0x{row['expected']:08X}" if "expected" in row else row["error"]
        return "\n".join([*lines, f"Checksum: ❌ Invalid ({reason})", ""])
    lines += ["Checksum: ✅ Valid", "", "Payload (hex):", *hex_dump(payload), "", "Parsed Fields:"]
    if "extension" in row:
        lines += [f"  extension.{name}: {value}" for name, value in row["extension"].items()]
    if row["fields"] is None:
        lines.append(f"  error: {row['error']}")
    else:
        lines += [f"  {name}: {value}" for name, value in row["fields"].items()]
    return "\n".join([*lines, ""])


def hex_dump(data: bytes) -> Iterator[str]:
    """Yield lines of 16 bytes: offset, hex, printable characters."""
    for pos in range(0, len(data), _DUMP_WIDTH):
        row = data[pos : pos + _DUMP_WIDTH]
        halves = "  ".join(row[half : half + 8].hex(" ") for half in (0, 8))
        printable = "".join(chr(byte) if 0x20 <= byte < 0x7F else "." for byte in row)
        yield f"{pos:08x}  {halves:<49} |{printable}|"
