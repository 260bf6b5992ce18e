"""Sets."""

from typing import Final

from tests.resp.families.family import Family

SETS: Final = Family(
    states={
        "missing": "",
        "texts": "sadd K a b c d|sadd L b c x",
        "numbers": "sadd K 5 1 3 -7|sadd L 3 4 5",
        "one": "sadd K a",
        "expiring": "sadd K a b|pexpireat K 4102444800123",
        "a string": "set K v|set L w",
        "another string": "sadd K a b|set L w",
    },
    templates=(
        "sadd K a e|sadd K 7 8|sadd K a|sadd K|srem K a|srem K a b c d|srem K q|srem K|scard K|scard|sismember K a",
        "sismember K q|smismember K a q b|smismember K|smembers K|smembers L|sscan K 0|sscan K 0 match a*|sscan nokey 0",
        "sscan K x|sscan K 0 count 0|srandmember K 10|srandmember K 0|srandmember K x|srandmember K 1 x|srandmember nokey",
        "srandmember nokey 5|spop K 10|spop K 0|spop K -1|spop K x|spop K 1 x|spop nokey|spop nokey 1|smove K L a",
        "smove K L b|smove K L q|smove K K a|smove K N a|smove L K x|sinter K L|sinter K|sinter K nokey|sunion K L",
        "sunion K nokey L|sdiff K L|sdiff L K|sdiff K K|sdiff nokey K|sinter|sinterstore N K L|sinterstore K K L",
        "sinterstore N K nokey|sunionstore N K L|sunionstore N nokey|sdiffstore N K L|sdiffstore K K K|sintercard 2 K L",
        "sintercard 2 K L limit 1|sintercard 2 K L limit 0|sintercard 2 K L limit -1|sintercard 0 K|sintercard x K",
        "sintercard 3 K L|sintercard 1 K bad|sintercard 1 K limit|sort K|sort K alpha|sort K desc alpha",
        "sort K alpha limit 1 2|sort K alpha store N|sort K get # alpha|sort K limit x 1|sort K bad|sort_ro K alpha",
        "sort_ro K store N|sort K by w_*|sort K alpha limit -5 2|type K|object encoding K|copy K M|rename K M|get K",
    ),
    reads=("smembers K", "smembers L", "type N", "sort N alpha", "pexpiretime K", "exists K"),
    unordered=frozenset((b"smembers", b"sunion", b"sinter", b"sdiff", b"spop", b"srandmember", b"sscan")),
)
