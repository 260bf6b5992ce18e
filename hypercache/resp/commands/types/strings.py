"""String commands."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from xxhash import xxh3_64_hexdigest

from hypercache.errors import CommandError
from hypercache.levels import RAFT, level_of
from hypercache.limits import WORK_AT_ONCE_BYTES
from hypercache.resp.arguments import (
    COMPARISONS,
    GETEX_OPTIONS,
    INT32_MAX,
    INT64_MAX,
    INT64_MIN,
    MSETEX_OPTIONS,
    SET_OPTIONS,
    SetOptions,
    absolute_deadline,
    add_floats,
    parse_int,
    set_options,
    slice_bounds,
)
from hypercache.resp.execution.fill_lease_issuer import issuer_for
from hypercache.resp.execution.incremental import run_incrementally
from hypercache.resp.metadata import allocations
from hypercache.resp.metadata.traits import USES_STRING_RANGE
from hypercache.resp.placement import all_ok, in_their_places
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import EMPTY_BULK, OK, ONE, ZERO, Pieces, bulk, bulk_or_nil, integer, nil
from hypercache.resp.reply_limit import check_repeats
from hypercache.resp.table import Command, Needs, Walk, command
from hypercache.values.overlays import StringOverlay
from hypercache.values.tags import Tagged, pack_tags

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.session import Session

_GROUP: Final = "string"
_KEY: Final = (1, 1, 1)
_READING_OPTIONS: Final = {
    **dict.fromkeys((b"NX", b"XX", b"KEEPTTL", b"IFLEASE"), Needs.KEY),
    **dict.fromkeys((b"GET", *sorted(COMPARISONS)), Needs.VALUE),
}
"""The SET options that depend on the key's previous state."""

_DIGEST_LENGTH: Final = 16
_COMPARISON_SYNTAX: Final = "IFEQ:ifeq-value|IFNE:ifne-value|IFDEQ:ifdeq-digest|IFDNE:ifdne-digest"
_EXPIRY_SYNTAX: Final = "[expiration=(EX:#seconds|PX:#milliseconds|EXAT:@unix-time-seconds|PXAT:@unix-time-milliseconds|KEEPTTL)]"

WRONG_TYPE: Final = "WRONGTYPE Operation against a key holding the wrong kind of value"
_TOO_LONG: Final = "ERR string exceeds maximum allowed size (proto-max-bulk-len)"


def missing_string(value: object) -> bytes:
    """Handle a lookup result that is not a string (``type(value) is not bytes``).

    Returns the empty string for a missing key, and an overlay as it is. Raises CommandError for a value of another type.
    """
    if type(value) is StringOverlay:
        return cast("bytes", value)
    if value is not None:
        raise CommandError(WRONG_TYPE)
    return b""


def read(session: Session, key: bytes) -> bytes | None:
    """Return a string value. The key counts as accessed unless the client has set NO-TOUCH.

    Raises CommandError if the key has another type.
    """
    value = session.store.peek(key) if session.no_touch else session.store.get(key)
    if type(value) is not bytes:
        missing_string(value)
    return value


def check_length(session: Session, length: int) -> None:
    """Raise CommandError if a length exceeds the maximum value size."""
    if length > session.server.value_max_bytes:
        raise CommandError(_TOO_LONG)


def _written_bytes(request: list[bytes]) -> tuple[int, int]:
    offset = int(request[2]) if request[3] else 0
    return offset, offset + len(request[3])


_command = partial(command, group=_GROUP, keys=_KEY)


@_command(
    "get",
    2,
    "readonly fast",
    "Returns the string value of a key.",
    syntax="&key",
    allocates=allocations.replies(allocations.whole(bytes)),
    complexity="O(1)",
)
def get(session: Session, args: list[bytes]) -> bytes:
    return bulk_or_nil(session.resp, read(session, args[1]))


def _digest(value: bytes) -> bytes:
    """Return the 64-bit XXH3 hash of a value in hexadecimal, as Redis does."""
    return xxh3_64_hexdigest(value).encode()


def _satisfies(value: bytes, comparison: bytes, operand: bytes) -> bool:
    """Return True if a value satisfies one of `COMPARISONS`. Raises CommandError if a digest has the wrong length."""
    if comparison in (b"IFDEQ", b"IFDNE"):
        if len(operand) != _DIGEST_LENGTH:
            raise CommandError(f"ERR must be exactly {_DIGEST_LENGTH} hexadecimal characters")
        value, operand = _digest(value), operand.lower()
    return (value == operand) == comparison.endswith(b"EQ")


def _condition_holds(session: Session, key: bytes, options: SetOptions) -> bool:
    """Return True if the condition of a SET or MSETEX allows writing a key. A missing key differs from every value."""
    if options.condition not in COMPARISONS:
        return session.store.contains(key) == (options.condition == b"XX")
    value = session.store.peek(key)
    if type(value) is bytes:
        return _satisfies(value, options.condition, options.operand)
    missing_string(value)
    return options.condition.endswith(b"NE")


def _end_outdated_fill(session: Session, key: bytes) -> None:
    """End the lease on a missing key after a refused write: the client has a newer value than the one that is being computed."""
    if session.store.leases.get(key) is not None and not session.store.contains(key):
        session.store.leases.discard(key)


def _options_of_set(request: Sequence[bytes]) -> SetOptions:
    """Return the options of a SET that has not been validated yet. An invalid request has none, because it fails anyway."""
    try:
        return set_options(request, 3, SET_OPTIONS)
    except CommandError:
        return SetOptions()


def _access_of_set(request: Sequence[bytes]) -> str:
    options = _options_of_set(request)
    return "RW access update" if options.returns_old else "RW update" if options.condition in COMPARISONS else "OW update"


@_command(
    "set",
    -3,
    "write denyoom",
    "Sets the string value of a key.",
    access="OW update",
    find_access=_access_of_set,
    needs=Needs.NOTHING,
    options=_READING_OPTIONS,
    syntax=(
        f"&key value [condition=(NX|XX|{_COMPARISON_SYNTAX})] [IFLEASE:token] [GET] {_EXPIRY_SYNTAX} "
        "[TAGS:tags={#numtags tag...}]"
    ),
    complexity="O(1), or O(N) for a value of N bytes that a condition compares",
)
def set_(session: Session, args: list[bytes]) -> bytes:
    """Set a value: ``SET key value [condition] [IFLEASE token] [GET] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL] [TAGS numtags tag …]``."""
    store = session.store
    key, value = args[1], args[2]
    if len(args) == 3:
        store.put(key, value)
        if store.events is not None:
            notify(session, "$", "set", key)
        return OK
    options = set_options(args, 3, SET_OPTIONS)
    deadline = options.deadline(store.now_ms, "set")
    old = None
    if options.returns_old:
        old = store.get(key)
        if type(old) is not bytes:
            missing_string(old)
    if options.condition and not _condition_holds(session, key, options):
        if options.lease is None:
            _end_outdated_fill(session, key)
        return bulk_or_nil(session.resp, old)
    if options.lease is not None and not issuer_for(session).may_fill(store, key, options.lease, options.tags):
        return bulk_or_nil(session.resp, old)
    stored = Tagged(value, pack_tags(options.tags)) if options.tags else value
    # A Raft store keeps the expired record: the entries of its log must keep their results.
    if 0 < deadline <= store.expiry_ms and level_of(store) != RAFT and not store.importing:
        _set_expired(session, key)
    else:
        store.put(key, stored, store.deadline(key) or 0 if options.expiry == b"KEEPTTL" else deadline)
        notify(session, "$", "set", key)
        if deadline:
            notify(session, "g", "expire", key)
    return bulk_or_nil(session.resp, old) if options.returns_old else OK


def _set_expired(session: Session, key: bytes) -> None:
    """Delete the key of a SET whose deadline has passed."""
    if session.store.delete(key):
        notify(session, "g", "del", key)
    elif session.store.dirty is not None:
        # SET does not fetch its key, which may still exist in the storage tier or on the slot's former primary.
        session.store.supersede(key, 0)


@_command(
    "digest",
    2,
    "readonly fast",
    "Returns the XXH3 hash of a string value.",
    since="8.4.0",
    syntax="&key",
    complexity="O(N) for N bytes in the value",
)
def digest(session: Session, args: list[bytes]) -> bytes:
    value = read(session, args[1])
    return nil(session.resp) if value is None else bulk(_digest(value))


def _delete_if(session: Session, key: bytes, comparison: bytes | None, operand: bytes, wrong_type: str = WRONG_TYPE) -> bytes:
    """Delete a key unless its value fails a comparison. ``wrong_type`` is the error text if the value is not a string."""
    if comparison is not None and (value := session.store.peek(key)) is not None:
        if type(value) is not bytes:
            raise CommandError(wrong_type)
        if comparison not in COMPARISONS:
            raise CommandError("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")
        if not _satisfies(value, comparison, operand):
            return ZERO
    if not session.store.delete(key):
        return ZERO
    notify(session, "g", "del", key)
    return ONE


@_command(
    "delex",
    -2,
    "write fast",
    "Deletes a key, optionally only if its value or digest satisfies a condition.",
    since="8.4.0",
    access="RW delete",
    find_access=lambda request: "RW delete" if len(request) > 2 else "RM delete",
    needs=Needs.KEY,
    options=dict.fromkeys(sorted(COMPARISONS), Needs.VALUE),
    syntax=f"&key [condition=({_COMPARISON_SYNTAX})]",
    complexity="O(1), or O(N) for a value of N bytes that a condition compares",
)
def delex(session: Session, args: list[bytes]) -> bytes:
    """Delete a key: ``DELEX key [IFEQ value|IFNE value|IFDEQ digest|IFDNE digest]``."""
    if len(args) == 2:
        return _delete_if(session, args[1], None, b"")
    if len(args) != 4:
        raise CommandError("ERR wrong number of arguments for 'delex' command")
    if not session.store.contains(args[1]):
        notify(session, "m", "keymiss", args[1])
    return _delete_if(session, args[1], args[2].upper(), args[3], "ERR Key should be of string type if conditions are specified")


@_command(
    "delifeq",
    3,
    "write fast",
    "Deletes a key if it has the given value.",
    since="9.0.0",
    access="RM delete",
    syntax="&key value",
    complexity="O(1), or O(N) for a value of N bytes that a condition compares",
)
def delifeq(session: Session, args: list[bytes]) -> bytes:
    """Valkey's form of ``DELEX key IFEQ value``."""
    return _delete_if(session, args[1], b"IFEQ", args[2])


@_command(
    "getex",
    -2,
    "write fast",
    "Returns the string value of a key after setting its expiration time.",
    since="6.2.0",
    syntax="&key [expiration=(EX:#seconds|PX:#milliseconds|EXAT:@unix-time-seconds|PXAT:@unix-time-milliseconds|PERSIST)]",
    allocates=allocations.Allocates(allocations.whole(bytes), 1, is_limited_in_core=True),
    complexity="O(1)",
)
def getex(session: Session, args: list[bytes]) -> bytes:
    """Get a value and change its expiry: ``GETEX key [EX s|PX ms|EXAT s|PXAT ms|PERSIST]``."""
    options = set_options(args, 2, GETEX_OPTIONS)
    store = session.store
    value = read(session, args[1])
    if value is None:
        return nil(session.resp)
    if deadline := options.deadline(store.now_ms, "getex"):
        store.set_deadline(args[1], deadline)
        notify(session, "g", "expire" if deadline > store.expiry_ms else "del", args[1])
    elif options.expiry and store.deadline(args[1]):
        store.set_deadline(args[1], 0)
        notify(session, "g", "persist", args[1])
    return bulk(value)


@_command(
    "getdel",
    2,
    "write fast",
    "Returns the string value of a key after deleting the key.",
    since="6.2.0",
    access="RW access delete",
    syntax="&key",
    allocates=allocations.Allocates(allocations.whole(bytes), 1, is_limited_in_core=True),
    complexity="O(1)",
)
def getdel(session: Session, args: list[bytes]) -> bytes:
    value = session.store.get(args[1])
    if type(value) is not bytes:
        missing_string(value)
    if session.store.delete(args[1]):
        notify(session, "g", "del", args[1])
    return bulk_or_nil(session.resp, value)


@_command(
    "getset",
    3,
    "write denyoom fast",
    "Returns the previous string value of a key after setting it to a new value.",
    syntax="&key value",
    allocates=allocations.Allocates(allocations.whole(bytes), 1, is_limited_in_core=True),
    complexity="O(1)",
)
def getset(session: Session, args: list[bytes]) -> bytes:
    """Set a value, clear its deadline, and reply with the old value."""
    old = session.store.get(args[1])
    if type(old) is not bytes:
        missing_string(old)
    session.store.put(args[1], args[2])
    notify(session, "$", "set", args[1])
    return bulk_or_nil(session.resp, old)


@_command(
    "setnx",
    3,
    "write denyoom fast",
    "Sets the string value of a key only when the key doesn't exist.",
    access="OW insert",
    needs=Needs.KEY,
    syntax="&key value",
    complexity="O(1)",
)
def setnx(session: Session, args: list[bytes]) -> bytes:
    if session.store.contains(args[1]):
        return ZERO
    session.store.put(args[1], args[2])
    notify(session, "$", "set", args[1])
    return ONE


def _set_expiring(session: Session, args: list[bytes], name: str, *, seconds: bool) -> bytes:
    deadline = absolute_deadline(parse_int(args[2]), seconds=seconds, base_ms=session.store.now_ms, name=name)
    session.store.put(args[1], args[3], deadline)
    notify(session, "$", "set", args[1])
    notify(session, "g", "expire", args[1])
    return OK


@_command(
    "setex",
    4,
    "write denyoom",
    "Sets the string value and expiration time of a key.",
    since="2.0.0",
    access="OW update",
    needs=Needs.NOTHING,
    syntax="&key #seconds value",
    complexity="O(1)",
)
def setex(session: Session, args: list[bytes]) -> bytes:
    return _set_expiring(session, args, "setex", seconds=True)


@_command(
    "psetex",
    4,
    "write denyoom",
    "Sets both string value and expiration time in milliseconds of a key.",
    since="2.6.0",
    access="OW update",
    needs=Needs.NOTHING,
    syntax="&key #milliseconds value",
    complexity="O(1)",
)
def psetex(session: Session, args: list[bytes]) -> bytes:
    return _set_expiring(session, args, "psetex", seconds=False)


@_command(
    "mget",
    -2,
    "readonly fast",
    "Returns the string values of one or more keys.",
    keys=(1, -1, 1),
    joiner=in_their_places,
    syntax="&key...",
    tips="request_policy:multi_shard",
    allocates=allocations.replies(allocations.whole(bytes, slice(1, None))),
    complexity="O(N) for N keys",
)
def mget(session: Session, args: list[bytes]) -> bytes:
    """Reply with the values of several keys. A key of another type yields nil."""
    get = session.store.peek if session.no_touch else session.store.get
    null, keys = nil(session.resp), args[1:]
    check_repeats(session, keys, lambda key: len(value) if type(value := session.store.peek(key)) is bytes else 0)
    parts = [b"*%d\r\n" % len(keys)]
    for key in keys:
        value = get(key)
        parts.append(b"$%d\r\n%b\r\n" % (len(value), value) if type(value) is bytes else null)
    return b"".join(parts)


def _pairs(args: list[bytes], name: str) -> list[tuple[bytes, bytes]]:
    if not len(args) % 2:
        raise CommandError(f"ERR wrong number of arguments for '{name}' command")
    return list(zip(args[1::2], args[2::2], strict=True))


@_command(
    "mset",
    -3,
    "write denyoom",
    "Sets the string values of one or more keys.",
    keys=(1, -1, 2),
    since="1.0.1",
    access="OW update",
    needs=Needs.NOTHING,
    joiner=all_ok,
    syntax="key_value={&key value}...",
    tips="request_policy:multi_shard response_policy:all_succeeded",
    complexity="O(N) for N keys",
)
def mset(session: Session, args: list[bytes]) -> bytes:
    put = session.store.put
    for key, value in _pairs(args, "mset"):
        put(key, value)
        notify(session, "$", "set", key)
    return OK


@_command(
    "msetnx",
    -3,
    "write denyoom",
    "Sets the string values of keys only when none of them exists.",
    keys=(1, -1, 2),
    since="1.0.1",
    access="OW insert",
    needs=Needs.KEY,
    syntax="key_value={&key value}...",
    tips="request_policy:multi_shard response_policy:agg_min",
    complexity="O(N) for N keys",
)
def msetnx(session: Session, args: list[bytes]) -> bytes:
    """Set several values, or none if any of the keys exists."""
    pairs = _pairs(args, "msetnx")
    if any(session.store.contains(key) for key, _ in pairs):
        return ZERO
    for key, value in pairs:
        session.store.put(key, value)
        notify(session, "$", "set", key)
    return ONE


def _msetex_keys(request: Sequence[bytes]) -> range:
    """Return the key indexes of an MSETEX. Raises CommandError if ``numkeys`` is invalid."""
    count = parse_int(request[1], "invalid numkeys value")
    if not 0 < count <= INT32_MAX:
        raise CommandError("ERR invalid numkeys value")
    if 2 + 2 * count > len(request):
        raise CommandError("ERR wrong number of key-value pairs")
    return range(2, 2 + 2 * count, 2)


def _find_msetex_keys(request: Sequence[bytes]) -> Sequence[int]:
    try:
        return _msetex_keys(request)
    except CommandError:
        return ()


def _is_conditional_msetex(request: Sequence[bytes]) -> bool:
    return any(word.upper() in (b"NX", b"XX") for word in request[2 + 2 * len(_find_msetex_keys(request)) :])


@_command(
    "msetex",
    -4,
    "write denyoom",
    "Sets the string values of one or more keys, with a common condition and expiration time.",
    keys=(0, 0, 0),
    find_keys=_find_msetex_keys,
    since="8.4.0",
    access="OW update",
    needs=Needs.NOTHING,
    options=dict.fromkeys((b"NX", b"XX", b"KEEPTTL"), Needs.KEY),
    joiner=lambda parts, replies: ONE,
    is_indivisible=_is_conditional_msetex,
    syntax=f"#numkeys data={{&key value}}... [condition=(NX|XX)] {_EXPIRY_SYNTAX}",
    tips="request_policy:multi_shard response_policy:all_succeeded",
    key_specs="OW update @1 keynum-pairs",
    complexity="O(N) for N keys",
)
def msetex(session: Session, args: list[bytes]) -> bytes:
    """Set all values or none: ``MSETEX numkeys key value … [NX|XX] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL]``."""
    store, keys = session.store, _msetex_keys(args)
    options = set_options(args, keys.stop, MSETEX_OPTIONS)
    deadline = options.deadline(store.now_ms, "msetex")
    if options.condition and not all(_condition_holds(session, args[i], options) for i in keys):
        for i in keys:
            _end_outdated_fill(session, args[i])
        return ZERO
    for i in keys:
        store.put(args[i], args[i + 1], store.deadline(args[i]) or 0 if options.expiry == b"KEEPTTL" else deadline)
        notify(session, "$", "set", args[i])
        if deadline:
            notify(session, "g", "expire", args[i])
    return ONE


def _increment(session: Session, key: bytes, amount: int) -> bytes:
    store = session.store
    value = store.peek(key)
    if type(value) is not bytes:
        missing_string(value)
    number = amount if value is None else parse_int(value) + amount
    if not INT64_MIN <= number <= INT64_MAX:
        raise CommandError("ERR increment or decrement would overflow")
    store.replace(key, b"%d" % number)
    notify(session, "$", "incrby", key)
    return integer(number)


def _counter(name: str, summary: str, sign: int, **more: Any) -> Command:
    def step(session: Session, args: list[bytes]) -> bytes:
        return _increment(session, args[1], sign)

    return command(name, 2, "write denyoom fast", summary, keys=_KEY, group=_GROUP, **more)(step)


INCR = _counter("incr", "Increments the integer value of a key by one.", 1, syntax="&key", complexity="O(1)")
DECR = _counter("decr", "Decrements the integer value of a key by one.", -1, syntax="&key", complexity="O(1)")


@_command(
    "incrby",
    3,
    "write denyoom fast",
    "Increments the integer value of a key by a number.",
    syntax="&key #increment",
    complexity="O(1)",
)
def incrby(session: Session, args: list[bytes]) -> bytes:
    return _increment(session, args[1], parse_int(args[2]))


@_command(
    "decrby",
    3,
    "write denyoom fast",
    "Decrements a number from the integer value of a key.",
    syntax="&key #decrement",
    complexity="O(1)",
)
def decrby(session: Session, args: list[bytes]) -> bytes:
    amount = parse_int(args[2])
    if amount == INT64_MIN:
        raise CommandError("ERR decrement would overflow")
    return _increment(session, args[1], -amount)


@_command(
    "incrbyfloat",
    3,
    "write denyoom fast",
    "Increments the floating point value of a key by a number.",
    since="2.6.0",
    syntax="&key %increment",
    complexity="O(1)",
)
def incrbyfloat(session: Session, args: list[bytes]) -> bytes:
    """Add to a number, with the precision of Redis' long double."""
    value = session.store.peek(args[1])
    if type(value) is not bytes:
        missing_string(value)
    result = add_floats(b"0" if value is None else value, args[2])
    session.store.replace(args[1], result)
    notify(session, "$", "incrbyfloat", args[1])
    return bulk(result)


@_command(
    "append",
    3,
    "write denyoom fast",
    "Appends a string to the value of a key.",
    since="2.0.0",
    access="RW insert",
    syntax="&key value",
    complexity="O(N) for N written bytes; at most the length of the string if it is copied",
    traits={USES_STRING_RANGE},
)
def append(session: Session, args: list[bytes]) -> bytes:
    """Append to a string, creating it if necessary, and reply with its length."""
    length = _length_of(session, args[1])
    check_length(session, length + len(args[2]))
    length = session.store.patch(args[1], length, args[2], args)
    notify(session, "$", "append", args[1])
    return integer(length)


def _length_of(session: Session, key: bytes) -> int:
    """Return a string's length without keeping a reference to it, so that it can be patched in place."""
    value = session.store.peek(key)
    return len(value if type(value) is bytes else missing_string(value))


@_command(
    "strlen",
    2,
    "readonly fast",
    "Returns the length of a string value.",
    since="2.2.0",
    access="RO",
    syntax="&key",
    complexity="O(1)",
    traits={USES_STRING_RANGE},
)
def strlen(session: Session, args: list[bytes]) -> bytes:
    return integer(len(read(session, args[1]) or b""))


def _range(session: Session, args: list[bytes]) -> bytes | None:
    start, end = parse_int(args[2]), parse_int(args[3])
    value = read(session, args[1])
    if not value:
        return EMPTY_BULK
    low, high = slice_bounds(start, end, len(value))
    if high - low > WORK_AT_ONCE_BYTES:
        return run_incrementally(session, args, _large_substring(value, low, high))
    return bulk(value[low:high])


def _large_substring(value: bytes, low: int, high: int) -> Walk:
    """Build the reply for a large substring incrementally."""
    pieces = Pieces((b"$%d\r\n" % (high - low),))
    for pos in range(low, high, WORK_AT_ONCE_BYTES):
        pieces.append(value[pos : min(high, pos + WORK_AT_ONCE_BYTES)])
        yield None
    pieces.append(b"\r\n")
    return pieces


@_command(
    "getrange",
    4,
    "readonly",
    "Returns a substring of the string stored at a key.",
    since="2.4.0",
    syntax="&key #start #end",
    complexity="O(N) for N bytes in the range",
    allocates=allocations.replies(allocations.part(bytes, allocations.index_range)),
    traits={USES_STRING_RANGE},
)
def getrange(session: Session, args: list[bytes]) -> bytes | None:
    """Reply with a substring. Both ends are inclusive."""
    return _range(session, args)


@_command(
    "substr",
    4,
    "readonly",
    "Returns a substring from a string value.",
    syntax="&key #start #end",
    complexity="O(N) for N bytes in the range",
    allocates=allocations.replies(allocations.part(bytes, allocations.index_range)),
    traits={USES_STRING_RANGE},
)
def substr(session: Session, args: list[bytes]) -> bytes | None:
    """The old name of GETRANGE."""
    return _range(session, args)


@_command(
    "setrange",
    4,
    "write denyoom",
    "Overwrites a part of a string value with another by an offset.",
    since="2.2.0",
    access="RW update",
    syntax="&key #offset value",
    complexity="O(N) for N written bytes; at most the length of the string if it is copied",
    allocates=allocations.pads(_written_bytes),
    traits={USES_STRING_RANGE},
)
def setrange(session: Session, args: list[bytes]) -> bytes:
    """Overwrite part of a string, padding with zero bytes, and reply with its length."""
    offset = parse_int(args[2])
    if offset < 0:
        raise CommandError("ERR offset is out of range")
    patch = args[3]
    length = _length_of(session, args[1])
    if not patch:
        return integer(length)
    check_length(session, offset + len(patch))
    length = session.store.patch(args[1], offset, patch, args)
    notify(session, "$", "setrange", args[1])
    return integer(length)
