"""Storage tier: durable backends, with write-behind and read-through between them and the cache nodes."""

from hypercache.storage_tier.records import StoredRecord

__all__ = ["StoredRecord"]
