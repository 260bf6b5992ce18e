"""Parts of `peers` that compare memory per key, latency during background work, and restart time."""

import shutil
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from statistics import median
from typing import TYPE_CHECKING, Any, Final

import click
import redis

from benchmarks import load
from benchmarks.processes import Server, memcached, node, redis_server, wait_for
from benchmarks.report import Measurement

if TYPE_CHECKING:
    from collections.abc import Callable

_KEYS: Final = 1_000_000
_MANY_KEYS: Final = 5_000_000
_QUICK: Final = 10
_EXPIRY_SECONDS: Final = 5
_QUIET_SECONDS: Final = 1.0
_PATIENCE_SECONDS: Final = 300.0
_MEMCACHED_MEGABYTES: Final = 4096

# Measurement name -> server name -> one value per round.
_Measured = dict[str, dict[str, list[float]]]


def memory(rounds: int, quick: bool) -> list[Measurement]:
    """Return the memory per 16-byte key with a 100-byte value, by RSS and by INFO, and the CPU time to write the keys."""
    keys = _KEYS // (_QUICK if quick else 1)
    measured: _Measured = {}
    for _ in range(rounds):
        for each in (node(), redis_server(), *([memcached(_MEMCACHED_MEGABYTES)] if shutil.which("memcached") else [])):
            with each as server:
                # INFO first: a node allocates shared state for its first client.
                said, resident = _used_bytes(server), server.rss_bytes()
                took = _write(server, keys, "SET KEY LONGER")
                grown = {"bytes": server.rss_bytes() - resident, "bytes by INFO's used_memory": _used_bytes(server) - said}
                _note(measured, server, {f"memory a key, {unit}": bytes_ / keys for unit, bytes_ in grown.items() if bytes_})
                _note(measured, server, {f"processor time to fill with {keys:,} keys, s": took.cpu_seconds})
    return _medians(measured)


def pauses(rounds: int, quick: bool) -> list[Measurement]:
    """Return the maximum PING latency when idle and during heavy work."""
    keys = _MANY_KEYS // (_QUICK if quick else 1)
    measured: _Measured = {}
    with ExitStack() as stack:
        ours = node("--set", "persistence.mode=snapshot", "--set", "persistence.snapshot_after=")
        for server in [stack.enter_context(each) for each in (ours, redis_server())] * rounds:
            client = stack.enter_context(redis.Redis(port=server.port))
            for what, work in _work(server, client, keys).items():
                _note(measured, server, {f"longest wait for PING, ms: {what}": load.longest_wait(server, work) * 1e3})
    return _medians(measured)


def _work(server: Server, client: Any, keys: int) -> dict[str, Callable[[], object]]:
    """Return the workloads, which must run in this order."""

    def save() -> None:
        client.bgsave()
        wait_for(lambda: not client.info("persistence")["rdb_bgsave_in_progress"], "the snapshot", _PATIENCE_SECONDS)

    def evict() -> None:
        before = client.info("stats")["evicted_keys"]
        client.config_set("maxmemory-policy", "allkeys-lru")
        client.config_set("maxmemory", client.info("memory")["used_memory"] * 3 // 4)
        _write(server, keys, "SET KEY LONGER")
        assert client.info("stats")["evicted_keys"] > before
        client.config_set("maxmemory", 0)

    def flush() -> None:
        client.flushall()
        time.sleep(_QUIET_SECONDS)

    return {
        "nothing happens": partial(time.sleep, _QUIET_SECONDS),
        f"{keys:,} keys are written": partial(_write, server, keys, f"SET KEY VALUE EX {_EXPIRY_SECONDS}"),
        "they expire": lambda: wait_for(lambda: not client.dbsize(), "the end of all keys", _PATIENCE_SECONDS),
        "they are written for good": partial(_write, server, keys, "SET KEY VALUE"),
        "a snapshot is written": save,
        "keys are evicted": evict,
        "all are flushed": flush,
    }


def start(rounds: int, quick: bool) -> list[Measurement]:
    """Return the time to start and replay the log."""
    keys = _KEYS // (_QUICK if quick else 1)
    ours: tuple[str, ...] = ("--set", "persistence.mode=log", "--set", "persistence.rewrite_after=0", "--data-dir")
    theirs: tuple[str, ...] = ("--appendonly", "yes", "--auto-aof-rewrite-percentage", "0", "--dir")
    measured: _Measured = {}
    with ExitStack() as stack:
        ours, theirs = ((*words, stack.enter_context(tempfile.TemporaryDirectory())) for words in (ours, theirs))
        # With fsync always, every acknowledged write is in the log when the server is killed.
        for server in (node(*ours, "--set", "persistence.fsync=always"), redis_server(*theirs, "--appendfsync", "always")):
            with server as filled:
                _write(filled, keys, "SET KEY LONGER")
        for _ in range(rounds):
            for server in (node(*ours), redis_server(*theirs)):
                began = time.perf_counter()
                with server as started:
                    wait_for(partial(_holds, started, keys), "all that was in the log", _PATIENCE_SECONDS)
                    took = {"s": time.perf_counter() - began, "processor time, s": started.cpu_seconds()}
                    _note(measured, started, {f"start with {keys:,} keys in the log, {unit}": took[unit] for unit in took})
    return _medians(measured)


def _holds(server: Server, keys: int) -> bool:
    with redis.Redis(port=server.port) as client:
        try:
            return bool(client.dbsize() == keys)
        except redis.BusyLoadingError:
            return False


def _write(server: Server, keys: int, request: str) -> load.Result:
    return load.ask(server, request, keys, keys=keys)


def _used_bytes(server: Server) -> int:
    """Return used_memory from INFO; 0 for memcached."""
    if server.name == "memcached":
        return 0
    with redis.Redis(port=server.port) as client:
        return int(client.info("memory")["used_memory"])


def _note(measured: _Measured, server: Server, figures: dict[str, float]) -> None:
    for what, figure in figures.items():
        click.echo(f"{server.name}, {what}: {figure:,.3g}", err=True)
        measured.setdefault(what, {}).setdefault(server.name, []).append(figure)


def _medians(measured: _Measured) -> list[Measurement]:
    return [Measurement(what, {name: median(each) for name, each in by_server.items()}) for what, by_server in measured.items()]


PARTS: Final = {"memory": memory, "pauses": pauses, "start": start}
