"""The CPU cost of the memory budget: a full cache near its `memory.limit`, beside the same cache without one."""

import socket
from contextlib import ExitStack
from statistics import median
from typing import Final

from benchmarks.load import ask
from benchmarks.processes import node
from benchmarks.report import Row

_CACHE: Final = ("--set=memory.maxmemory=220mb", "--set=memory.policy=lru")
_KEYS_COUNT: Final = 4_000_000
_IDLE_COUNT: Final = 500
_CASES: Final = (("GET KEY", 1), ("GET KEY", 16), ("SET KEY VALUE", 16), ("EXISTS KEY", 16))
_TURNS_PER_ROUND_COUNT: Final = 10
_TURN_SECONDS: Final = 0.2


def run(rounds: int, quick: bool) -> list[Row]:
    """Return the CPU time per request. The ratio is the median over short, adjacent turns of the two nodes."""
    keys = _KEYS_COUNT // 100 if quick else _KEYS_COUNT
    rows = []
    with ExitStack() as stack:
        servers = [stack.enter_context(node(*_CACHE, f"--set=memory.limit={limit}")) for limit in ("400mb", "0")]
        for server in servers:
            ask(server, "SET KEY VALUE", keys, keys=keys)
            for _ in range(_IDLE_COUNT):
                stack.enter_context(socket.create_connection(("127.0.0.1", server.port)))
        for request, depth in _CASES:
            turns = []
            for _ in range(1 if quick else rounds * _TURNS_PER_ROUND_COUNT):
                results = [ask(each, request, keys, keys=keys, depth=depth, seconds=_TURN_SECONDS) for each in servers]
                turns.append([each.cpu_seconds / each.requests * 1e6 for each in results])
            ours, peer = map(median, zip(*turns, strict=True))
            ratio = median(limited / unlimited for limited, unlimited in turns)
            rows.append(Row(f"{request} at depth {depth}, CPU µs", ours, peer, ratio, 1.02, at_most=True))
    return rows
