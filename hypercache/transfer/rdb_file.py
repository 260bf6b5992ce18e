"""Streaming reader and writer of RDB files, and of backups.

A backup is an RDB file with another header and with auxiliary fields for what Redis lacks (docs/internals/durability.md).
The reader keeps one value in memory at a time. Values do not nest, and no string in them may exceed 4 GiB.
"""

import re
import struct
from collections.abc import Sequence
from itertools import chain
from typing import TYPE_CHECKING, BinaryIO, Final

import msgspec

from hypercache.core._compiled import rdb_commands, rdb_skip_elements
from hypercache.core.dumps import crc64, encode_value
from hypercache.errors import MalformedMessageError, TransferError
from hypercache.limits import TRANSFER_BATCH_BYTES
from hypercache.slots import SLOTS, slot_of
from hypercache.values import rdb
from hypercache.values.listpack import PackedError
from hypercache.values.rdb_modules import KEY_METADATA, read_items, read_key_metadata
from hypercache.values.tags import unpack_tags

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

RDB_HEADER: Final = b"REDIS%04d" % rdb.VERSION
BACKUP_HEADER: Final = b"HCBACK001"
STORE_FIELD: Final = b"hypercache-store"
"""Auxiliary field: a named store's name and options. The following keys belong to that store."""
DATABASE_FIELD: Final = b"hypercache-database"
"""Auxiliary field: the arguments of a HYPERCACHE.STORE command that configures a database number or a level."""
METADATA_FIELD: Final = b"hypercache-metadata"
"""Auxiliary field: an entry of a store plug-in, as a RESP array of the arguments of HYPERCACHE.METADATA SET."""
USER_FIELD: Final = b"hypercache-user"
"""Auxiliary field: a line of ACL LIST."""

# These fields are not in files. With them, the reader reports what it passes over.
SEARCH_INDEX_FIELD: Final = b"search-index"
"""The data of a search module, with the name of its first index."""
MODULE_DATA_FIELD: Final = b"module-data"
"""Data of another module that belongs to no key, with the name of the module type."""
MODULE_NUMBERS_FIELD: Final = b"module-numbers"
"""The same, if the data has only numbers."""
EVICTION_FIELD: Final = b"eviction-data"
"""The idle times or the access frequencies of the keys."""
IMPORTING_SLOTS_FIELD: Final = b"importing-slots"
"""The ranges of slots that a node of Valkey was receiving. Their keys are skipped, because another node has them."""
NEWER_FORMAT_FIELD: Final = b"newer-format"
"""The header of a file whose version this release does not know."""

ARRAY_REASON: Final = "the type array is not supported"

_HEADER: Final = re.compile(rb"REDIS(\d{4})|VALKEY(\d{3})|HCBACK(\d{3})")
_CHECKSUM_BYTES: Final = 8
_FIRST_CHECKSUMMED_VERSION: Final = 5
_STRING_MAX_BYTES: Final = 1 << 32
_SEARCH_MODULES: Final = ("ft_index0", "Vk-Search")
_FIRST_OPCODE: Final = 128
"""The types count up from 0, and the opcodes down from 255."""
_REDIS_TEMPLATE: Final = 242
_VALKEY_SLOT_IMPORT: Final = 243

_SLOT_INFO, _MODULE_DATA, _IDLE, _FREQUENCY, _AUXILIARY, _SIZES, _EXPIRY_SECONDS, _DATABASE, _END = (
    244,
    *range(247, 252),
    253,
    254,
    255,
)
_HASH, _SORTED_SET, _MODULE, _QUICKLIST_2, _ARRAY = 4, 5, 7, 18, 28
_SINGLE_STRING_TYPES: Final = frozenset((0, 9, 10, 11, 12, 13, 16, 17, 20))
_COUNTED_TYPES: Final = frozenset((1, 2, _HASH, _SORTED_SET, 14, _QUICKLIST_2))
_UNSUPPORTED: Final = {
    6: "a module value of Redis 4.0 RC",
    246: "a function of Redis 7.0 RC",
}


class Key(msgspec.Struct, frozen=True, gc=False):
    """A key and its encoded value."""

    name: bytes
    deadline: int  # Unix milliseconds; 0 for none
    value: bytes  # as in a dump: any key metadata, the type byte, and the value
    version: int
    tags: Sequence[bytes] = ()

    def dump(self) -> bytes:
        """Return the payload for RESTORE."""
        return rdb.with_footer([self.value], crc64, self.version if self.value[0] >= rdb.FIRST_RECENT_TYPE else rdb.VERSION)


class KeyCommands(msgspec.Struct, frozen=True, gc=False):
    """Consecutive keys that the compiled core has converted to commands: SET for strings, and RESTORE for small collections."""

    commands: bytes
    count: int
    expired: int


class Unsupported(msgspec.Struct, frozen=True, gc=False):
    """A key whose type HyperCache lacks."""

    name: bytes
    reason: str


class Database(msgspec.Struct, frozen=True, gc=False):
    """The start of a database."""

    number: int


class Library(msgspec.Struct, frozen=True, gc=False):
    """A function library."""

    code: bytes


class Field(msgspec.Struct, frozen=True, gc=False):
    """An auxiliary field."""

    name: bytes
    value: bytes


Entry = Key | KeyCommands | Unsupported | Database | Library | Field


def unsupported_module(name: str) -> str:
    """Return the reason for omitting the keys of a module type that no plug-in converts."""
    return f"the module type {name} is not supported"


def is_array(code: int, version: int) -> bool:
    """Return whether a type is the array of Redis 8.8."""
    return code == _ARRAY and not rdb.is_valkey(version)


def unknown_code(code: int) -> str:
    """Return the reason for refusing a type or an opcode."""
    return f"unknown {'opcode' if code >= _FIRST_OPCODE else 'value type'} {code}"


def is_rdb(head: bytes) -> bool:
    """Return whether a file's first bytes are those of an RDB file or a backup."""
    return _HEADER.match(head) is not None


def _is_newer(header: bytes) -> bool:
    found = _HEADER.match(header)
    known = rdb.VERSION_MAX, rdb.VALKEY_VERSION, 1
    return found is not None and any(int(each or 0) > latest for each, latest in zip(found.groups(), known, strict=True))


class RdbReader(rdb.Reader):
    """Reads entries from ``read``, which returns at most the given number of bytes, and none at the end.

    ``name`` names the source in errors. All methods raise TransferError if the data is damaged or has an unknown type or opcode.
    With ``reads_modules``, the values of Redis modules are keys, which a plug-in may convert; otherwise they are unsupported.
    The reader then also reports what it passes over.
    With ``skips_slot_imports``, the data may have keys of a slot migration of Valkey, which the caller must leave out.
    """

    def __init__(
        self, read: Callable[[int], bytes], name: str, *, reads_modules: bool = False, skips_slot_imports: bool = False
    ) -> None:
        self._reads_modules = reads_modules
        self._skips_slot_imports = skips_slot_imports
        self._buffer = bytearray()
        super().__init__(b"")
        self._read = read
        self._name = name
        self._dropped = 0  # bytes before the buffer
        self._checksum = 0  # of the dropped bytes
        self._importing_slots: set[int] = set()
        self._awaits_first_key = reads_modules
        self.version = rdb.VERSION

    @property
    def position(self) -> int:
        """The number of bytes that have been parsed."""
        return self._dropped + self.at

    def unparsed(self) -> bytes:
        """Return the bytes that were read beyond the end of the RDB data."""
        return bytes(self._buffer[self.at :])

    def take(self, size: int) -> bytes:
        """Read raw bytes."""
        self.skip(size)
        return bytes(self._buffer[self.at - size : self.at])

    def skip(self, size: int) -> None:
        """Pass over raw bytes, which stay in the buffer."""
        if size > _STRING_MAX_BYTES:
            raise PackedError(f"a value is larger than {_STRING_MAX_BYTES} bytes")
        while self.at + size > len(self._buffer):
            data = self._read(TRANSFER_BATCH_BYTES)
            if not data:
                raise TransferError(f"{self._name} is truncated after {self._dropped + len(self._buffer)} bytes")
            self._buffer += data
        self.at += size

    def strings(self, count: int) -> list[bytes]:
        """Read several strings."""
        return [self.string() for _ in range(count)]

    def entries(self, *, now_ms: int | None = None, shift_ms: int = 0, replaces: bool = True) -> Iterator[Entry]:
        """Yield the entries of a whole file, and verify its checksum at the end.

        With ``now_ms``, keys may come as `KeyCommands`, with ``shift_ms`` added to their deadlines. ``replaces`` is as in `Loader`.
        """
        header = self._read_header()
        if self._reads_modules and _is_newer(header):
            yield Field(NEWER_FORMAT_FIELD, header)
        try:
            while True:
                if self._awaits_first_key and self._first_key_has_eviction_data():
                    yield Field(EVICTION_FIELD, b"")
                if now_ms is not None and not self._importing_slots:
                    commands, self.at, count, expired = rdb_commands(self._buffer, self.at, now_ms, shift_ms, replaces)
                    if count or expired:
                        self._drop_parsed()
                        yield KeyCommands(commands, count, expired)
                        continue
                code = self.take(1)[0]
                if code == _END:
                    break
                entry = self._entry(code)
                self._drop_parsed()
                if entry is not None:
                    yield entry
        except (ValueError, LookupError, struct.error) as error:
            cause = f"has the newer format {header.decode()}, which this release cannot read" if _is_newer(header) else "is damaged"
            raise TransferError(f"{self._name} {cause} near byte {self.position}: {error}") from None
        if self.version >= _FIRST_CHECKSUMMED_VERSION:
            computed = crc64(bytes(self._buffer[: self.at]), self._checksum)
            # Redis writes 0 with `rdbchecksum no`.
            if int.from_bytes(self.take(_CHECKSUM_BYTES), "little") not in (0, computed):
                raise TransferError(f"{self._name} is damaged: its checksum is wrong")

    def _read_header(self) -> bytes:
        header = _HEADER.fullmatch(self.take(len(RDB_HEADER)))
        if header is None:
            raise TransferError(f"{self._name} is not an RDB file")
        redis, valkey, backup = header.groups()
        if backup and _is_newer(header[0]):
            raise TransferError(f"{self._name} has the format {header[0].decode()}, which is newer than this release; upgrade")
        if redis:
            self.version = min(int(redis), rdb.VERSION_MAX) or rdb.VERSION
        elif valkey:
            self.version = rdb.VALKEY_VERSION
        return header[0]

    def _first_key_has_eviction_data(self) -> bool:
        """Look ahead, because the core drops that data unseen. A server writes it for all keys or for none."""
        begin, code = self.at, self.take(1)[0]
        if code == rdb.EXPIRY_MS:
            code = self.take(9)[-1]
        self.at = begin
        self._awaits_first_key = code >= _FIRST_OPCODE and code not in (_IDLE, _FREQUENCY)
        return code in (_IDLE, _FREQUENCY)

    def _drop_parsed(self) -> None:
        """Free the buffer before the next entry, in pieces, so that a large value is not copied again."""
        while self.at >= TRANSFER_BATCH_BYTES:
            self._checksum = crc64(bytes(self._buffer[:TRANSFER_BATCH_BYTES]), self._checksum)
            del self._buffer[:TRANSFER_BATCH_BYTES]
            self._dropped += TRANSFER_BATCH_BYTES
            self.at -= TRANSFER_BATCH_BYTES

    def _entry(self, code: int) -> Entry | None:
        if code == _DATABASE:
            return Database(self.length())
        if code == _AUXILIARY:
            field = Field(self.string(), self.string())
            return self._tagged_key(field.value) if field.name == rdb.TAGS_FIELD else field
        if code == rdb.LIBRARY:
            return Library(self.string())
        if code == _MODULE_DATA:
            return self._module_data()
        if code in (_SIZES, _SLOT_INFO):
            for _ in range(2 if code == _SIZES else 3):
                self.length()
            return None
        if code == _VALKEY_SLOT_IMPORT and rdb.is_valkey(self.version):
            return self._slot_import()
        if code == _REDIS_TEMPLATE and rdb.is_known_type(rdb.TEMPLATE_TYPES[0], self.version):
            self._read_template()
            return None
        key = self._key(code)
        return None if self._importing_slots and slot_of(key.name) in self._importing_slots else key

    def _key(self, code: int) -> Key | Unsupported:
        deadline = 0
        if code in (rdb.EXPIRY_MS, _EXPIRY_SECONDS):
            deadline = max(1, self.milliseconds() if code == rdb.EXPIRY_MS else int.from_bytes(self.take(4), "little") * 1000)
            code = self.take(1)[0]
        while code in (_IDLE, _FREQUENCY):
            _ = self.length() if code == _IDLE else self.take(1)
            code = self.take(1)[0]
        metadata = b""
        if code == KEY_METADATA and not rdb.is_valkey(self.version):
            begin = self.at - 1
            read_key_metadata(self)
            metadata = bytes(self._buffer[begin : self.at])
            code = self.take(1)[0]
        if code in _UNSUPPORTED:
            raise TransferError(f"{self._name} has {_UNSUPPORTED[code]} at byte {self.position}, which cannot be read")
        if not rdb.is_known_type(code, self.version) and not is_array(code, self.version):
            raise PackedError(unknown_code(code))
        name = self.string()
        if code in rdb.TEMPLATE_TYPES:
            # The target lacks the file's templates.
            return Key(name, deadline, b"".join([metadata, *encode_value(rdb.read_value(self, code, self.version))]), self.version)
        begin = self.at
        if reason := self._skip_value(code):
            return Unsupported(name, reason)
        return Key(name, deadline, metadata + bytes((code,)) + memoryview(self._buffer)[begin : self.at], self.version)

    def _read_template(self) -> None:
        number = self.length()
        if number in self.templates:
            raise PackedError(f"the hash template {number} is defined twice")
        self.templates[number] = self.strings(self.length())

    def _module_data(self) -> Field | None:
        """Pass over a module's data that belongs to no key. Zeros stand for an empty module."""
        module = rdb.module_name(self.length())
        self.length(), self.length()
        if not self._reads_modules:
            self._skip_module_value()
            return None
        items = list(read_items(self))
        first = next((each for each in items if isinstance(each, bytes)), None)
        if module in _SEARCH_MODULES:
            # Only Redis' module begins with the name of an index.
            name = first and (first.rstrip(b"\0") if module == _SEARCH_MODULES[0] else b"")
            return None if name is None else Field(SEARCH_INDEX_FIELD, name)
        return Field(MODULE_DATA_FIELD if first is not None else MODULE_NUMBERS_FIELD, module.encode()) if any(items) else None

    def _slot_import(self) -> Field | None:
        """Read the name and the slots of a migration. Valkey deletes their keys when it starts with such a file."""
        self.skip_string()
        ranges = [(self.length(), self.length()) for _ in range(self.length())]
        if self._skips_slot_imports:
            return None
        for first, last in ranges:
            if not first <= last < SLOTS:
                raise PackedError("a slot migration has an invalid range")
            self._importing_slots.update(range(first, last + 1))
        return Field(IMPORTING_SLOTS_FIELD, b" ".join(b"%d-%d" % each for each in ranges))

    def _tagged_key(self, tag_list: bytes) -> Entry:
        """Read the key that follows its tags."""
        code = self.take(1)[0]
        key = None if code == _AUXILIARY else self._entry(code)
        if not isinstance(key, Key):
            raise PackedError("tags are not followed by a key")
        try:
            return msgspec.structs.replace(key, tags=unpack_tags(tag_list))
        except MalformedMessageError as error:
            raise PackedError(str(error)) from None

    def _skip_value(self, code: int) -> str:
        """Pass over a value. Return the reason if HyperCache cannot hold it."""
        if code in _SINGLE_STRING_TYPES:
            self.skip_string()
        elif code in _COUNTED_TYPES:
            self._skip_elements(code, self.length())
        elif code == _MODULE:
            name = rdb.module_name(self.length())
            self._skip_module_value()
            return unsupported_module(name) if name and not self._reads_modules else ""
        elif is_array(code, self.version):
            self._skip_array()
            return ARRAY_REASON
        else:
            rdb.read_value(self, code, self.version)
        return ""

    def _skip_elements(self, code: int, count: int) -> None:
        while count:
            if code == _QUICKLIST_2:
                self.length()
            self.skip_string()
            if code == _HASH:
                self.skip_string()
            elif code == _SORTED_SET:
                self.skip(8)
            count -= 1
            # The core passes over the elements that are in the buffer.
            self.at, skipped = rdb_skip_elements(self._buffer, self.at, code, count)
            count -= skipped

    def _skip_module_value(self) -> None:
        """Pass over tagged items up to the end tag: two kinds of integer, float, double and string."""
        while tag := self.length():
            if tag == rdb.MODULE_STRING:
                self.skip_string()
            else:
                _ = self.length() if tag < 3 else self.take({3: 4, 4: 8}[tag])

    def _skip_array(self) -> None:
        """Pass over the insert index, if any, and each element: its index, its tag, and a number or a string."""
        count = self.length()
        if self.length():
            self.length()
        for _ in range(count):
            self.length()
            tag = self.length()
            if tag > 3:
                raise PackedError("an element of an array is kept in an unknown way")
            if tag in (1, 2):
                self.take(8)
            else:
                self.skip_string()


def verify(file: BinaryIO, name: str) -> bool:
    """Raise TransferError unless a file begins with intact RDB data. Return whether that is all, or else seek to its end."""
    file.seek(0)
    is_newer = _is_newer(file.read(len(RDB_HEADER)))
    remaining, checksum, data = file.seek(0, 2) - _CHECKSUM_BYTES, 0, b""
    file.seek(0)
    while remaining > 0 and (data := file.read(min(remaining, TRANSFER_BATCH_BYTES))):
        checksum = crc64(data, checksum)
        remaining -= len(data)
    stored = file.read()
    is_right = checksum != 0 and checksum == int.from_bytes(stored, "little")
    # The checksum also fits if the file has lost final bytes that were zero. The end mark is then among the last bytes.
    if is_right and data[-1] == _END and stored[0] != _END and not is_newer:
        return True
    # Parsing finds the cause, and the unknown types of a newer format. It accepts files without a checksum, and an AOF's preamble.
    file.seek(0)
    reader = RdbReader(file.read, name)
    for _ in reader.entries(now_ms=0):
        pass
    file.seek(reader.position)
    return is_right


def parse_entries(data: bytes, rest: Iterable[bytes] = ()) -> Iterator[Entry]:
    """Yield the entries of a page of keys, which may continue in further pieces that are not empty."""
    pieces = chain([RDB_HEADER + data], rest, [bytes((_END,)) + bytes(_CHECKSUM_BYTES)])
    return RdbReader(lambda _: next(pieces, b""), "a page of keys").entries()


class RdbWriter:
    """Writes an RDB file or a backup."""

    def __init__(self, file: BinaryIO, header: bytes) -> None:
        self._file = file
        self._checksum = 0
        self.write(header)

    def write(self, data: bytes) -> None:
        """Append encoded entries."""
        self._checksum = crc64(data, self._checksum)
        self._file.write(data)

    def field(self, name: bytes, value: bytes) -> None:
        """Append an auxiliary field."""
        self.write(bytes((_AUXILIARY,)) + rdb.encode_string(name) + rdb.encode_string(value))

    def library(self, code: bytes) -> None:
        """Append a function library."""
        self.write(bytes((rdb.LIBRARY,)) + rdb.encode_string(code))

    def database(self, number: int) -> None:
        """Start a database."""
        self.write(bytes((_DATABASE,)) + rdb.encode_length(number))

    def finish(self) -> None:
        """Append the end marker and the checksum."""
        self.write(bytes((_END,)))
        self._file.write(self._checksum.to_bytes(_CHECKSUM_BYTES, "little"))
