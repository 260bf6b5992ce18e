"""Search: the CPU time of KNN against numpy, of a tag query in a large and a small index, and of writes next to an index."""

import time
from functools import partial
from statistics import median
from typing import TYPE_CHECKING, Any, Final

import redis

from benchmarks.load import ask, longest_wait
from benchmarks.processes import Server, node, wait_for
from benchmarks.report import Row
from hypercache.search.vector_support import require_numpy

if TYPE_CHECKING:
    from collections.abc import Callable

ROUNDS_COUNT: Final = 9

_VECTORS_COUNT: Final = 10_000
_DIMENSIONS_COUNT: Final = 1536
_HITS_COUNT: Final = 10
_SMALL_COUNT: Final = 1000
_LARGE_COUNT: Final = 100_000
_WRITES_COUNT: Final = 200_000
_WRITTEN_KEYS_COUNT: Final = 20_000
_FILL: Final = "for i = ARGV[2], ARGV[3] do redis.call('HSET', ARGV[1] .. i, 'group', math.floor(i / 10), 'n', i) end"


def run(rounds: int, quick: bool) -> list[Row]:
    """Return the rows. Each compares two things that take turns on one core."""
    scale = 10 if quick else 1
    with node() as server:
        client = redis.Redis(port=server.port, protocol=2, socket_timeout=None)
        return [*_writes(server, client, rounds, scale), *_tags(server, client, rounds, scale), _knn(server, client, rounds, scale)]


def _compare(what: str, ours: Callable[[], float], baseline: Callable[[], float], rounds: int, target: float) -> Row:
    """Run both once to warm up, then in turns. The ratio is the median of the rounds' ratios."""
    samples = [(ours(), baseline()) for _ in range(rounds + 1)][1:]
    own, other = (1e6 * median(each) for each in zip(*samples, strict=True))
    return Row(f"{what}, µs", own, other, median(a / b for a, b in samples), target, at_most=True)


def _cpu_per_search(server: Server, client: Any, searches: list[tuple[Any, ...]]) -> float:
    started = server.cpu_seconds()
    for arguments in searches:
        assert client.execute_command("FT.SEARCH", *arguments)[0] == _HITS_COUNT
    return (server.cpu_seconds() - started) / len(searches)


def _create(client: Any, name: str, *fields: str | int) -> None:
    client.execute_command("FT.CREATE", name, "PREFIX", 1, f"{name}:", "SCHEMA", *fields)
    wait_for(lambda: (info := client.execute_command("FT.INFO", name))[info.index(b"indexing") + 1] == 0, "the index")


def _writes(server: Server, client: Any, rounds: int, scale: int) -> list[Row]:
    def write(request: str, has_index: bool) -> float:
        client.flushall()
        ask(server, request, _WRITTEN_KEYS_COUNT, keys=_WRITTEN_KEYS_COUNT)
        if has_index:
            _create(client, "other", "group", "TAG")
        count = _WRITES_COUNT // scale
        return ask(server, request, count, keys=_WRITTEN_KEYS_COUNT, depth=16).cpu_seconds / count

    requests = {"SET": "SET KEY VALUE", "HSET": "HSET KEY field VALUE"}
    return [
        _compare(
            f"{name} next to an index / without one", partial(write, each, True), partial(write, each, False), 3 * rounds, 1.03
        )
        for name, each in requests.items()
    ]


def _tags(server: Server, client: Any, rounds: int, scale: int) -> list[Row]:
    client.flushall()
    measures = []
    for name, count in (("large", _LARGE_COUNT // scale), ("small", _SMALL_COUNT)):
        for first in range(0, count, _SMALL_COUNT):
            client.eval(_FILL, 0, f"{name}:", first, first + _SMALL_COUNT - 1)
        _create(client, name, "group", "TAG", "n", "NUMERIC")
        searches = [(name, f"@group:{{{number * 7919 % (count // _HITS_COUNT)}}}") for number in range(300)]
        measures.append(partial(_cpu_per_search, server, client, searches))
    rows = [_compare("tag query with 10 hits, 100,000 keys / 1,000 keys", measures[0], measures[1], rounds, 1.5)]

    def scan() -> None:
        client.execute_command("FT.SEARCH", "large", "-@group:{0}", "SORTBY", "n", "DESC")

    busy, idle = longest_wait(server, scan), longest_wait(server, partial(time.sleep, 0.5))
    return [*rows, Row("longest PING while 100,000 keys are sorted / idle, ms", 1e3 * busy, 1e3 * idle, busy / idle, None)]


def _knn(server: Server, client: Any, rounds: int, scale: int) -> Row:
    require_numpy()
    import numpy as np

    client.flushall()
    rng = np.random.default_rng(1)
    matrix, targets = (rng.standard_normal((count, _DIMENSIONS_COUNT), np.float32) for count in (_VECTORS_COUNT // scale, 20))
    with client.pipeline(transaction=False) as pipeline:
        for number, row in enumerate(matrix):
            pipeline.hset(f"knn:{number}", "v", row.tobytes())
        pipeline.execute()
    _create(client, "knn", "v", "VECTOR", "FLAT", 6, "TYPE", "FLOAT32", "DIM", _DIMENSIONS_COUNT, "DISTANCE_METRIC", "COSINE")
    query = "knn", f"*=>[KNN {_HITS_COUNT} @v $v AS d]", "RETURN", 1, "d", "SORTBY", "d", "DIALECT", 2
    searches = [(*query, "PARAMS", 2, "v", target.tobytes()) for target in targets]

    def with_numpy() -> float:
        started = time.process_time()
        for target in targets:
            np.argpartition(matrix @ target, -_HITS_COUNT)
        return (time.process_time() - started) / len(targets)

    return _compare("KNN 10 of 10,000 × 1,536 / numpy", partial(_cpu_per_search, server, client, searches), with_numpy, rounds, 1.5)
