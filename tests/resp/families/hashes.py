"""Hashes."""

from typing import Final

from tests.resp.data_commands import LIMITS
from tests.resp.families.family import Family

FLOATS: Final = "0.1 -3.25 1e3 inf -inf nan '' x 0x1p3 5e-18"

HASHES: Final = Family(
    states={
        "missing": "",
        "small": "hset K a 1 b two c 3.5|hset L a 9",
        "one field": "hset K a 1",
        "numbers": "hset K a 9223372036854775807 b -9223372036854775808 c 1e2",
        "expiring": "hset K a 1 b 2|pexpireat K 4102444800123",
        "a string": "set K v|set L w",
    },
    templates=(
        "hset K a 5|hset K a 5 d 6 d 7|hset K a|hset K a 5 d|hset K|hmset K a 5 d 6|hmset K a|hsetnx K a 7|hsetnx K d 7",
        "hsetnx K a|hget K a|hget K d|hget K|hmget K a d a|hmget K|hgetall K|hgetall|hkeys K|hvals K|hlen K|hlen K x",
        "hexists K a|hexists K d|hstrlen K b|hstrlen K d|hdel K a|hdel K a b c|hdel K d|hdel K a a|hdel K|hscan nokey 0",
        f"hscan K 5 count 100|hrandfield K 10|hrandfield K 0|hincrby K a <{LIMITS}>|hincrby K b <{LIMITS}>|hincrby K d 5",
        f"hincrby K a|hincrbyfloat K a <{FLOATS}>|hincrbyfloat K b 1|hincrbyfloat K c 1.25|hincrbyfloat K d 1",
        "hincrbyfloat K a|hscan K 0|hscan K x|hscan K 0 match a*|hscan K 0 match a* count 1|hscan K 0 count <0 -1 x>",
        "hscan K 0 bad 1|hscan K 0 match|hrandfield K 10 withvalues|hrandfield K x|hrandfield K 1 bad",
        "hrandfield K 1 withvalues x|hrandfield nokey|hrandfield nokey 5|hrandfield K 9223372036854775807 withvalues",
        "type K|object encoding K|del K|rename K L|copy K L replace|get K|append K x|incr K",
    ),
    reads=("hgetall K", "hgetall L", "pexpiretime K", "exists K"),
    unordered=frozenset((b"hrandfield", b"hscan")),
)
