"""The storage tier: backends that keep records for good, and what writes to and reads from them."""

from hypercache.storage_tier.records import StoredRecord

__all__ = ["StoredRecord"]
