"""Hash commands."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import INT64_MAX, INT64_MIN, SYNTAX_ERROR, add_floats, parse_float, parse_int
from hypercache.resp.commands.types.scan import scan
from hypercache.resp.metadata import allocations
from hypercache.resp.replies import EMPTY_ARRAY, OK, ONE, ZERO, array, bulk, bulk_or_nil, bulks, integer, mapping, nil
from hypercache.resp.reply_limit import check_repeats, random_reply
from hypercache.resp.table import command
from hypercache.resp.typed import changed, look_up, own
from hypercache.values.hashes import Hash
from hypercache.values.members import RANDOM_SAMPLE_MAX_COUNT, drawn

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from hypercache.resp.session import Session


_command = partial(command, group="hash", keys=(1, 1, 1), since="2.0.0")

_ALL_FIELDS: Final = ()
"""The ``named`` of `look_up` for a command that needs all live fields. The core hides the expired ones."""


def _fields(session: Session, key: bytes, named: Sequence[bytes] = _ALL_FIELDS) -> Mapping[bytes, bytes]:
    """Return a hash for reading. A missing key yields an empty mapping."""
    return look_up(session, key, Hash, named) or _EMPTY


_EMPTY: Final[Mapping[bytes, bytes]] = {}
_READ: Final = "readonly fast"
_WRITE: Final = "write denyoom fast"


def _set(session: Session, args: list[bytes], name: str) -> int:
    if len(args) % 2:
        raise CommandError(f"ERR wrong number of arguments for '{name}' command")
    value = own(session, args[1], Hash, args)
    if value is None:
        value = Hash()
    new = sum([value.put(args[i], args[i + 1]) for i in range(2, len(args), 2)])
    changed(session, args[1], value, "h", "hset", args)
    return new


@_command(
    "hset",
    -4,
    _WRITE,
    "Creates or modifies the value of a field in a hash.",
    access="RW update",
    syntax="&key field_value={field value}...",
    complexity="O(N) for N given fields",
)
def hset(session: Session, args: list[bytes]) -> bytes:
    """Set fields and reply with the number of new ones."""
    return integer(_set(session, args, "hset"))


@_command(
    "hmset",
    -4,
    _WRITE,
    "Sets the values of multiple fields.",
    access="RW update",
    syntax="&key field_value={field value}...",
    complexity="O(N) for N given fields",
)
def hmset(session: Session, args: list[bytes]) -> bytes:
    _set(session, args, "hmset")
    return OK


@_command(
    "hsetnx",
    4,
    _WRITE,
    "Sets the value of a field in a hash only when the field doesn't exist.",
    access="RW insert",
    syntax="&key field value",
    complexity="O(1)",
)
def hsetnx(session: Session, args: list[bytes]) -> bytes:
    value = own(session, args[1], Hash, args)
    if value is None:
        value = Hash()
    elif args[2] in value:
        return ZERO
    value.put(args[2], args[3])
    changed(session, args[1], value, "h", "hset", args)
    return ONE


@_command("hget", 3, _READ, "Returns the value of a field in a hash.", syntax="&key field", complexity="O(1)")
def hget(session: Session, args: list[bytes]) -> bytes:
    value = look_up(session, args[1], Hash, args)
    return bulk_or_nil(session.resp, None if value is None else value.get(args[2]))


@_command(
    "hmget", -3, _READ, "Returns the values of all fields in a hash.", syntax="&key field...", complexity="O(N) for N given fields"
)
def hmget(session: Session, args: list[bytes]) -> bytes:
    value = _fields(session, args[1], args)
    check_repeats(session, args[2:], lambda field: len(value.get(field) or b""))
    return array([bulk_or_nil(session.resp, value.get(field)) for field in args[2:]])


@_command(
    "hgetall",
    2,
    "readonly",
    "Returns all fields and values in a hash.",
    syntax="&key",
    tips="nondeterministic_output_order",
    allocates=allocations.replies(allocations.whole(Hash)),
    complexity="O(N) for N fields in the hash",
)
def hgetall(session: Session, args: list[bytes]) -> bytes:
    value = _fields(session, args[1])
    return mapping(session.resp, [(bulk(field), bulk(data)) for field, data in value.items()])


@_command(
    "hkeys",
    2,
    "readonly",
    "Returns all fields in a hash.",
    syntax="&key",
    tips="nondeterministic_output_order",
    allocates=allocations.replies(allocations.whole(Hash)),
    complexity="O(N) for N fields in the hash",
)
def hkeys(session: Session, args: list[bytes]) -> bytes:
    return bulks(list(_fields(session, args[1])))


@_command(
    "hvals",
    2,
    "readonly",
    "Returns all values in a hash.",
    syntax="&key",
    tips="nondeterministic_output_order",
    allocates=allocations.replies(allocations.whole(Hash)),
    complexity="O(N) for N fields in the hash",
)
def hvals(session: Session, args: list[bytes]) -> bytes:
    return bulks(list(_fields(session, args[1]).values()))


@_command(
    "hlen",
    2,
    _READ,
    "Returns the number of fields in a hash.",
    access="RO",
    syntax="&key",
    complexity="O(1)",
)
def hlen(session: Session, args: list[bytes]) -> bytes:
    return integer(len(_fields(session, args[1], args)))


@_command("hexists", 3, _READ, "Determines whether a field exists in a hash.", access="RO", syntax="&key field", complexity="O(1)")
def hexists(session: Session, args: list[bytes]) -> bytes:
    return ONE if args[2] in _fields(session, args[1], args) else ZERO


@_command(
    "hstrlen",
    3,
    _READ,
    "Returns the length of the value of a field.",
    since="3.2.0",
    access="RO",
    syntax="&key field",
    complexity="O(1)",
)
def hstrlen(session: Session, args: list[bytes]) -> bytes:
    """Reply with the length of a field's value, or 0 if it is missing."""
    return integer(len(_fields(session, args[1], args).get(args[2], b"")))


@_command(
    "hdel",
    -3,
    "write fast",
    "Deletes one or more fields and their values from a hash.",
    access="RW delete",
    syntax="&key field...",
    complexity="O(N) for N given fields",
)
def hdel(session: Session, args: list[bytes]) -> bytes:
    """Delete fields and reply with the number deleted."""
    value = own(session, args[1], Hash, args)
    removed = 0 if value is None else sum([value.discard(field) for field in args[2:]])
    if removed:
        changed(session, args[1], value, "h", "hdel", args)
    return integer(removed)


@_command(
    "hincrby",
    4,
    _WRITE,
    "Increments the integer value of a field in a hash by a number.",
    syntax="&key field #increment",
    complexity="O(1)",
)
def hincrby(session: Session, args: list[bytes]) -> bytes:
    increment = parse_int(args[3])
    value = own(session, args[1], Hash, args)
    if value is None:
        value = Hash()
    total = parse_int(value.get(args[2], b"0"), "hash value is not an integer") + increment
    if not INT64_MIN <= total <= INT64_MAX:
        raise CommandError("ERR increment or decrement would overflow")
    value.put_keeping_ttl(args[2], b"%d" % total)
    changed(session, args[1], value, "h", "hincrby", args)
    return integer(total)


@_command(
    "hincrbyfloat",
    4,
    _WRITE,
    "Increments the floating point value of a field by a number.",
    since="2.6.0",
    syntax="&key field %increment",
    complexity="O(1)",
)
def hincrbyfloat(session: Session, args: list[bytes]) -> bytes:
    """Add to a number, with the precision of Redis' long double."""
    if parse_float(args[3]) is None:
        raise CommandError("ERR value is NaN or Infinity")
    value = own(session, args[1], Hash, args)
    if value is None:
        value = Hash()
    current = value.get(args[2], b"0")
    try:
        parse_float(current)
    except CommandError:
        raise CommandError("ERR hash value is not a float") from None
    total = add_floats(current, args[3])
    value.put_keeping_ttl(args[2], total)
    changed(session, args[1], value, "h", "hincrbyfloat", args)
    return bulk(total)


@_command(
    "hscan",
    -3,
    "readonly",
    "Iterates over fields and values of a hash.",
    since="2.8.0",
    syntax="&key #cursor [MATCH:~pattern] [COUNT:#count] [NOVALUES]",
    tips="nondeterministic_output",
    allocates=allocations.replies(allocations.part(Hash, allocations.count_option(10))),
    complexity="O(N) for a COUNT of N; small collections are returned in one call",
)
def hscan(session: Session, args: list[bytes]) -> bytes:
    """Reply with the next cursor, a batch of fields and, unless NOVALUES is given, their values."""
    return scan(
        session, args, Hash, lambda value: value.fields, lambda value, field: (field, value[field]), members_option=b"NOVALUES"
    )


@_command(
    "hrandfield",
    -2,
    "readonly",
    "Returns one or more random fields from a hash.",
    since="6.2.0",
    syntax="&key [options={#count [WITHVALUES]}]",
    tips="nondeterministic_output",
    allocates=allocations.replies(allocations.part(Hash, allocations.count_argument)),
    complexity="O(N) for N returned fields",
)
def hrandfield(session: Session, args: list[bytes]) -> bytes:
    """Reply with random fields: ``HRANDFIELD key [count [WITHVALUES]]``."""
    if len(args) == 2:
        value = look_up(session, args[1], Hash, _ALL_FIELDS)
        return nil(session.resp) if value is None else bulk(session.server.rng.choice(value.fields))
    count = parse_int(args[2])
    with_values = len(args) == 4 and args[3].upper() == b"WITHVALUES"
    if len(args) > 3 and not with_values:
        raise CommandError(SYNTAX_ERROR)
    if abs(count) > INT64_MAX // (2 if with_values else 1):
        raise CommandError("ERR value is out of range")
    value = look_up(session, args[1], Hash, _ALL_FIELDS)
    if value is None or not count:
        return EMPTY_ARRAY
    if count < -RANDOM_SAMPLE_MAX_COUNT:
        raise CommandError("ERR value is out of range")
    if count < 0 and not with_values:
        return random_reply(session, value.fields, -count, bulk)
    if count < 0:
        head, width = (b"", 2) if session.resp == 2 else (b"*2\r\n", 1)
        return random_reply(session, value.fields, -count, lambda field: head + bulk(field) + bulk(value[field]), width)
    chosen = drawn(session.server.rng, value.fields, count)
    if not with_values:
        return bulks(chosen)
    if session.resp == 2:
        return bulks([data for field in chosen for data in (field, value[field])])
    return array([bulks([field, value[field]]) for field in chosen])
