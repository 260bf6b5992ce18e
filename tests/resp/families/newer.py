"""Commands and options of Redis 8 that Redis 7.0 lacks, or answers differently."""

from typing import Final

from tests.resp.families.family import Family
from tests.resp.families.streams import STREAMS

_DIGEST_OF_V: Final = "f7042be43fb80714"
_POLICIES: Final = "<keepref delref acked>"

NEWER_STRINGS: Final = Family(
    states={
        "missing": "",
        "strings": "set K v pxat 4102444800123|set L abc|set M 7w",
        "a list": "rpush K v|sadd L v",
    },
    templates=(
        f"set K w <ifeq ifne> <v x>|set K w <ifdeq ifdne> <{_DIGEST_OF_V} 0000000000000000 x>|set K w ifeq v <get keepttl>",
        f"set K w ifeq|set K w nx ifeq v|delex K|delex K <ifeq ifne bad> <v x>|delex K <ifdeq ifdne> <{_DIGEST_OF_V} x>",
        "delex K ifeq|digest <K L>|msetex 2 K 1 N 2|msetex 2 K 1 L 2 <nx xx keepttl get>|msetex 1 K 1 pxat <4102444800999 0 x>",
        "msetex <0 x 2> K 1|msetex 1 K 1 nx xx|bitop <diff diff1 andor one> N K|bitop <diff diff1 andor one> K K L M",
        "bitop <diff diff1 andor one> K <M nokey> L|bitop one N M L K M|bitcount K 0|bitcount K x 1|bitcount K -2 -5 bad",
        "bitpos K 1 x|bitpos K 1 1 2 bad|object encoding <K L>",
    ),
    reads=("mget K L N", "pexpiretime K"),
)

NEWER_STREAMS: Final = Family(
    states={
        **STREAMS.states,
        "two groups": (
            f"{STREAMS.states['a group']}|xadd K 4-0 a 5|xgroup create K h 0|xreadgroup group h bob count 3 streams K >"
            "|xack K h 2-0 3-0|xack K g 2-0"
        ),
    },
    templates=(
        f"xdelex K ids 3 1-1 2-0 9-9|xdelex K {_POLICIES} ids 5 1-1 2-0 2-0 3-0 4-0|xdelex K ids 1 1-1 acked",
        "xdelex K ids <0 2 x> 1-1|xdelex K ids 2 1-1 x|xdelex K acked delref ids 1 1-1|xackdel K g ids 2 1-1 x",
        f"xackdel K <g h nogroup> {_POLICIES} ids 4 1-1 1-1 2-0 3-0|xackdel K g ids 1 1-1|xtrim K maxlen <0 1 2> {_POLICIES}",
        f"xtrim K {_POLICIES} minid <2-1 9>|xtrim K maxlen ~ <0 1> {_POLICIES}|xtrim K maxlen 1 acked acked",
        f"xadd K {_POLICIES} maxlen <0 2> 5-1 a b|xadd K acked 5-1 a b|xread streams <K nokey> +|xread count 2 streams K L + 0",
        "xreadgroup group g bob streams K +|xread streams K L 0|xreadgroup group g bob streams K > x",
        "xreadgroup group <g h> carol streams K >|xclaim K g carol 100000 1-1|xautoclaim K g carol 100000 0",
    ),
    reads=("xrange K - +", "xinfo groups K", "xpending K g", "xpending K h"),
)


def has_changed_since_7_0(command: list[bytes], request: list[bytes], reply: bytes) -> bool:
    """Return True if ``reply`` to ``request``, which is ``command`` or a read after it, cannot be compared with Redis 7.0."""
    name = request[0].lower()
    if name in (b"bitcount", b"bitpos"):
        # The arguments are now checked before the key.
        return reply.startswith((b"-ERR syntax", b"-ERR value"))
    if request[:2] == [b"xinfo", b"groups"]:
        # Failed attempts now create the consumer, and the lag accounts for trimmed entries.
        return command[0] in (b"xclaim", b"xautoclaim", b"xreadgroup", b"xtrim") or b"entriesread" in command
    return reply.startswith((b"-ERR Unbalanced", b"-ERR The ID specified in XSETID is smaller than current"))
