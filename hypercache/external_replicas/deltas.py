"""Translates the logged commands of a large value (`hypercache.store.operation_log`) into those of Redis 7.0.

A replica does not report errors. So a command is sent only if Redis 7.0, Redis 8 and Valkey 9 give it the same effect as this node
did, at any time. `tests/external_replicas/test_deltas.py` runs each one against them.
"""

import re
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    Command = Sequence[bytes]

REPLAYED: Final = frozenset(
    b"""
    APPEND SETRANGE SETBIT BITFIELD PFADD
    LPUSH RPUSH LPUSHX RPUSHX LPOP RPOP LMOVE LSET LINSERT LREM LTRIM
    SADD SREM ZADD ZINCRBY ZREM ZREMRANGEBYRANK ZREMRANGEBYSCORE GEOADD
    XADD XTRIM XDEL XACK XGROUP XREADGROUP XCLAIM
    """.split()
)

_AT_TIME: Final = b"HYPERCACHE.AT"
_INT64_MIN: Final = b"-9223372036854775808"
_TRIM_POLICIES: Final = frozenset((b"KEEPREF", b"DELREF", b"ACKED"))
_POLICY_INDEX: Final = 4  # after the key, MAXLEN or MINID, and the threshold
_MIN_IDLE_INDEX: Final = 4  # after the key, the group and the consumer
_PLAIN_BOUND: Final = re.compile(rb"\(?(?:[+-]?inf|-?\d{1,30}(?:\.\d{1,30})?(?:e[+-]?\d{1,2})?)", re.IGNORECASE)
"""Servers differ in the other forms of a score that they accept. Valkey 9 refuses hexadecimal ones."""

_UNPORTABLE_ID: Final = re.compile(rb"[\d-]{127,}|\([\d-]+")
"""Redis refuses an id with that many leading zeros, and an exclusive one in XGROUP SETID."""

_LAST_ID: Final = b"18446744073709551615-18446744073709551615"
"""In XREADGROUP, Redis takes it for ``>``."""

_WRONG_SATURATION: Final = re.compile(rb"SAT .*SET i(?!64)\d+ \S+ -\d{19}", re.IGNORECASE)
"""Redis saturates a value near -2^63 to the maximum instead of the minimum."""

_FIELDS_OF: Final = {
    **dict.fromkeys((b"HSET", b"HMSET", b"HSETNX", b"HINCRBY", b"HINCRBYFLOAT"), slice(2, None, 2)),
    b"HDEL": slice(2, None),
    b"HPERSIST": slice(4, None),
    b"HPEXPIREAT": slice(5, None),
}


def replayable(commands: Iterable[Command]) -> list[Command] | None:
    """Return commands that repeat these on a string, list, set, sorted set or stream; None if one has no such form."""
    found = []
    for logged in commands:
        # The time of a delivery is the replica's own.
        command = logged[2:] if logged[0].upper() == _AT_TIME else logged
        if not _is_portable(command):
            return None
        if command[0].upper() == b"LREM" and command[2] == _INT64_MIN:
            # Redis 7.4 and Valkey refuse this count. Like 0, it removes every occurrence.
            command = (*command[:2], b"0", command[3])
        found.append(command)
    return found


def _is_portable(command: Command) -> bool:
    name = command[0].upper()
    if name in (b"XADD", b"XTRIM"):
        is_trim = command[2].upper() in (b"MAXLEN", b"MINID")
        return not (is_trim and len(command) > _POLICY_INDEX and command[_POLICY_INDEX] in _TRIM_POLICIES)
    if name in (b"XDEL", b"XACK", b"XGROUP", b"XCLAIM") and any(map(_UNPORTABLE_ID.fullmatch, command[2:])):
        return False
    if name == b"XCLAIM":
        return command[_MIN_IDLE_INDEX] == b"0"
    if name == b"XGROUP":
        # Redis refuses a repeated option by the number of arguments.
        return len(command) <= (8 if command[1].upper() == b"CREATE" else 7)
    if name == b"XREADGROUP":
        return command[-1] != _LAST_ID
    if name == b"BITFIELD":
        return _WRONG_SATURATION.search(b" ".join(command[2:])) is None
    if name == b"ZREMRANGEBYSCORE":
        return all(map(_PLAIN_BOUND.fullmatch, command[2:]))
    return name in REPLAYED


def changed_fields(commands: Iterable[Command]) -> list[bytes] | None:
    """Return the fields of a hash that commands have changed; None if a command is unknown.

    Their current state is sent instead of the commands, because servers differ in field TTLs and in their floating-point precision.
    """
    fields: list[bytes] = []
    for command in commands:
        name = command[0].upper()
        if name == b"HSETEX":
            fields += command[command.index(b"FIELDS", 2) + 2 :: 2]
        elif name in _FIELDS_OF:
            fields += command[_FIELDS_OF[name]]
        else:
            return None
    return list(dict.fromkeys(fields))
