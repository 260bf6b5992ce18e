"""Start-up check that a storage backend plug-in preserves value types other than strings."""

from __future__ import annotations

from typing import Any, Final

from hypercache.errors import BackendError
from hypercache.storage_tier.records import MS_SHIFT, StoredRecord
from hypercache.storage_tier.server.batch_bisect import METADATA_STORE, BatchBisector
from hypercache.values import encoded
from hypercache.values.hashes import Hash

_PROBE_TTL_MS: Final = 60_000


async def holds_typed_values(backend: Any, node_id: int, now_seconds: float) -> bool:
    """Return whether an open backend returns a value that is not a string as `hypercache.values.Encoded`.

    A backend written when all values were strings stores the bytes and drops the type. It has no way to declare that, so this
    writes a probe record and reads it back. Raises BackendError if the backend is temporarily unavailable.
    """
    now_ms = int(now_seconds * 1000)
    value = encoded(Hash([(b"field", b"value")]))
    probe = StoredRecord(METADATA_STORE, b"types:%016x" % node_id, value, now_ms + _PROBE_TTL_MS, now_ms << MS_SHIFT)
    try:
        if await BatchBisector(backend, node_id=node_id, wall=lambda: now_seconds).write([probe]):
            return False
        (found,) = await backend.read(probe.store, [probe.key])
    except Exception as error:
        if isinstance(error, BackendError) and error.retryable:
            raise
        return False
    return found is not None and type(found.value) is type(value) and found.value == value
