"""Tags at scale: the memory of the index, and the latency of other clients during an invalidation, against sets in Redis.

1,000,000 strings of 32 bytes have a TTL and one shared tag. A second client sends PING every millisecond. Redis keeps a set of key
names, and a script deletes them.
"""

import socket
import time
from typing import Final

import redis

from benchmarks.processes import node, redis_server, wait_for
from benchmarks.report import Row

_KEYS_COUNT: Final = 1_000_000
_BATCH_COUNT: Final = 10_000
_PING_PAUSE_SECONDS: Final = 0.001
_FILL_TAGS: Final = "for i = ARGV[1], ARGV[2] do redis.call('SET', 'key:' .. i, ARGV[4], 'PXAT', ARGV[3], 'TAGS', 1, 'all') end"
_FILL_SET: Final = (
    "for i = ARGV[1], ARGV[2] do redis.call('SET', 'key:' .. i, ARGV[4], 'PXAT', ARGV[3]) "
    "redis.call('SADD', 'all', 'key:' .. i) end"
)
_INVALIDATE_SET: Final = (
    "for _, key in ipairs(redis.call('SMEMBERS', 'all')) do redis.call('DEL', key) end redis.call('DEL', 'all')"
)


def run(rounds: int, quick: bool) -> list[Row]:
    """Return the rows of one round. Redis keeps a set of key names, and a script deletes them."""
    count = _KEYS_COUNT // (50 if quick else 1)
    with node() as server:
        ours = _measure(server.port, count, _FILL_TAGS, ("HYPERCACHE.TAG", "INVALIDATE", "all"))
    with redis_server() as server:
        theirs = _measure(server.port, count, _FILL_SET, ("EVAL", _INVALIDATE_SET, 0))
    return [Row(what, value, theirs[what], value / theirs[what], None, at_most=True) for what, value in ours.items()]


def _measure(port: int, count: int, script: str, invalidation: tuple[str | int, ...]) -> dict[str, float]:
    client = redis.Redis(port=port, socket_timeout=None)

    def fill(seconds: float) -> None:
        deadline = int((time.time() + seconds) * 1000)
        for first in range(0, count, _BATCH_COUNT):
            client.eval(script, 0, first, first + _BATCH_COUNT - 1, deadline, "v" * 32)

    empty, started = client.info("memory")["used_memory"], time.perf_counter()
    fill(3600)
    fill_seconds = time.perf_counter() - started
    results = {"bytes per tagged key": (client.info("memory")["used_memory"] - empty) / count}
    connection = client.connection_pool.get_connection()
    with socket.create_connection(("127.0.0.1", port)) as other:
        latencies, started = [], time.perf_counter()
        connection.send_command(*invalidation)
        while not connection.can_read(_PING_PAUSE_SECONDS):
            sent = time.perf_counter()
            other.sendall(b"PING\r\n")
            other.recv(1024)
            latencies.append(1000 * (time.perf_counter() - sent))
    connection.read_response()
    results["invalidation, seconds"] = time.perf_counter() - started
    assert not client.dbsize(), "the invalidation has left keys"
    latencies = sorted(latencies) or [1000 * results["invalidation, seconds"]]
    results["PING meanwhile, p99 in ms"], results["PING meanwhile, maximum in ms"] = (
        latencies[-len(latencies) // 100],
        latencies[-1],
    )
    fill(2 * fill_seconds + 1)
    wait_for(lambda: not client.info("keyspace").get("db0", {}).get("expires"), "expiry")
    results["KiB in use after expiry"] = (client.info("memory")["used_memory"] - empty) / 1024
    return results
