"""What a log deletes for want of memory: no member evicts by itself."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hypercache.limits import RAFT_APPEND_MAX_BYTES
from hypercache.raft_stores.batches import encode_unit

if TYPE_CHECKING:
    from hypercache.store import Store


def eviction(number: int, store: Store, most: int) -> bytes:
    """Return the unit that brings a store back to its bound, about; empty where nothing may go. At most ``most`` keys go."""
    used = store.used_bytes()
    share = (used - store.maxmemory) * len(store) // used
    request, size = [b"DEL"], 0
    for key in store.victims(min(most, share + 1)):
        size += len(key)
        if size > RAFT_APPEND_MAX_BYTES and len(request) > 1:
            break
        request.append(key)
    return encode_unit(number, 2, [request]) if len(request) > 1 else b""
