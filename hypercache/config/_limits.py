"""The defaults of settings that only `hypercache.config` uses."""

from typing import Final

from hypercache.limits import MIB

# Peer links and replication

CREDENTIAL_SKEW_SECONDS: Final = 60.0
# How long a node whose reactor is late reports to be busy.
BUSY_TIMEOUT_SECONDS: Final = 10.0

# Slots, forwarding, anti-entropy

REPAIR_INTERVAL_SECONDS: Final = 10.0
# No limit: a sync yields to clients by itself.
REBALANCE_BYTES_PER_SECOND: Final = 0

# Stores

EXPIRY_TICK_BUDGET_SECONDS: Final = 0.005

# Storage tier

STORAGE_BATCH_COUNT: Final = 512
STORAGE_FLUSH_SECONDS: Final = 0.005
STORAGE_QUEUE_MAX_COUNT: Final = 1_000_000
STORAGE_TIMEOUT_SECONDS: Final = 5.0

# Proxy

NEAR_MAX_AGE_SECONDS: Final = 10.0

# Loaders

LOADING_TTL_SECONDS: Final = 300.0
LOADING_NEGATIVE_TTL_SECONDS: Final = 5.0
LOADING_TIMEOUT_SECONDS: Final = 2.0
LOADING_CONCURRENCY_COUNT: Final = 64

# Local persistence

PERSIST_SEGMENT_BYTES: Final = 64 * MIB
PERSIST_SNAPSHOTS: Final = ("3600 1", "300 100", "60 10000")
PERSIST_REWRITE_BYTES: Final = 64 * MIB
PERSIST_REWRITE_PERCENT: Final = 100

# Raft

RAFT_HEARTBEAT_SECONDS: Final = 0.1
RAFT_ELECTION_SECONDS: Final = 1.0
# The lease that follows from the default of `cluster.failover_after`.
DEFAULT_LEASE_SECONDS: Final = 0.3
# The longest lease that `cluster.failover_after` gives.
DERIVED_LEASE_MAX_SECONDS: Final = 2.0
RAFT_SNAPSHOT_AFTER_BYTES: Final = 64 * MIB
RAFT_KEEP_ENTRIES_COUNT: Final = 5_000

# Shutdown

# A stopping node with the last complete copy of a slot waits this long for other replicas to catch up.
LAST_COPY_WAIT_SECONDS: Final = 60.0

# JSON

# The default of json.document_max.
JSON_DOCUMENT_MAX_BYTES: Final = 16 * MIB

# Outbound feeds and external replicas (docs/internals/external-replicas.md)

REPLICA_BACKLOG_BYTES: Final = 16 * MIB
REPLICA_BUFFER_BYTES: Final = 256 * MIB
AUDIT_FILE_MAX_BYTES: Final = 64 * MIB
