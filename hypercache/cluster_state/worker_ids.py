"""The node ids of a proxy's workers (docs/internals/workers.md).

Each worker is a member. Its id is derived from that of its proxy, so it is the same after a restart, and every member can tell
whose worker it is. The hash is cryptographic because the proxy's credentials are valid for these ids.
"""

from hashlib import sha256
from typing import TYPE_CHECKING

from hypercache.limits import WORKERS_MAX_COUNT

if TYPE_CHECKING:
    from collections.abc import Iterable


def worker_id(proxy_id: int, number: int) -> int:
    """Return the node id of a proxy's worker. ``number`` ranges from 1 to `WORKERS_MAX_COUNT`."""
    digest = int.from_bytes(sha256(b"hypercache worker" + proxy_id.to_bytes(8)).digest()[:8])
    return digest - digest % WORKERS_MAX_COUNT + number - 1


def worker_number(proxy_id: int, node_id: int) -> int:
    """Return which of a proxy's workers has a node id; 0 if none."""
    number = node_id % WORKERS_MAX_COUNT + 1
    return number if worker_id(proxy_id, number) == node_id else 0


def workers_among(proxy_ids: Iterable[int], node_ids: Iterable[int]) -> list[int]:
    """Return those of ``node_ids`` that are workers of any of the proxies."""
    return list(proxies_by_worker(proxy_ids, node_ids))


def proxies_by_worker(proxy_ids: Iterable[int], node_ids: Iterable[int]) -> dict[int, int]:
    """Return the proxy of each of ``node_ids`` that is a worker of one of the proxies."""
    proxies = {worker_id(each, 1): each for each in proxy_ids}
    return {each: proxies[first] for each in node_ids if (first := each - each % WORKERS_MAX_COUNT) in proxies}
