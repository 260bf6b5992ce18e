"""Hash field expiration, as in Redis 7.4 and 8."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import EXPIRY_UNITS, SYNTAX_ERROR, parse_int
from hypercache.resp.execution.run_at import read_time
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import ONE, ZERO, array, bulk_or_nil, integer
from hypercache.resp.reply_limit import check_repeats
from hypercache.resp.table import Command, CommandFunction, command
from hypercache.resp.typed import changed, look_up, own
from hypercache.values.expiring_hashes import deadline_of, expire_at, persist
from hypercache.values.hashes import Hash

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.resp.session import Session

_LATEST_MS: Final = (1 << 46) - 1
"""The latest allowed deadline, the same as in Redis."""

_ABSENT: Final = -2
_NEVER: Final = -1
_REFUSED, _DONE, _DELETED = range(3)
_CONDITIONS: Final = frozenset((b"NX", b"XX", b"GT", b"LT"))
_KEY_CONDITIONS: Final = frozenset((b"NX", b"XX"))
_NO_FIELDS: Final = "ERR Mandatory argument FIELDS is missing or not at the right position"
_ONE_EXPIRY: Final = "ERR Only one of EX, PX, EXAT, PXAT or {} arguments can be specified"
_FIELDS_TWICE: Final = "ERR FIELDS keyword specified multiple times"
_FIELDS_MISSING: Final = "ERR missing FIELDS argument"
_FIELDS_MAX_COUNT: Final = (1 << 31) - 1


def _field_command(
    name: str, arity: int, flags: str, summary: str, since: str = "7.4.0", access: str = "RW update", **more: Any
) -> Callable[[CommandFunction], Command]:
    return command(
        name,
        arity,
        flags,
        summary,
        keys=(1, 1, 1),
        group="hash",
        since=since,
        access=access,
        **more,
    )


# Arguments


def _parse_deadline(argument: bytes, now_ms: int, name: str, *, seconds: bool, relative: bool) -> int:
    amount = parse_int(argument)
    if amount < 0:
        raise CommandError("ERR invalid expire time, must be >= 0")
    moment = (amount * 1000 if seconds else amount) + (now_ms if relative else 0)
    if moment > _LATEST_MS:
        raise CommandError(f"ERR invalid expire time in '{name}' command")
    # 0 means that a field never expires.
    return max(1, moment)


def _count(argument: bytes, refusal: str, maximum: int = _FIELDS_MAX_COUNT) -> int:
    count = parse_int(argument, refusal)
    if not 0 < count <= maximum:
        raise CommandError(f"ERR {refusal}")
    return count


def _unknown(argument: bytes) -> CommandError:
    return CommandError(f"ERR unknown argument: {argument.decode('utf-8', 'surrogateescape')}")


def _fields(args: list[bytes]) -> list[bytes]:
    """Return the fields of a command without options: ``name key FIELDS numfields field [field …]``."""
    if args[2].upper() != b"FIELDS":
        raise CommandError(_NO_FIELDS)
    fields = args[4:]
    if _count(args[3], "Number of fields must be a positive integer", 1 << 63) != len(fields):
        raise CommandError("ERR The `numfields` parameter must match the number of arguments")
    return fields


def _field_block(args: list[bytes], at: int, refusal: str, width: int = 1) -> list[bytes]:
    """Return the arguments after ``FIELDS numfields`` at index ``at``, ``width`` for each field. Options may follow them."""
    size = width * _count(args[at + 1], refusal)
    if at + 2 + size > len(args):
        raise CommandError("ERR wrong number of arguments")
    return args[at + 2 : at + 2 + size]


def _expire_options(args: list[bytes]) -> tuple[bytes, list[bytes]]:
    """Return the condition (empty for none) and the fields of HEXPIRE and its variants, which may come in any order."""
    i = 3
    conditions: set[bytes] = set()
    fields: list[bytes] = []
    while i < len(args):
        option = args[i].upper()
        if option == b"FIELDS":
            if fields:
                raise CommandError(_FIELDS_TWICE)
            if i + 2 >= len(args):
                raise CommandError("ERR FIELDS requires at least numfields and one field argument")
            fields = _field_block(args, i, "Parameter `numFields` should be greater than 0")
            i += 1 + len(fields)
        elif option in _CONDITIONS:
            conditions.add(option)
        else:
            raise _unknown(args[i])
        i += 1
    if not fields:
        raise CommandError(_FIELDS_MISSING)
    if len(conditions) > 1:
        raise CommandError("ERR Multiple condition flags specified")
    return b"".join(conditions), fields


def _ex_options(args: list[bytes], now_ms: int, *, sets: bool) -> tuple[set[bytes], bytes, int, list[bytes]]:
    """Parse the arguments of HSETEX (``sets``) or HGETEX, which may come in any order.

    Returns the conditions (NX, XX, FNX, FXX), the expiry option (or empty), the deadline (or 0), and the fields. For HSETEX each
    field is followed by its value.
    """
    name, keeps = ("hsetex", b"KEEPTTL") if sets else ("hgetex", b"PERSIST")
    conditions: set[bytes] = set()
    expiry, moment, i = b"", 0, 2
    fields: list[bytes] = []
    while i < len(args):
        option = args[i].upper()
        if option == b"FIELDS":
            if fields:
                raise CommandError(_FIELDS_TWICE)
            if i + 1 == len(args):
                raise CommandError(f"ERR wrong number of arguments for '{name}' command")
            fields = _field_block(args, i, "invalid number of fields", 1 + sets)
            i += 1 + len(fields)
        elif sets and option in (b"FNX", b"FXX"):
            if conditions - _KEY_CONDITIONS:
                raise CommandError("ERR Only one of FXX or FNX arguments can be specified")
            conditions.add(option)
        elif sets and option in _KEY_CONDITIONS:
            conditions.add(option)
            if conditions >= _KEY_CONDITIONS:
                raise CommandError(SYNTAX_ERROR)
        elif option == keeps or option in EXPIRY_UNITS:
            if expiry:
                raise CommandError(_ONE_EXPIRY.format(keeps.decode()))
            expiry = option
            if option in EXPIRY_UNITS:
                i += 1
                if i == len(args):
                    raise CommandError("ERR missing expire time")
                seconds, relative = EXPIRY_UNITS[option]
                moment = _parse_deadline(args[i], now_ms, name, seconds=seconds, relative=relative)
        else:
            raise _unknown(args[i])
        i += 1
    if not fields:
        raise CommandError(_FIELDS_MISSING)
    return conditions, expiry, moment, fields


# Commands


def _numbers(numbers: Iterable[int]) -> bytes:
    return array([integer(number) for number in numbers])


def _delta(name: bytes, key: bytes, options: Sequence[bytes], fields: Sequence[bytes]) -> list[bytes]:
    return [name, key, *options, b"FIELDS", b"%d" % len(fields), *fields]


def _found(value: Hash | None, fields: Iterable[bytes]) -> dict[bytes, bytes]:
    return {} if value is None else {field: value[field] for field in fields if field in value}


def _remove(session: Session, key: bytes, value: Hash, fields: Sequence[bytes]) -> None:
    for field in fields:
        value.discard(field)
    changed(session, key, value, "h", "hdel", [b"HDEL", key, *fields])


def _expire_fields(session: Session, key: bytes, value: Hash, fields: Sequence[bytes], moment: int) -> None:
    """Set the deadline of existing fields, or delete them if it has passed."""
    if moment <= session.store.expiry_ms:
        _remove(session, key, value, fields)
        return
    for field in fields:
        expire_at(value, field, moment)
    changed(session, key, value, "h", "hexpire", _delta(b"HPEXPIREAT", key, (b"%d" % moment,), fields))


def _persist(session: Session, key: bytes, value: Hash, fields: Iterable[bytes]) -> None:
    kept = [field for field in fields if persist(value, field)]
    if kept:
        changed(session, key, value, "h", "hpersist", _delta(b"HPERSIST", key, (), kept))


def _condition_holds(condition: bytes, before: int, moment: int) -> bool:
    """Return True if the condition allows replacing the deadline ``before`` (0 for none)."""
    if condition in (b"NX", b"XX"):
        return bool(before) == (condition == b"XX")
    if condition == b"GT":
        return 0 < before < moment
    return condition != b"LT" or not before or moment < before


def _setter(name: str, summary: str, *, seconds: bool, relative: bool, **more: Any) -> Command:
    def expire(session: Session, args: list[bytes]) -> bytes:
        value = own(session, args[1], Hash, args)
        now_ms, expiry_ms = session.store.now_ms, session.store.expiry_ms
        moment = _parse_deadline(args[2], now_ms, name, seconds=seconds, relative=relative)
        condition, fields = _expire_options(args)
        if value is None:
            return _numbers([_ABSENT] * len(fields))
        chosen: dict[bytes, None] = {}
        replies = []
        for field in fields:
            if field not in value or (field in chosen and moment <= expiry_ms):
                replies.append(_ABSENT)
            elif _condition_holds(condition, moment if field in chosen else deadline_of(value, field), moment):
                chosen[field] = None
                replies.append(_DELETED if moment <= expiry_ms else _DONE)
            else:
                replies.append(_REFUSED)
        if chosen:
            _expire_fields(session, args[1], value, list(chosen), moment)
        return _numbers(replies)

    return _field_command(name, -6, "write denyoom fast", summary, **more)(expire)


HEXPIRE = _setter(
    "hexpire",
    "Set expiry for hash field using relative time to expire (seconds)",
    seconds=True,
    relative=True,
    syntax="&key #seconds [condition=(NX|XX|GT|LT)] FIELDS:fields={#numfields field...}",
    complexity="O(N log M) for N given fields and M fields with a TTL",
)
HPEXPIRE = _setter(
    "hpexpire",
    "Set expiry for hash field using relative time to expire (milliseconds)",
    seconds=False,
    relative=True,
    syntax="&key #milliseconds [condition=(NX|XX|GT|LT)] FIELDS:fields={#numfields field...}",
    complexity="O(N log M) for N given fields and M fields with a TTL",
)
HEXPIREAT = _setter(
    "hexpireat",
    "Set expiry for hash field using an absolute Unix timestamp (seconds)",
    seconds=True,
    relative=False,
    syntax="&key @unix-time-seconds [condition=(NX|XX|GT|LT)] FIELDS:fields={#numfields field...}",
    complexity="O(N log M) for N given fields and M fields with a TTL",
)
HPEXPIREAT = _setter(
    "hpexpireat",
    "Set expiry for hash field using an absolute Unix timestamp (milliseconds)",
    seconds=False,
    relative=False,
    syntax="&key @unix-time-milliseconds [condition=(NX|XX|GT|LT)] FIELDS:fields={#numfields field...}",
    complexity="O(N log M) for N given fields and M fields with a TTL",
)


def _getter(name: str, summary: str, *, seconds: bool, relative: bool, **more: Any) -> Command:
    def ttl(session: Session, args: list[bytes]) -> bytes:
        value = look_up(session, args[1], Hash, args)
        since = read_time(session) if relative else 0

        def field_ttl(field: bytes) -> int:
            if value is None or field not in value:
                return _ABSENT
            deadline = deadline_of(value, field)
            if not deadline:
                return _NEVER
            remaining = max(0, deadline - since)
            return -(-remaining // 1000) if seconds else remaining

        return _numbers(map(field_ttl, _fields(args)))

    return _field_command(name, -5, "readonly fast", summary, access="RO access", **more)(ttl)


HTTL = _getter(
    "httl",
    "Returns the TTL in seconds of a hash field.",
    seconds=True,
    relative=True,
    syntax="&key FIELDS:fields={#numfields field...}",
    complexity="O(N) for N given fields",
)
HPTTL = _getter(
    "hpttl",
    "Returns the TTL in milliseconds of a hash field.",
    seconds=False,
    relative=True,
    syntax="&key FIELDS:fields={#numfields field...}",
    complexity="O(N) for N given fields",
)
HEXPIRETIME = _getter(
    "hexpiretime",
    "Returns the expiration time of a hash field as a Unix timestamp, in seconds.",
    seconds=True,
    relative=False,
    syntax="&key FIELDS:fields={#numfields field...}",
    complexity="O(N) for N given fields",
)
HPEXPIRETIME = _getter(
    "hpexpiretime",
    "Returns the expiration time of a hash field as a Unix timestamp, in msec.",
    seconds=False,
    relative=False,
    syntax="&key FIELDS:fields={#numfields field...}",
    complexity="O(N) for N given fields",
)


@_field_command(
    "hpersist",
    -5,
    "write fast",
    "Removes the expiration time for each specified field",
    syntax="&key FIELDS:fields={#numfields field...}",
    complexity="O(N log M) for N given fields and M fields with a TTL",
)
def hpersist(session: Session, args: list[bytes]) -> bytes:
    """Remove the deadlines of fields and reply with a status per field."""
    value = own(session, args[1], Hash, args)
    fields = _fields(args)
    if value is None:
        return _numbers([_ABSENT] * len(fields))
    found: dict[bytes, None] = {}
    replies = []
    for field in fields:
        expires = deadline_of(value, field) > 0 and field not in found
        replies.append(_DONE if expires else _NEVER if field in value else _ABSENT)
        if expires:
            found[field] = None
    _persist(session, args[1], value, found)
    return _numbers(replies)


@_field_command(
    "hgetdel",
    -5,
    "write fast",
    "Returns the value of a field and deletes it from the hash.",
    "8.0.0",
    "RW access delete",
    syntax="&key FIELDS:fields={#numfields field...}",
    complexity="O(N log M) for N given fields and M fields with a TTL",
)
def hgetdel(session: Session, args: list[bytes]) -> bytes:
    """Reply with the values of fields and delete them."""
    value = own(session, args[1], Hash, args)
    fields = _fields(args)
    # A field named twice is missing the second time.
    found = _found(value, fields)
    if value is not None and found:
        _remove(session, args[1], value, list(found))
    return array([bulk_or_nil(session.resp, found.pop(field, None)) for field in fields])


@_field_command(
    "hgetex",
    -5,
    "write fast",
    "Get the value of one or more fields of a given hash key, and optionally set their expiration.",
    "8.0.0",
    "RW access update",
    syntax=(
        "&key [expiration=(EX:#seconds|PX:#milliseconds|EXAT:@unix-time-seconds|PXAT:@unix-time-milliseconds|PERSIST)] "
        "FIELDS:fields={#numfields field...}"
    ),
    complexity="O(N log M) for N given fields and M fields with a TTL",
)
def hgetex(session: Session, args: list[bytes]) -> bytes:
    """Get fields and change their expiry: ``HGETEX key [EX s|PX ms|EXAT s|PXAT ms|PERSIST] FIELDS numfields field …``."""
    value = own(session, args[1], Hash, args)
    _, expiry, moment, fields = _ex_options(args, session.store.now_ms, sets=False)
    found = _found(value, dict.fromkeys(fields))
    check_repeats(session, fields, lambda field: len(found.get(field, b"")), writes=True)
    if value is not None and found and moment:
        _expire_fields(session, args[1], value, list(found), moment)
    elif value is not None and expiry == b"PERSIST":
        _persist(session, args[1], value, found)
    # A field that expires immediately is missing if it is named again.
    take = found.pop if 0 < moment <= session.store.expiry_ms else found.get
    return array([bulk_or_nil(session.resp, take(field, None)) for field in fields])


@_field_command(
    "hsetex",
    -6,
    "write denyoom fast",
    "Set the value of one or more fields of a given hash key, and optionally set their expiration.",
    "8.0.0",
    syntax=(
        "&key [key-condition=(NX|XX)] [condition=(FNX|FXX)] "
        "[expiration=(EX:#seconds|PX:#milliseconds|EXAT:@unix-time-seconds|PXAT:@unix-time-milliseconds|KEEPTTL)] "
        "FIELDS:fields={#numfields data={field value}...}"
    ),
    complexity="O(N log M) for N given fields and M fields with a TTL",
)
def hsetex(session: Session, args: list[bytes]) -> bytes:
    """Set fields: ``HSETEX key [NX|XX] [FNX|FXX] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL] FIELDS numfields field value …``."""
    conditions, expiry, moment, pairs = _ex_options(args, session.store.now_ms, sets=True)
    value = own(session, args[1], Hash, args)
    if (b"NX" if value else b"XX") in conditions:
        return ZERO
    if value is None:
        value = Hash()
    fields = list(dict.fromkeys(pairs[::2]))
    exists = [field in value for field in fields]
    if (b"FNX" in conditions and any(exists)) or (b"FXX" in conditions and not all(exists)):
        return ZERO
    if moment and moment <= session.store.expiry_ms:
        if not value:
            notify(session, "n", "new", args[1])
        notify(session, "h", "hset", args[1])
        _remove(session, args[1], value, fields)
        return ONE
    for field, data in zip(pairs[::2], pairs[1::2], strict=True):
        # Look the method up for each field: a hash changes its class when it loses its last deadline.
        (value.put_keeping_ttl if expiry == b"KEEPTTL" else value.put)(field, data)
    for field in fields if moment else ():
        expire_at(value, field, moment)
    options = (b"PXAT", b"%d" % moment) if moment else (b"KEEPTTL",) if expiry else ()
    changed(session, args[1], value, "h", "hset", [b"HSETEX", args[1], *options, b"FIELDS", b"%d" % (len(pairs) // 2), *pairs])
    if moment:
        notify(session, "h", "hexpire", args[1])
    return ONE
