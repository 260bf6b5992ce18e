"""Start-up check that a storage backend plug-in preserves value types other than strings."""

from typing import Any, Final

from hypercache.errors import BackendError
from hypercache.storage_tier.records import MS_SHIFT, StoredRecord
from hypercache.storage_tier.server.batch_bisect import METADATA_STORE
from hypercache.values import encoded
from hypercache.values.hashes import Hash

_PROBE_TTL_MS: Final = 60_000


async def require_typed_values(backend: Any, node_id: int, now_seconds: float) -> None:
    """Write a hash to an open backend, and read it back. A backend that drops the type would turn such values into strings.

    Raises BackendError unless the hash returns as `hypercache.values.Encoded`. It is retryable if the backend is unavailable.
    """
    now_ms = int(now_seconds * 1000)
    value = encoded(Hash([(b"field", b"value")]))
    probe = StoredRecord(METADATA_STORE, b"types:%016x" % node_id, value, now_ms + _PROBE_TTL_MS, now_ms << MS_SHIFT)
    try:
        await backend.write([probe])
        (found,) = await backend.read(probe.store, [probe.key])
    except Exception as error:
        if isinstance(error, BackendError) and error.retryable:
            raise
        raise BackendError(f"the storage backend {backend.name} cannot store a test hash: {error}") from error
    if found is None or type(found.value) is not type(value) or found.value != value:
        raise BackendError(
            f"the storage backend {backend.name} did not return a test hash as hypercache.store.types.Encoded; upgrade its plug-in"
        )
