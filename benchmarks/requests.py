"""The words and the encoding of requests, and the cases for `peers`: string commands and scripts, from many connections."""

from hashlib import sha1

import msgspec

from hypercache.core.dumps import crc64
from hypercache.values.hashes import Hash
from hypercache.values.rdb import dump

KEYS_COUNT = 100_000

# Typical rate limiter scripts: fixed window and sliding window.
_FIXED = """
local count = redis.call('INCR', KEYS[1])
if count == 1 then
  redis.call('EXPIRE', KEYS[1], ARGV[2])
end
return count <= tonumber(ARGV[1]) and 1 or 0
"""
_SLIDING = """
local time = redis.call('TIME')
local now, window = time[1] * 1000000 + time[2], tonumber(ARGV[2])
redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, now - window * 1000000)
if redis.call('ZCARD', KEYS[1]) >= tonumber(ARGV[1]) then
  return 0
end
redis.call('ZADD', KEYS[1], now, now)
redis.call('EXPIRE', KEYS[1], window)
return 1
"""
# A job of 1 KB, which job queues decode and encode for each change of its state.
_JOB = {
    "class": "Reports::MonthlyInvoiceJob",
    "queue": "default",
    "jid": "b4a577edbccf1d805744efa9",
    "retry": True,
    "created_at": 1735689600.123,
    "error": None,
    "args": [
        {"id": 1000 + n, "sku": f"item-{n:04}", "price": 9.95 + n, "note": 'a "b"/c', "tags": ["new", "eu"]} for n in range(11)
    ],
}
_DECODES = "return #cjson.decode(ARGV[1]).args"
_RECODES = "local job = cjson.decode(ARGV[1]) job.attempts = 1 return #cjson.encode(job)"
_SHORT = "return redis.call('SET', KEYS[1], ARGV[1])"
_READS = "return redis.call('GET', KEYS[1])"
_LIBRARY = f"""#!lua name=library
redis.register_function{{function_name = 'reads', callback = function(KEYS) {_READS} end, flags = {{'no-writes'}}}}
"""


def _dumped_hash(fields: int) -> str:
    return dump(Hash({b"field:%d" % number: b"value" for number in range(fields)}), crc64).decode("latin-1")


# `load.c` replaces a run of 16 # or @ characters with a key.
_WORDS = {
    "KEY": "#" * 16,
    "SAME": "@" * 16,
    "EMPTY": "",
    "VALUE": "x" * 64,
    "LONGER": "x" * 100,
    "LARGE": "x" * 100_000,
    "SHORT": _SHORT,
    "SHORT_SHA": sha1(_SHORT.encode()).hexdigest(),
    "FIXED": _FIXED,
    "FIXED_SHA": sha1(_FIXED.encode()).hexdigest(),
    "SLIDING": _SLIDING,
    "SLIDING_SHA": sha1(_SLIDING.encode()).hexdigest(),
    "JOB": msgspec.json.encode(_JOB).decode(),
    "DECODES": _DECODES,
    "DECODES_SHA": sha1(_DECODES.encode()).hexdigest(),
    "RECODES": _RECODES,
    "RECODES_SHA": sha1(_RECODES.encode()).hexdigest(),
    "READS": _READS,
    "READS_SHA": sha1(_READS.encode()).hexdigest(),
    "LIBRARY": _LIBRARY,
    "DUMPED": dump(b"x" * 64, crc64).decode("latin-1"),
    "DUMPED_LARGE": dump(b"x" * 100_000, crc64).decode("latin-1"),
    "DUMPED_HASH": _dumped_hash(10),
    "DUMPED_LARGE_HASH": _dumped_hash(10_000),
}

WITH_VALUES = "SET KEY VALUE"
EXPIRING = "SET KEY VALUE EX 1000"
NUMBERS = "SET KEY 1000000"
MISSING = "DEL KEY"

# The memcached equivalents. Other requests have none.
_META = {
    "GET KEY": "mg KEY v",
    "SET KEY VALUE": "ms KEY 64|VALUE",
    "SET KEY LONGER": "ms KEY 100|LONGER",
    "SET KEY VALUE EX 1000": "ms KEY 64 T1000|VALUE",
    "SET KEY 1000000": "ms KEY 7|1000000",
    "SETEX KEY 1000 VALUE": "ms KEY 64 T1000|VALUE",
    "SETNX KEY VALUE": "ms KEY 64 ME|VALUE",
    "GETEX KEY EX 1000": "mg KEY v T1000",
    "DEL KEY": "md KEY",
    "EXISTS KEY": "mg KEY",
    "INCR KEY": "ma KEY v",
    "DECR KEY": "ma KEY v MD",
    "INCRBY KEY 5": "ma KEY v D5",
    "DECRBY KEY 5": "ma KEY v MD D5",
    "APPEND KEY VALUE": "ms KEY 64 MA|VALUE",
    "STRLEN KEY": "mg KEY s",
    "EXPIRE KEY 1000": "mg KEY T1000",
    "TTL KEY": "mg KEY t",
}


class Case(msgspec.Struct, frozen=True):
    """A request and the conditions under which it is measured.

    Attributes:
        request: the template. KEY and VALUE are placeholders, SAME repeats the previous key, and ``;`` separates commands.
        before: the request that prepares each key.
        once: whether the request undoes the preparation, so that it can run only once per key.
        where: a label for unusual conditions.
        keys: number of keys.
        connections: number of connections.
        megabytes: the server's memory limit, to force eviction; 0 for none.
    """

    request: str
    before: str = WITH_VALUES
    once: bool = False
    where: str = ""
    keys: int = KEYS_COUNT
    connections: int = 50
    megabytes: int = 0

    @property
    def command(self) -> str:
        """The command name."""
        return self.request.split()[0]


_COMMANDS = (
    Case("SET KEY VALUE"),
    Case("GET KEY"),
    Case("PING"),
    Case("SETEX KEY 1000 VALUE", EXPIRING),
    Case("PSETEX KEY 1000000 VALUE", EXPIRING),
    Case("SETNX KEY VALUE", MISSING, once=True),
    Case("GETSET KEY VALUE"),
    Case("GETDEL KEY", once=True),
    Case("GETEX KEY EX 1000", EXPIRING),
    Case("MGET" + " KEY" * 10),
    Case("MSET" + " KEY VALUE" * 10),
    Case("DEL KEY", once=True),
    Case("UNLINK KEY", once=True),
    Case("EXISTS KEY"),
    Case("TOUCH KEY"),
    Case("TYPE KEY"),
    Case("INCR KEY", NUMBERS),
    Case("DECR KEY", NUMBERS),
    Case("INCRBY KEY 5", NUMBERS),
    Case("DECRBY KEY 5", NUMBERS),
    Case("INCRBYFLOAT KEY 0.5", NUMBERS),
    Case("APPEND KEY VALUE", once=True),
    Case("STRLEN KEY"),
    Case("GETRANGE KEY 0 31"),
    Case("HYPERCACHE.FETCH KEY 5000 STALE 1000"),
    Case("SUBSTR KEY 0 31"),
    Case("EXPIRE KEY 1000", EXPIRING),
    Case("PEXPIRE KEY 1000000", EXPIRING),
    Case("EXPIREAT KEY 4102444800", EXPIRING),
    Case("PEXPIREAT KEY 4102444800000", EXPIRING),
    Case("TTL KEY", EXPIRING),
    Case("PTTL KEY", EXPIRING),
    Case("EXPIRETIME KEY", EXPIRING),
    Case("PEXPIRETIME KEY", EXPIRING),
    Case("PERSIST KEY", EXPIRING, once=True),
)


_SCRIPTS = (
    Case("EVALSHA FIXED_SHA 1 KEY 1000 60", "EVAL FIXED 1 KEY 1000 60", where="fixed window"),
    Case("EVALSHA SLIDING_SHA 1 KEY 1000 60", "EVAL SLIDING 1 KEY 1000 60", where="sliding window"),
)
_CJSON = (
    Case("EVALSHA DECODES_SHA 1 KEY JOB", "EVAL DECODES 1 KEY JOB", where="cjson.decode of 1 KB", keys=100),
    Case("EVALSHA RECODES_SHA 1 KEY JOB", "EVAL RECODES 1 KEY JOB", where="cjson.decode and encode of 1 KB", keys=100),
)


def _set_and_get(where: str, before: str = WITH_VALUES, keys: int = KEYS_COUNT, connections: int = 50) -> tuple[Case, ...]:
    return tuple(Case(request, before, False, where, keys, connections) for request in (before, "GET KEY"))


CASES = {case.command: (case,) for case in _COMMANDS} | {
    "scripts": _SCRIPTS,
    "cjson": _CJSON,
    "expiry": _set_and_get("keys that expire", EXPIRING),
    "connections": _set_and_get("one connection", connections=1) + _set_and_get("1,000 connections", connections=1000),
    "keys": _set_and_get("5,000,000 keys", keys=5_000_000),
    # Most written keys are new, and all read keys exist.
    "eviction": (
        Case("SET KEY VALUE", where="maxmemory reached", keys=1_000_000, megabytes=8),
        Case("GET KEY", where="maxmemory reached", keys=20_000, megabytes=8),
    ),
}


def encoded(request: str, server: str) -> str | None:
    """Encode a request for the named server; None if it has no such command."""
    if server == "redis-server" and request.startswith("HYPERCACHE.FETCH "):
        # An application on Redis reads its cache with GET.
        request = "GET KEY"
    if server != "memcached":
        commands = [[_WORDS.get(word, word) for word in each.split()] for each in request.split(";")]
        return "".join(f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words) for words in commands)
    if request not in _META:
        return None
    line = _META[request] + "|"
    for word, text in (*_WORDS.items(), ("|", "\r\n")):
        line = line.replace(word, text)
    return line
