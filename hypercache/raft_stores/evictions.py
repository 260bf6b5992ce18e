"""Eviction in raft stores. Keys are deleted through the log, never by one member alone."""

from typing import TYPE_CHECKING

from hypercache.limits import RAFT_APPEND_MAX_BYTES
from hypercache.raft_stores.batches import encode_unit

if TYPE_CHECKING:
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
