"""HyperLogLog commands."""

from functools import lru_cache, partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.commands.types import hll
from hypercache.resp.commands.types.strings import missing_string, read
from hypercache.resp.metadata.traits import COUNTS_AS_WRITE
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import OK, ONE, ZERO, array, integer, simple
from hypercache.resp.table import command

if TYPE_CHECKING:
    from hypercache.resp.session import Session


_SELF_TEST_COUNT: Final = 5000
_COUNTED_MAX_COUNT: Final = 256
"""Size of the cardinality cache. An estimate takes 100 times as long as a cache lookup."""

_ERROR: Final = 0.0081
"""The standard error for this number of registers."""


_command = partial(command, group="hyperloglog", since="2.8.9")


@_command(
    "pfadd",
    -2,
    "write denyoom fast",
    "Adds elements to a HyperLogLog key.",
    keys=(1, 1, 1),
    access="RW insert",
    syntax="&key [element...]",
    complexity="O(N) for N given elements",
)
def pfadd(session: Session, args: list[bytes]) -> bytes:
    """Add elements. Replies with 1 if the HyperLogLog changed."""
    key = args[1]
    value = session.store.own(key)
    if type(value) is not bytes:
        missing_string(value)
    current = hll.EMPTY if value is None else value
    hll.check(current)
    registers = bytearray(hll.registers_of(current))
    updated = value is None
    for element in args[2:]:
        index, run = hll.register_of(element)
        if registers[index] < run:
            registers[index] = run
            updated = True
    if not updated:
        return ZERO
    delta = args if value is not None else None
    sparse_max = session.server.packing.hll_sparse_max_bytes
    session.store.replace(key, hll.encode(registers, sparse_max, dense=hll.is_dense(current)), delta)
    notify(session, "$", "pfadd", key)
    return ONE


def _merged(session: Session, keys: list[bytes]) -> tuple[bytes, bool]:
    """Return the merged registers of several keys, and whether any of them is dense."""
    merged, dense = bytes(hll.REGISTERS_COUNT), False
    for key in keys:
        value = read(session, key)
        if value is not None:
            hll.check(value)
            registers = hll.registers_of(value)
            dense = dense or hll.is_dense(value)
            merged = bytes(map(max, merged, registers, strict=False)) if any(merged) else registers
    return merged, dense


@_command(
    "pfcount",
    -2,
    "readonly",
    "Returns the approximated cardinality of the sets observed by the HyperLogLog keys.",
    keys=(1, -1, 1),
    access="RW access",
    syntax="&key...",
    complexity="O(N) for N keys",
    traits={COUNTS_AS_WRITE},
)
def pfcount(session: Session, args: list[bytes]) -> bytes:
    """Reply with the estimated cardinality of the union of the keys."""
    if len(args) > 2:
        return integer(hll.estimate(_merged(session, args[1:])[0]))
    value = read(session, args[1])
    return ZERO if value is None else integer(_cached_estimate(value))


@lru_cache(maxsize=_COUNTED_MAX_COUNT)
def _cached_estimate(value: bytes) -> int:
    hll.check(value)
    return hll.estimate(hll.registers_of(value))


@_command(
    "pfmerge",
    -2,
    "write denyoom",
    "Merges one or more HyperLogLog values into a single key.",
    keys=(1, -1, 1),
    access="RW access insert, RO access",
    syntax="&destkey &sourcekey...",
    complexity="O(N) for N bytes in the values",
)
def pfmerge(session: Session, args: list[bytes]) -> bytes:
    """Merge all keys, including the destination, into the destination."""
    registers, dense = _merged(session, args[1:])
    session.store.replace(args[1], hll.encode(registers, session.server.packing.hll_sparse_max_bytes, dense=dense))
    notify(session, "$", "pfadd", args[1])
    return OK


@_command("pfselftest", 1, "admin", "Tests the HyperLogLog implementation.", complexity="O(1)")
def pfselftest(session: Session, args: list[bytes]) -> bytes:
    """Reply with OK if the estimate for a few thousand elements is within 3 standard errors."""
    registers = bytearray(hll.REGISTERS_COUNT)
    for number in range(_SELF_TEST_COUNT):
        index, run = hll.register_of(b"%d" % number)
        registers[index] = max(registers[index], run)
    packed = hll.encode(registers, 0, dense=True)
    if hll.registers_of(packed) != registers or abs(hll.estimate(registers) / _SELF_TEST_COUNT - 1) > 3 * _ERROR:
        raise CommandError("ERR HyperLogLog self-test failed")
    return OK


@_command(
    "pfdebug",
    3,
    "write denyoom admin",
    "Shows the registers or the encoding of a HyperLogLog.",
    keys=(2, 2, 1),
    access="RW access",
    syntax="subcommand &key",
    complexity="O(1)",
)
def pfdebug(session: Session, args: list[bytes]) -> bytes:
    """Inspect or convert the encoding, for tests: ``PFDEBUG GETREG|ENCODING|TODENSE key``."""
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
        session.store.replace(args[2], hll.encode(registers, 0, dense=True))
    return array([integer(number) for number in registers]) if name == b"GETREG" else integer(not dense)
