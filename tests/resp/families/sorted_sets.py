"""Sorted sets."""

from typing import Final

from tests.resp.families.family import Family

SCORES: Final = "1 1.5 -3 inf -inf 1e3 +5 .5 0x10 nan x '' 1e400 3.1"

SORTED_SETS: Final = Family(
    states={
        "missing": "",
        "five": "zadd K 1 a 2 b 3 c 3 d 4.5 e|zadd L 10 b 20 x",
        "same score": "zadd K 0 a 0 b 0 bb 0 c|zadd L 0 b",
        "infinite": "zadd K inf a -inf b 0 c|zadd L -inf a",
        "expiring": "zadd K 1 a 2 b|pexpireat K 4102444800123",
        "infinite beside one": "zadd K 1 a|zadd L inf a -inf b",
        "a string": "set K v|set L w",
        "a set beside": "zadd K 1 a 2 b|sadd L a x",
    },
    templates=(
        f"zadd K <{SCORES}> a|zadd K 5 q|zadd K 5 a 6 q|zadd K nx 5 a 6 q|zadd K xx 5 a 6 q|zadd K ch 5 a 6 q",
        "zadd K gt 2 a 1 e|zadd K lt 2 a 1 e|zadd K gt ch 9 a 1 e 7 new|zadd K incr 5 a|zadd K nx incr 5 a",
        "zadd K xx incr 5 q|zadd K incr 5 a 6 b|zadd K nx xx 1 a|zadd K gt lt 1 a|zadd K gt nx 1 a|zadd K 1|zadd K 1 a 2",
        "zadd K nx|zadd K incr -inf a|zadd K 1 a x b|zincrby K 1.5 a|zincrby K x a|zincrby K -inf a|zincrby K 1 q",
        "zrem K a|zrem K a b c d e|zrem K q|zcard K|zscore K a|zscore K q|zmscore K a q b|zrank K c|zrank K q",
        "zrevrank K c|zscan K 0|zscan K 0 match a*|zrange K 0 -1|zrange K 0 -1 withscores|zrange K 1 2|zrange K -2 -1 rev",
        "zrange K 0 1 rev rev|zrange K 1 2 byscore byscore",
        "zrange K 1 3 byscore|zrange K 3 1 byscore rev|zrange K (1 +inf byscore|zrange K (1 (4.5 byscore withscores",
        "zrange K 0 -1 limit 0 1|zrange K -inf inf byscore limit 1 2|zrange K -inf inf byscore limit 1 -1|zrange K x 1",
        "zrange K -inf inf byscore limit -1 2|zrange K a b byscore|zrange K 0 -1 bad|zrevrange K 0 1 withscores",
        "zrangebyscore K 1 3|zrangebyscore K (1 3 withscores limit 0 1|zrangebyscore K x 3|zrangebyscore K 1 3 rev",
        "zrevrangebyscore K 3 1 withscores|zrevrangebyscore K +inf -inf limit 1 2|zrangestore N K 0 1",
        "zrangestore N K 1 3 byscore|zrangestore N K 5 1|zrangestore N K 0 1 withscores|zrangestore K K 0 0|zcount K 1 3",
        "zcount K (1 (3|zcount K -inf +inf|zcount K 3 1|zcount K x 1|zcount K inf inf|zcount K (-inf (inf",
        "zcount K (inf inf|zremrangebyrank K 0 1|zremrangebyrank K 0 -1|zremrangebyrank K 5 9|zremrangebyrank K x 1",
        "zremrangebyscore K 1 2|zremrangebyscore K (1 inf|zremrangebyscore K x 1|zpopmin K|zpopmax K|zpopmin K 2",
        "zpopmax K 100|zpopmin K 0|zpopmin K -1|zpopmin K x|zpopmin K 1 2|zpopmin nokey|bzpopmin K x|bzpopmin K -1",
        "zmpop 1 K min|zmpop 2 nokey K max count 2|zmpop 1 nokey min|zmpop 0 K min|zmpop 1 K bad|zmpop 1 K min count 0",
        "bzmpop 0.01 0 K min|zrandmember K 10|zrandmember K 0|zrandmember K x|zrandmember nokey|zrandmember nokey 3",
        "zrandmember K 10 withscores|zrandmember K 1 bad|zunion 2 K L|zunion 2 K L withscores",
        "zunion 2 K L weights 2 3 withscores|zunion 2 K L aggregate max withscores|zunion 2 K L aggregate bad",
        "zunion 2 K L weights 2|zunion 2 K L weights 2 x|zunion 0 K|zunion x K|zunion 3 K L|zinter 2 K L withscores",
        "zinter 2 K nokey|zdiff 2 K L withscores|zdiff 2 K L weights 1 2|zinter 2 K L weights inf 0 withscores",
        "zinter 2 K L weights 2 0 aggregate min withscores|zinter 2 K L weights -2 0 aggregate max withscores",
        "zunion 2 K L weights 2 0 withscores|zunion 2 K L weights 2 0 aggregate min withscores",
        "zinter 2 K L aggregate min withscores|zunionstore N 2 K L|zunionstore K 2 K L weights 1 2|zinterstore N 2 K L",
        "zdiffstore N 2 K L|zdiffstore N 2 K K|zunionstore N 2 K L withscores|zintercard 2 K L|zintercard 2 K L limit 1",
        "zintercard 2 K L limit -1|sort K by nosort|sort K alpha|sort K by nosort desc limit 0 2",
        "sort K by nosort limit 1 1|type K|object encoding K|copy K M|rename K M|get K",
    ),
    reads=("zrange K 0 -1 withscores", "zrange L 0 -1 withscores", "zrange N 0 -1 withscores", "pexpiretime K", "exists K"),
    unordered=frozenset((b"zscan", b"zrandmember")),
)

TEXT_RANGES: Final = Family(
    states={
        "missing": "",
        "same score": "zadd K 0 a 0 b 0 bb 0 c 0 '' 0 d|zadd L 0 b",
        "a string": "set K v|set L w",
    },
    templates=(
        "zrange K - + bylex|zrange K [b + bylex|zrange K (b [c bylex|zrange K [c - bylex rev|zrange K 0 -1 bylex",
        "zrange K - + bylex withscores|zrange K 0 -1 byscore bylex|zrangebylex K - +|zrangebylex K a +",
        "zrangebylex K [b (c|zrevrangebylex K + -|zrevrangebylex K [c [b limit 0 1|zrangebylex K - + limit 1 1",
        "zrangebylex K + -|zlexcount K - +|zlexcount K [b [c|zlexcount K (b +|zlexcount K b c|zremrangebylex K - +",
        "zremrangebylex K [a (b",
    ),
    reads=("zrange K 0 -1 withscores", "exists K"),
)
"""Lexicographic ranges are only defined if all scores are equal."""
