"""Named limits on memory, time and work. The last word of each name is its unit.

Some are the defaults of settings (``hypercache.config``).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB

# Wire protocol (wire-protocol.md, section 2)
HEADER_BYTES: Final = 14
MAX_FRAME_BYTES: Final = 64 * MIB
SMALL_FRAME_BYTES: Final = 64 * KIB
# The data that fits in such a frame next to the headers and a signature.
SMALL_MESSAGE_BYTES: Final = SMALL_FRAME_BYTES - 256
RESYNC_MAX_BYTES: Final = 1 * MIB
ERRORS_MAX_COUNT: Final = 16
FRAME_TIMEOUT_SECONDS: Final = 10.0
FRAME_TIMEOUT_SECONDS_PER_MIB: Final = 1.0
RECEIVE_BUDGET_BYTES: Final = 512 * MIB
COMPRESSION_THRESHOLD_BYTES: Final = 1024
LEB128_MAX_BYTES: Final = 10
TRACE_MAX_HOPS: Final = 16
TRACEPARENT_MAX_BYTES: Final = 512
SIGNATURE_BYTES: Final = 16

# Client port (the same values as Redis, if Redis has the limit)
VALUE_MAX_BYTES: Final = 512 * MIB
INLINE_MAX_BYTES: Final = 64 * KIB
GLOB_PATTERN_MAX_BYTES: Final = 64 * KIB
ARGUMENTS_MAX_COUNT: Final = (1 << 31) - 1
# An empty argument on the wire. Size limits count at least this much per argument, so they also limit the number of arguments.
ARGUMENT_MIN_BYTES: Final = 6
UNAUTHENTICATED_ARGUMENTS_MAX_COUNT: Final = 1024
UNAUTHENTICATED_BULK_MAX_BYTES: Final = 16 * KIB
QUERY_BUFFER_MAX_BYTES: Final = 1024 * MIB
OUTPUT_BUFFER_PAUSE_BYTES: Final = 64 * MIB
REPLIES_PER_READ_MAX_BYTES: Final = 64 * MIB
LARGE_REPLY_BYTES: Final = 16 * KIB
OUTPUT_BUFFER_MAX_BYTES: Final = 256 * MIB
# A reply of up to this size is never refused, however low the output limit is set.
REPLY_UNCHECKED_BYTES: Final = 1 * MIB
OUTPUT_PIECE_BYTES: Final = 256 * KIB
# A client that reads as fast as the node writes gets this much at a time; other clients are served in between.
OUTPUT_TURN_BYTES: Final = 2 * MIB
OUTPUT_TURN_PAUSE_SECONDS: Final = 0.0005
# An incremental command runs for this long at a time; other clients are served in between.
STEP_SECONDS: Final = 0.001
STEP_PAUSE_SECONDS: Final = 0.001
# A time slice also ends after this many steps, because a simulated clock stands still meanwhile.
STEPS_PER_SLICE_MAX_COUNT: Final = 20_000
# An asynchronous plug-in command is cancelled after this long, unless it declares another timeout.
ASYNC_COMMAND_TIMEOUT_SECONDS: Final = 30.0
# A command that a plug-in calls is retried at this interval while CLIENT PAUSE or a script holds it back.
NESTED_REQUEST_POLL_SECONDS: Final = 0.02
# Plug-in commands may call each other this deep on one node; a further call fails.
NESTED_REQUESTS_MAX_COUNT: Final = 16
# Up to this much of a large string is processed on the event loop; more goes to a thread.
WORK_AT_ONCE_BYTES: Final = 512 * KIB
OUTPUT_STALL_SECONDS: Final = 60.0
CLIENTS_MAX_COUNT: Final = 10_000
# Pending requests per connection of the Python client (`hypercache.client`).
CLIENT_REQUESTS_MAX_COUNT: Final = 100_000
CLIENT_TIMEOUT_SECONDS: Final = 5.0
# Request bytes that the client buffers, beyond the socket buffer, while a server does not read.
CLIENT_UNREAD_MAX_BYTES: Final = 256 * MIB
# The client's dedicated connections, for BLPOP and for transactions with WATCH: the total, and the idle ones per server.
CLIENT_SINGLE_MAX_COUNT: Final = 1000
CLIENT_SINGLE_IDLE_COUNT: Final = 8
# The client's retry backoff.
CLIENT_RETRY_FIRST_SECONDS: Final = 0.01
CLIENT_RETRY_MAX_SECONDS: Final = 0.25
# Default offset from the client port to the port for Redis Cluster clients.
CLUSTER_CLIENTS_PORT_STEP: Final = 3000
# How long a node waits for another one to release such a default port; then it fails to start.
PORT_RELEASE_SECONDS: Final = 10.0
READ_CHUNK_BYTES: Final = 32 * KIB
TCP_KEEPALIVE_SECONDS: Final = 300
# Clients over the limit that have not read their error reply yet.
REFUSED_CLIENTS_MAX_COUNT: Final = 16

# File descriptors reserved for the admin port, and for the node's own files, peers and backends.
OPERATORS_MAX_COUNT: Final = 32
# How long the admin port waits for another member's report.
INSPECT_TIMEOUT_SECONDS: Final = 2.0
# The traffic history of a member covers 10 minutes.
TRAFFIC_INTERVAL_SECONDS: Final = 2.0
TRAFFIC_INTERVALS_COUNT: Final = 300
# The thresholds at which the cluster's health is degraded.
HEALTH_LAG_SECONDS: Final = 5.0
HEALTH_CLOCK_OFFSET_SECONDS: Final = 1.0
HEALTH_EXPIRY_SECONDS: Final = 14 * 86_400.0
HEALTH_MEMORY_SHARE: Final = 0.95
# A reason not to serve that ends by itself, as after a stall or during an election, is only a notice for this long.
HEALTH_REASON_SECONDS: Final = 3.0
# A loss of data is a warning at first, and then a notice until it is no longer reported. One more record replaces the oldest.
LOSS_WARNING_SECONDS: Final = 3600.0
LOSS_REPORT_SECONDS: Final = 86_400.0
LOSS_RECORDS_MAX_COUNT: Final = 32
# A longer request body closes its connection to the admin port.
ADMIN_BODY_MAX_BYTES: Final = 64 * KIB
# The dashboard. One more login ends the oldest, and one more concurrent request is refused.
DASHBOARD_LOGINS_MAX_COUNT: Final = 256
DASHBOARD_LOGIN_SECONDS: Final = 8 * 3600.0
DASHBOARD_REQUESTS_MAX_COUNT: Final = 32
DASHBOARD_COMMAND_SECONDS: Final = 5.0
# A longer text is cut off, and a longer key is listed but cannot be opened.
DASHBOARD_TEXT_MAX_BYTES: Final = 1 * KIB
DASHBOARD_KEY_MAX_BYTES: Final = 4 * KIB
# A page of a value: of a string, and of a collection by its average element.
DASHBOARD_STRING_BYTES: Final = 16 * KIB
DASHBOARD_PAGE_COUNT: Final = 100
DASHBOARD_PAGE_BYTES: Final = 1 * MIB
# The SCAN commands for one page of keys, and the highest COUNT of each.
DASHBOARD_SCANS_MAX_COUNT: Final = 20
DASHBOARD_SCAN_COUNT: Final = 1000
# Per member: clients and slow commands, then hot and big keys, then events.
DASHBOARD_ROWS_MAX_COUNT: Final = 200
DASHBOARD_TOP_COUNT: Final = 50
EVENTS_MAX_COUNT: Final = 200
# A sample of hot keys has this many bursts, each of at most this many commands and seconds.
HOT_KEYS_BURSTS_COUNT: Final = 10
HOT_KEYS_BURST_COUNT: Final = 200
HOT_KEYS_BURST_SECONDS: Final = 0.1
# HOTKEYS keeps this many keys per metric; at twice the number it forgets the colder half. It truncates longer keys.
HOTKEYS_CANDIDATES_COUNT: Final = 2048
HOTKEYS_KEY_MAX_BYTES: Final = 1024
# The time for one request of a scan for big keys, and for each step and each pause within it.
BIG_KEYS_SECONDS: Final = 0.5
BIG_KEYS_STEP_SECONDS: Final = 0.002
OWN_DESCRIPTORS_COUNT: Final = 128

# Peer links and replication
CONNECT_TIMEOUT_SECONDS: Final = 10.0
HELLO_TIMEOUT_SECONDS: Final = 3.0
AUTH_TIMEOUT_SECONDS: Final = 5.0
AUTH_FAILURE_DELAY_SECONDS: Final = 1.0
CREDENTIAL_SKEW_SECONDS: Final = 60.0
CREDENTIALS_MAX_COUNT: Final = 100_000
CREDENTIALS_FILE_MAX_BYTES: Final = 64 * MIB
CREDENTIALS_CHECK_SECONDS: Final = 1.0
CREDENTIAL_LIFE_DAYS: Final = 365
CREDENTIAL_LEAD_SECONDS: Final = 24 * 3600.0
RENEWAL_SECONDS: Final = 10.0
HANDSHAKES_MAX_COUNT: Final = 1024
TLS_HANDSHAKE_SECONDS: Final = 10.0
TLS_SESSION_SECONDS: Final = 3600
TLS_CHECK_SECONDS: Final = 1.0
TLS_FILE_MAX_BYTES: Final = 1 * MIB
TLS_WRITE_BYTES: Final = 256 * KIB
TLS_EXPIRY_CHECK_SECONDS: Final = 24 * 3600.0
TLS_EXPIRY_WARNING_SECONDS: Final = 14 * 24 * 3600.0
REPORTS_MAX_COUNT: Final = 100
REPORTS_SECONDS: Final = 10.0
FOREIGN_REPORTS_SECONDS: Final = 60.0
# Minimum interval between log lines about an ongoing outage: with a new reason, and with the same reason.
OUTAGE_CHANGED_SECONDS: Final = 10.0
OUTAGE_REPEATED_SECONDS: Final = 300.0
PERIODIC_TASK_REPORT_SECONDS: Final = 60.0
CERTIFICATE_LIFE_DAYS: Final = 365
AUTHORITY_LIFE_DAYS: Final = 3650
CERTIFICATE_BACKDATE_SECONDS: Final = 3600.0
LINK_IDLE_SECONDS: Final = 300.0
REQUEST_TIMEOUT_SECONDS: Final = 5.0
REQUESTS_MAX_COUNT: Final = 65_536
REQUEST_ATTEMPTS_COUNT: Final = 3
REQUEST_RETRY_FIRST_SECONDS: Final = 0.05
REQUEST_RETRY_MAX_SECONDS: Final = 2.0
# Upper bounds of the latency buckets, from 100 ns to 100 s: ten per decade, each at most 1.28 times the previous one.
_LATENCY_STEPS: Final = (1, 1.25, 1.6, 2, 2.5, 3.15, 4, 5, 6.3, 8)
LATENCY_BOUNDS_SECONDS: Final = (*(float(f"{step}e{exponent}") for exponent in range(-7, 2) for step in _LATENCY_STEPS), 100.0)
BATCH_MAX_COUNT: Final = 4096
BATCH_MAX_BYTES: Final = 256 * KIB
ANSWERS_DELAY_SECONDS: Final = 0.005
# A batched acknowledgement waits at most this long for other traffic to carry it, and covers at most this many requests.
JOINT_ANSWERS_SECONDS: Final = 0.02
JOINT_ANSWERS_COUNT: Final = 256
STREAMS_MAX_COUNT: Final = 1024
STREAM_WINDOW_COUNT: Final = 100
STREAM_WINDOW_BYTES: Final = 4 * MIB
STREAM_OUTBOX_MAX_COUNT: Final = 100
STREAM_TURN_BYTES: Final = 64 * KIB
STREAM_SHARE_BYTES: Final = 16 * KIB
STREAMS_HELD_MAX_BYTES: Final = 256 * MIB
# Fragmentation: the size above which a message is fragmented even if it fits into a frame; the largest message; the size of a
# fragment; concurrent transfers per link; and the memory of all incoming transfers.
TRANSFER_MIN_BYTES: Final = 16 * MIB
TRANSFER_MAX_BYTES: Final = 1024 * MIB + 64 * KIB
TRANSFER_PART_BYTES: Final = 256 * KIB
TRANSFERS_MAX_COUNT: Final = 4
TRANSFERS_HELD_MAX_BYTES: Final = 2 * TRANSFER_MAX_BYTES
# Fragmented messages of applications and plug-ins that wait to be sent on one link. A single one may be larger.
CUSTOM_TRANSFERS_QUEUED_MAX_BYTES: Final = 1024 * MIB
# The text of a HandlerError is cut to this length, which fits into the smallest frame.
HANDLER_ERROR_MAX_BYTES: Final = 900
COMPRESSION_RATIO_MAX: Final = 1000
COMPRESSION_WINDOW_MAX_BYTES: Final = 8 * MIB
INFLATED_BATCH_BYTES: Final = 1 * MIB
RATE_BURST_COUNT: Final = 10_000
JOIN_TIMEOUT_SECONDS: Final = 5.0
# A node with a configured cluster id listens this long for members before it founds the cluster. It is below
# FORWARD_TIMEOUT_SECONDS, so that a command that arrives meanwhile succeeds.
FOUNDING_WAIT_SECONDS: Final = 4.0
# With `cluster.bootstrap_expect`: the pause between attempts to form a cluster, and between DNS lookups while a member is missing.
BOOTSTRAP_ROUND_SECONDS: Final = 0.3
SEED_REFRESH_SECONDS: Final = 2.0
HEARTBEAT_INTERVAL_SECONDS: Final = 0.5
# A node becomes idle after this long without activity. It then wakes up once per tick. To a member from which it receives other
# messages, it sends only every nth heartbeat, which carries its clock.
REST_AFTER_SECONDS: Final = 2.0
REST_TICK_SECONDS: Final = 0.5
REST_HEARTBEATS_COUNT: Final = 4
LINK_SILENCE_SECONDS: Final = 5.0
# While the node is overloaded, a link that has been silent for this long is read ahead of the clients.
LINK_OVERDUE_SECONDS: Final = 0.1
LINK_LINGER_SECONDS: Final = 5.0
INCUMBENT_SILENCE_SECONDS: Final = 2.0
# A member that is silent for this long, and for at least this many heartbeats, is probed through this many others at a time.
RELAY_AFTER_SECONDS: Final = INCUMBENT_SILENCE_SECONDS
RELAY_AFTER_HEARTBEATS_COUNT: Final = 4
RELAY_PROBES_COUNT: Final = 3
# The data of one Relay message, and the unacknowledged bytes in one direction of a tunnel; at that limit its link waits.
RELAY_PIECE_BYTES: Final = 32 * KIB
TUNNEL_WINDOW_BYTES: Final = 512 * KIB
ANSWER_SILENCE_SECONDS: Final = 30.0
PENDING_ANSWERS_MAX_COUNT: Final = 1024
PEER_OUTPUT_PAUSE_BYTES: Final = 8 * MIB
PEER_OUTPUT_MAX_BYTES: Final = 256 * MIB
REPLICATION_WINDOW_COUNT: Final = 4096
REPLICATION_WINDOW_BYTES: Final = 8 * MIB
REPLICATION_OUTBOX_MAX_COUNT: Final = 100_000
# For a replica that is in sync, this many keys of one iteration count as one, and the iteration as at most 1/16 of the limit.
REPLICATION_OUTBOX_DISCOUNT_COUNT: Final = 16
# How long a reply that is synced to disk also waits for a replica, while large changes are in transit.
BULK_WAIT_SECONDS: Final = 60.0
BULK_POLL_SECONDS: Final = 0.005
# A node that counts its replicas for WAIT responds after this time, even if it still waits for acks.
WAIT_RESPONSE_SECONDS: Final = 0.25
WAIT_REPEATED_RESPONSE_SECONDS: Final = 1.0
# A node keeps the positions of a WAIT for its next query for this long, and for this many WAITs. Beyond that it captures new ones.
WAIT_CAPTURE_SECONDS: Final = 10.0
WAIT_CAPTURES_MAX_COUNT: Final = 4096
# The failures that a node remembers, and those per connection and store. A repeated WAIT that needs an older one gets UNKNOWN.
WAIT_FAILURES_MAX_COUNT: Final = 256
WAIT_INTERRUPTED_MAX_COUNT: Final = 16
# Changes are sent before this many scripts per second, and in a burst. Further scripts leave them to the send of each millisecond.
SCRIPT_SENDS_PER_SECOND: Final = 500
SCRIPT_SENDS_BURST_COUNT: Final = 200
REPLICATION_SLICE_COUNT: Final = 512
REPLICATION_PUT_OFF_MAX_COUNT: Final = 4096
# If at least this many keys are queued, their records are sent in batches of up to this many records and about this many bytes.
REPLICATION_RUN_MIN_COUNT: Final = 2
REPLICATION_RUN_COUNT: Final = 128
REPLICATION_RUN_BYTES: Final = 64 * KIB
# A replication unit: its size and its number of parts, beyond which a replica that is catching up or runs an earlier release gets
# the changes singly; the size from which a new deadline is sent without the value; and how often a replica may refuse a unit of
# several stores before they are sent singly.
UNIT_MAX_BYTES: Final = 16 * MIB
UNIT_PARTS_MAX_COUNT: Final = 8192
UNIT_DEADLINE_ONLY_MIN_BYTES: Final = KIB
UNIT_REFUSALS_MAX_COUNT: Final = 4
UNIT_BACKLOG_MAX_BYTES: Final = 8 * MIB
"""Units that a node keeps because another replica may lack them, for all senders together. Beyond it, the oldest are dropped."""
# A value of this size is not sent back to the replica that forwarded it; the core sends a smaller one faster than Python keeps it.
# Then: how long the primary may refer to a kept value, and how much a replica keeps per link.
KEPT_VALUE_MIN_BYTES: Final = 256 * KIB + 1
KEPT_COMMANDS_SECONDS: Final = 0.05
KEPT_COMMANDS_MAX_BYTES: Final = 16 * MIB
# A change to a value of this size may be replicated as a delta: the command that made it. Then: the operation log's size per store
# and per key, and the number and length of the keys for which a feed remembers the peer's version.
DELTA_VALUE_MIN_BYTES: Final = 8 * KIB
# How long a large hash without field deadlines stays in the form that supports them.
HASH_LINGER_SECONDS: Final = 10.0
# From this size on, a replica applies a delta to a string in place. The table copies smaller ones on access anyway.
PATCHED_STRING_MIN_BYTES: Final = 256 * KIB
OPERATION_LOG_MAX_BYTES: Final = 16 * MIB
OPERATION_LOG_KEY_MAX_BYTES: Final = 8 * MIB
OPERATION_LOG_KEY_MAX_COUNT: Final = 65536
OPERATION_LOG_STEP_BYTES: Final = 100
# The operation logs of all stores. Beyond it, maintenance trims the largest.
OPERATION_LOGS_MAX_BYTES: Final = 32 * MIB
ACKNOWLEDGED_MAX_COUNT: Final = 16384
ACKNOWLEDGED_KEY_MAX_BYTES: Final = 1024
# The arguments of all commands between MULTI and EXEC, except for the largest command.
TRANSACTION_MAX_BYTES: Final = 256 * MIB
WATCHED_MISSING_MAX_BYTES: Final = 32 * MIB
"""Memory per store for watched keys that do not exist, about 120,000 keys. Beyond it, EXEC aborts for the oldest watches."""
# Remote eviction for a full replica: keys per event-loop iteration, and pending evictions per member and store.
REMOTE_EVICTION_SLICE_COUNT: Final = 64
REMOTE_EVICTION_MAX_COUNT: Final = 4096
REPLICATION_RETRY_FIRST_MS: Final = 200
REPLICATION_RETRY_MAX_MS: Final = 5000
RECONNECT_FIRST_SECONDS: Final = 0.1
RECONNECT_MAX_SECONDS: Final = 5.0
# Messages that wait while `hypercache.connect`'s link reconnects. The last one may exceed it.
RECONNECT_QUEUE_MAX_BYTES: Final = 64 * MIB
CLOCK_SKEW_MAX_SECONDS: Final = 60.0
MAX_NODES_COUNT: Final = 1024
VNODES_COUNT: Final = 128
VNODES_MAX_COUNT: Final = 4096

# Slots, forwarding, anti-entropy
REPLICAS_COUNT: Final = 3
FORWARD_TIMEOUT_SECONDS: Final = 5.0
# A forwarded command waits at most this share of the timeout for capacity at its target. It is then sent again, at most this often.
FORWARD_WAIT_SHARE: Final = 0.25
FORWARD_WAITS_MAX_COUNT: Final = 64
# The messages with such commands that are in flight again, per target and store. The others wait at their sender.
FORWARD_REPEATS_MAX_COUNT: Final = 16
# Commands in flight to a node that has left the ring view fail once it has been silent for this long.
FORWARD_ABANDON_SECONDS: Final = 0.25
FORWARD_RETRY_FIRST_SECONDS: Final = 0.01
FORWARD_RETRY_MAX_SECONDS: Final = 0.25
# The commands of this many clients are retried at a time, with this pause in between.
FORWARD_RETRY_SLICE_COUNT: Final = 128
FORWARD_RETRY_PAUSE_SECONDS: Final = 0.001
# Clients are not redirected for this long after a ring change: a node with the old ring would redirect them back.
REDIRECT_DELAY_SECONDS: Final = 1.0
# The time in which a Redis Cluster client sends a keyless command to every node, although one node runs it for all.
SCATTER_GATHER_TIMEOUT_SECONDS: Final = 10.0
FORWARD_BATCH_BYTES: Final = 1 * MIB
FORWARD_REPLIES_BYTES: Final = 4 * MIB
FORWARD_REPLIES_SLICE_BYTES: Final = 64 * KIB
# Approximate number of keys per page when a node lists its share of a store.
SHARE_KEYS_COUNT: Final = 1000
FLUSH_AHEAD_MAX_SECONDS: Final = 86_400.0
# For how long other nodes reply BUSY after the last notice of a primary that runs a long script.
BUSY_NOTICE_SECONDS: Final = 1.0
BLOCKED_SLICE_SECONDS: Final = 3.0
"""How often a node rechecks its blocked clients, and how long one remote wait lasts."""
BLOCKED_SLICE_COUNT: Final = 64
BLOCKED_PAUSE_SECONDS: Final = 0.002
"""A node rechecks this many keys at a time, and pauses this long between batches."""
BLOCKED_PRIORITY_SECONDS: Final = 0.25
"""How long a command that removes data waits at most for blocked clients to be served first, e.g. by a node that has died."""

EMPTYING_SLICE_COUNT: Final = 512
TAG_MAX_BYTES: Final = 256
KEY_TAGS_MAX_COUNT: Final = 32
# An invalidation examines this many keys between two checks of its time slice. In a raft store, one log entry has at most as many.
INVALIDATION_STEP_COUNT: Final = 64
INVALIDATION_ENTRY_COUNT: Final = 256
# The pause between two rounds of a scatter-gather command. It is not 0, because the reactor runs such calls without polling.
SCATTER_PAUSE_SECONDS: Final = 1e-6
# A store with a storage tier remembers this many invalidated tags. All others count as invalidated at the time of the last one
# that it dropped.
INVALIDATED_TAGS_MAX_COUNT: Final = 10_000
FORWARDS_MAX_COUNT: Final = 65_536
# Bytes of forwarded commands in flight: those that fit into a batch, and larger ones. A single command may exceed the limit.
FORWARD_MAX_BYTES: Final = 64 * MIB
FORWARD_LONG_MAX_BYTES: Final = 1024 * MIB
# The memory of the forwarded commands that wait at their sender, and the overhead of each. Further commands get BUSY.
FORWARD_QUEUED_MAX_BYTES: Final = 1024 * MIB
FORWARD_QUEUED_COMMAND_BYTES: Final = 300
REPAIR_INTERVAL_SECONDS: Final = 10.0
REBALANCE_BYTES_PER_SECOND: Final = 32 * MIB
LEASE_SECONDS: Final = 2.0
LEASE_GRANTS_WAITING_MAX_COUNT: Final = 4096
# Keys whose latest change no majority has yet, and replies that wait for one. At the limit, commands are refused before they run.
QUORUM_KEYS_MAX_COUNT: Final = 100_000
QUORUM_WAITERS_MAX_COUNT: Final = 65_536
TAKEOVER_RETRY_SECONDS: Final = 0.5
QUORUM_TICK_SECONDS: Final = 0.1
# While the epochs of a store keep changing, the compiled core gets a new plan at most this often.
QUORUM_PLAN_SECONDS: Final = 0.02
# Before a planned change of primaries: how long pending writes may take to finish, and how long new commands are held back.
QUORUM_DRAIN_SECONDS: Final = 0.5
QUORUM_PAUSE_SECONDS: Final = 1.5
# A replica stops waiting to catch up with a slot whose takeover has lasted for so many leases.
QUORUM_STUCK_LEASES_COUNT: Final = 4
# Old tombstones are collected only after all nodes have been up for this long.
QUORUM_WHOLE_SECONDS: Final = 600.0
# Slots per comparison request; records and bytes per batch.
QUORUM_COMPARE_COUNT: Final = 1024
QUORUM_BATCH_COUNT: Final = 256
QUORUM_BATCH_BYTES: Final = 256 * KIB
# Space in a message that is reserved for everything but the largest value.
QUORUM_FRAME_SPARE_BYTES: Final = 64 * KIB
# The compiled core creates values up to this size without checking a store's value limit (`PENDING_BATCH_BYTES` in
# core/engine/forwarding.pxi).
QUORUM_UNCHECKED_VALUE_BYTES: Final = 1 * MIB
QUORUM_WINDOW_COUNT: Final = 8
QUORUM_RETRY_SECONDS: Final = 0.05
# One pull: its slots, and its approximate keys and bytes. Then: concurrent pulls per node, and slots compared per tick for a
# replica that was offline.
QUORUM_PULL_SLOTS_COUNT: Final = 64
QUORUM_PULL_KEYS_COUNT: Final = 2000
QUORUM_PULL_BYTES: Final = 1 * MIB
QUORUM_PULLS_COUNT: Final = 4
QUORUM_SWEEP_SLOTS_COUNT: Final = 128
# Messages that are held until this node has applied the sender's ring version, and for how long.
QUORUM_HELD_MAX_COUNT: Final = 4096
QUORUM_HELD_SECONDS: Final = 2.0
QUORUM_EXPIRE_COUNT: Final = 256
# Records that anti-entropy writes or sends per slice (four that it only examines count as one), and the pause between slices.
ANTI_ENTROPY_SLICE_COUNT: Final = 256
ANTI_ENTROPY_REST_MIN_SECONDS: Final = 0.0005
ANTI_ENTROPY_REST_MAX_SECONDS: Final = 0.01
# One digest request: its digests and approximate records. Concurrent pulls from one peer, and served to one peer. Slots per pull,
# chosen to bring about this many records. A message of records always fits into a small frame.
ANTI_ENTROPY_DIGESTS_COUNT: Final = 128
ANTI_ENTROPY_DIGESTS_RECORDS_COUNT: Final = 2048
ANTI_ENTROPY_PULLS_COUNT: Final = 8
ANTI_ENTROPY_SERVED_MAX_COUNT: Final = 64
ANTI_ENTROPY_SLOTS_FIRST_COUNT: Final = 8
ANTI_ENTROPY_SLOTS_COUNT: Final = 64
ANTI_ENTROPY_PULL_RECORDS_COUNT: Final = 512
ANTI_ENTROPY_MESSAGE_BYTES: Final = 48 * KIB
ANTI_ENTROPY_WANTED_MAX_COUNT: Final = 65_536
ANTI_ENTROPY_DIFFERING_MAX_COUNT: Final = 256
ANTI_ENTROPY_RETRY_FIRST_SECONDS: Final = 0.2
ANTI_ENTROPY_RETRY_MAX_SECONDS: Final = 5.0
HANDOVER_RETRY_SECONDS: Final = 0.02
HANDOVER_MAX_SECONDS: Final = 3.0
# After a primary has failed: the timeout of one request between its replicas, and how long one tries to send another what it lacks.
FAILOVER_MAX_SECONDS: Final = 3.0
FAILOVER_SUPPLY_SECONDS: Final = 1.0
# How often background repair checks for due work, and its pause between two steps.
REPAIR_LOOK_SECONDS: Final = 0.25
REPAIR_TICK_SECONDS: Final = 0.025
REPAIR_RECORDS_COUNT: Final = 1024
# Slots that one tick compares individually. Each takes time even if it is empty.
REPAIR_SINGLE_SLOTS_COUNT: Final = 256
# Slots that share one digest, if at most `REPAIR_RECORDS_COUNT` records in them have changed.
REPAIR_JOINT_SLOTS_COUNT: Final = 1024
# Combined digests that a store caches while it does not change.
JOINT_DIGESTS_MAX_COUNT: Final = 256
REPAIR_DOUBT_SECONDS: Final = 1.0
REPAIR_SUSPECTS_MAX_COUNT: Final = 65_536
REPAIR_STRIKES_COUNT: Final = 8
# A tombstone is kept at least this long after all replicas were seen in sync.
TOMBSTONE_SETTLE_SECONDS: Final = 60.0
# For how long the tombstones prove to a new primary that a watched key has stayed missing. Later, EXEC aborts.
WATCH_HANDOVER_SECONDS: Final = TOMBSTONE_SETTLE_SECONDS / 2

# Stores
DATABASES_COUNT: Final = 16
STORES_MAX_COUNT: Final = 256
TOMBSTONES_MAX_COUNT: Final = 1_000_000
# How many `expired` events of a store a replica keeps for a primary that has not published them, and for how long.
EXPIRY_EVENTS_MAX_COUNT: Final = 1_000_000
EXPIRY_EVENTS_MAX_SECONDS: Final = 300.0
# How many of them a node publishes in one step when it gains slots, and before it passes slots to a node that was no replica.
EXPIRY_EVENTS_AT_ONCE_COUNT: Final = 10_000
EXPIRY_EVENTS_LEAVING_COUNT: Final = 100_000
TOMBSTONE_TTL_SECONDS: Final = 24 * 3600.0
# A version vector keeps this many nodes: those that wrote last.
VECTOR_NODES_MAX_COUNT: Final = 16
# Per store: the versions that a node without the store's conflict resolver keeps for the nodes that have it.
DISPLACED_MAX_BYTES: Final = 64 << 20
EVICTION_SAMPLES_COUNT: Final = 5
EVICTION_STEPS_PER_MS_COUNT: Final = 250
EXPIRY_TICK_SECONDS: Final = 0.1
EXPIRY_TICK_BUDGET_SECONDS: Final = 0.005
# Store maintenance delays a client by at most one step, and uses at most 25 % of the time.
MAINTENANCE_STEP_SECONDS: Final = 0.001
MAINTENANCE_PAUSE_SECONDS: Final = 0.003

# Resident memory (docs/internals/memory.md)
MEMORY_CHECK_SECONDS: Final = 1.0
# The allocator keeps this much free memory, and tolerates as much in sparse slabs.
FREE_MEMORY_KEPT_BYTES: Final = MIB
# Defragmentation starts if it can free this share of the allocated memory. After a pass that gained little, it waits.
DEFRAG_THRESHOLD_PERCENT: Final = 8
DEFRAG_CPU_MAX_PERCENT: Final = 25
DEFRAG_RETRY_SECONDS: Final = 15.0
# The C heap is trimmed periodically if the process exceeds its data by both limits, and the data has changed within the window.
HEAP_TRIM_MIN_BYTES: Final = 4 * MIB
HEAP_TRIM_THRESHOLD_PERCENT: Final = 10
HEAP_TRIM_INTERVAL_SECONDS: Final = 5.0
HEAP_TRIM_WINDOW_SECONDS: Final = 60.0

# Storage tier
STORAGE_BATCH_COUNT: Final = 512
STORAGE_BATCH_MAX_BYTES: Final = 8 * MIB
# Records and bytes per statement to a backend server, which must finish within `storage.timeout`. Larger values are written in
# chunks, small enough for a Redis with a proto-max-bulk-len of 1 MiB.
STORAGE_STATEMENT_COUNT: Final = 2048
STORAGE_STATEMENT_BYTES: Final = 4 * MIB
STORAGE_PART_BYTES: Final = 512 * KIB
STORAGE_FLUSH_SECONDS: Final = 0.005
STORAGE_QUEUE_MAX_COUNT: Final = 1_000_000
STORAGE_TIMEOUT_SECONDS: Final = 5.0
# The time that a storage node gets for each record of a unit, in addition to the time for its bytes.
STORAGE_UNIT_RECORD_SECONDS: Final = 0.002
STORAGE_RETRY_SECONDS: Final = 1.0
# Changes that a storage node rejects while it accepts others are retried with a backoff up to this delay, this many at a time.
STORAGE_REFUSED_SECONDS: Final = 300.0
STORAGE_REFUSED_COUNT: Final = 64
# A large value that changes in small steps is rewritten in full at most at this rate, within these intervals.
STORAGE_LONG_PER_SECOND_BYTES: Final = 4 * MIB
STORAGE_LONG_MIN_SECONDS: Final = 1.0
STORAGE_LONG_MAX_SECONDS: Final = 30.0
STORAGE_COLLECT_SECONDS: Final = 30.0
STORAGE_COLLECT_COUNT: Final = 1000
STORAGE_WRITES_MAX_COUNT: Final = 16_384
STORAGE_WRITES_MAX_BYTES: Final = 64 * MIB
STORAGE_MAP_FIRST_BYTES: Final = 1024 * MIB
STORAGE_MAP_MAX_BYTES: Final = 16 * 1024 * 1024 * MIB
STORAGE_FETCH_MAX_COUNT: Final = 4096
STORAGE_WARM_UP_COUNT: Final = 256
STORAGE_MEMBERS_SECONDS: Final = 0.5
STORAGE_FETCHES_MAX_COUNT: Final = 65_536
# Command batches that wait for space in the write-behind queue, and their size. Further ones are refused at once.
STORAGE_WAITING_MAX_COUNT: Final = 4096
STORAGE_WAITING_MAX_BYTES: Final = 256 * MIB
# The longest wait for a storage tier that makes progress, but never enough.
STORAGE_WAITING_MAX_SECONDS: Final = 60.0
# How often waiting commands are rechecked, in addition to each time the queue shrinks.
STORAGE_WAITING_LOOK_SECONDS: Final = 0.1
# Backfill compares this many keys and slots at a time, so an error repeats only that much.
STORAGE_COMPARED_COUNT: Final = 512
STORAGE_COMPARED_SLOTS_COUNT: Final = 1024
# Timeout for background requests to a storage node. Retrying sooner would only add load to a busy one.
STORAGE_SLOW_REQUEST_SECONDS: Final = 60.0
STORAGE_SCANS_COUNT: Final = 64
# The share of the write-behind queue that backfill may use.
STORAGE_FILLING_SHARE: Final = 0.5
STORAGE_SCRIPT_COUNT: Final = 64
STORAGE_SCRIPT_MAX_BYTES: Final = 1 * MIB

# Cuckoo filters
FILTER_KICKS_COUNT: Final = 256
FILTER_LEVELS_MAX_COUNT: Final = 16
FILTER_TABLE_MAX_LOG2: Final = 24
FILTERS_HELD_MAX_BYTES: Final = 512 * MIB
FILTER_PAGE_BUCKETS_COUNT: Final = 2048
FILTER_DELTA_MAX_BUCKETS_COUNT: Final = 4096
FILTER_PUSH_SECONDS: Final = 0.01
FILTER_BEAT_SECONDS: Final = 1.0
FILTER_AGE_SECONDS: Final = 3.0
FILTER_WHOLE_SECONDS: Final = 1.0
FILTER_PUSH_PAGES_COUNT: Final = 4
FILTER_BUILD_SLICE_COUNT: Final = 1000
FILTER_BUILD_SECONDS: Final = 0.01
FILTER_RECENT_MAX_COUNT: Final = 100_000

# Proxy
NEAR_MAX_AGE_SECONDS: Final = 10.0
# Keys that a node tracks per near cache, and invalidations that it queues while the proxy does not read.
NEAR_TRACKED_MAX_COUNT: Final = 1_000_000
NEAR_PENDING_MAX_COUNT: Final = 65_536
NEAR_PUSH_RETRY_SECONDS: Final = 0.05
# Keys that a node tracks for all clients with client-side caching (``tracking-table-max-keys``).
TRACKED_KEYS_MAX_COUNT: Final = 1_000_000
HEDGE_EXTRA_SHARE: Final = 0.05
HEDGE_BURST_COUNT: Final = 16.0
HEDGE_SAMPLES_COUNT: Final = 256
HEDGE_SAMPLES_MIN_COUNT: Final = 32
HEDGE_MIN_SECONDS: Final = 0.001
REPLICA_RECENT_SECONDS: Final = 1.0
REPLICA_RECENT_MAX_COUNT: Final = 100_000
BREAKER_FAILURES_COUNT: Final = 8
BREAKER_GRACE_SECONDS: Final = 3.0
BREAKER_BACKOFF_SECONDS: Final = 0.25
BREAKER_BACKOFF_MAX_SECONDS: Final = 5.0

# Fill leases
FILL_LEASE_MAX_SECONDS: Final = 60.0
FILL_LEASES_MAX_COUNT: Final = 100_000
FILL_LEASE_KEYS_MAX_BYTES: Final = 64 * MIB
"""The fill leases that clients may hold on one node, and the total size of their keys. Beyond either, a miss gets TRYAGAIN."""
FILL_LEASE_TAGS_MAX_COUNT: Final = 100_000
"""Tag invalidations that a store remembers for its fill leases. Beyond it, the oldest leases cannot fill any tagged value."""

# Loaders
LOADING_TTL_SECONDS: Final = 300.0
LOADING_NEGATIVE_TTL_SECONDS: Final = 5.0
LOADING_TIMEOUT_SECONDS: Final = 2.0
LOADING_CONCURRENCY_COUNT: Final = 64
LOADING_WAITING_MAX_COUNT: Final = 10_000
LOADING_NEGATIVES_MAX_COUNT: Final = 100_000
LOADING_KNOWN_MAX_COUNT: Final = 1_000_000
LOADING_RETRY_SECONDS: Final = 1.0
LOADING_ERROR_MAX_BYTES: Final = 200

# Local persistence
PERSIST_SEGMENT_BYTES: Final = 64 * MIB
# Bytes encoded at a time, and the size of a snapshot's batches. A batch of the log has all changes that are waiting.
PERSIST_BATCH_BYTES: Final = 1 * MIB
# Above this size, a deadline change is logged without the value.
PERSIST_DEADLINE_ONLY_MIN_BYTES: Final = KIB
PERSIST_PART_BYTES: Final = 8 * MIB
# A record is one frame, however long its key is.
PERSIST_RECORD_MAX_BYTES: Final = 2048 * MIB
PERSIST_READ_BYTES: Final = 256 * KIB
# The compiled core loads batches up to this size in one call; larger ones are read record by record.
PERSIST_WHOLE_BYTES: Final = 4 * MIB
PERSIST_SYNC_SECONDS: Final = 1.0
PERSIST_RETRY_SECONDS: Final = 1.0
PERSIST_SNAPSHOTS: Final = ("3600 1", "300 100", "60 10000")
PERSIST_SNAPSHOT_SYNC_BYTES: Final = 8 * MIB
# A snapshot is encoded in slices of this length, with this pause between them.
PERSIST_SLICE_SECONDS: Final = 0.001
PERSIST_REST_SECONDS: Final = 0.002
PERSIST_LOAD_SLICE_SECONDS: Final = 0.02
PERSIST_REWRITE_BYTES: Final = 64 * MIB
PERSIST_REWRITE_PERCENT: Final = 100
PERSIST_CHECK_SECONDS: Final = 1.0

# Plug-ins: a call that blocks the node for this long is logged.
PLUGIN_SLOW_SECONDS: Final = 0.05
# The changed keys that wait for a store plug-in, each counted with this overhead. Beyond the limit, the plug-in is reset.
CHANGED_KEYS_MAX_BYTES: Final = 128 * MIB
CHANGED_KEY_BYTES: Final = 100
# One call of `IKeyObserver.keys_changed` gets this many keys, or fewer if their values have this size.
CHANGED_KEYS_BATCH_COUNT: Final = 32
CHANGED_KEYS_BATCH_BYTES: Final = 256 * KIB
# A step of indexing grows to this while changes outpace it.
CHANGED_KEYS_STEP_MAX_SECONDS: Final = 0.02
# The clients that write an observer's keys wait while it has this much work, unless one of its calls has already taken this long.
CHANGED_KEYS_LAG_SECONDS: Final = 0.25
CHANGED_KEYS_STALL_SECONDS: Final = 10.0
# A node that has caught up waits this long for its plug-ins before it becomes a primary, if they have this much to process.
INDEXING_WAIT_MAX_SECONDS: Final = 300.0
INDEXING_BACKLOG_COUNT: Final = 2000
INDEXING_BACKLOG_SECONDS: Final = 2.0
# The delay before the rescan of a plug-in that has raised an exception. It doubles until a rescan succeeds.
PLUGIN_RESCAN_FIRST_SECONDS: Final = 0.1
PLUGIN_RESCAN_MAX_SECONDS: Final = 60.0

# Tracing
TRACED_KEYS_MAX_COUNT: Final = 1024
TRACED_KEY_MAX_BYTES: Final = 1024
TRACE_SPANS_MAX_COUNT: Final = 2048
TRACE_BATCH_MAX_COUNT: Final = 512
TRACE_FLUSH_SECONDS: Final = 5.0
# Raft
RAFT_VOTERS_MAX_COUNT: Final = 7
RAFT_MEMBERS_MAX_COUNT: Final = MAX_NODES_COUNT
RAFT_APPEND_MAX_BYTES: Final = 1 * MIB
# While proposals are in flight, a batch smaller than this waits for more writes: at most this long, and this long after those in
# flight have finished.
RAFT_GATHER_BYTES: Final = 16 * KIB
RAFT_GATHER_SECONDS: Final = 0.005
RAFT_GATHER_AGAIN_SECONDS: Final = 0.0005
# Followers outside the fastest majority get entries after this delay, or once these reach this size. If a follower in that majority
# stalls, a write is delayed by as much.
RAFT_SPARED_SECONDS: Final = 0.01
RAFT_SPARED_MAX_BYTES: Final = 64 * KIB
RAFT_INFLIGHT_MAX_COUNT: Final = 128
RAFT_INFLIGHT_MAX_BYTES: Final = 8 * MIB
RAFT_UNCOMMITTED_MAX_BYTES: Final = 64 * MIB
RAFT_CATCH_UP_MAX_BYTES: Final = 128 * MIB
RAFT_CHUNK_BYTES: Final = 1 * MIB
RAFT_SNAPSHOT_HEADER_MAX_BYTES: Final = 64 * KIB
RAFT_READS_MAX_COUNT: Final = 65_536
RAFT_REQUESTS_MAX_COUNT: Final = 1024
RAFT_SESSION_ANSWERS_MAX_COUNT: Final = 4096
RAFT_HEARTBEAT_SECONDS: Final = 0.1
RAFT_ELECTION_SECONDS: Final = 1.0
RAFT_SEGMENT_BYTES: Final = 16 * MIB
RAFT_RECORD_BYTES: Final = 1 * MIB
# Batches up to this size are written to the page cache on the event loop; larger ones by the I/O thread.
RAFT_LOOP_WRITE_MAX_BYTES: Final = 256 * KIB
RAFT_SNAPSHOT_SYNC_BYTES: Final = 8 * MIB
RAFT_JOURNAL_JOBS_MAX_COUNT: Final = 1024
RAFT_SNAPSHOT_AFTER_BYTES: Final = 64 * MIB
RAFT_KEEP_ENTRIES_COUNT: Final = 5_000
RAFT_OUT_AFTER_SECONDS: Final = 60.0
RAFT_PROPOSAL_SECONDS: Final = 5.0
RAFT_DISK_RETRY_SECONDS: Final = 1.0
RAFT_ANSWERS_MAX_COUNT: Final = 65_536
RAFT_ANSWER_SECONDS: Final = 5.0
RAFT_RESIGN_SECONDS: Final = 1.0
# How long a change to a quorum store's definition waits until the log has the restarts of all linked nodes.
STARTS_KNOWN_SECONDS: Final = 5.0
# How long a stopping node waits for other nodes to take over its slots.
STEP_DOWN_SECONDS: Final = 2.0
# A stopping node with the last complete copy of a slot waits this long for other replicas to catch up, and this long for one of
# them to connect.
LAST_COPY_WAIT_SECONDS: Final = 60.0
LAST_COPY_ABSENT_SECONDS: Final = 5.0
LAST_COPY_POLL_SECONDS: Final = 0.05
RAFT_PROPOSALS_MAX_COUNT: Final = RAFT_SESSION_ANSWERS_MAX_COUNT // 2
RAFT_PROPOSALS_MAX_BYTES: Final = 64 * MIB
RAFT_VALUE_MAX_BYTES: Final = 8 * MIB
RAFT_COMMAND_MAX_BYTES: Final = 8 * MIB
# A blob grows by patches, so it may exceed a command. It must fit into a snapshot frame together with its key.
RAFT_BLOB_MAX_BYTES: Final = 32 * MIB
# The default of json.document_max.
JSON_DOCUMENT_MAX_BYTES: Final = 16 * MIB
RAFT_ANSWER_MAX_BYTES: Final = 16 * MIB
RAFT_SNAPSHOT_PIECE_BYTES: Final = 256 * KIB
RAFT_EVICTION_BATCH_COUNT: Final = 256
# Entries that the leader searches for writes to a script's keys. Beyond that, the script's node compares digests.
RAFT_READ_SET_ENTRIES_COUNT: Final = 1024
# Pub/sub messages that one script holds back until its writes are committed.
RAFT_SCRIPT_MESSAGES_MAX_BYTES: Final = 64 * MIB
# Plug-in commands that share one proposal, and the size of their effects and replies.
RAFT_PLUGIN_GROUP_MAX_COUNT: Final = 256
RAFT_PLUGIN_GROUP_MAX_BYTES: Final = 256 * KIB
# How long new plug-in writes wait for another member to retry after a conflict on their keys.
RAFT_RETRY_PRIORITY_SECONDS: Final = 0.1
# A script on a raft store reserves its keys after this many conflicts, or after one if the attempt took this long.
RAFT_RESERVE_AFTER_CONFLICTS_COUNT: Final = 3
RAFT_RESERVE_AFTER_SECONDS: Final = 0.01
# How often a reservation is renewed, how long it outlasts its last renewal, and how long it is renewed at most.
RAFT_RESERVATION_RENEW_SECONDS: Final = 0.5
RAFT_RESERVATION_TTL_SECONDS: Final = 2.0
RAFT_RESERVATION_MAX_SECONDS: Final = 30.0
# A reservation of more keys than this covers the whole store.
RAFT_RESERVATION_KEYS_MAX_BYTES: Final = 16 * KIB
RAFT_LEVEL_ENTRIES_COUNT: Final = 1024

# Control plane
REMOVED_NODES_MAX_COUNT: Final = 1024
STORE_NAME_MAX_BYTES: Final = 64
STORE_REPLICAS_MAX_COUNT: Final = 16
USERS_MAX_COUNT: Final = 10_000
USER_NAME_MAX_BYTES: Final = 256
USER_RULES_MAX_BYTES: Final = 64 * KIB
PLAN_MAX_BYTES: Final = 1 * MIB
LIBRARIES_MAX_BYTES: Final = 4 * MIB
# The metadata of store plug-ins. The count is per store and plug-in. The total is in every Raft snapshot, and each entry adds its
# name, its value and the overhead to it.
METADATA_NAME_MAX_BYTES: Final = 1 * KIB
METADATA_VALUE_MAX_BYTES: Final = 256 * KIB
METADATA_ENTRIES_MAX_COUNT: Final = 1024
METADATA_MAX_BYTES: Final = 32 * MIB
METADATA_ENTRY_OVERHEAD_BYTES: Final = 1 * KIB
# How often a script that has flushed a store checks whether the store's metadata is deleted.
SCRIPT_POLL_SECONDS: Final = 0.001
# How long a change of metadata waits for members to report the plug-in, before it is refused.
METADATA_REPORT_SECONDS: Final = 2.0
MEMBER_TEXT_MAX_BYTES: Final = 255
SUSPICION_PHI: Final = 8.0
SUSPICION_WINDOW_COUNT: Final = 100
# Once the window has this many intervals, further samples replace its conservative initial estimates.
SUSPICION_SAMPLES_MIN_COUNT: Final = 4
SUSPICION_DEVIATION_MIN_SECONDS: Final = 0.1
SUSPICION_PAUSE_SECONDS: Final = 1.0
SUSPICION_REPORT_SECONDS: Final = 3.0
# A reply waits at most this long for a live member that does not catch up. The check for silent members runs this often.
BARRIER_MAX_SECONDS: Final = 3.0
BARRIER_CHECK_SECONDS: Final = 0.05
# How long a command or reply waits for another member to confirm pub/sub messages. After that, later ones may overtake them.
PUBLISH_ORDER_MAX_SECONDS: Final = 1.0
# After this many subscription changes, a member requests waivers. Each early revocation doubles the number, up to the maximum.
WAIVER_CHANGES_MIN_COUNT: Final = 64
WAIVER_CHANGES_MAX_COUNT: Final = 16_384
# How long commands wait for the end of a revoked waiver. After that they run, and may count too few or too many subscribers.
WAIVER_END_MAX_SECONDS: Final = 0.25
# Waived subscription changes are sent after this time, or when there are this many.
WAIVED_CHANGES_SECONDS: Final = 0.1
WAIVED_CHANGES_MAX_COUNT: Final = 1024
# A node that has not run for this long confirms its view before it serves. No shorter silence makes others suspect it.
STALL_SECONDS: Final = SUSPICION_PAUSE_SECONDS
# How long it waits for a leader if it may serve without one, and how often it retries. Held commands time out later than that.
STALL_CONFIRM_SECONDS: Final = 4.0
STALL_CONFIRM_RETRY_SECONDS: Final = 0.1
# How long it then holds confirmations while it is marked down, or lacks the link to a live member.
REJOIN_MAX_SECONDS: Final = 3.0
# Commands that began longer ago than this may have been in progress during a stall. With `STALL_SECONDS` and a heartbeat interval,
# it must stay below the silence after which a node is suspected.
REPLY_DELAY_MS: Final = 250
# How long the replies to such commands wait for the replicas.
REPLY_ACKS_SECONDS: Final = 2.0
# A node whose reactor is late reports to be busy this often, and for this long.
BUSY_INTERVAL_SECONDS: Final = 0.25
BUSY_TIMEOUT_SECONDS: Final = 10.0
# For this long after such a report, the requests on its link do not time out, and commands are retried beyond their deadline.
BUSY_RECENT_SECONDS: Final = 3.0
BUSY_KEEPALIVE_SECONDS: Final = 60
PLAN_REPORT_SECONDS: Final = 3.0
# The cluster state records this many former rings. The members of further ones count as having any slot.
FORMER_RINGS_MAX_COUNT: Final = 8
# After a ring change or a sync, a node waits this long to report that it has no former slots. It exceeds PLAN_REPORT_SECONDS.
FORMER_SLOTS_SECONDS: Final = 5.0
# How long a non-member's changes to other nodes' slots wait for ReportAnySlot. It outlasts an election.
NON_MEMBER_WAIT_SECONDS: Final = 5.0
# How long a command waits for a store to become sharded or unsharded. The switch itself continues.
SHARDING_SWITCH_SECONDS: Final = 60.0
# How long a node tries to record a store's use, and then how long it does not try. Commands meanwhile run on the sharded store.
SHARDING_REQUEST_SECONDS: Final = 10.0
SHARDING_RETRY_SECONDS: Final = 0.25
# How long cross-slot commands wait after a restart for the node to learn which stores are unsharded.
OUTDATED_STATE_SECONDS: Final = 3.0

# Sentinel
# The master names, besides the configured ones, for which a node publishes +switch-master. The least recently used is dropped.
SENTINEL_ALIASES_MAX_COUNT: Final = 64
# A node notifies the others of a name that its clients use at most this often.
SENTINEL_SHARE_SECONDS: Final = 10.0
# After SENTINEL REPLICAS, new connections from the client's host are shown the actual role for this long. Beyond the maximum
# count, the oldest referral is dropped. The reply waits at most the last of these for the other nodes to record it.
SENTINEL_REFERRAL_SECONDS: Final = 3.0
SENTINEL_REFERRALS_MAX_COUNT: Final = 4096
SENTINEL_REFERRAL_WAIT_SECONDS: Final = 0.05

# Scripts
SCRIPT_MEMORY_BYTES: Final = 256 * MIB
# Memory that a script may allocate between two checks of the limit.
SCRIPT_MEMORY_SLACK_BYTES: Final = 64 * MIB
LIBRARY_LOAD_SECONDS: Final = 0.5
# Cached scripts that were run with EVAL and never loaded with SCRIPT LOAD.
SCRIPTS_EVALUATED_MAX_COUNT: Final = 500
# Attempts of a script on a raft store whose keys keep changing concurrently.
SCRIPT_ATTEMPTS_MAX_COUNT: Final = 100
# How long a script blocks the event loop before it is first suspended, and how long each later slice runs.
SCRIPT_FIRST_SLICE_SECONDS: Final = 0.02
SCRIPT_SLICE_SECONDS: Final = 0.01
BUSY_SECONDS: Final = 5.0
# How long a node that stops waits for a script that has written. After that it keeps nothing of the script.
SCRIPT_STOP_SECONDS: Final = 20.0

# Start and shutdown: how often the service manager's timeout is extended, and how long twistd waits for a daemon to start.
SERVICE_MANAGER_EXTEND_SECONDS: Final = 10.0
START_WATCHED_SECONDS: Final = 10.0
# The event loop gives up after this many consecutive iterations that raise.
LOOP_FAILURES_MAX_COUNT: Final = 10
# The process then has this long for an orderly stop.
FAILED_STOP_SECONDS: Final = 30.0
# Start-up ends without readiness after this long without progress: if no other node has answered, if there is no leader, and
# otherwise. The last limit exceeds RAFT_OUT_AFTER_SECONDS, because a new node gets no slots until a dead one is out.
READY_ALONE_SECONDS: Final = 3.0
READY_NO_LEADER_SECONDS: Final = 10.0
READY_STALLED_SECONDS: Final = 90.0
# A new proxy waits this long for its links to the other members, without which its messages miss their subscribers.
READY_LINKS_SECONDS: Final = 2.0
READY_POLL_SECONDS: Final = 0.02
READY_REPORT_SECONDS: Final = 10.0
DRAIN_SECONDS: Final = 10.0
DRAIN_POLL_SECONDS: Final = 0.005
# A node that leaves the cluster stays a member for at most this long after it gave up its slots, to answer its clients.
LEAVE_DRAIN_SECONDS: Final = DRAIN_SECONDS + 5.0
# A node that finds its own removal in the log checks with the leader at this interval whether it has applied the whole log.
DEPARTURE_RETRY_SECONDS: Final = 0.25
# A draining node does not wait for a client that has read nothing for this long.
DRAIN_STALL_SECONDS: Final = 1.0
# A stopping node serves other commands for this long after its last blocking pop.
DRAIN_WORKERS_SECONDS: Final = 0.25

# The workers of a proxy

# Node ids and client ids contain a worker's number, so this limit is part of the protocol.
WORKERS_MAX_COUNT: Final = 64
# A worker that exits is restarted after a delay, which doubles unless the process has run for WORKER_STABLE_SECONDS.
WORKER_RESTART_FIRST_SECONDS: Final = 0.1
WORKER_RESTART_MAX_SECONDS: Final = 10.0
WORKER_STABLE_SECONDS: Final = 30.0
# The supervisor requests a worker's report at these intervals: during a start, and afterwards.
WORKER_START_POLL_SECONDS: Final = 0.1
WORKER_REPORT_SECONDS: Final = 1.0
# The timeout of a request to a worker, and of a worker's request that the supervisor passes on.
WORKER_REQUEST_SECONDS: Final = 2.0
WORKER_RELAY_SECONDS: Final = 2 * WORKER_REQUEST_SECONDS
# Further requests over a channel fail at once.
WORKER_REQUESTS_MAX_COUNT: Final = 100_000
# A worker is killed if it does not respond for this long, or does not stop within this time.
WORKER_HUNG_SECONDS: Final = 30.0
WORKER_STOP_SECONDS: Final = DRAIN_SECONDS + 3.0
# The output of a worker that has exited is read for at most this long. A longer log line is split.
WORKER_OUTPUT_SECONDS: Final = 1.0
WORKER_LOG_LINE_MAX_BYTES: Final = 1 << 20
# While no worker takes connections, the supervisor tries again at this interval.
WORKER_ACCEPT_RETRY_SECONDS: Final = 0.02
# Above this size, the invalidations that wait for another worker are replaced by one for all keys.
WORKER_INVALIDATIONS_MAX_BYTES: Final = 4 << 20
WORKER_REMOVAL_RETRY_SECONDS: Final = 5.0

# hypercache doctor

DOCTOR_DISK_FREE_SHARE: Final = 0.1
# The rest is for connections, buffers, fragmentation and Python itself.
DOCTOR_MAXMEMORY_SHARE: Final = 0.75
DOCTOR_EXPIRY_SECONDS: Final = 60 * 86_400.0

# Import, backup and restore

# A node ends a page of HYPERCACHE.DUMPSLOTS after the slot that reaches this size.
DUMP_PAGE_BYTES: Final = 4 * MIB
# A node holds snapshots for this many backups, and refuses more.
BACKUPS_MAX_COUNT: Final = 8
# The client's node renews the snapshots until the client disconnects or is idle. Without renewal, a node releases them.
BACKUP_RENEW_SECONDS: Final = 1.0
BACKUP_LEASE_SECONDS: Final = 30.0
BACKUP_IDLE_SECONDS: Final = 600.0
# How long a backup waits for an unreachable node before it starts again, and how often it starts.
BACKUP_RETRY_SECONDS: Final = 10.0
BACKUP_ATTEMPTS_COUNT: Final = 3
# A larger value is restored in parts, which expire if the tool dies.
RESTORE_PART_BYTES: Final = 4 * MIB
RESTORE_PART_TTL_SECONDS: Final = 3600
TRANSFER_BATCH_BYTES: Final = 256 * KIB
TRANSFER_TIMEOUT_SECONDS: Final = 60.0
# How long temporary errors of the target, or a lost connection to the source, are retried.
TRANSFER_RETRY_SECONDS: Final = 60.0
# An import confirms its writes after this time or this many bytes, and keeps them in memory until then.
IMPORT_CONFIRM_SECONDS: Final = 0.5
IMPORT_CONFIRM_BYTES: Final = 16 * MIB
# How often one run of an import empties the target and starts again, before it fails.
IMPORT_RESTARTS_MAX_COUNT: Final = 5
# How long no importer must be connected before the leader gives up a flushed import, ends the import mode of one that cannot be
# resumed, and gives up any other. The second covers an importer's attempts to reconnect.
IMPORT_FLUSHED_SECONDS: Final = 2.0
IMPORT_KILLED_SECONDS: Final = TRANSFER_TIMEOUT_SECONDS + TRANSFER_RETRY_SECONDS
IMPORT_ABANDONED_SECONDS: Final = 3600.0
IMPORT_WATCH_SECONDS: Final = 0.5
# How often an import publishes its progress, the length at which its texts are cut, and how many imports a member reports.
IMPORT_PROGRESS_SECONDS: Final = 1.0
IMPORT_PROGRESS_TEXT_MAX_CHARACTERS: Final = 200
IMPORT_PROGRESS_MAX_COUNT: Final = 32
# What an import has received from one primary, but not yet applied, waits in memory and then in a temporary file. Beyond that it
# waits at the source.
IMPORT_SPOOL_MEMORY_BYTES: Final = 4 * MIB
IMPORT_SPOOL_FILE_BYTES: Final = 4096 * MIB
# How much of each stream an import keeps. If a failover of the source loses more than that, the import starts again.
IMPORT_REWIND_BYTES: Final = 8 * MIB
# Keys that `import --follow` must copy again: how many are read at once, and how many may wait.
RECOPY_BATCH_COUNT: Final = 1000
RECOPY_MAX_COUNT: Final = 5_000_000
# An import reads fewer keys at once if their DUMP payloads would exceed this, judging by the previous ones.
RECOPY_BATCH_BYTES: Final = 4 * MIB
# `import --follow` without PSYNC. With more stale keys it compares all keys. A merge with more keys is refused.
IMPORT_STALE_MAX_COUNT: Final = 1_000_000
IMPORT_MERGED_MAX_COUNT: Final = 20_000_000
# Keys with a DUMP payload of this size that keep changing are read for at most this share of the time.
IMPORT_LARGE_KEY_BYTES: Final = 64 * KIB
IMPORT_LARGE_KEYS_SHARE: Final = 0.05
# How long it waits after Ctrl-C for the source's writers to stop, before it fails.
IMPORT_STOP_SECONDS: Final = 10.0

# Outbound feeds and external replicas (docs/internals/external-replicas.md)

FEEDS_MAX_COUNT: Final = 16
# A feed waits this long after a change, so that one unit has many. Half of it costs about 25 % more CPU time per change.
FEED_INTERVAL_SECONDS: Final = 0.02
# While the subscriber is not ready, a unit is cut at this many keys, which take a few milliseconds to encode.
FEED_UNIT_KEYS_COUNT: Final = 8192
FEED_PAGE_BYTES: Final = MIB
# A unit that repeats large values in full delays the next one, to keep them at this rate.
FEED_RESEND_BYTES_PER_SECOND: Final = 50 * MIB
# A poll waits this long for a change. A subscriber gives up after the silence, and a feed after the lease.
FEED_POLL_SECONDS: Final = 1.0
FEED_SILENCE_SECONDS: Final = 30.0
FEED_LEASE_SECONDS: Final = 60.0
FEED_CONFIRM_SECONDS: Final = 30.0
# How long a feed waits for a flush that another has reported, and how many keys may be left after one.
FEED_FLUSH_WAIT_SECONDS: Final = 1.0
FEED_RESEND_MAX_COUNT: Final = 100_000
REPLICA_BACKLOG_BYTES: Final = 16 * MIB
REPLICA_BUFFER_BYTES: Final = 256 * MIB
# How long a gateway tries to open the feeds, and how long it keeps those of a replica that is disconnected or silent.
REPLICA_OPEN_SECONDS: Final = 10.0
REPLICA_TIMEOUT_SECONDS: Final = 60.0

# Standby clusters (docs/internals/standby.md)

REMOTES_MAX_COUNT: Final = 4
REMOTE_ADDRESSES_MAX_COUNT: Final = 16
# A node cuts no unit while this much is unacknowledged. It copies and compares only below half of it.
REMOTE_WINDOW_BYTES: Final = 16 * MIB
REMOTE_QUERIES_MAX_COUNT: Final = 32
# Messages are sent in pieces of this size, and a few per reactor iteration.
REMOTE_PIECE_BYTES: Final = 128 * KIB
REMOTE_PIECES_PER_STEP_COUNT: Final = 4
REMOTE_FORWARD_WINDOW_BYTES: Final = 2 * MIB
# A backlog of up to this size, not counting its largest value, is one unit. A larger one is sent slot by slot.
REMOTE_ATOMIC_BYTES: Final = 16 * MIB
# One step of a copy or a comparison, and the pause after it as a multiple of its duration.
REMOTE_STEP_BYTES: Final = 128 * KIB
REMOTE_STEP_DIGESTS_COUNT: Final = 512
REMOTE_STEP_HASHED_COUNT: Final = 8192
REMOTE_STEP_SUMMARIES_COUNT: Final = 64
REMOTE_STEP_LISTED_COUNT: Final = 1024
REMOTE_STEP_PAUSE_FACTOR: Final = 3
REMOTE_STEP_PAUSE_MIN_SECONDS: Final = 0.002
REMOTE_STEP_PAUSE_MAX_SECONDS: Final = 0.1
REMOTE_REPAIR_SECONDS: Final = 600.0
# An idle node sends an empty unit this often. Changes that have waited longer are a backlog.
REMOTE_IDLE_SECONDS: Final = 0.25
REMOTE_EXCHANGE_SECONDS: Final = 0.5
# A silent remote is reported as offline, and later its link is closed.
REMOTE_OFFLINE_SECONDS: Final = 3.0
REMOTE_SILENCE_SECONDS: Final = 15.0
REMOTE_DIAL_SECONDS: Final = 5.0
REMOTE_ATTEMPTS_COUNT: Final = 4  # failed sessions in a row, after which a node tries the next address
REMOTE_RETRY_FIRST_SECONDS: Final = 0.05
REMOTE_RETRY_MAX_SECONDS: Final = 2.0
# Each retry sends the backlog again. While the standby is full, the delay grows until that stays below this rate.
REMOTE_FULL_BYTES_PER_SECOND: Final = 256 * KIB
REMOTE_FULL_RETRY_MAX_SECONDS: Final = 30.0
# How long a standby's primary waits for its replicas, and a node for the report of another.
REMOTE_REPLICAS_SECONDS: Final = 30.0
REMOTE_POLL_SECONDS: Final = 2.0
REMOTE_PROMOTE_SECONDS: Final = 10.0
REMOTE_COMMAND_SECONDS: Final = 60.0  # how much longer than usual a proxy waits for the reply to HYPERCACHE.REMOTE
# The standby's cluster state records this often up to when it has all writes, less the time that its logs may not have synced.
REMOTE_RECORD_SECONDS: Final = 60.0
REMOTE_UNSYNCED_SECONDS: Final = 30.0


def request_size(request: Sequence[bytes]) -> int:
    """Return the bytes that a request counts for in a size limit."""
    return max(sum(map(len, request)), ARGUMENT_MIN_BYTES * len(request))
