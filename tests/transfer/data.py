"""Test data of every type and encoding, and a way to compare servers."""

import json
import random
from typing import Any

import redis
from click.testing import CliRunner

from hypercache.cli import main
from tests.conftest import PATIENCE_SECONDS

FAR = 4_102_444_800_000
LIBRARY = "#!lua name=greetings\nredis.register_function('hello', function() return 'hello' end)"


def connect(port: int, db: int | str = 0, **options: Any) -> redis.Redis:
    """Return a client that stays in its store if it reconnects."""
    options.setdefault("socket_timeout", PATIENCE_SECONDS)
    client = redis.Redis(port=port, db=db, single_connection_client=True, protocol=2, **options)
    client.response_callbacks.clear()
    return client


def fill(port: int) -> None:
    """Write small and large values of every type to the databases 0 and 3, and load a function."""
    run = connect(port).execute_command
    for key, value in {
        "int": 7,
        "negative": -40_000,
        "wide": 1 << 30,
        "empty": "",
        "packed": "ab" * 5000,
        b"\0\xff\r\n": b"\xfe",
    }.items():
        run("SET", key, value)
    run("SET", "expiring", "v", "PXAT", FAR)
    run("SETBIT", "bitmap", 9_000_000, 1)
    run("PFADD", "hll", *range(50))
    for size in (3, 700):
        members = [f"member-{i}" for i in range(size)]
        run("RPUSH", f"list{size}", *members, *range(size))
        run("SADD", f"set{size}", *members)
        run("SADD", f"intset{size}", *range(size))
        run("HSET", f"hash{size}", *(each for member in members for each in (member, member * 2)))
        run("ZADD", f"zset{size}", "inf", "top", *(each for i, member in enumerate(members) for each in (i / 8, member)))
        run("PEXPIREAT", f"hash{size}", FAR + size)
    for i in range(1, 150):
        run("XADD", "stream", f"{i}-1", "field", i)
    run("XDEL", "stream", "7-1")
    run("XGROUP", "CREATE", "stream", "group", 0)
    run("XREADGROUP", "GROUP", "group", "worker", "COUNT", 3, "STREAMS", "stream", ">")
    run("XGROUP", "CREATE", "empty-stream", "group", "$", "MKSTREAM")
    run("FUNCTION", "LOAD", LIBRARY)
    run("SELECT", 3)
    run("MSET", *(each for i in range(300) for each in (f"key:{i}", i)))


def write_every_type(port: int, prefix: str, size: int, database: int | str) -> None:
    """Write values of about ``size`` bytes, with and without a TTL."""
    count = min(100, max(1, size // 100))
    members = [b"%d-" % number + random.Random(number).randbytes(size // count) for number in range(count)]
    with connect(port, database) as client:
        run = client.execute_command
        for name in (f"{prefix}{size}", f"{prefix}{size}-ttl"):
            run("SET", f"{name}:string", b"".join(members))
            run("RPUSH", f"{name}:list", *members)
            run("SADD", f"{name}:set", *members)
            run("ZADD", f"{name}:zset", *(word for pair in enumerate(members) for word in pair))
            run("HSET", f"{name}:hash", *(word for pair in enumerate(members) for word in pair))
            run("XADD", f"{name}:stream", "*", *(word for pair in enumerate(members) for word in pair))
            run("XGROUP", "CREATE", f"{name}:stream", "group", 0)
            run("XREADGROUP", "GROUP", "group", "worker", "STREAMS", f"{name}:stream", ">")
        run("HPEXPIREAT", f"{name}:hash", FAR - 1, "FIELDS", 1, 0)
        for kind in ("string", "list", "set", "zset", "hash", "stream"):
            run("PEXPIREAT", f"{name}:{kind}", FAR)


def contents(port: int, stores: tuple[int | str, ...] = (0, 3), **options: Any) -> dict[Any, Any]:
    """Return every key's type, deadline and value."""
    found = {}
    for store in stores:
        with connect(port, store, **options) as client:
            run = client.execute_command
            for key in run("KEYS", "*"):
                kind = run("TYPE", key)
                found[store, key] = kind, run("PEXPIRETIME", key), _value(run, kind.decode(), key)
    return found


def _value(run: Any, kind: str, key: bytes) -> Any:
    if kind == "hash":
        flat = run("HGETALL", key)
        return dict(zip(flat[::2], flat[1::2], strict=True))
    if kind == "zset":
        flat = run("ZRANGE", key, 0, -1, "WITHSCORES")
        return flat[::2], [float(score) for score in flat[1::2]]
    if kind == "stream":
        groups = [group[1] for group in run("XINFO", "GROUPS", key)]
        pending = [[(row[0], row[1], row[3]) for row in run("XPENDING", key, group, "-", "+", 1000)] for group in groups]
        return run("XRANGE", key, "-", "+"), groups, pending
    if kind == "set":
        return sorted(run("SMEMBERS", key))
    return run("LRANGE", key, 0, -1) if kind == "list" else run("GET", key)


def hypercache(port: int, *arguments: object, status: int = 0) -> Any:
    """Run a command against a cluster. Return its JSON result, or its error line."""
    result = CliRunner().invoke(
        main, [*map(str, arguments), "--url", f"redis://127.0.0.1:{port}", "--json"], catch_exceptions=False
    )
    assert result.exit_code == status, result.output
    if status == 1:
        (line,) = result.output.splitlines()
        return line
    return json.loads(result.output)
