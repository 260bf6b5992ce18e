"""The limits that only `hypercache.resp` uses."""

from typing import Final

from hypercache.limits import KIB, MIB

# Client port (the same values as Redis, if Redis has the limit)

INLINE_MAX_BYTES: Final = 64 * KIB
GLOB_PATTERN_MAX_BYTES: Final = 64 * KIB
ARGUMENTS_MAX_COUNT: Final = (1 << 31) - 1
UNAUTHENTICATED_ARGUMENTS_MAX_COUNT: Final = 1024
UNAUTHENTICATED_BULK_MAX_BYTES: Final = 16 * KIB
# An asynchronous plug-in command is cancelled after this long, unless it declares another timeout.
ASYNC_COMMAND_TIMEOUT_SECONDS: Final = 30.0

# Hot keys

# HOTKEYS keeps this many keys per metric; at twice the number it forgets the colder half. It truncates longer keys.
HOTKEYS_CANDIDATES_COUNT: Final = 2048
HOTKEYS_KEY_MAX_BYTES: Final = 1024

# WAIT and transactions

# A repeated query of WAIT waits this long for the commit. It is less than the default of `cluster.forward_timeout`.
WAIT_REPEATED_RESPONSE_SECONDS: Final = 4.0
# The arguments of all commands between MULTI and EXEC, except for the largest command.
TRANSACTION_MAX_BYTES: Final = 256 * MIB

# Pub/sub

# While this much waits for a commit on a node, a PUBLISH that would wait too is refused.
HELD_MESSAGES_MAX_BYTES: Final = 256 * MIB
# At this size, keyspace events are dropped, and their subscribers disconnected. Their writes have run, so they cannot be refused.
HELD_EVENTS_MAX_BYTES: Final = 2 * HELD_MESSAGES_MAX_BYTES

# Commands on all nodes

# Approximate number of keys per page when a node lists its share of a store.
SHARE_KEYS_COUNT: Final = 1000

# Client-side caching

# Keys that a node tracks for all clients with client-side caching (``tracking-table-max-keys``).
TRACKED_KEYS_MAX_COUNT: Final = 1_000_000
# Keys per iteration of the event loop, when all tracked keys are invalidated by name.
TRACKING_STEP_COUNT: Final = 512
# How long the null for a client in broadcast mode waits for all primaries of a store to report a flush.
TRACKING_FLUSH_SECONDS: Final = 0.5

# Sentinel

# The master names, besides the configured ones, for which a node publishes +switch-master. The least recently used is dropped.
SENTINEL_ALIASES_MAX_COUNT: Final = 64
# A node notifies the others of a name that its clients use at most this often.
SENTINEL_SHARE_SECONDS: Final = 10.0
# After SENTINEL REPLICAS, new connections from the client's host are shown the actual role for this long. Beyond the maximum count,
# the oldest referral is dropped.
SENTINEL_REFERRAL_SECONDS: Final = 3.0
SENTINEL_REFERRALS_MAX_COUNT: Final = 4096
# For this long after a refused write, the proxy of a standby names no master to that host.
SENTINEL_WRITER_SECONDS: Final = 10.0
# For this long, the nodes of a standby name the source to that host.
SENTINEL_FOLLOWER_SECONDS: Final = 3600.0
# After a source has stepped down, the other cluster may still name it as the master for this long.
DEMOTION_SECONDS: Final = 1.0

# Import, backup and restore

# A node ends a page of HYPERCACHE.DUMPSLOTS after the slot that reaches this size.
DUMP_PAGE_BYTES: Final = 4 * MIB
# A node holds snapshots for this many backups, and refuses more.
BACKUPS_MAX_COUNT: Final = 8
# The client's node renews the snapshots until the client disconnects or is idle. Without renewal, a node releases them.
BACKUP_RENEW_SECONDS: Final = 1.0
BACKUP_LEASE_SECONDS: Final = 30.0
# HYPERCACHE.IMPORT RECORD. It is enough for a Redis Cluster with 1,000 primaries.
IMPORT_RECORD_MAX_BYTES: Final = 64 * KIB

# A pipeline that arrives in parts (`hypercache.limits.PIPELINE_SPLIT_MIN_BYTES`) includes the writes of up to this long before.
PIPELINE_SPLIT_MAX_MS: Final = 1000

# Between two checks of the memory budget, scripts may allocate 1/N of the free memory, or the minimum. A reply is copied again.
SCRIPT_ROOM_SHARE: Final = 2
SCRIPT_ROOM_MIN_BYTES: Final = 8 * MIB
