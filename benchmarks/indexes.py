"""Search indexes: the CPU time and memory to build one, and the CPU time of queries, against the build in ``BASELINE_TWISTD``.

Both builds index the existing keys at the same time on one core, and then take turns. An index keeps two copies of a text: its
words, for phrases and frequencies, and the original, for SORTBY.
"""

import math
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import accumulate, islice
from random import Random
from statistics import median
from typing import TYPE_CHECKING, Any, Final

import redis

from benchmarks.processes import Server, node, wait_until_idle
from benchmarks.report import Row
from benchmarks.setups import builds
from hypercache.search.vector_support import require_numpy

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

_HASHES_COUNT: Final = 200_000
_VOCABULARY_COUNT: Final = 20_000
_WORDS_COUNT: Final = 15
_COLORS_COUNT: Final = 20
_VECTORS_COUNT: Final = 100_000
_DIMENSIONS_COUNT: Final = 384
_GROUPS_COUNT: Final = 50
_PIPELINE_COUNT: Final = 1000
_REPEATS_COUNT: Final = 3
_POLL_SECONDS: Final = 1.0
_MIB: Final = 1024 * 1024


def run(rounds: int, quick: bool) -> list[Row]:
    """Return the rows. Without a baseline, they have only this build's results."""
    scale = 10 if quick else 1
    return [*_text(rounds, _HASHES_COUNT // scale), *_vectors(rounds, _VECTORS_COUNT // scale)]


class _Subject:
    """One node with its client."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.client: Any = redis.Redis(port=server.port, protocol=2, socket_timeout=None)

    def build(self, fields: str) -> tuple[float, float]:
        """Index the existing keys. Returns the CPU seconds and the MiB of resident memory that this adds."""
        seconds, size = self.server.cpu_seconds(), self.server.rss_bytes()
        self.client.execute_command("FT.CREATE", "idx", "SCHEMA", *fields.split())
        while (info := self.client.execute_command("FT.INFO", "idx"))[info.index(b"indexing") + 1]:
            time.sleep(_POLL_SECONDS)
        return self.server.cpu_seconds() - seconds, (self.server.rss_bytes() - size) / _MIB

    def milliseconds(self, command: Sequence[Any]) -> float:
        """Return the CPU time of a command, or NaN if this build refuses it."""
        started = self.server.cpu_seconds()
        try:
            for _ in range(_REPEATS_COUNT):
                self.client.execute_command(*command)
        except redis.ResponseError as error:
            if "not supported" not in str(error):
                raise
            return math.nan
        return 1e3 * (self.server.cpu_seconds() - started) / _REPEATS_COUNT


def _load(stack: ExitStack, documents: Iterator[dict[str, Any]]) -> list[_Subject]:
    """Start each build, and write the same hashes to it."""
    subjects = [_Subject(stack.enter_context(node(twistd=each))) for each in builds().values()]
    numbered = enumerate(documents)
    while batch := list(islice(numbered, _PIPELINE_COUNT)):
        for subject in subjects:
            with subject.client.pipeline(transaction=False) as pipeline:
                for number, fields in batch:
                    pipeline.hset(f"doc:{number}", mapping=fields)
                pipeline.execute()
    return subjects


def _build(subjects: list[_Subject], fields: str) -> tuple[list[float], list[float]]:
    """Build the indexes at the same time, so that the nodes take turns on their core. Returns the seconds and the MiB."""
    wait_until_idle([each.server for each in subjects])
    with ThreadPoolExecutor() as threads:
        costs = list(threads.map(lambda subject: subject.build(fields), subjects))
    return [seconds for seconds, _ in costs], [size for _, size in costs]


def _row(what: str, values: Sequence[float], target: float | None) -> Row:
    baseline = values[1] if len(values) > 1 else math.nan
    return Row(what, values[0], baseline, values[0] / baseline, None if math.isnan(baseline) else target, at_most=True)


def _query(subjects: list[_Subject], rounds: int, what: str, command: Sequence[Any], target: float | None = None) -> Row:
    samples = [[each.milliseconds(command) for each in subjects] for _ in range(rounds + 1)][1:]
    return _row(f"{what}, ms", [median(each) for each in zip(*samples, strict=True)], target)


def _text(rounds: int, count: int) -> list[Row]:
    """The words follow Zipf's law. The first is in 77 % of the documents, the second in 52 %."""
    rng = Random(1)
    words = ["".join(rng.choices("abcdefghilmnoprstu", k=rng.randint(4, 9))) for _ in range(_VOCABULARY_COUNT)]
    weights = list(accumulate(1 / rank for rank in range(1, len(words) + 1)))

    def document() -> dict[str, Any]:
        text = " ".join(rng.choices(words, cum_weights=weights, k=_WORDS_COUNT)).capitalize() + "."
        return {"color": f"color{rng.randrange(_COLORS_COUNT)}", "price": rng.randrange(100_000) / 100, "text": text}

    def search(query: str, *options: str) -> tuple[Any, ...]:
        return "FT.SEARCH", "idx", query, "DIALECT", 2, *options

    queries = [
        ("a tag of 5 % of the keys", search("@color:{color3}"), 1 / 3),
        ("a negation", search("-@color:{color3}"), 1 / 3),
        ("a range of 10 %, sorted", search("@price:[100 200]", "SORTBY", "price"), None),
        ("a phrase of common words", search(f'"{words[0]} {words[1]}"'), None),
        ("any of 5 words, ranked", search("|".join(words[20:120:20]), "WITHSCORES"), None),
        ("two common words, ranked", search(f"{words[0]} {words[1]}", "WITHSCORES"), None),
    ]
    with ExitStack() as stack:
        subjects = _load(stack, (document() for _ in range(count)))
        seconds, sizes = _build(subjects, "color TAG price NUMERIC text TEXT")
        rows = [_row("hashes: index memory, MiB", sizes, 0.5), _row("hashes: indexing, s", seconds, 1.0)]
        return rows + [_query(subjects, rounds, *each) for each in queries]


def _vectors(rounds: int, count: int) -> list[Row]:
    require_numpy()
    import numpy as np

    rng = np.random.default_rng(1)

    def vector() -> bytes:
        return bytes(rng.standard_normal(_DIMENSIONS_COUNT, np.float32).tobytes())

    def nearest(condition: str) -> tuple[Any, ...]:
        return "FT.SEARCH", "idx", f"{condition}=>[KNN 10 @v $v AS d]", "RETURN", 1, "d", "DIALECT", 2, "PARAMS", 2, "v", vector()

    fields = f"group TAG v VECTOR FLAT 6 TYPE FLOAT32 DIM {_DIMENSIONS_COUNT} DISTANCE_METRIC COSINE"
    with ExitStack() as stack:
        subjects = _load(stack, ({"group": number % _GROUPS_COUNT, "v": vector()} for number in range(count)))
        return [
            _row("vectors: indexing, s", _build(subjects, fields)[0], 0.5),
            _query(subjects, rounds, "KNN", nearest("*"), 1.0),
            _query(subjects, rounds, "KNN with a tag of 2 % of the keys", nearest("@group:{7}"), 0.2),
        ]
