"""Bitmap commands. Bit 0 is the most significant bit of the first byte."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.core._compiled import combined, count_ones, first_mismatch
from hypercache.errors import CommandError
from hypercache.limits import WORK_AT_ONCE_BYTES
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int, slice_bounds
from hypercache.resp.commands.types.strings import missing_string
from hypercache.resp.execution.incremental import run_incrementally, run_to_completion
from hypercache.resp.metadata import allocations
from hypercache.resp.metadata.traits import USES_STRING_RANGE
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import MINUS_ONE, ONE, ZERO, integer
from hypercache.resp.table import Walk, command

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.session import Session

_GROUP: Final = "bitmap"
_KEY: Final = (1, 1, 1)
_BAD_OFFSET: Final = "bit offset is not an integer or out of range"
_TRIES_COUNT: Final = 3
_OPERATIONS: Final = (b"AND", b"OR", b"XOR", b"NOT")
_COMPOUND_OPERATIONS: Final = {b"DIFF": 2, b"DIFF1": 2, b"ANDOR": 2, b"ONE": 1}
"""The BITOP operations that are built from AND, OR and XOR, each with its minimum number of source keys."""


def parse_bit_offset(session: Session, argument: bytes) -> int:
    """Parse a bit offset. Raises CommandError if it is invalid or exceeds the maximum value size."""
    offset = parse_int(argument, _BAD_OFFSET)
    if not 0 <= offset >> 3 < session.server.value_max_bytes:
        raise CommandError(f"ERR {_BAD_OFFSET}")
    return offset


_command = partial(command, group=_GROUP, keys=_KEY)


@_command(
    "setbit",
    4,
    "write denyoom",
    "Sets or clears the bit at offset of the string value.",
    since="2.2.0",
    syntax="&key #offset #value",
    complexity="O(1); at most the length of the string if it grows or is copied",
    allocates=allocations.pads(lambda request: (int(request[2]) >> 3,) * 2),
    traits={USES_STRING_RANGE},
)
def setbit(session: Session, args: list[bytes]) -> bytes:
    """Set a bit and reply with its old value."""
    offset = parse_bit_offset(session, args[2])
    if args[3] not in (b"0", b"1"):
        raise CommandError("ERR bit is not an integer or out of range")
    store, key = session.store, args[1]
    index, mask = offset >> 3, 0x80 >> (offset & 7)
    value = store.peek(key)
    if type(value) is not bytes:
        value = missing_string(value)
    length = len(value)
    byte = value[index] if index < length else 0
    changed = byte | mask if args[3] == b"1" else byte & ~mask
    if changed == byte and index < length:
        store.touch(key)
    else:
        # Drop the reference: a large value is patched in place only if it has no other references.
        del value
        store.patch(key, index, bytes((changed,)), args)
        notify(session, "$", "setbit", key)
    return ONE if byte & mask else ZERO


@_command(
    "getbit",
    3,
    "readonly fast",
    "Returns a bit value by offset.",
    since="2.2.0",
    syntax="&key #offset",
    complexity="O(1)",
    traits={USES_STRING_RANGE},
)
def getbit(session: Session, args: list[bytes]) -> bytes:
    """Reply with a bit. Bits past the end of the string are 0."""
    offset = parse_bit_offset(session, args[2])
    value = session.store.get(args[1])
    if type(value) is not bytes:
        value = missing_string(value)
    index = offset >> 3
    return ONE if index < len(value) and value[index] & 0x80 >> (offset & 7) else ZERO


def _counts_bits(args: list[bytes], i: int) -> bool:
    if len(args) <= i:
        return False
    unit = args[i].upper()
    if unit not in (b"BIT", b"BYTE"):
        raise CommandError(SYNTAX_ERROR)
    return unit == b"BIT"


def _count(value: bytes, low: int, high: int) -> Walk:
    """Count the set bits in the bit range ``[low, high)``."""
    if low >= high:
        return ZERO
    first, last = low >> 3, (high + 7) >> 3
    count: int = yield partial(count_ones, value, first, last)
    before = value[first] >> 8 - (low & 7)
    after = value[last - 1] & (1 << (-high & 7)) - 1
    return integer(count - before.bit_count() - after.bit_count())


@_command(
    "bitcount",
    -2,
    "readonly",
    "Counts the number of set bits in a string.",
    since="2.6.0",
    syntax="&key [index={#start #end [index_unit=(BYTE|BIT)]}]",
    complexity="O(N) for N bytes in the range",
)
def bitcount(session: Session, args: list[bytes]) -> bytes | None:
    """Count set bits: ``BITCOUNT key [start end [BYTE|BIT]]``."""
    if len(args) not in (2, 4, 5):
        raise CommandError(SYNTAX_ERROR)
    start, end = (parse_int(args[2]), parse_int(args[3])) if len(args) > 2 else (0, -1)
    by_bits = _counts_bits(args, 4)
    value = session.store.get(args[1])
    if type(value) is not bytes:
        missing_string(value)
        return ZERO
    low, high = slice_bounds(start, end, len(value) * 8 if by_bits else len(value))
    if not by_bits:
        low, high = low * 8, high * 8
    return _run(session, args, high - low >> 3, _count(value, low, high))


def _run(session: Session, args: list[bytes], size: int, walk: Walk) -> bytes | None:
    """Run an operation over ``size`` bytes: immediately if small, otherwise as a long-running command."""
    return run_to_completion(walk) if size <= WORK_AT_ONCE_BYTES else run_incrementally(session, args, walk)


@_command(
    "bitpos",
    -3,
    "readonly",
    "Finds the first set or clear bit in a string.",
    since="2.8.7",
    syntax="&key #bit [index={#start [end_index={#end [index_unit=(BYTE|BIT)]}]}]",
    complexity="O(N) for N bytes in the range",
)
def bitpos(session: Session, args: list[bytes]) -> bytes | None:
    """Find a bit: ``BITPOS key bit [start [end [BYTE|BIT]]]``."""
    bit = parse_int(args[2])
    if bit not in (0, 1):
        raise CommandError("ERR The bit argument must be 1 or 0.")
    if len(args) > 6:
        raise CommandError(SYNTAX_ERROR)
    start = parse_int(args[3]) if len(args) > 3 else 0
    by_bits = False
    end = -1
    if len(args) > 4:
        by_bits = _counts_bits(args, 5)
        end = parse_int(args[4])
    value = session.store.get(args[1])
    if type(value) is not bytes:
        missing_string(value)
        return MINUS_ONE if bit else ZERO
    length = len(value) * 8 if by_bits else len(value)
    # Unlike in other commands, two offsets before the start select the first position.
    low = max(0, start + length if start < 0 else start)
    high = min(max(0, end + length if end < 0 else end), length - 1) + 1
    if low >= high:
        return MINUS_ONE
    if not by_bits:
        low, high = low * 8, high * 8
    # Without an end argument, the string counts as padded with zeros.
    after = len(value) * 8 if not bit and len(args) <= 4 else -1
    return _run(session, args, high - low >> 3, _find(value, bit, low, high, after))


def _find(value: bytes, bit: int, low: int, high: int, not_found: int) -> Walk:
    """Find the first matching bit in the bit range ``[low, high)``."""
    flip = 0 if bit else 0xFF
    i, last = low >> 3, (high + 7) >> 3
    # Only the first byte needs a mask. A match past the last bit is discarded below.
    byte = (value[i] ^ flip) & 0xFF >> (low & 7)
    if not byte:
        i = yield partial(first_mismatch, value, i + 1, last, flip)
        if i >= last:
            return integer(not_found)
        byte = value[i] ^ flip
    index = i * 8 + 8 - byte.bit_length()
    return integer(index if index < high else not_found)


@_command(
    "bitop",
    -4,
    "write denyoom",
    "Performs bitwise operations on multiple strings.",
    keys=(2, -1, 1),
    since="2.6.0",
    access="OW update, RO access",
    syntax="operation=(AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE) &destkey &key...",
    allocates=allocations.stores(allocations.whole(bytes, slice(3, None))),
    complexity="O(N) for N bytes in all source strings",
)
def bitop(session: Session, args: list[bytes]) -> bytes | None:
    """Combine strings and reply with the result's length: ``BITOP operation destination key …``."""
    operation = args[1].upper()
    if operation not in _OPERATIONS and operation not in _COMPOUND_OPERATIONS:
        raise CommandError(SYNTAX_ERROR)
    if operation == b"NOT" and len(args) != 4:
        raise CommandError("ERR BITOP NOT must be called with a single source key.")
    if len(args) - 3 < _COMPOUND_OPERATIONS.get(operation, 0):
        raise CommandError(f"ERR BITOP {operation.decode()} must be called with at least two source keys.")
    values = _values(session.store.get, args[3:])
    return _run(session, args, sum(map(len, values)), _combine(session, operation, args[2], args[3:], values))


def _values(get: Callable[[bytes], bytes | None], keys: list[bytes]) -> list[bytes]:
    return [value if type(value) is bytes else missing_string(value) for value in map(get, keys)]


def _result_of(operation: bytes, values: list[bytes]) -> bytes:
    """Apply a BITOP operation."""
    if operation in _OPERATIONS:
        return combined(operation, values)
    first, *rest = values
    if operation == b"ONE":
        in_any, in_several = first, b""
        for value in rest:
            in_several = combined(b"OR", [in_several, combined(b"AND", [in_any, value])])
            in_any = combined(b"OR", [in_any, value])
        return combined(b"XOR", [in_any, in_several])
    others = combined(b"OR", rest)
    in_both = combined(b"AND", [first, others])
    return in_both if operation == b"ANDOR" else combined(b"XOR", [first if operation == b"DIFF" else others, in_both])


def _combine(session: Session, operation: bytes, target: bytes, keys: list[bytes], values: list[bytes]) -> Walk:
    """Combine the values and store the result. Retry if a source key changed in the meantime."""
    for _ in range(_TRIES_COUNT):
        result: bytes = yield partial(_result_of, operation, values)
        # Peek, so that each key counts as accessed only once.
        now = _values(session.store.peek, keys)
        if all(map(_is_same, values, now, strict=False)):
            break
        values = now
    else:
        # The sources keep changing, so compute without yielding.
        result = _result_of(operation, values)
    length = len(result)
    if length:
        session.store.put(target, result)
        notify(session, "$", "set", target)
    elif session.store.delete(target):
        notify(session, "g", "del", target)
    return integer(length)


def _is_same(before: bytes, now: bytes) -> bool:
    """Return True if a value is unchanged. Large values are compared by identity."""
    return before is now or (len(now) <= WORK_AT_ONCE_BYTES and before == now)
