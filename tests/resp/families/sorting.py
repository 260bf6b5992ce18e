"""SORT."""

from typing import Final

from tests.resp.families.family import Family

SORTING: Final = Family(
    states={
        "missing": "",
        "a list": "rpush K 3 1 2 10|mset w_1 9 w_2 8 w_3 7 v_1 one v_2 two|hset h_1 f x|hset h_2 f y|hset a->1 f z",
        "a set": "sadd K 3 1 2|mset w_1 9 w_2 8 w_3 8 v_1 one v_2 two|hset h_1 f x",
        "a sorted set": "zadd K 3 1 2 2 1 3|mset w_1 b w_3 a v_1 one",
        "texts": "rpush K x y 1",
        "a hash": "hset K a 1",
    },
    templates=(
        "sort K|sort K desc|sort K alpha|sort K alpha desc|sort K limit 1 2|sort K limit 1 -1|sort K limit -1 2",
        "sort K limit 9 2|sort K by w_*|sort K by w_* desc|sort K by nosort get #|sort K get v_*",
        "sort K get # get v_* get h_*->f|sort K get h_*->|sort K get v|sort K by w_* get v_* store N|sort K store N",
        "sort K store K|sort K alpha store|sort K by|sort K get|sort K limit 1|sort K bad|sort_ro K|sort_ro K store N",
        "sort K by v_* alpha get v_*|sort K get a->*->f",
    ),
    reads=("lrange N 0 -1", "type K"),
)
