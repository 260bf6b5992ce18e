"""The limits that only `hypercache.raft_stores` uses."""

from typing import Final

from hypercache.limits import KIB, MIB

# The time in which a Redis Cluster client sends a keyless command to every node, although one node runs it for all.
SCATTER_GATHER_TIMEOUT_SECONDS: Final = 10.0

# While proposals are in flight, a batch smaller than this waits for more writes: at most this long, and this long after those in
# flight have finished.
RAFT_GATHER_BYTES: Final = 16 * KIB
RAFT_GATHER_SECONDS: Final = 0.005
RAFT_GATHER_AGAIN_SECONDS: Final = 0.0005

RAFT_VALUE_MAX_BYTES: Final = 8 * MIB
RAFT_COMMAND_MAX_BYTES: Final = 8 * MIB
RAFT_ANSWER_MAX_BYTES: Final = 16 * MIB
RAFT_SNAPSHOT_PIECE_BYTES: Final = 256 * KIB
RAFT_EVICTION_BATCH_COUNT: Final = 256
# Entries that the leader searches for writes to a script's keys. Beyond that, the script's node compares digests.
RAFT_READ_SET_ENTRIES_COUNT: Final = 1024
# How long new plug-in writes wait for another member to retry after a conflict on their keys.
RAFT_RETRY_PRIORITY_SECONDS: Final = 0.1
# How often a reservation is renewed, how long it outlasts its last renewal, and how long it is renewed at most.
RAFT_RESERVATION_RENEW_SECONDS: Final = 0.5
RAFT_RESERVATION_TTL_SECONDS: Final = 2.0
RAFT_RESERVATION_MAX_SECONDS: Final = 30.0
# A reservation of more keys than this covers the whole store.
RAFT_RESERVATION_KEYS_MAX_BYTES: Final = 16 * KIB
# A leader remembers this many of its proposals until it applies them. It publishes no keyspace events for an older one.
RAFT_PREPARED_MAX_COUNT: Final = 16_384

# How long a change of metadata waits for members to report the plug-in, before it is refused.
METADATA_REPORT_SECONDS: Final = 2.0
