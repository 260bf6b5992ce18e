"""The limits that only `hypercache.roles` uses."""

from typing import Final

# Client port

# Default offset from the client port to the port for Redis Cluster clients.
CLUSTER_CLIENTS_PORT_STEP: Final = 3000

# Peer links and replication

# While the node is overloaded, a link that has been silent for this long is read ahead of the clients.
LINK_OVERDUE_SECONDS: Final = 0.1

# Stores

# Store maintenance delays a client by at most one step, and uses at most 25 % of the time.
MAINTENANCE_STEP_SECONDS: Final = 0.001
MAINTENANCE_PAUSE_SECONDS: Final = 0.003

# Storage tier

STORAGE_COLLECT_COUNT: Final = 1000
# An idle storage node checks its memory at this interval.
STORAGE_MEMORY_POLL_SECONDS: Final = 1.0
STORAGE_MEMBERS_SECONDS: Final = 0.5
# After a node has learned of a storage node, a miss waits up to this long for the link to it. Later it fails at once.
STORAGE_LINK_SECONDS: Final = 2.0
# Timeout for background requests to a storage node. Retrying sooner would only add load to a busy one.
STORAGE_SLOW_REQUEST_SECONDS: Final = 60.0

# Proxy

REPLICA_RECENT_SECONDS: Final = 1.0
REPLICA_RECENT_MAX_COUNT: Final = 100_000

# Local persistence

PERSIST_LOAD_SLICE_SECONDS: Final = 0.02
PERSIST_CHECK_SECONDS: Final = 1.0

# Scripts

# How long a node that stops waits for a script that has written. After that it keeps nothing of the script.
SCRIPT_STOP_SECONDS: Final = 20.0

# Start and shutdown

# Start-up ends without readiness after this long without progress: if no other node has answered, and if there is a leader. The
# second limit exceeds RAFT_OUT_AFTER_SECONDS, because a new node gets no slots until a dead one is out.
READY_ALONE_SECONDS: Final = 3.0
READY_STALLED_SECONDS: Final = 90.0
# A new proxy waits this long for its links to the other members, without which its messages miss their subscribers.
READY_LINKS_SECONDS: Final = 2.0
# A stopping node serves other commands for this long after its last blocking pop.
DRAIN_WORKERS_SECONDS: Final = 0.25

# Import, backup and restore

# How many imports a member reports.
IMPORT_PROGRESS_MAX_COUNT: Final = 32

# Backfill and warm-up load a database that cannot yield to its other users. This applies without `replication.rebalance_rate`.
STORAGE_SYNC_BYTES_PER_SECOND: Final = 32 << 20

# From this share of `resp.max_clients` on, the cluster's health is degraded.
HEALTH_CLIENTS_SHARE: Final = 0.9
