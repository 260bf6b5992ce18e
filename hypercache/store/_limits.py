"""The limits that only `hypercache.store` uses."""

from typing import Final

from hypercache.limits import KIB, MIB, TOMBSTONE_SETTLE_SECONDS

# From this size on, a replica applies a delta to a string in place. The table copies smaller ones on access anyway.
PATCHED_STRING_MIN_BYTES: Final = 256 * KIB
# The operation logs of all stores. Beyond it, maintenance trims the largest.
OPERATION_LOGS_MAX_BYTES: Final = 32 * MIB

WATCHED_MISSING_MAX_BYTES: Final = 32 * MIB
"""Memory per store for watched keys that do not exist, about 120,000 keys. Beyond it, EXEC aborts for the oldest watches."""

# A store with a storage tier remembers this many invalidated tags. All others count as invalidated at the time of the last one
# that it dropped.
INVALIDATED_TAGS_MAX_COUNT: Final = 10_000
# With more records, the compiled table updates the digests of its slots with each write. That takes 256 KiB.
RUNNING_DIGESTS_MIN_COUNT: Final = 1024
# Combined digests that a store caches while it does not change.
JOINT_DIGESTS_MAX_COUNT: Final = 256
# For how long the tombstones prove to a new primary that a watched key has stayed missing. Later, EXEC aborts.
WATCH_HANDOVER_SECONDS: Final = TOMBSTONE_SETTLE_SECONDS / 2

# A replica removes an expired key by itself after this time, if the primary's deletion has not arrived. It exceeds any clock skew.
EXPIRY_GRACE_SECONDS: Final = 300.0
# The same while a primary may run release 0.7.0, which sends no such deletions. The keys take memory for that long.
OLD_EXPIRY_GRACE_SECONDS: Final = 5.0

EVICTION_STEPS_PER_MS_COUNT: Final = 250

# Resident memory (docs/internals/memory.md)

# The allocator keeps this much free memory, and tolerates as much in sparse slabs.
FREE_MEMORY_KEPT_BYTES: Final = MIB
# Defragmentation starts if it can free this share of the allocated memory. After a pass that gained little, it waits.
DEFRAG_THRESHOLD_PERCENT: Final = 8
DEFRAG_RETRY_SECONDS: Final = 15.0

# Cuckoo filters

FILTER_KICKS_COUNT: Final = 256
FILTER_LEVELS_MAX_COUNT: Final = 16
FILTER_TABLE_MAX_LOG2: Final = 24
FILTER_PAGE_BUCKETS_COUNT: Final = 2048
FILTER_DELTA_MAX_BUCKETS_COUNT: Final = 4096

# Fill leases

FILL_LEASE_TAGS_MAX_COUNT: Final = 100_000
"""Tag invalidations that a store remembers for its fill leases. Beyond it, the oldest leases cannot fill any tagged value."""
