"""Hash field expiry commands, which the redis-server used by the tests does not support."""

from typing import Final

from tests.resp.families.family import Family

TIMES: Final = "0 1 4102444800000 70368744177663 70368744177664 -1 x"

FIELDS: Final = Family(
    states={
        "missing": "",
        "plain": "hset K a 1 b two c 3.5|hset L a 9",
        "expiring": "hset K a 1 b two c 3.5|hpexpireat K 4102444800000 fields 1 a|hpexpireat K 4102444900000 fields 1 b",
        "all expiring": "hsetex K pxat 4102444800000 fields 2 a 1 b two|pexpireat K 4102444800123",
        "a string": "set K v",
    },
    templates=(
        f"hpexpireat K <{TIMES}> fields 2 a d|hpexpireat K 4102444850000 <nx xx gt lt> fields 4 a b c d|hexpire K 9 fields 2 a a",
        "hpexpire K 9 fields 1 b|hexpireat K 4102444850 fields 1 c|hpersist K fields 3 a b d|hpersist K fields 2 a a",
        "hgetex K fields 2 a d|hgetex K <ex px> 0 fields 2 a b|hgetex K pxat 4102444800001 fields 2 a d",
        "hgetex K persist fields 3 a c d",
        "hgetdel K fields 2 a d|hgetdel K fields 4 a b c a|hsetex K fields 2 a 5 d 6|hsetex K <fnx fxx> ex 5 fields 2 a 5 b 6",
        "hsetex K keepttl fields 3 a 5 d 6 a 7|hsetex K pxat 4102444800002 fnx fields 1 d 7|hsetex K px 0 fields 1 a 5",
        "hset K a 5|hmset K a 5 b 6|hsetnx K a 7|hsetnx K d 7|hdel K a|hdel K a b c|hincrby K a 5|hincrbyfloat K c 1|hincrby K d 5",
        "httl K fields 3 a c d|hpttl K fields 1 b|hexpiretime K fields 1 a|hpexpiretime K fields 2 a b|rename K L|copy K L replace",
    ),
    reads=("hgetall K", "hpexpiretime K fields 4 a b c d"),
)
