"""Pipelines by chance: commands of all families, errors among them, transactions, scripts; each with keys of one tag."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from tests.resp.data_commands import COMMANDS
from tests.resp.exchange import request
from tests.resp.families import FAMILIES

if TYPE_CHECKING:
    import random

KEYS: Final = (b"K", b"L", b"M", b"N", b"d", b"nokey")
# Their replies depend on the time, the machine, what else is there, or what one process of a cluster knows.
LEFT_OUT: Final = frozenset(
    b"keys scan randomkey dbsize ttl pttl dump restore object xinfo xpending xautoclaim xclaim move copy sort sort_ro debug memory "
    b"xread xreadgroup flushall flushdb select expire pexpire setex psetex zlexcount zrangebylex zrevrangebylex zremrangebylex "
    b"pfcount pfadd pfmerge hello sscan".split()
)
"""By texts, a range is undefined where scores differ. Redis keeps in a HyperLogLog what PFCOUNT has counted, and what APPEND and
its like have damaged there it finds only where it looks; here it is refused at once. Where SSCAN stops is each
server's own."""
UNORDERED: Final = frozenset(name for family in FAMILIES.values() for name in family.unordered)
# A reply of more than these is by chance.
_DRAWING: Final = frozenset((b"spop", b"srandmember", b"hrandfield", b"zrandmember"))
# A MULTI by chance would stay open beyond its pipeline, and take in the keys of another tag.
_FRAMING: Final = frozenset((b"multi", b"exec", b"discard"))
_MISPLACED_INSIDE: Final = ([b"multi"], [b"exec"], [b"exec", b"x"], [b"discard"])
_MISPLACED_OUTSIDE: Final = _MISPLACED_INSIDE[1:]
_RELATIVE: Final = frozenset((b"ex", b"px", b"bylex"))
_LENGTHENING: Final = frozenset((b"setbit", b"getbit", b"bitfield", b"bitfield_ro", b"setrange"))
_OFFSET_MAX: Final = 1_000_000
SCRIPT: Final = b"return redis.call(unpack(ARGV))"
CATCHING: Final = b"local a = redis.pcall(unpack(ARGV)) return {a, redis.call('exists', KEYS[1])}"


class Sent(msgspec.Struct, frozen=True):
    """A request of a pipeline.

    Attributes:
        args: its arguments.
        ordered: whether its reply has an order of its own.
    """

    args: list[bytes]
    ordered: bool


def _is_steady(args: list[bytes]) -> bool:
    if not args or args[0].lower() in LEFT_OUT | _DRAWING | _FRAMING or any(each.lower() in _RELATIVE for each in args[2:]):
        return False
    # Redis sorts the first so many places by a quicksort: of equally far ones any may come first.
    if args[0].lower().startswith(b"geo") and b"count" in map(bytes.lower, args):
        return False
    # Values of a store of level raft may not become so long.
    if args[0].lower() in _LENGTHENING and any(each.isdigit() and int(each) > _OFFSET_MAX for each in args):
        return False
    # Keys of SORT's patterns have no tag.
    return not any(each.startswith((b"w_", b"h_", b"a->")) for each in args)


_REQUESTS: Final = [
    args
    for table in [
        COMMANDS,
        *(
            [*family.requests(), *map(list, _made)]
            for family in FAMILIES.values()
            for _made in [[args for state in family.states for args in family.preparations(state)]]
        ),
    ]
    for args in table
    if _is_steady(args)
]


def command(rng: random.Random, tag: bytes) -> Sent:
    """Return a command whose keys have a tag."""
    args = [tag + each if each in KEYS else each for each in rng.choice(_REQUESTS)]
    return Sent(args, args[0].lower() not in UNORDERED)


def pipeline(rng: random.Random, tag: bytes) -> list[Sent]:
    """Return some requests that are sent at once."""
    sent: list[Sent] = []
    for _ in range(rng.choice((1, 3, 10, 30))):
        chance = rng.random()
        if chance < 0.1:
            queued = [command(rng, tag) for _ in range(rng.randrange(6))]
            watched = [Sent([b"watch", tag + b"K"], True)] if rng.random() < 0.3 else []
            end = rng.choice((b"exec", b"exec", b"exec", b"discard"))
            ordered = all(each.ordered for each in queued)
            if rng.random() < 0.1:
                queued.insert(rng.randint(0, len(queued)), Sent(rng.choice(_MISPLACED_INSIDE), ordered))
            sent += [*watched, Sent([b"multi"], True), *queued, Sent([end], ordered)]
        elif chance < 0.11:
            sent.append(Sent(rng.choice(_MISPLACED_OUTSIDE), True))
        elif chance < 0.25:
            inner = command(rng, tag)
            script = rng.choice((SCRIPT, CATCHING))
            # Stores of level quorum want to know them all.
            keys = dict.fromkeys([tag + b"K", *(each for each in inner.args if each.startswith(tag))])
            sent.append(Sent([b"eval", script, b"%d" % len(keys), *keys, *inner.args], inner.ordered))
        else:
            sent.append(command(rng, tag))
    return sent


def encoded(sent: list[Sent]) -> bytes:
    """Return a pipeline as it is sent."""
    return b"".join(request(*each.args) for each in sent)


def shown(sent: Sent, reply: bytes) -> bytes | list[bytes]:
    """Return a reply as it is compared."""
    return reply if sent.ordered else sorted(reply.split(b"\r\n"))
