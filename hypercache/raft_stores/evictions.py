"""Eviction in raft stores. Keys are deleted through the log, never by one member alone."""

from typing import TYPE_CHECKING

from hypercache.limits import RAFT_APPEND_MAX_BYTES
from hypercache.raft_stores.batches import encode_unit

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.store import Store


def eviction(number: int, store: Store, max_keys: int) -> bytes:
    """Return a DEL unit of at most ``max_keys`` keys that brings a store to about its memory limit; empty if none is evictable."""
    used = store.used_bytes()
    share = (used - store.maxmemory) * len(store) // used
    request, size = [b"DEL"], 0
    for key in store.victims(min(max_keys, share + 1)):
        size += len(key)
        if size > RAFT_APPEND_MAX_BYTES and len(request) > 1:
            break
        request.append(key)
    return encode_unit(number, 2, [request]) if len(request) > 1 else b""


def count_evicted(store: Store | None, replies: Sequence[bytes] | str) -> None:
    """Count the keys that an eviction unit has deleted, at its proposer. To the other members, it is an ordinary DEL."""
    if store is not None and not isinstance(replies, str) and replies[0].startswith(b":"):
        store.evicted += int(replies[0][1:])
