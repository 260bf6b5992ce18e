"""The limits that only `hypercache.persistence.stores` uses."""

from typing import Final

from hypercache.limits import KIB, MIB

# Bytes encoded at a time, and the size of a snapshot's batches. A batch of the log has all changes that are waiting.
PERSIST_BATCH_BYTES: Final = 1 * MIB
# A record is one frame, however long its key is.
PERSIST_RECORD_MAX_BYTES: Final = 2048 * MIB
PERSIST_READ_BYTES: Final = 256 * KIB
# The compiled core loads batches up to this size in one call; larger ones are read record by record.
PERSIST_WHOLE_BYTES: Final = 4 * MIB
# A batch above this size is written while it is encoded, and read twice instead of being kept until its end.
PERSIST_HELD_MAX_BYTES: Final = 4 * MIB
# Recovery decodes a larger collection from its chunks. That is slower than joining them, but needs no second copy.
PERSIST_JOINED_MAX_BYTES: Final = 8 * MIB

PERSIST_SYNC_SECONDS: Final = 1.0
PERSIST_RETRY_SECONDS: Final = 1.0
PERSIST_SNAPSHOT_SYNC_BYTES: Final = 8 * MIB
# The rest between two slices of a snapshot.
PERSIST_REST_SECONDS: Final = 0.002
# While this many bytes of moves and swaps wait for the disk, further ones are queued as the changed keys.
PERSIST_RELOCATIONS_MAX_BYTES: Final = 4 << 20
# While this many bytes of received values wait for the disk in their serialized form, further ones are serialized again.
PERSIST_ARRIVALS_MAX_BYTES: Final = 16 * MIB
