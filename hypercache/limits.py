"""Named limits on memory, time and work. The last word of each name is its unit.

These are the limits that several packages share, or that the compiled core uses. A limit of one package is in that package's
``_limits.py``. Some are the defaults of settings (``hypercache.config``).
"""

from collections.abc import Sequence
from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB

# Wire protocol (wire-protocol.md, section 2)

HEADER_BYTES: Final = 14
MAX_FRAME_BYTES: Final = 64 * MIB
SMALL_FRAME_BYTES: Final = 64 * KIB
RESYNC_MAX_BYTES: Final = 1 * MIB
ERRORS_MAX_COUNT: Final = 16
FRAME_TIMEOUT_SECONDS: Final = 10.0
RECEIVE_BUDGET_BYTES: Final = 512 * MIB
COMPRESSION_THRESHOLD_BYTES: Final = 1024
SIGNATURE_BYTES: Final = 16

# Client port (the same values as Redis, if Redis has the limit)

VALUE_MAX_BYTES: Final = 512 * MIB
# An empty argument on the wire. Size limits count at least this much per argument, so they also limit the number of arguments.
ARGUMENT_MIN_BYTES: Final = 6

QUERY_BUFFER_MAX_BYTES: Final = 1024 * MIB
OUTPUT_BUFFER_PAUSE_BYTES: Final = 64 * MIB
LARGE_REPLY_BYTES: Final = 16 * KIB
OUTPUT_BUFFER_MAX_BYTES: Final = 256 * MIB
# A reply of up to this size is never refused, however low the output limit is set.
REPLY_UNCHECKED_BYTES: Final = 1 * MIB
# Commands may allocate this much before the process is measured again. It is well within the margin of the memory budget.
UNMEASURED_MAX_BYTES: Final = 2 * MIB
# A request of up to this size is never refused for lack of memory.
REQUEST_UNCHECKED_BYTES: Final = 1 * MIB
# However little memory is free, a client's commands run until they have this many bytes of replies.
REPLIES_SHARE_MIN_BYTES: Final = 32 * KIB
# The value of a size limit that is off.
UNLIMITED_BYTES: Final = 1 << 62
# The size that a connection expects of the reply to a forwarded command at first, and by how much that falls per batch at most.
REPLY_ESTIMATE_FIRST_BYTES: Final = 128 * KIB
REPLY_ESTIMATE_DECAY_FACTOR: Final = 16
OUTPUT_PIECE_BYTES: Final = 256 * KIB
# One slice of a background task or an incremental command (`hypercache._tasks`), and the rest between two slices of a command.
STEP_SECONDS: Final = 0.001
STEP_PAUSE_SECONDS: Final = 0.001
# Up to this much of a large string is processed on the event loop; more goes to a thread.
WORK_AT_ONCE_BYTES: Final = 512 * KIB
OUTPUT_STALL_SECONDS: Final = 60.0
CLIENTS_MAX_COUNT: Final = 10_000
# The client's idle dedicated connections per server, for BLPOP and for transactions with WATCH.
CLIENT_SINGLE_IDLE_COUNT: Final = 8

TCP_KEEPALIVE_SECONDS: Final = 300

# Admin port

# File descriptors reserved for the admin port.
OPERATORS_MAX_COUNT: Final = 32
# One interval of a member's traffic history.
TRAFFIC_INTERVAL_SECONDS: Final = 2.0
# The lag at which the cluster's health is degraded.
HEALTH_LAG_SECONDS: Final = 5.0
# A loss of data is a warning at first, and then a notice until it is no longer reported.
LOSS_WARNING_SECONDS: Final = 3600.0
LOSS_REPORT_SECONDS: Final = 86_400.0

# Peer links and replication

CONNECT_TIMEOUT_SECONDS: Final = 10.0
HELLO_TIMEOUT_SECONDS: Final = 3.0
AUTH_TIMEOUT_SECONDS: Final = 5.0
AUTH_FAILURE_DELAY_SECONDS: Final = 1.0
CREDENTIALS_CHECK_SECONDS: Final = 1.0
HANDSHAKES_MAX_COUNT: Final = 1024
TLS_WRITE_BYTES: Final = 256 * KIB
REPORTS_SECONDS: Final = 10.0
CERTIFICATE_LIFE_DAYS: Final = 365
AUTHORITY_LIFE_DAYS: Final = 3650
LINK_IDLE_SECONDS: Final = 300.0
REQUEST_TIMEOUT_SECONDS: Final = 5.0
REQUESTS_MAX_COUNT: Final = 65_536
REQUEST_ATTEMPTS_COUNT: Final = 3
# Upper bounds of the latency buckets, from 100 ns to 100 s: ten per decade, each at most 1.28 times the previous one.
_LATENCY_STEPS: Final = (1, 1.25, 1.6, 2, 2.5, 3.15, 4, 5, 6.3, 8)
LATENCY_BOUNDS_SECONDS: Final = (*(float(f"{step}e{exponent}") for exponent in range(-7, 2) for step in _LATENCY_STEPS), 100.0)
BATCH_MAX_COUNT: Final = 4096
BATCH_MAX_BYTES: Final = 256 * KIB
ANSWERS_DELAY_SECONDS: Final = 0.005
# A batched acknowledgement covers at most this many requests.
JOINT_ANSWERS_COUNT: Final = 256

STREAMS_MAX_COUNT: Final = 1024
# Fragmentation: the largest message, and the size of a fragment.
TRANSFER_MAX_BYTES: Final = 1024 * MIB + 64 * KIB
TRANSFER_PART_BYTES: Final = 256 * KIB

COMPRESSION_RATIO_MAX: Final = 1000
RATE_BURST_COUNT: Final = 10_000
JOIN_TIMEOUT_SECONDS: Final = 5.0
HEARTBEAT_INTERVAL_SECONDS: Final = 0.5
# An idle node wakes up once per tick.
REST_TICK_SECONDS: Final = 0.5

LINK_SILENCE_SECONDS: Final = 5.0
ANSWER_SILENCE_SECONDS: Final = 30.0
PENDING_ANSWERS_MAX_COUNT: Final = 1024
PEER_OUTPUT_PAUSE_BYTES: Final = 8 * MIB
REPLICATION_WINDOW_COUNT: Final = 4096
REPLICATION_WINDOW_BYTES: Final = 8 * MIB
REPLICATION_OUTBOX_MAX_COUNT: Final = 100_000
# A node that counts its replicas for WAIT responds after this time, even if it still waits for acks.
WAIT_RESPONSE_SECONDS: Final = 0.25
# The failures that a node remembers per connection and store. A repeated WAIT that needs an older one gets UNKNOWN.
WAIT_INTERRUPTED_MAX_COUNT: Final = 16
# A client sends a pipeline in parts if it exceeds the client's buffer. So two inputs that have this size together may belong to one
# pipeline.
PIPELINE_SPLIT_MIN_BYTES: Final = 4 * KIB
# The approximate size of a batch of records.
REPLICATION_RUN_BYTES: Final = 64 * KIB
# 25 % of this limits a batch of the compiled core, and a unit for a replica that is catching up.
UNIT_MAX_BYTES: Final = 16 * MIB
# From this size of a value on, a unit has a new deadline without the value.
UNIT_DEADLINE_ONLY_MIN_BYTES: Final = KIB
# A value of this size is not sent back to the replica that forwarded it; the core sends a smaller one faster than Python keeps it.
KEPT_VALUE_MIN_BYTES: Final = 256 * KIB + 1
# A change to a value of this size may be replicated as a delta: the command that made it.
DELTA_VALUE_MIN_BYTES: Final = 8 * KIB
# What one operation adds to the size of an operation log, besides its commands.
OPERATION_LOG_STEP_BYTES: Final = 100

REPLICATION_RETRY_FIRST_MS: Final = 200
REPLICATION_RETRY_MAX_MS: Final = 5000
RECONNECT_FIRST_SECONDS: Final = 0.1
RECONNECT_MAX_SECONDS: Final = 5.0
CLOCK_SKEW_MAX_SECONDS: Final = 60.0
STAMP_MAX_MS: Final = 1 << 46
"""The latest time of a valid stamp, in the year 4199. Batches use the clock's highest bit as a flag."""
MAX_NODES_COUNT: Final = 1024
VNODES_COUNT: Final = 128
VNODES_MAX_COUNT: Final = 4096

# Slots, forwarding, anti-entropy

REPLICAS_COUNT: Final = 3
FORWARD_TIMEOUT_SECONDS: Final = 5.0
# A forwarded command waits at most this share of the timeout for capacity at its target. It is then sent again.
FORWARD_WAIT_SHARE: Final = 0.25

FORWARD_RETRY_MAX_SECONDS: Final = 0.25
FORWARD_BATCH_BYTES: Final = 1 * MIB
FORWARD_REPLIES_BYTES: Final = 4 * MIB
# While more of a link's responses wait for a commit, its further commands are delayed.
HELD_RESPONSES_MAX_BYTES: Final = 64 * MIB
# How far a request number in the table of begun requests counts as later than another.
BEGUN_WINDOW_COUNT: Final = 1 << 28
# The replies to forwarded writes fill at most 1/4 of a unit's frame.
UNIT_REPLIES_FRAME_DIVISOR: Final = 4
TAG_MAX_BYTES: Final = 256
KEY_TAGS_MAX_COUNT: Final = 32

FORWARDS_MAX_COUNT: Final = 65_536
# Bytes in flight of the forwarded commands that fit into a batch. A single command may exceed the limit.
FORWARD_MAX_BYTES: Final = 64 * MIB

# How long a tombstone is kept, unless the storage tier or a version vector needs it.
TOMBSTONE_SETTLE_SECONDS: Final = 60.0

# Stores

DATABASES_COUNT: Final = 16
STORES_MAX_COUNT: Final = 256
# A full cache keeps two generations of its latest removals in place of tombstones. At this size, a new one replaces the older.
RECENT_REMOVALS_MAX_BYTES: Final = 4 * MIB
# The primaries evict for a node once less than 1/N of its memory limit is free.
MEMORY_HEADROOM_SHARE: Final = 128
TOMBSTONES_MAX_COUNT: Final = 1_000_000
TOMBSTONE_TTL_SECONDS: Final = 24 * 3600.0
# A version vector keeps this many nodes: those that wrote last.
VECTOR_NODES_MAX_COUNT: Final = 16

EVICTION_SAMPLES_COUNT: Final = 5
EXPIRY_TICK_SECONDS: Final = 0.1

# Resident memory (docs/internals/memory.md)

DEFRAG_CPU_MAX_PERCENT: Final = 25

# Storage tier

STORAGE_RETRY_SECONDS: Final = 1.0
STORAGE_COLLECT_SECONDS: Final = 30.0

# Proxy

BREAKER_FAILURES_COUNT: Final = 8
BREAKER_BACKOFF_SECONDS: Final = 0.25
BREAKER_BACKOFF_MAX_SECONDS: Final = 5.0

# Fill leases

FILL_LEASE_MAX_SECONDS: Final = 60.0

# Local persistence

# Above this size, a deadline change is logged without the value.
PERSIST_DEADLINE_ONLY_MIN_BYTES: Final = KIB
PERSIST_PART_BYTES: Final = 8 * MIB

# Plug-ins

# The changed keys that wait for a store plug-in, each counted with this overhead. Beyond the limit, the plug-in is reset.
CHANGED_KEYS_MAX_BYTES: Final = 128 * MIB
CHANGED_KEY_BYTES: Final = 100

# Raft

RAFT_VOTERS_MAX_COUNT: Final = 7
RAFT_APPEND_MAX_BYTES: Final = 1 * MIB
RAFT_CHUNK_BYTES: Final = 1 * MIB
RAFT_READS_MAX_COUNT: Final = 65_536
RAFT_SESSION_ANSWERS_MAX_COUNT: Final = 4096
RAFT_SEGMENT_BYTES: Final = 16 * MIB
RAFT_OUT_AFTER_SECONDS: Final = 60.0
# How long a stopping node waits for other nodes to take over its slots.
STEP_DOWN_SECONDS: Final = 2.0
# A blob grows by patches, so it may exceed a command. It must fit into a snapshot frame together with its key.
RAFT_BLOB_MAX_BYTES: Final = 32 * MIB

# Control plane

STORE_NAME_MAX_BYTES: Final = 64
STORE_REPLICAS_MAX_COUNT: Final = 16
MEMBER_TEXT_MAX_BYTES: Final = 255
# The default of `cluster.failover_after`. It is the lowest value that lets an idle node sleep for `REST_TICK_SECONDS`.
FAILOVER_AFTER_SECONDS: Final = 1.2
# A member that has not recorded that setting may be silent for this long beyond its usual heartbeat interval.
SUSPICION_PAUSE_SECONDS: Final = 1.0
# A node that has not run for this long confirms its view before it serves. A low `cluster.failover_after` shortens it.
STALL_SECONDS: Final = SUSPICION_PAUSE_SECONDS
# How long it then holds confirmations while it is marked down, or lacks the link to a live member.
REJOIN_MAX_SECONDS: Final = 3.0
# A node whose reactor is late reports to be busy this often.
BUSY_INTERVAL_SECONDS: Final = 0.25
# For this long after such a report, the requests on its link do not time out, and commands are retried beyond their deadline.
BUSY_RECENT_SECONDS: Final = 3.0
# How long an operator's command waits for a store to become sharded or unsharded. The switch itself continues.
SHARDING_SWITCH_SECONDS: Final = 60.0

# Scripts

# How long each slice of a script runs after the first.
SCRIPT_SLICE_SECONDS: Final = 0.01

BUSY_SECONDS: Final = 5.0

# Start and shutdown

# If there is no leader, start-up ends without readiness after this long without progress.
READY_NO_LEADER_SECONDS: Final = 10.0

READY_POLL_SECONDS: Final = 0.02
DRAIN_SECONDS: Final = 10.0
DRAIN_POLL_SECONDS: Final = 0.005
# A draining node does not wait for a client that has read nothing for this long.
DRAIN_STALL_SECONDS: Final = 1.0
# The commands of a client that has closed do not run after a delay of this length. It may have timed out, and gone on elsewhere.
CLOSED_CLIENT_SECONDS: Final = 0.25

# The workers of a proxy

# Node ids and client ids contain a worker's number, so this limit is part of the protocol.
WORKERS_MAX_COUNT: Final = 64

# Import, backup and restore

# The snapshots of a backup are no longer renewed once its client has been idle for this long.
BACKUP_IDLE_SECONDS: Final = 600.0

TRANSFER_BATCH_BYTES: Final = 256 * KIB

# Outbound feeds and external replicas (docs/internals/external-replicas.md)

# A feed waits this long after a change, so that one unit has many. Half of it costs about 25 % more CPU time per change.
FEED_INTERVAL_SECONDS: Final = 0.02
# A unit that repeats large values in full delays the next one, to keep them at this rate.
FEED_RESEND_BYTES_PER_SECOND: Final = 50 * MIB
# How long a feed waits for a flush that another has reported, and how many keys may be left after one.
FEED_FLUSH_WAIT_SECONDS: Final = 1.0
FEED_RESEND_MAX_COUNT: Final = 100_000

# Standby clusters (docs/internals/standby.md)

REMOTES_MAX_COUNT: Final = 4
# A backlog of up to this size, not counting its largest value, is one unit. A larger one is sent slot by slot.
REMOTE_ATOMIC_BYTES: Final = 16 * MIB


def request_size(request: Sequence[bytes]) -> int:
    """Return the bytes that a request counts for in a size limit."""
    return max(sum(map(len, request)), ARGUMENT_MIN_BYTES * len(request))
