"""Random pipelines of commands from all families, with errors, transactions and scripts, on one hash tag."""

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.resp import built_in_commands
from tests.resp.data_commands import COMMANDS
from tests.resp.exchange import EngineClient, request, with_current_scores
from tests.resp.families import FAMILIES

if TYPE_CHECKING:
    import random

KEYS: Final = (b"K", b"L", b"M", b"N", b"d", b"nokey")
# Their replies depend on the time, the machine, other keys or the state of one cluster node.
LEFT_OUT: Final = frozenset(
    b"keys scan randomkey dbsize ttl pttl dump restore object xinfo xpending xautoclaim xclaim move copy sort sort_ro debug memory "
    b"xread xreadgroup flushall flushdb select expire pexpire setex psetex zlexcount zrangebylex zrevrangebylex zremrangebylex "
    b"pfcount pfadd pfmerge hello sscan".split()
)
"""Lexicographic ranges are undefined if scores differ.

Redis caches the PFCOUNT result in the HyperLogLog and detects corruption (by APPEND, for example) only when it reads that part;
HyperCache refuses it immediately.
"""
UNORDERED: Final = frozenset(name for family in FAMILIES.values() for name in family.unordered)
# These return random elements.
_DRAWING: Final = frozenset((b"spop", b"srandmember", b"hrandfield", b"zrandmember"))
# A random MULTI would stay open after its pipeline and queue commands with another hash tag.
_FRAMING: Final = frozenset((b"multi", b"exec", b"discard"))
# Redis 7.0 refuses these in scripts; later versions and HyperCache run them without blocking.
_BLOCKING: Final = frozenset(b"blpop brpop brpoplpush blmove blmpop bzpopmin bzpopmax bzmpop".split())
_MISPLACED_INSIDE: Final = ([b"multi"], [b"exec"], [b"exec", b"x"], [b"discard"])
_MISPLACED_OUTSIDE: Final = _MISPLACED_INSIDE[1:]
_RELATIVE: Final = frozenset((b"ex", b"px", b"bylex"))
_LENGTHENING: Final = frozenset((b"setbit", b"getbit", b"bitfield", b"bitfield_ro", b"setrange"))
_TABLE: Final = built_in_commands()
_OFFSET_MAX: Final = 1_000_000
SCRIPT: Final = b"return redis.call(unpack(ARGV))"
CATCHING: Final = b"local a = redis.pcall(unpack(ARGV)) return {a, redis.call('exists', KEYS[1])}"


class Sent(msgspec.Struct, frozen=True):
    """One request of a pipeline.

    Attributes:
        args: its arguments.
        ordered: whether its reply has a defined order.
    """

    args: list[bytes]
    ordered: bool


def _is_steady(args: list[bytes]) -> bool:
    if not args or args[0].lower() in LEFT_OUT | _DRAWING | _FRAMING or any(each.lower() in _RELATIVE for each in args[2:]):
        return False
    # Redis 7.0 checks their ranges only if the key is a string.
    if args[0] in (b"bitcount", b"bitpos") and EngineClient(table=_TABLE).run(*args).startswith(b"-"):
        return False
    # With COUNT, Redis uses a partial quicksort, so the order of equidistant members is arbitrary.
    if args[0].lower().startswith(b"geo") and b"count" in map(bytes.lower, args):
        return False
    # Such offsets exceed the value size limit of a Raft store.
    if args[0].lower() in _LENGTHENING and any(each.isdigit() and int(each) > _OFFSET_MAX for each in args):
        return False
    # Keys from SORT patterns have no hash tag.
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
    """Return a random pipeline."""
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
            while inner.args[0].lower() in _BLOCKING:
                inner = command(rng, tag)
            script = rng.choice((SCRIPT, CATCHING))
            # Quorum stores require all keys to be declared.
            keys = dict.fromkeys([tag + b"K", *(each for each in inner.args if each.startswith(tag))])
            sent.append(Sent([b"eval", script, b"%d" % len(keys), *keys, *inner.args], inner.ordered))
        else:
            sent.append(command(rng, tag))
    return sent


def encoded(sent: list[Sent]) -> bytes:
    """Encode a pipeline as RESP."""
    return b"".join(request(*each.args) for each in sent)


def shown(sent: Sent, reply: bytes) -> bytes | list[bytes]:
    """Normalize a reply for comparison. That of a script or a transaction can hold scores too."""
    reply = with_current_scores("zscore", reply)
    return reply if sent.ordered else sorted(reply.split(b"\r\n"))
