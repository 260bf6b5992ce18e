"""JSON documents: GET and SET against Valkey's strings, and a path write against decoding and encoding the document.

Small documents have 200 bytes, in 10,000 keys, with 50 connections. The large one has 1 MiB, and each write changes its length.
"""

import random
from statistics import median
from time import process_time
from typing import TYPE_CHECKING, Final

import msgspec
import redis

from benchmarks.load import ask
from benchmarks.processes import Server, cpu_seconds, node, redis_server
from benchmarks.report import Row
from benchmarks.setups import installed_peers
from hypercache.json_documents.differences import write_differences
from hypercache.values.blobs import Blob

if TYPE_CHECKING:
    from collections.abc import Callable

_SMALL_BYTES: Final = 200
_LARGE_BYTES: Final = 1 << 20
_KEYS_COUNT: Final = 10_000
_REQUESTS_COUNT: Final = 40_000
_WRITES_COUNT: Final = 40
_PATCH_BYTES_MAX: Final = 1024

# By command and pipeline depth.
_TARGETS: Final = {("SET", 1): 3.0, ("SET", 16): 15.0, ("GET", 1): 2.0, ("GET", 16): 5.0}


def _record(number: int, rng: random.Random) -> dict[str, object]:
    return {
        "id": number,
        "name": f"user-{rng.getrandbits(24):06x}",
        "active": rng.random() < 0.5,
        "score": round(rng.uniform(10, 99), 2),
        "tags": ["cache", "ring", "lease"],
        "address": {"city": "Lisbon", "zip": "1100-148"},
        "note": "",
    }


def _small_document() -> str:
    record = _record(1, random.Random(1))
    record["note"] = "x" * (_SMALL_BYTES - len(msgspec.json.encode(record)))
    return msgspec.json.encode(record).decode()


def _large_document() -> bytes:
    rng = random.Random(1)
    count = _LARGE_BYTES // len(msgspec.json.encode(_record(1000, rng)))
    return msgspec.json.encode({"meta": {"step": ""}, "items": [_record(number, rng) for number in range(count)]})


def run(rounds: int, quick: bool) -> list[Row]:
    """Return CPU times in microseconds, and the size of a patch."""
    scale = 10 if quick else 1
    with node() as ours, redis_server(program=next(iter(installed_peers().values()))) as peer:
        rows = [_small_row(ours, peer, name, depth, rounds, _REQUESTS_COUNT // scale) for name, depth in _TARGETS]
        rows += [_path_row(ours, path, rounds, _WRITES_COUNT // scale) for path in ("$.meta.step", "$.items[3000].name")]
    return [*rows, _patch_row()]


def _row(what: str, measure: Callable[[], tuple[float, float]], rounds: int, target: float) -> Row:
    """Return the medians of rounds that each measure both sides."""
    pairs = [measure() for _ in range(rounds)]
    ours, peer = (1e6 * median(side) for side in zip(*pairs, strict=True))
    return Row(what, ours, peer, median(ours / peer for ours, peer in pairs), target, at_most=True)


def _small_row(ours: Server, peer: Server, name: str, depth: int, rounds: int, count: int) -> Row:
    value = _small_document() if name == "SET" else ""

    def cost(server: Server, request: str) -> float:
        result = ask(server, request, count, keys=min(count, _KEYS_COUNT), depth=depth)
        return result.cpu_seconds / result.requests

    def measure() -> tuple[float, float]:
        return cost(ours, f"JSON.{name} KEY . {value}"), cost(peer, f"{name} KEY {value}")

    return _row(f"JSON.{name}, pipeline depth {depth}, µs", measure, rounds, _TARGETS[name, depth])


def _path_row(server: Server, path: str, rounds: int, count: int) -> Row:
    client, text = redis.Redis(port=server.port), _large_document()
    client.execute_command("JSON.SET", "large", "$", text)

    def measure() -> tuple[float, float]:
        pipeline = client.pipeline(transaction=False)
        for number in range(count):
            # Each write changes the length.
            pipeline.execute_command("JSON.SET", "large", path, '"%s"' % ("x" * (number % 7)))
        before = cpu_seconds([server])
        pipeline.execute()
        ours, started = cpu_seconds([server]) - before, process_time()
        for _ in range(count):
            msgspec.json.encode(msgspec.json.decode(text))
        return ours / count, (process_time() - started) / count

    return _row(f"JSON.SET {path} in 1 MiB, µs", measure, rounds, 0.5)


def _patch_row() -> Row:
    blob, text = Blob("ReJSON-RL"), _large_document()
    blob.splice(0, 0, text)
    blob.take_patch()
    write_differences(blob, text, text.replace(b'"step":""', b'"step":"longer"'))
    size = len(blob.take_patch())
    return Row("patch of that write, bytes", size, _PATCH_BYTES_MAX, size / _PATCH_BYTES_MAX, 1.0, at_most=True)
