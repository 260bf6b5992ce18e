"""Request sequences for the eviction benchmark: recorded traces and synthetic patterns."""

import itertools
import lzma
import math
import random
import sys
from array import array
from typing import TYPE_CHECKING, Final

import msgspec

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

VALUE_BYTES: Final = 100
_SUFFIX: Final = ".trace.xz"


class Workload(msgspec.Struct, frozen=True):
    """Reads of a cache-aside client, which writes each key that it misses.

    Attributes:
        keys: the key of each request.
        value_sizes: the value sizes in bytes. A key's number selects one.
        ttl_ms: the TTL of each write; 0 for none.
        write_every: every Nth request overwrites or deletes its key instead, alternately; 0 for never.
    """

    name: str
    keys: Sequence[int]
    value_sizes: Sequence[int] = (VALUE_BYTES,)
    ttl_ms: int = 0
    write_every: int = 0

    @property
    def is_uniform(self) -> bool:
        """Whether all values have one size, and only eviction removes keys."""
        return len(self.value_sizes) == 1 and not self.ttl_ms and not self.write_every


def traces(folder: Path) -> list[Workload]:
    """Read a folder's ``NAME.trace.xz`` files, which have one big-endian 32-bit key per request."""
    workloads = []
    for path in sorted(folder.glob(f"*{_SUFFIX}")):
        try:
            keys = array("I", lzma.decompress(path.read_bytes()))
        except (OSError, ValueError, lzma.LZMAError) as error:
            raise SystemExit(f"{path} is not a trace: {error}") from None
        if not keys:
            raise SystemExit(f"{path} is not a trace: it has no requests")
        if sys.byteorder == "little":
            keys.byteswap()
        workloads.append(Workload(path.name.removesuffix(_SUFFIX), keys))
    return workloads


def synthetic(count: int) -> list[Workload]:
    """Return patterns of ``count`` requests each, including those that favor LRU."""
    rng = random.Random(1)
    tenth, other = count // 10, 1 << 30

    def zipf(exponent: float, keys: int) -> list[int]:
        weights = itertools.accumulate(rank**-exponent for rank in range(1, keys + 1))
        return rng.choices(range(keys), cum_weights=list(weights), k=count)

    skewed = zipf(1.0, tenth)
    recent: list[int] = []
    for i in range(count):
        recent.append(i if not i or rng.random() < 0.15 else recent[-min(i, int(count ** rng.random()))])
    return [
        Workload("Zipf 0.7", zipf(0.7, tenth)),
        Workload("Zipf 1.0", skewed),
        Workload("Zipf, mixed sizes", skewed, [math.ceil(rng.lognormvariate(5.5, 1.5)) for _ in range(997)]),
        Workload("Zipf, TTL", skewed, ttl_ms=tenth),
        Workload("Zipf, 10 % SET or DEL", skewed, write_every=10),
        Workload("Zipf and scans", [other + i if i % tenth > 0.85 * tenth else key for i, key in enumerate(skewed)]),
        Workload("Zipf and a loop", [other + i // 2 % (tenth // 4) if i % 2 else key for i, key in enumerate(skewed)]),
        Workload("recent keys repeat", recent),
        Workload("sliding working set", [i // 10 + int(rng.expovariate(40 / tenth)) for i in range(count)]),
        Workload("working set replaced 10 times", [i // tenth * tenth + key for i, key in enumerate(zipf(0.9, tenth // 4))]),
        Workload("LRU stack distances", _by_stack_distance(rng, count)),
    ]


def _by_stack_distance(rng: random.Random, count: int) -> list[int]:
    """Return requests that depend on recency alone, for which LRU is close to the best online policy."""
    stack: list[int] = []
    keys = []
    for i in range(count):
        depth = int(rng.lognormvariate(math.log(count / 500), 1.3))
        stack.append(i if depth >= len(stack) or rng.random() < 0.08 else stack.pop(-1 - depth))
        keys.append(stack[-1])
    return keys
