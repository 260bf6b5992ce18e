"""Streams."""

from typing import Final

from tests.resp.families.family import Family

_GROUP_OF_K: Final = "xgroup create K g 0|xreadgroup group g alice count 2 streams K >"

STREAMS: Final = Family(
    states={
        "missing": "",
        "three": "xadd K 1-1 a 1|xadd K 2-0 b 2 c 3|xadd K 2-5 a 4|xadd L 9-9 x y",
        "a group": f"xadd K 1-1 a 1|xadd K 2-0 b 2|xadd K 3-0 a 4|{_GROUP_OF_K}",
        "a gap": f"xadd K 1-1 a 1|xadd K 2-0 b 2|xadd K 3-0 a 4|{_GROUP_OF_K}|xdel K 2-0",
        "empty": "xgroup create K g $ mkstream",
        "a string": "set K v|set L w",
    },
    templates=(
        "xadd K 5-1 a b|xadd K 2-5 a b|xadd K 0-0 a b|xadd K 5-* a b|xadd K 2-* a b|xadd K 1-* a b|xadd K 5 a b",
        "xadd K x a b|xadd K 5-1 a|xadd K 5-1|xadd K nomkstream 5-1 a b|xadd K maxlen 2 5-1 a b|xadd K maxlen = 2 5-1 a b",
        "xadd K maxlen ~ 2 5-1 a b|xadd K maxlen -1 5-1 a b|xadd K minid 2 5-1 a b|xadd K maxlen 2 minid 2 5-1 a b",
        "xadd K maxlen 2 limit 5 5-1 a b|xadd K maxlen ~ 2 limit 5 5-1 a b|xadd K limit 5 5-1 a b|xadd K maxlen x 5-1 a b",
        "xadd K 18446744073709551615-18446744073709551615 a b|xadd K 18446744073709551616 a b|xadd K - a b|xadd K",
        "xtrim K maxlen 1|xtrim K maxlen 0|xtrim K minid 2-1|xtrim K minid = 3|xtrim K maxlen ~ 0|xtrim K maxlen",
        "xtrim K bad 1|xtrim K maxlen 1 limit 1|xtrim K limit 5|xdel K 2-0|xdel K 1-1 2-0 9-9|xdel K x|xdel K 1-1 x",
        "xlen K|xlen nokey|xrange K - +|xrange K 2 +|xrange K (1-1 (2-5|xrange K 2 2|xrange K - + count 1",
        "xrange K - + count 0|xrange K - + count -1|xrange K - + count|xrange K - + bad 1|xrange K x +|xrange K (+ +",
        "xrange K - (0-0|xrange nokey - +|xrevrange K + -|xrevrange K + - count 2|xrevrange K 2-0 1|xrevrange K - +",
        "xread streams K 0|xread count 1 streams K L 0 0|xread streams K 2-5|xread streams K $|xread streams K L 0",
        "xread streams K|xread count x streams K 0|xread streams K >|xread block -1 streams K 0|xread block x streams K 0",
        "xread bad streams K 0|xread group g c streams K 0|xread noack streams K 0|xread streams nokey 0",
        "xreadgroup group g bob streams K >|xreadgroup group g bob count 1 streams K >",
        "xreadgroup group g alice streams K 0|xreadgroup group g bob streams K 0|xreadgroup group g bob noack streams K >",
        "xreadgroup group g bob streams K $|xreadgroup group nogroup bob streams K >",
        "xreadgroup count 1 group g bob streams K > x|xreadgroup streams K > a b c|xgroup create K h 0",
        "xgroup create K h $|xgroup create K g 0|xgroup create K h x|xgroup create K h 0 bad|xgroup create K h 0 mkstream",
        "xgroup create K h 0 entriesread 2|xgroup create K h 0 entriesread -2|xgroup create K h|xgroup setid K g 0",
        "xgroup setid K g $ entriesread 1|xgroup setid K nogroup 0|xgroup destroy K g|xgroup destroy K nogroup",
        "xgroup setid K g $ entriesread 4|xgroup setid K g $ entriesread 5",
        "xgroup createconsumer K g bob|xgroup createconsumer K g alice|xgroup createconsumer K nogroup bob",
        "xgroup delconsumer K g alice|xgroup delconsumer K g bob|xgroup help|xgroup bad|xgroup|xack K g 1-1",
        "xack K g 1-1 2-0 9-9|xack K g x|xack K nogroup 1-1|xpending K g|xpending K nogroup|xpending K g - + 10 bob",
        "xpending K g idle 100000 - + 10|xpending K g idle 5 - +|xpending K g x + 10|xclaim K g bob 0 1-1",
        "xclaim K g bob 0 1-1 2-0 justid|xclaim K g bob 100000 1-1|xclaim K g bob 0 3-0|xclaim K g bob 0 3-0 force",
        "xclaim K g bob x 1-1|xclaim K g bob 0 1-1 retrycount 5|xclaim K g bob 0 1-1 bad|xclaim K nogroup bob 0 1-1",
        "xclaim K g bob 0 1-1 lastid 3-0|xclaim K g bob 0 1-1 idle x|xautoclaim K g bob 0 0",
        "xautoclaim K g bob 0 0 count 1|xautoclaim K g bob 0 (1-1 justid|xautoclaim K g bob 0 0 count 0",
        "xautoclaim K g bob x 0|xautoclaim K g bob 100000 0|xautoclaim K nogroup bob 0 0|xautoclaim K g bob 0 0 bad",
        "xsetid K 9-9|xsetid K 1-0|xsetid K 9-9 entriesadded 7 maxdeletedid 2-0|xsetid K 9-9 entriesadded 1",
        "xsetid K 1-0 maxdeletedid 2-0|xsetid K x|xsetid K 9-9 bad 1|xsetid K 9-9 entriesadded -1|xinfo stream K",
        "xinfo groups K|xinfo stream nokey|xinfo consumers K nogroup|xinfo bad K|xinfo stream K bad|xinfo help|type K",
        "object encoding K|copy K M|rename K M|get K",
    ),
    reads=("xrange K - +", "xinfo stream K", "xinfo groups K", "xreadgroup group g alice streams K 0", "exists K"),
)
