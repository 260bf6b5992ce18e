"""Client ids that are unique in the cluster (docs/internals/routing.md).

Each boot of a member counts upwards in a range whose start is a hash of its node id and boot number. So it needs no agreement and
serves clients before it has joined, and every member can compute where a client may be. Ranges may overlap. Two processes that
accept n connections each share an id with a probability of 2n / 2^53.
"""

from typing import Final

import xxhash

from hypercache.limits import WORKERS_MAX_COUNT

RANGE_COUNT: Final = 1 << 44
"""The ids of one boot. A process that exceeds them continues to count, but other members no longer find those clients."""

# Releases before 0.7.0 count from 1, and stay below the first range. JavaScript and Lua round numbers above 2^53.
_STARTS: Final = range(RANGE_COUNT, (1 << 53) - 2 * RANGE_COUNT, WORKERS_MAX_COUNT)
_OFFSETS_COUNT: Final = 1 << 40


def id_range(node_id: int, boot: int, *, of_workers: bool = False) -> range:
    """Return the client ids of a member's boot, or those that it assigns to the clients of its workers."""
    digest = xxhash.xxh64_intdigest(b"%d %d %d" % (node_id, boot, of_workers))
    start = _STARTS[digest % len(_STARTS)]
    return range(start, start + RANGE_COUNT)


def base_id(node_id: int, boot: int, now: float, *, of_workers: bool = False) -> int:
    """Return the multiple of `WORKERS_MAX_COUNT` after which a process begins to count. ``now`` is in Unix seconds.

    It depends on the time, because a node that has lost its data directory repeats its boot numbers.
    """
    offset = int(now * 1_000_000) * WORKERS_MAX_COUNT % _OFFSETS_COUNT
    return id_range(node_id, boot, of_workers=of_workers).start + offset


def worker_of(client_id: int) -> int:
    """Return the number of the worker that has a client."""
    return (client_id - 1) % WORKERS_MAX_COUNT + 1
