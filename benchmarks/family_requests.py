"""Cases for `peers`: streams, consumer groups, transactions, rarer sorted set commands, geo, HyperLogLog and connections."""

from __future__ import annotations

from benchmarks.requests import Case

_ENTRIES = "XADD KEY 1-1 field VALUE ; XADD SAME 2-1 field VALUE ; XADD SAME 3-1 field VALUE ; XGROUP CREATE SAME workers 0"
_DELIVERED = f"{_ENTRIES} ; XREADGROUP GROUP workers one STREAMS SAME >"
_ZSET = "ZADD KEY 1 one 2 two 3 three"
_ALIKE = "ZADD KEY 0 a 0 b 0 c"
_PLACES = "GEOADD KEY 13.361389 38.115556 Palermo 15.087269 37.502669 Catania 2.349014 48.864716 Paris"
_SEEN = "PFADD KEY one two three"
_TEXT = "SET KEY VALUE"

_STREAMS = (
    Case("XADD KEY * field VALUE", _ENTRIES),
    Case("XADD KEY MAXLEN ~ 1000 * field VALUE", _ENTRIES, where="MAXLEN"),
    Case("XREADGROUP GROUP workers one COUNT 1 STREAMS KEY >", _ENTRIES, once=True),
    Case("XREADGROUP GROUP workers one COUNT 1 STREAMS KEY >", _DELIVERED, where="nothing new"),
    Case("XREADGROUP GROUP workers one COUNT 1 STREAMS KEY 0", _DELIVERED, where="again"),
    Case("XACK KEY workers 1-1", _DELIVERED, once=True),
    Case("XREAD COUNT 1 STREAMS KEY 0", _ENTRIES),
    Case("XREAD COUNT 1 STREAMS KEY 3-1", _ENTRIES, where="nothing new"),
    Case("XDEL KEY 1-1", _ENTRIES, once=True),
    Case("XTRIM KEY MAXLEN 2", _ENTRIES, once=True),
    Case("XPENDING KEY workers", _DELIVERED),
    Case("XPENDING KEY workers - + 10", _DELIVERED, where="entries"),
    Case("XCLAIM KEY workers two 0 1-1", _DELIVERED),
    Case("XAUTOCLAIM KEY workers two 0 0 COUNT 1", _DELIVERED),
    Case("XINFO STREAM KEY", _DELIVERED, where="STREAM"),
    Case("XINFO GROUPS KEY", _DELIVERED, where="GROUPS"),
    Case("XGROUP CREATE KEY others $", _ENTRIES, once=True, where="CREATE"),
    Case("XRANGE KEY - +", _ENTRIES),
    Case("XLEN KEY", _ENTRIES),
)

_TRANSACTIONS = (
    Case("MULTI ; SET KEY VALUE ; EXEC", _TEXT, where="SET"),
    Case("MULTI ; INCR KEY ; EXPIRE SAME 60 ; EXEC", "SET KEY 1", where="INCR and EXPIRE"),
    Case("MULTI ; LPUSH KEY VALUE ; LTRIM SAME 0 9 ; EXEC", "RPUSH KEY one", where="LPUSH and LTRIM"),
    Case("MULTI ; HSET KEY one VALUE ; HGETALL SAME ; EXPIRE SAME 60 ; EXEC", "HSET KEY one VALUE two 2", where="hash"),
    Case("WATCH KEY ; GET SAME ; MULTI ; SET SAME VALUE ; EXEC", _TEXT, where="optimistic"),
    Case("WATCH KEY ; UNWATCH", _TEXT, where="UNWATCH"),
    Case("MULTI ; DISCARD", _TEXT, where="DISCARD"),
)

_SORTED_SETS = (
    Case("ZADD KEY GT CH 5 two", _ZSET, where="GT CH"),
    Case("ZADD KEY INCR 1 two", _ZSET, where="INCR"),
    Case("ZADD KEY NX 5 two", _ZSET, where="NX"),
    Case("ZRANGESTORE to KEY 0 -1", _ZSET),
    Case("ZINTER 2 KEY KEY", _ZSET),
    Case("ZUNION 2 KEY KEY WITHSCORES", _ZSET),
    Case("ZDIFF 2 KEY KEY", _ZSET),
    Case("ZINTERSTORE to 2 KEY KEY", _ZSET),
    Case("ZUNIONSTORE to 2 KEY KEY", _ZSET),
    Case("ZDIFFSTORE to 2 KEY KEY", _ZSET),
    Case("ZINTERCARD 2 KEY KEY", _ZSET),
    Case("ZRANDMEMBER KEY", _ZSET),
    Case("ZSCAN KEY 0", _ZSET),
    Case("ZMPOP 1 KEY MIN", _ZSET, once=True),
    Case("BZPOPMIN KEY 0", _ZSET, once=True),
    Case("BZPOPMAX KEY 0", _ZSET, once=True),
    Case("BZMPOP 0 1 KEY MIN", _ZSET, once=True),
    Case("ZRANGEBYLEX KEY - +", _ALIKE),
    Case("ZREVRANGEBYLEX KEY + -", _ALIKE),
    Case("ZLEXCOUNT KEY - +", _ALIKE),
    Case("ZREMRANGEBYLEX KEY [a [b", _ALIKE, once=True),
)

_PLACES = (
    Case("GEOADD KEY 13.361389 38.115556 Palermo", _PLACES),
    Case("GEOPOS KEY Palermo", _PLACES),
    Case("GEODIST KEY Palermo Catania km", _PLACES),
    Case("GEOHASH KEY Palermo", _PLACES),
    Case("GEOSEARCH KEY FROMLONLAT 15 37 BYRADIUS 200 km ASC", _PLACES),
    Case("GEOSEARCHSTORE to KEY FROMLONLAT 15 37 BYRADIUS 9000 km", _PLACES),
    Case("GEORADIUS KEY 15 37 200 km WITHDIST", _PLACES),
    Case("GEORADIUS_RO KEY 15 37 200 km", _PLACES),
    Case("GEORADIUSBYMEMBER KEY Palermo 200 km", _PLACES),
    Case("GEORADIUSBYMEMBER_RO KEY Palermo 200 km", _PLACES),
)

_COUNTS = (
    Case("PFADD KEY one", _SEEN),
    Case("PFADD KEY VALUE", _SEEN, once=True, where="new"),
    Case("PFCOUNT KEY", _SEEN),
    Case("PFMERGE KEY KEY", _SEEN),
)

_SESSIONS = (
    Case("SELECT 0"),
    Case("ECHO VALUE"),
    Case("HELLO"),
    Case("CLIENT ID", where="ID"),
    Case("CLIENT SETNAME worker", where="SETNAME"),
    Case("TIME"),
    Case("CONFIG GET maxmemory", where="GET"),
    Case("COMMAND DOCS get", where="DOCS"),
    Case("EVAL SHORT 1 KEY VALUE", where="SET"),
)

_ALL = (*_STREAMS, *_TRANSACTIONS, *_SORTED_SETS, *_PLACES, *_COUNTS, *_SESSIONS)

CASES = {command: tuple(case for case in _ALL if case.command == command) for command in {case.command for case in _ALL}} | {
    "streams": _STREAMS,
    "transactions": _TRANSACTIONS,
    "sorted-sets": _SORTED_SETS,
    "geo": _PLACES,
    "hyperloglog": _COUNTS,
    "sessions": _SESSIONS,
}
