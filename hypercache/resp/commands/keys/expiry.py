"""Key expiration commands."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import INT64_MAX, INT64_MIN, parse_int
from hypercache.resp.execution.run_at import read_time
from hypercache.resp.metadata.traits import IGNORES_VALUE
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import MINUS_ONE, MINUS_TWO, ONE, ZERO, integer
from hypercache.resp.table import Command, Needs, command

if TYPE_CHECKING:
    from collections.abc import Set as AbstractSet

    from hypercache.resp.session import Session

_GROUP: Final = "generic"
_CONDITIONS: Final = frozenset((b"NX", b"XX", b"GT", b"LT"))
_NONE: Final = frozenset[bytes]()
_ONE: Final = {spelling: frozenset((each,)) for each in _CONDITIONS for spelling in (each, each.lower())}
"""Precomputed sets for the common case of a single condition."""


def _conditions(args: list[bytes]) -> AbstractSet[bytes]:
    if len(args) == 3:
        return _NONE
    if len(args) == 4 and args[3] in _ONE:
        return _ONE[args[3]]
    chosen = set()
    for arg in args[3:]:
        condition = arg.upper()
        if condition not in _CONDITIONS:
            raise CommandError(f"ERR Unsupported option {arg.decode('utf-8', 'surrogateescape')}")
        chosen.add(condition)
    if b"NX" in chosen and len(chosen) > 1:
        raise CommandError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if {b"GT", b"LT"} <= chosen:
        raise CommandError("ERR GT and LT options at the same time are not compatible")
    return chosen


def _set_expiry(session: Session, args: list[bytes], name: str, *, seconds: bool, relative: bool) -> bytes:
    conditions = _conditions(args)
    amount = parse_int(args[2])
    base = session.store.now_ms if relative else 0
    deadline = amount * 1000 if seconds else amount
    if not INT64_MIN <= deadline <= INT64_MAX or deadline > INT64_MAX - base:
        raise CommandError(f"ERR invalid expire time in '{name}' command")
    # A store treats 0 as "no deadline". Any other time in the past deletes the key just as well.
    deadline = deadline + base or -1
    current = session.store.deadline(args[1])
    if current is None:
        # Like DEL, it may be meant as an invalidation.
        session.store.leases.discard(args[1])
        return ZERO
    refused = (
        (b"NX" in conditions and current)
        or (b"XX" in conditions and not current)
        or (b"GT" in conditions and (not current or deadline <= current))
        or (b"LT" in conditions and current and deadline >= current)
    )
    if refused:
        return ZERO
    session.store.set_deadline(args[1], deadline)
    notify(session, "g", "expire" if deadline > session.store.expiry_ms else "del", args[1])
    return ONE


def _setter(name: str, since: str, summary: str, *, seconds: bool, relative: bool, **more: Any) -> Command:
    def expire(session: Session, args: list[bytes]) -> bytes:
        return _set_expiry(session, args, name, seconds=seconds, relative=relative)

    declare = command(
        name, -3, "write fast", summary, keys=(1, 1, 1), group=_GROUP, since=since, access="RW update", needs=Needs.KEY, **more
    )
    return declare(expire)


EXPIRE = _setter(
    "expire",
    "1.0.0",
    "Sets the expiration time of a key in seconds.",
    seconds=True,
    relative=True,
    syntax="&key #seconds [condition=(NX|XX|GT|LT)]",
    complexity="O(1)",
    traits={IGNORES_VALUE},
)
PEXPIRE = _setter(
    "pexpire",
    "2.6.0",
    "Sets the expiration time of a key in milliseconds.",
    seconds=False,
    relative=True,
    syntax="&key #milliseconds [condition=(NX|XX|GT|LT)]",
    complexity="O(1)",
    traits={IGNORES_VALUE},
)
EXPIREAT = _setter(
    "expireat",
    "1.2.0",
    "Sets the expiration time of a key to a Unix timestamp.",
    seconds=True,
    relative=False,
    syntax="&key @unix-time-seconds [condition=(NX|XX|GT|LT)]",
    complexity="O(1)",
    traits={IGNORES_VALUE},
)
PEXPIREAT = _setter(
    "pexpireat",
    "2.6.0",
    "Sets the expiration time of a key to a Unix milliseconds timestamp.",
    seconds=False,
    relative=False,
    syntax="&key @unix-time-milliseconds [condition=(NX|XX|GT|LT)]",
    complexity="O(1)",
    traits={IGNORES_VALUE},
)


def _getter(name: str, since: str, summary: str, *, seconds: bool, relative: bool, **more: Any) -> Command:
    def ttl(session: Session, args: list[bytes]) -> bytes:
        store = session.store
        deadline = store.deadline(args[1])
        if deadline is None:
            store.misses += 1
            return MINUS_TWO
        store.hits += 1
        if not deadline:
            return MINUS_ONE
        # A Raft store's clock is the time of its last log entry, which may be old.
        result_ms = max(0, deadline - read_time(session)) if relative else deadline
        return integer((result_ms + 500) // 1000 if seconds else result_ms)

    declare = command(name, 2, "readonly fast", summary, keys=(1, 1, 1), group=_GROUP, since=since, needs=Needs.KEY, **more)
    return declare(ttl)


TTL = _getter(
    "ttl",
    "1.0.0",
    "Returns the expiration time in seconds of a key.",
    seconds=True,
    relative=True,
    syntax="&key",
    tips="nondeterministic_output",
    complexity="O(1)",
    traits={IGNORES_VALUE},
)
PTTL = _getter(
    "pttl",
    "2.6.0",
    "Returns the expiration time in milliseconds of a key.",
    seconds=False,
    relative=True,
    syntax="&key",
    tips="nondeterministic_output",
    complexity="O(1)",
    traits={IGNORES_VALUE},
)
EXPIRETIME = _getter(
    "expiretime",
    "7.0.0",
    "Returns the expiration time of a key as a Unix timestamp.",
    seconds=True,
    relative=False,
    syntax="&key",
    complexity="O(1)",
    traits={IGNORES_VALUE},
)
PEXPIRETIME = _getter(
    "pexpiretime",
    "7.0.0",
    "Returns the expiration time of a key as a Unix milliseconds timestamp.",
    seconds=False,
    relative=False,
    syntax="&key",
    complexity="O(1)",
    traits={IGNORES_VALUE},
)


@command(
    "persist",
    2,
    "write fast",
    "Removes the expiration time of a key.",
    keys=(1, 1, 1),
    group=_GROUP,
    since="2.2.0",
    access="RW update",
    needs=Needs.KEY,
    syntax="&key",
    complexity="O(1)",
    traits={IGNORES_VALUE},
)
def persist(session: Session, args: list[bytes]) -> bytes:
    """Remove a key's deadline. Replies with 1 if it had one."""
    if not session.store.deadline(args[1]):
        return ZERO
    session.store.set_deadline(args[1], 0)
    notify(session, "g", "persist", args[1])
    return ONE
