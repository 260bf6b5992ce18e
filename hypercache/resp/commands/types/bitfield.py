"""BITFIELD: integers of any width at any bit offset of a string."""

from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.commands.types.strings import missing_string
from hypercache.resp.metadata import allocations
from hypercache.resp.metadata.traits import USES_STRING_RANGE
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import array, integer, nil
from hypercache.resp.table import command

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.session import Session

_BAD_TYPE: Final = "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
_BAD_OFFSET: Final = "bit offset is not an integer or out of range"
_OVERFLOWS: Final = frozenset((b"WRAP", b"SAT", b"FAIL"))
_WIDTHS: Final = {b"i%d" % width: width for width in range(1, 65)} | {b"u%d" % width: width for width in range(1, 64)}
_UNSIGNED_64_BITS: Final = (1 << 64) - 1
_GROUP: Final = "bitmap"


class Field(msgspec.Struct, frozen=True):
    """An integer field: bit offset, width and signedness."""

    offset: int
    width: int
    signed: bool

    @property
    def bounds(self) -> tuple[int, int]:
        """The minimum and maximum value."""
        if self.signed:
            return -(1 << self.width - 1), (1 << self.width - 1) - 1
        return 0, (1 << self.width) - 1

    @property
    def end_byte(self) -> int:
        """The string length required to contain the field."""
        return (self.offset + self.width + 7) >> 3

    def moved(self, bits: int) -> Field:
        """Return the field shifted by a number of bits."""
        return Field(self.offset + bits, self.width, self.signed)

    def read(self, value: bytes | bytearray) -> int:
        """Read the integer. Bits past the end of the string are 0."""
        first = self.offset >> 3
        chunk = bytes(value[first : self.end_byte]).ljust(self.end_byte - first, b"\0")
        number = int.from_bytes(chunk, "big") >> (-(self.offset + self.width) & 7) & (1 << self.width) - 1
        return number - (1 << self.width) if self.signed and number >> self.width - 1 else number

    def write(self, value: bytearray, number: int) -> None:
        """Write an integer that fits the field, extending the string if necessary."""
        if len(value) < self.end_byte:
            value.extend(bytes(self.end_byte - len(value)))
        first = self.offset >> 3
        shift = -(self.offset + self.width) & 7
        mask = (1 << self.width) - 1
        chunk = int.from_bytes(value[first : self.end_byte], "big") & ~(mask << shift) | (number & mask) << shift
        value[first : self.end_byte] = chunk.to_bytes(self.end_byte - first, "big")

    def fit(self, number: int, overflow: bytes) -> int | None:
        """Apply the overflow mode: return the number unchanged, wrapped or saturated, or None for FAIL."""
        lowest, highest = self.bounds
        if lowest <= number <= highest:
            return number
        if overflow == b"FAIL":
            return None
        if overflow == b"SAT":
            return highest if number > highest else lowest
        return (number - lowest) % (1 << self.width) + lowest


class Operation(msgspec.Struct, frozen=True):
    """A GET, SET or INCRBY of a field."""

    kind: bytes
    field: Field
    argument: int
    overflow: bytes

    def wanted(self, old: int) -> int:
        """Return the field's new value before overflow handling."""
        if self.kind == b"INCRBY":
            return old + self.argument
        # Redis reinterprets a negative number for an unsigned field as uint64, so it overflows instead of underflowing.
        return self.argument if self.field.signed else self.argument & _UNSIGNED_64_BITS


def _parse_field(session: Session, kind: bytes, offset_arg: bytes) -> Field:
    width = _WIDTHS.get(kind)
    if width is None:
        raise CommandError(_BAD_TYPE)
    multiplied = offset_arg[:1] == b"#"
    offset = parse_int(offset_arg[1:] if multiplied else offset_arg, _BAD_OFFSET)
    if multiplied:
        offset *= width
    if offset < 0 or offset >> 3 >= session.server.value_max_bytes:
        raise CommandError(f"ERR {_BAD_OFFSET}")
    return Field(offset, width, kind[:1] == b"i")


def _parse(session: Session, args: list[bytes], *, read_only: bool) -> list[Operation]:
    operations = []
    overflow = b"WRAP"
    i = 2
    while i < len(args):
        kind = args[i].upper()
        remaining = len(args) - 1 - i
        if kind == b"GET" and remaining >= 2:
            operations.append(Operation(kind, _parse_field(session, args[i + 1], args[i + 2]), 0, overflow))
            i += 3
        elif kind in (b"SET", b"INCRBY") and remaining >= 3:
            field = _parse_field(session, args[i + 1], args[i + 2])
            operations.append(Operation(kind, field, parse_int(args[i + 3]), overflow))
            i += 4
        elif kind == b"OVERFLOW" and remaining >= 1:
            overflow = args[i + 1].upper()
            if overflow not in _OVERFLOWS:
                raise CommandError("ERR Invalid OVERFLOW type specified")
            i += 2
        else:
            raise CommandError(SYNTAX_ERROR)
    if read_only and any(operation.kind != b"GET" for operation in operations):
        raise CommandError("ERR BITFIELD_RO only supports the GET subcommand")
    return operations


def _used_bytes(request: list[bytes]) -> tuple[int, int]:
    """Return the range of bytes that a request with a write copies."""
    names = [each.upper() for each in request]
    offsets = [
        int(offset.removeprefix(b"#")) * (int(kind[1:]) if offset.startswith(b"#") else 1) >> 3
        for name, kind, offset in zip(names[2:], names[3:], names[4:], strict=False)
        if name in (b"GET", b"SET", b"INCRBY")
    ]
    return (min(offsets), max(offsets)) if b"SET" in names[2:] or b"INCRBY" in names[2:] else (0, 0)


def _run(session: Session, args: list[bytes], *, read_only: bool) -> bytes:
    operations = _parse(session, args, read_only=read_only)
    writes = [operation.field.end_byte for operation in operations if operation.kind != b"GET"]
    found = session.store.peek(args[1]) if writes else session.store.get(args[1])
    if type(found) is not bytes:
        found = missing_string(found)
    if not writes:
        return array([integer(operation.field.read(found)) for operation in operations])
    # Copy only the affected range of the string.
    first = min(operation.field.offset for operation in operations) >> 3
    end = max(operation.field.end_byte for operation in operations)
    grows, changed = len(found) < max(writes), False
    value = bytearray(found[first:end])
    value.extend(bytes(max(0, max(writes) - first - len(value))))
    del found
    replies = []
    for operation in operations:
        field = operation.field.moved(-8 * first)
        old = field.read(value)
        if operation.kind == b"GET":
            replies.append(integer(old))
            continue
        number = field.fit(operation.wanted(old), operation.overflow)
        if number is None:
            replies.append(nil(session.resp))
            continue
        field.write(value, number)
        changed = changed or grows or number != old
        replies.append(integer(old if operation.kind == b"SET" else number))
    # As in Redis, the string grows even if all writes fail.
    if changed or grows:
        session.store.patch(args[1], first, bytes(value), args)
    else:
        session.store.touch(args[1])
    if changed:
        notify(session, "$", "setbit", args[1])
    return array(replies)


def _access_of(request: Sequence[bytes]) -> str:
    """Return the key's access flags. A request with only GET and OVERFLOW is read-only."""
    i = 2
    while i < len(request):
        width = {b"GET": 3, b"OVERFLOW": 2}.get(request[i].upper(), 0)
        if not width or i + width > len(request):
            return "RW access update"
        i += width
    return "RO access"


_command = partial(command, group=_GROUP, keys=(1, 1, 1))


@_command(
    "bitfield",
    -2,
    "write denyoom",
    "Performs arbitrary bitfield integer operations on strings.",
    since="3.2.0",
    find_access=_access_of,
    syntax=(
        "&key [operation=(GET:encoding_offset={encoding #offset}|write={[OVERFLOW:wrap_sat_fail=(WRAP|SAT|FAIL)] "
        "write_operation=(SET:encoding_offset_value={encoding #offset #value}|INCRBY:encoding_offset_increment={encoding "
        "#offset #increment})})...]"
    ),
    complexity="O(N) for N operations",
    allocates=allocations.pads(_used_bytes),
    traits={USES_STRING_RANGE},
)
def bitfield(session: Session, args: list[bytes]) -> bytes:
    return _run(session, args, read_only=False)


@_command(
    "bitfield_ro",
    -2,
    "readonly fast",
    "Performs arbitrary read-only bitfield integer operations on strings.",
    since="6.0.0",
    syntax="&key [GET:encoding_offset={encoding #offset}++]",
    complexity="O(N) for N operations",
    traits={USES_STRING_RANGE},
)
def bitfield_ro(session: Session, args: list[bytes]) -> bytes:
    return _run(session, args, read_only=True)
