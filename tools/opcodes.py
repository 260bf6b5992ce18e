#!/usr/bin/env python3
"""Generates `hypercache/core/engine/opcodes.pxi` from the table of compiled commands below.

To add a compiled command, add its name here, run `make pages`, and implement it in the handler of its family.
"""

import textwrap
from pathlib import Path
from typing import Final

TARGET: Final = Path(__file__).parents[1] / "hypercache" / "core" / "engine" / "opcodes.pxi"

LAYOUTS: Final = {
    "DECLARED": "at the positions that the Python command declares",
    "ALL": "every argument",
    "PAIRS": "every other argument, each followed by its value",
    "NUMKEYS": "after a count in the first argument",
    "TIMEOUT_NUMKEYS": "after a timeout and a count",
    "DESTINATION_NUMKEYS": "a destination, then a count and the source keys",
    "STREAMS": "after the word STREAMS",
    "NONE": "no keys, and no argument is required",
}
"""Where the keys of a command are."""

COMMANDS: Final = (
    # Family (selects the handler), key layout, commands.
    ("CONNECTION", "NONE", "PING"),
    ("STRING_READ", "DECLARED", "GET STRLEN GETRANGE SUBSTR TYPE TTL PTTL EXPIRETIME PEXPIRETIME"),
    ("STRING_WRITE", "DECLARED", "SET SETEX PSETEX SETNX GETSET INCR DECR INCRBY DECRBY INCRBYFLOAT APPEND"),
    ("FILL_LEASE", "DECLARED", "HYPERCACHE.FETCH"),
    ("EXPIRY", "DECLARED", "EXPIRE PEXPIRE EXPIREAT PEXPIREAT PERSIST GETDEL GETEX DELIFEQ DELEX"),
    ("MULTI_KEY", "ALL", "MGET DEL UNLINK EXISTS TOUCH"),
    ("MULTI_KEY", "PAIRS", "MSET MSETNX"),
    ("HASH", "DECLARED", "HGET HMGET HGETALL HKEYS HVALS HLEN HEXISTS HSTRLEN HSCAN HRANDFIELD"),
    ("HASH", "DECLARED", "HSET HMSET HSETNX HDEL HINCRBYFLOAT HINCRBY"),
    (
        "HASH",
        "DECLARED",
        "HEXPIRE HPEXPIRE HEXPIREAT HPEXPIREAT HTTL HPTTL HEXPIRETIME HPEXPIRETIME HPERSIST HGETEX HSETEX HGETDEL",
    ),
    ("SET", "DECLARED", "SADD SREM SPOP SISMEMBER SMISMEMBER SMEMBERS SSCAN SRANDMEMBER SCARD"),
    ("LIST", "DECLARED", "LPUSH RPUSH LPUSHX RPUSHX LPOP RPOP LRANGE LINDEX LPOS LSET LTRIM LREM LINSERT LLEN"),
    ("ZSET", "DECLARED", "ZADD ZINCRBY ZREM ZREMRANGEBYSCORE ZREMRANGEBYRANK ZREMRANGEBYLEX ZPOPMIN ZPOPMAX"),
    ("ZSET", "DECLARED", "ZSCORE ZMSCORE ZCARD ZCOUNT ZRANK ZREVRANK ZLEXCOUNT ZSCAN ZRANDMEMBER GEOPOS GEOHASH GEODIST GEOADD"),
    ("ZSET", "DECLARED", "ZRANGE ZREVRANGE ZRANGEBYSCORE ZREVRANGEBYSCORE ZRANGEBYLEX ZREVRANGEBYLEX"),
    ("STREAM", "DECLARED", "XADD XRANGE XREVRANGE XLEN XDEL XACK XTRIM XPENDING XCLAIM XAUTOCLAIM"),
    ("STREAM_READ", "STREAMS", "XREAD XREADGROUP"),
    ("HYPERLOGLOG", "DECLARED", "PFADD PFCOUNT PFMERGE"),
    ("ZSET_ALGEBRA", "NUMKEYS", "ZUNION ZINTER ZDIFF ZINTERCARD"),
    ("ZSET_ALGEBRA", "DESTINATION_NUMKEYS", "ZUNIONSTORE ZINTERSTORE ZDIFFSTORE"),
    ("ZSET_ALGEBRA", "DECLARED", "ZRANGESTORE"),
    ("ZSET_POP", "NUMKEYS", "ZMPOP"),
    ("ZSET_POP", "TIMEOUT_NUMKEYS", "BZMPOP"),
    ("ZSET_POP", "DECLARED", "BZPOPMIN BZPOPMAX"),
    ("GEO_SEARCH", "DECLARED", "GEOSEARCH GEOSEARCHSTORE GEORADIUS GEORADIUS_RO GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO"),
    ("SET_ALGEBRA", "DECLARED", "SINTER SUNION SDIFF SINTERSTORE SUNIONSTORE SDIFFSTORE SMOVE"),
    ("SET_ALGEBRA", "NUMKEYS", "SINTERCARD"),
    ("LIST_MOVE", "DECLARED", "LMOVE RPOPLPUSH BLMOVE BRPOPLPUSH BLPOP BRPOP"),
    ("LIST_MOVE", "NUMKEYS", "LMPOP"),
    ("LIST_MOVE", "TIMEOUT_NUMKEYS", "BLMPOP"),
    ("BITMAP", "DECLARED", "SETRANGE SETBIT GETBIT BITCOUNT BITPOS BITFIELD BITFIELD_RO BITOP LCS"),
    ("KEYSPACE", "DECLARED", "COPY RENAME RENAMENX SORT SORT_RO DUMP RESTORE KEYS SCAN"),
    ("KEYSPACE", "NONE", "DBSIZE RANDOMKEY"),
)


def opcode_of(name: str) -> str:
    """Return the identifier for a command's name."""
    return name.replace(".", "_")


def wrapped(names: list[str], indent: int, separator: str = ", ") -> str:
    """Return names as indented lines."""
    return textwrap.fill(separator.join(names), 131, initial_indent=" " * indent, subsequent_indent=" " * indent)


def lookup(function: str, prefix: str, column: int, default: str) -> str:
    """Return a function from opcode to one column of the table. Cython compiles it to a C switch."""
    groups: dict[str, list[str]] = {}
    for row in COMMANDS:
        groups.setdefault(row[column], []).extend(map(opcode_of, row[2].split()))
    groups.pop(default, None)
    lines = [f"cdef inline int {function}(int op) noexcept nogil:"]
    for number, (value, names) in enumerate(groups.items()):
        lines += [
            f"    {'elif' if number else 'if'} op in (",
            wrapped(names, 8) + ",",
            "    ):",
            f"        return {prefix}_{value}",
        ]
    return "\n".join([*lines, f"    return {prefix}_{default}"])


def source() -> str:
    """Return the content of the generated file."""
    names = sorted(name for _, _, row in COMMANDS for name in row.split())
    families = [f"FAMILY_{family}" for family in dict.fromkeys(family for family, _, _ in COMMANDS)]
    layouts = "\n".join(f"    KEYS_{name}  # {text}" for name, text in LAYOUTS.items())
    return f'''\
# Opcodes of the compiled commands. Generated by tools/opcodes.py: edit the table there.
#
# Each compiled command either does what the Python command of the same name does, or changes nothing and returns False, and then
# Python runs it. Only Python produces error replies and handles rare options.
#
# Opcodes are in alphabetical order, which has no meaning. Commands that only Python implements are numbered from `OPS_COUNT`.

cdef enum:
{wrapped([*map(opcode_of, names)], 4)},
    OPS_COUNT

NAMES = b"""
{wrapped(names, 4, " ")}
""".split()

cdef enum:
{wrapped([*families, "FAMILY_PYTHON"], 4)}

cdef enum:
{layouts}


{lookup("family_of", "FAMILY", 0, "PYTHON")}


{lookup("key_layout", "KEYS", 1, "DECLARED")}
'''


if __name__ == "__main__":
    TARGET.write_text(source())
