"""The HyperLogLog family."""

from __future__ import annotations

from functools import lru_cache, partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.commands.types import hll
from hypercache.resp.commands.types.strings import missing_string, read
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import OK, ONE, ZERO, array, integer, simple
from hypercache.resp.table import command

if TYPE_CHECKING:
    from hypercache.resp.session import Session


_SELF_TEST_COUNT: Final = 5000
_COUNTED_MAX_COUNT: Final = 256
"""Of so many values the number is remembered: to count takes a hundred times as long as to look it up."""

_ERROR: Final = 0.0081
"""The standard error with so many registers."""


_command = partial(command, group="hyperloglog", since="2.8.9")


@_command("pfadd", -2, "write denyoom fast", "Adds elements to a HyperLogLog key.", keys=(1, 1, 1), access="RW insert")
def pfadd(session: Session, args: list[bytes]) -> bytes:
    """Count elements; answer whether that has changed anything."""
    key = args[1]
    value = session.store.get(key)
    if type(value) is not bytes:
        missing_string(value)
    held = hll.EMPTY if value is None else value
    hll.check(held)
    registers = bytearray(hll.registers_of(held))
    updated = value is None
    for element in args[2:]:
        place, run = hll.place_of(element)
        if registers[place] < run:
            registers[place] = run
            updated = True
    if not updated:
        return ZERO
    by = args if value is not None else None
    most = session.server.packing.hll_sparse_max_bytes
    session.store.replace(key, hll.built(registers, most, dense=hll.is_dense(held)), by)
    notify(session, "$", "pfadd", key)
    return ONE


def _merged(session: Session, keys: list[bytes]) -> tuple[bytes, bool]:
    """Return the registers of several together, and whether one of them is dense."""
    merged, dense = bytes(hll.REGISTERS_COUNT), False
    for key in keys:
        value = read(session, key)
        if value is not None:
            hll.check(value)
            registers = hll.registers_of(value)
            dense = dense or hll.is_dense(value)
            merged = bytes(map(max, merged, registers)) if any(merged) else registers
    return merged, dense


@_command(
    "pfcount",
    -2,
    "readonly",
    "Returns the approximated cardinality of the sets observed by the HyperLogLog keys.",
    keys=(1, -1, 1),
    access="RW access",
)
def pfcount(session: Session, args: list[bytes]) -> bytes:
    """Answer about how many different elements were counted, under all keys together."""
    if len(args) > 2:
        return integer(hll.counted(_merged(session, args[1:])[0]))
    value = read(session, args[1])
    return ZERO if value is None else integer(_counted(value))


@lru_cache(maxsize=_COUNTED_MAX_COUNT)
def _counted(value: bytes) -> int:
    hll.check(value)
    return hll.counted(hll.registers_of(value))


@_command(
    "pfmerge",
    -2,
    "write denyoom",
    "Merges one or more HyperLogLog values into a single key.",
    keys=(1, -1, 1),
    access="RW access insert, RO access",
)
def pfmerge(session: Session, args: list[bytes]) -> bytes:
    """Put together what was counted under several keys, the first included."""
    registers, dense = _merged(session, args[1:])
    session.store.replace(args[1], hll.built(registers, session.server.packing.hll_sparse_max_bytes, dense=dense))
    notify(session, "$", "pfadd", args[1])
    return OK


@_command("pfselftest", 1, "admin", "Tests the HyperLogLog implementation.")
def pfselftest(session: Session, args: list[bytes]) -> bytes:
    """Answer OK where some thousand different elements are counted within three errors of what is to be expected."""
    registers = bytearray(hll.REGISTERS_COUNT)
    for number in range(_SELF_TEST_COUNT):
        place, run = hll.place_of(b"%d" % number)
        registers[place] = max(registers[place], run)
    packed = hll.built(registers, 0, dense=True)
    if hll.registers_of(packed) != registers or abs(hll.counted(registers) / _SELF_TEST_COUNT - 1) > 3 * _ERROR:
        raise CommandError("ERR the HyperLogLog of this node does not count as it should")
    return OK


@_command(
    "pfdebug",
    3,
    "write denyoom admin",
    "Shows the registers of a HyperLogLog, or how they are kept.",
    keys=(2, 2, 1),
    access="RW access",
)
def pfdebug(session: Session, args: list[bytes]) -> bytes:
    """Answer what tests ask for: ``PFDEBUG GETREG|ENCODING|TODENSE key``."""
    value = read(session, args[2])
    if value is None:
        raise CommandError("ERR The specified key does not exist")
    hll.check(value)
    name, dense = args[1].upper(), hll.is_dense(value)
    if name == b"ENCODING":
        return simple(b"dense" if dense else b"sparse")
    if name not in (b"GETREG", b"TODENSE"):
        raise CommandError(f"ERR Unknown PFDEBUG subcommand '{args[1].decode(errors='replace')}'")
    registers = hll.registers_of(value)
    if not dense:
        session.store.replace(args[2], hll.built(registers, 0, dense=True))
    return array([integer(number) for number in registers]) if name == b"GETREG" else integer(not dense)
