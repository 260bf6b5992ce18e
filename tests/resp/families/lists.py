"""Lists."""

from typing import Final

from tests.resp.data_commands import LIMITS
from tests.resp.families.family import Family

LISTS: Final = Family(
    states={
        "missing": "",
        "five": "rpush K a b c b a|rpush L x",
        "one": "rpush K a",
        "two lists": "rpush K a b|rpush L x y",
        "expiring": "rpush K a b|pexpireat K 4102444800123",
        "a string": "set K v|set L w",
        "another string": "rpush K a b|set L w",
    },
    templates=(
        "lpush K 1 2 3|rpush K 1 2 3|lpush K|lpushx K 1 2|rpushx K 1 2|lpushx K|lpop K|rpop K|lpop K 2|rpop K 2|lpop K 0",
        f"lpop K 100|lpop K <{LIMITS}>|lpop K 1 2|rpop K 1 2|llen K|llen|lindex K <{LIMITS}>|lindex K 4|lindex K -5",
        f"lrange K 0 <{LIMITS}>|lrange K <{LIMITS}> -1|lrange K 1 3|lrange K -3 -2|lrange K 3 1|lrange K 0 -9|lset K 0 z",
        f"lset K -1 z|lset K <{LIMITS}> z|linsert K before b z|linsert K AFTER b z|linsert K before q z|linsert K bad b z",
        f"linsert K before b|lrem K 0 a|lrem K 1 b|lrem K -1 b|lrem K -5 a|lrem K <{LIMITS}> b|lrem K 0 q|ltrim K 1 2",
        f"ltrim K 0 -1|ltrim K 5 9|ltrim K 0 -9|ltrim K <{LIMITS}> -1|lpos K b|lpos K q|lpos K b rank 2|lpos K b rank -1",
        "lpos K b rank 0|lpos K b count 0|lpos K b count 1 rank -1|lpos K b count -1|lpos K b maxlen 2|lpos K b maxlen -1",
        "lpos K a count 0 maxlen 3 rank 1|lpos K b bad 1|lpos K b rank|lpos nokey b count 0|lpos K b rank x|rpoplpush K L",
        "rpoplpush K K|rpoplpush K N|lmove K L left right|lmove K L RIGHT LEFT|lmove K K left right|lmove K L up left",
        "lmove K L left|lmpop 1 K left|lmpop 2 nokey K right count 2|lmpop 0 K left|lmpop x K left|lmpop 1 K bad",
        "lmpop 1 K left count 0|lmpop 1 K left count x|lmpop 1 K left count 2 x|lmpop 3 K left|lmpop 1 K left bad 1",
        "lmpop 2 K L left|type K|object encoding K|copy K M|rename K M|get K|strlen K|blpop K x|blpop K -1|blpop K",
        "blmove K L left right x|brpoplpush K L -1|blmpop x 1 K left|blmpop 0.01 0 K left|multi|exec|discard|exec x",
    ),
    reads=("lrange K 0 -1", "lrange L 0 -1", "lrange N 0 -1", "pexpiretime K", "exists K"),
)
