"""Named limits. Each is a bound on memory, time or work; its unit is the last word of its name.

What an operator may want to change is a setting (``hypercache.config``) whose default stands here.
"""

from __future__ import annotations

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
FRAME_TIMEOUT_SECONDS_PER_MIB: Final = 1.0
RECEIVE_BUDGET_BYTES: Final = 512 * MIB
COMPRESSION_THRESHOLD_BYTES: Final = 1024
LEB128_MAX_BYTES: Final = 10
TRACE_MAX_HOPS: Final = 16
TRACEPARENT_MAX_BYTES: Final = 512
SIGNATURE_BYTES: Final = 16

# RESP door (Redis's own figures where it has them)
VALUE_MAX_BYTES: Final = 512 * MIB
INLINE_MAX_BYTES: Final = 64 * KIB
GLOB_PATTERN_MAX_BYTES: Final = 64 * KIB
ARGUMENTS_MAX_COUNT: Final = 1024 * 1024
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
# A client that reads as fast as it is written to gets so much at a time, and others their turn in between.
OUTPUT_TURN_BYTES: Final = 2 * MIB
OUTPUT_TURN_PAUSE_SECONDS: Final = 0.0005
# A command that may take long runs for so long at a time, and others are served in between.
STEP_SECONDS: Final = 0.001
STEP_PAUSE_SECONDS: Final = 0.001
# Of a long string, so much is worked through at once, and more in a thread.
WORK_AT_ONCE_BYTES: Final = 512 * KIB
OUTPUT_STALL_SECONDS: Final = 60.0
CLIENTS_MAX_COUNT: Final = 10_000
# What a program may have asked over one connection and not been answered yet (`hypercache.client`).
CLIENT_REQUESTS_MAX_COUNT: Final = 100_000
CLIENT_TIMEOUT_SECONDS: Final = 5.0
# Of requests that a server does not read, behind what the system takes.
CLIENT_UNREAD_MAX_BYTES: Final = 256 * MIB
# Connections that a program has for single requests which may last: BLPOP, transactions that watch keys; and how many of them
# stay open to a server when nobody needs them.
CLIENT_SINGLE_MAX_COUNT: Final = 1000
CLIENT_SINGLE_IDLE_COUNT: Final = 8
# How a program's requests are tried again: the first pause, and the longest.
CLIENT_RETRY_FIRST_SECONDS: Final = 0.01
CLIENT_RETRY_MAX_SECONDS: Final = 0.25
# From the port for clients to that for clients of Redis Cluster, where the settings do not say.
CLUSTER_CLIENTS_PORT_STEP: Final = 3000
# How long a node waits for another one to release such a default port; then it fails to start.
PORT_RELEASE_SECONDS: Final = 10.0
READ_CHUNK_BYTES: Final = 32 * KIB
TCP_KEEPALIVE_SECONDS: Final = 300
# Clients beyond the bound that have not taken the word of that.
REFUSED_CLIENTS_MAX_COUNT: Final = 16

# What is kept of the files that may be open: for operators, and for the node's own files, members and backends.
OPERATORS_MAX_COUNT: Final = 32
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
TLS_CHECK_SECONDS: Final = 1.0
TLS_FILE_MAX_BYTES: Final = 1 * MIB
TLS_WRITE_BYTES: Final = 256 * KIB
TLS_EXPIRY_CHECK_SECONDS: Final = 24 * 3600.0
TLS_EXPIRY_WARNING_SECONDS: Final = 14 * 24 * 3600.0
REPORTS_MAX_COUNT: Final = 100
REPORTS_SECONDS: Final = 10.0
FOREIGN_REPORTS_SECONDS: Final = 60.0
# Of what fails all the time, how long after one line another one follows: about something else, and about the same.
OUTAGE_CHANGED_SECONDS: Final = 10.0
OUTAGE_REPEATED_SECONDS: Final = 300.0
DUTY_REPORTS_SECONDS: Final = 60.0
CERTIFICATE_LIFE_DAYS: Final = 365
AUTHORITY_LIFE_DAYS: Final = 3650
CERTIFICATE_BACKDATE_SECONDS: Final = 3600.0
LINK_IDLE_SECONDS: Final = 300.0
REQUEST_TIMEOUT_SECONDS: Final = 5.0
REQUESTS_MAX_COUNT: Final = 65_536
REQUEST_ATTEMPTS_COUNT: Final = 3
REQUEST_RETRY_FIRST_SECONDS: Final = 0.05
REQUEST_RETRY_MAX_SECONDS: Final = 2.0
# Where the buckets of durations end, from 100 ns to 100 s: ten a decade, each 1.28 times as long as the one before at most.
_LATENCY_STEPS: Final = (1, 1.25, 1.6, 2, 2.5, 3.15, 4, 5, 6.3, 8)
LATENCY_BOUNDS_SECONDS: Final = (*(float(f"{step}e{exponent}") for exponent in range(-7, 2) for step in _LATENCY_STEPS), 100.0)
BATCH_MAX_COUNT: Final = 4096
BATCH_MAX_BYTES: Final = 256 * KIB
ANSWERS_DELAY_SECONDS: Final = 0.005
# Where nothing more comes that takes an answer to several requests along, it waits so long; to so many requests it is.
JOINT_ANSWERS_SECONDS: Final = 0.02
JOINT_ANSWERS_COUNT: Final = 256
STREAMS_MAX_COUNT: Final = 1024
STREAM_WINDOW_COUNT: Final = 100
STREAM_WINDOW_BYTES: Final = 4 * MIB
STREAM_OUTBOX_MAX_COUNT: Final = 100
STREAM_TURN_BYTES: Final = 64 * KIB
STREAM_SHARE_BYTES: Final = 16 * KIB
STREAMS_HELD_MAX_BYTES: Final = 256 * MIB
# Messages that exceed a frame, or are longer than this, travel in parts: how long one may be, and a part; how many may arrive over
# one link at once; what those of all links may take together.
TRANSFER_MIN_BYTES: Final = 16 * MIB
TRANSFER_MAX_BYTES: Final = 1024 * MIB + 64 * KIB
TRANSFER_PART_BYTES: Final = 256 * KIB
TRANSFERS_MAX_COUNT: Final = 4
TRANSFERS_HELD_MAX_BYTES: Final = 2 * TRANSFER_MAX_BYTES
COMPRESSION_RATIO_MAX: Final = 1000
COMPRESSION_WINDOW_MAX_BYTES: Final = 8 * MIB
INFLATED_BATCH_BYTES: Final = 1 * MIB
RATE_BURST_COUNT: Final = 10_000
JOIN_TIMEOUT_SECONDS: Final = 5.0
# A node with a configured cluster id listens this long for members before it founds the cluster. It is below
# FORWARD_TIMEOUT_SECONDS, so that a command that arrives meanwhile succeeds.
FOUNDING_WAIT_SECONDS: Final = 4.0
HEARTBEAT_INTERVAL_SECONDS: Final = 0.5
# A node rests when nothing has happened for so long. It then wakes up once in so many seconds, and sends a member that it hears
# anyway one heartbeat in so many, which tells its clock.
REST_AFTER_SECONDS: Final = 2.0
REST_TICK_SECONDS: Final = 0.5
REST_HEARTBEATS_COUNT: Final = 4
LINK_SILENCE_SECONDS: Final = 5.0
LINK_LINGER_SECONDS: Final = 5.0
INCUMBENT_SILENCE_SECONDS: Final = 2.0
# A member that was not heard for this long, and for at least this many heartbeats, is probed through this many others at a time.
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
REPLICATION_SLICE_COUNT: Final = 512
REPLICATION_PUT_OFF_MAX_COUNT: Final = 4096
# Where so many keys wait, those that were set are told in one request: how many, and about how many bytes.
REPLICATION_RUN_MIN_COUNT: Final = 2
REPLICATION_RUN_COUNT: Final = 128
REPLICATION_RUN_BYTES: Final = 64 * KIB
# A value so long is not sent back to the replica that forwarded it; to keep a shorter one costs more time than to send it.
# For how long the primary refers to what the replica keeps, and how much that keeps for one link.
KEPT_VALUE_MIN_BYTES: Final = 64 * KIB
KEPT_COMMANDS_SECONDS: Final = 0.05
KEPT_COMMANDS_MAX_BYTES: Final = 16 * MIB
# A change of a value that is at least so long may travel as the command that made it. How much a store remembers of such commands,
# and of one key; of how many keys a feed remembers what its peer has, and how long those keys may be.
AMENDED_VALUE_MIN_BYTES: Final = 8 * KIB
OPERATION_LOG_MAX_BYTES: Final = 16 * MIB
OPERATION_LOG_KEY_MAX_BYTES: Final = 2 * MIB
OPERATION_LOG_KEY_MAX_COUNT: Final = 8192
ACKNOWLEDGED_MAX_COUNT: Final = 16384
ACKNOWLEDGED_KEY_MAX_BYTES: Final = 1024
# The arguments of all commands between MULTI and EXEC.
TRANSACTION_MAX_BYTES: Final = 256 * MIB
WATCHED_MISSING_MAX_BYTES: Final = 32 * MIB
"""Memory per store for watched keys that do not exist, about 120,000 keys. Beyond it, EXEC aborts for the oldest watches."""
# For a member whose memory is full: how many keys are evicted in one turn, and how many may be due, by member and store.
REMOTE_EVICTION_SLICE_COUNT: Final = 64
REMOTE_EVICTION_MAX_COUNT: Final = 4096
REPLICATION_RETRY_FIRST_MS: Final = 200
REPLICATION_RETRY_MAX_MS: Final = 5000
RECONNECT_FIRST_SECONDS: Final = 0.1
RECONNECT_MAX_SECONDS: Final = 5.0
CLOCK_SKEW_MAX_SECONDS: Final = 60.0
MAX_NODES_COUNT: Final = 1024
VNODES_COUNT: Final = 128
VNODES_MAX_COUNT: Final = 4096

# Slots, forwarding, anti-entropy
REPLICAS_COUNT: Final = 3
FORWARD_TIMEOUT_SECONDS: Final = 5.0
# Of that, how long a command may wait for room at the node that runs it; then it is sent there again, so often at most.
FORWARD_WAIT_SHARE: Final = 0.25
FORWARD_WAITS_MAX_COUNT: Final = 64
FORWARD_RETRY_FIRST_SECONDS: Final = 0.01
FORWARD_RETRY_MAX_SECONDS: Final = 0.25
# For so long after a change of the ring clients are not redirected: who has not heard of it would send them back.
REDIRECT_DELAY_SECONDS: Final = 1.0
# How long clients of Redis Cluster may take to ask each node for what one of them does for all.
ASKED_OF_ALL_SECONDS: Final = 10.0
FORWARD_BATCH_BYTES: Final = 1 * MIB
FORWARD_REPLIES_BYTES: Final = 4 * MIB
FORWARD_REPLIES_SLICE_BYTES: Final = 64 * KIB
# About so many keys each node lists at once, of those that many are asked for.
SHARE_KEYS_COUNT: Final = 1000
FLUSH_AHEAD_MAX_SECONDS: Final = 86_400.0
BLOCKED_SLICE_SECONDS: Final = 3.0
"""How often a node looks again for clients that wait for keys, and for how long it asks another node at a time."""
BLOCKED_SLICE_COUNT: Final = 64
BLOCKED_PAUSE_SECONDS: Final = 0.002
"""So many of these keys it looks at in one go, and rests so long before it looks at more."""
BLOCKED_PRIORITY_SECONDS: Final = 0.25
"""How long a command that removes data waits at most for blocked clients to be served first, e.g. by a node that has died."""

EMPTYING_SLICE_COUNT: Final = 512
FORWARDS_MAX_COUNT: Final = 65_536
# What waits for other nodes: commands of up to a batch, and longer ones; one alone may be as long as it likes.
FORWARD_MAX_BYTES: Final = 64 * MIB
FORWARD_LONG_MAX_BYTES: Final = 1024 * MIB
REPAIR_INTERVAL_SECONDS: Final = 10.0
REBALANCE_BYTES_PER_SECOND: Final = 32 * MIB
LEASE_SECONDS: Final = 2.0
LEASE_GRANTS_WAITING_MAX_COUNT: Final = 4096
# Keys whose latest change no majority holds yet, and answers that wait for one; at the bound commands are refused before they run.
QUORUM_KEYS_MAX_COUNT: Final = 100_000
QUORUM_WAITERS_MAX_COUNT: Final = 65_536
TAKEOVER_RETRY_SECONDS: Final = 0.5
QUORUM_TICK_SECONDS: Final = 0.1
# Before a planned change of primaries: how long pending writes may take to finish, and how long new commands are held back.
QUORUM_DRAIN_SECONDS: Final = 0.5
QUORUM_DRAIN_POLL_SECONDS: Final = 0.001
QUORUM_PAUSE_SECONDS: Final = 1.5
# A replica stops waiting to catch up with a slot whose takeover has lasted for so many leases.
QUORUM_STUCK_LEASES_COUNT: Final = 4
# For so long all nodes must have been there before the first old deletion is forgotten.
QUORUM_WHOLE_SECONDS: Final = 600.0
# Slots that are compared in one request; records that are written or told in one; such requests to one replica that are unanswered.
QUORUM_COMPARE_COUNT: Final = 1024
QUORUM_BATCH_COUNT: Final = 256
QUORUM_BATCH_BYTES: Final = 256 * KIB
# What a message keeps free beside the longest value.
QUORUM_FRAME_SPARE_BYTES: Final = 64 * KIB
# Compiled code makes values of up to so much without a look at a store's bound (`PENDING_BATCH_BYTES` in
# core/engine/forwarding.pxi).
QUORUM_UNCHECKED_VALUE_BYTES: Final = 1 * MIB
QUORUM_WINDOW_COUNT: Final = 8
QUORUM_RETRY_SECONDS: Final = 0.05
# Slots in one pull, so many that it tells of about so many keys and brings about so many bytes; pulls of one node at once; slots of
# a replica that was away that are compared a tick.
QUORUM_PULL_SLOTS_COUNT: Final = 64
QUORUM_PULL_KEYS_COUNT: Final = 2000
QUORUM_PULL_BYTES: Final = 1 * MIB
QUORUM_PULLS_COUNT: Final = 4
QUORUM_SWEEP_SLOTS_COUNT: Final = 128
# Messages that wait until this node has applied what their sender has; for how long.
QUORUM_HELD_MAX_COUNT: Final = 4096
QUORUM_HELD_SECONDS: Final = 2.0
QUORUM_EXPIRE_COUNT: Final = 256
# What anti-entropy does at once, in records that are written or sent (four that are looked at count as one); how long it rests
# then.
ANTI_ENTROPY_SLICE_COUNT: Final = 256
ANTI_ENTROPY_REST_MIN_SECONDS: Final = 0.0005
ANTI_ENTROPY_REST_MAX_SECONDS: Final = 0.01
# Digests in one request, of about so many records; pulls of one peer at once, and that it may have served; slots in one pull, so
# many that it brings about so many records; what one answer may want. A message of records always fits into a small frame.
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
# How often there is a look at whether something is due, and how long it rests between two parts of what is.
REPAIR_LOOK_SECONDS: Final = 0.25
REPAIR_TICK_SECONDS: Final = 0.025
REPAIR_RECORDS_COUNT: Final = 1024
# Slots that are compared by one digest, where not more than `REPAIR_RECORDS_COUNT` records have changed in them.
REPAIR_JOINT_SLOTS_COUNT: Final = 1024
# Such digests that a store remembers while it does not change.
JOINT_DIGESTS_MAX_COUNT: Final = 256
REPAIR_DOUBT_SECONDS: Final = 1.0
REPAIR_DOUBTS_MAX_COUNT: Final = 65_536
REPAIR_STRIKES_COUNT: Final = 8
# A deletion is remembered at least so long after all replicas were seen in sync.
TOMBSTONE_SETTLE_SECONDS: Final = 60.0

# Stores
DATABASES_COUNT: Final = 16
STORES_MAX_COUNT: Final = 256
TOMBSTONES_MAX_COUNT: Final = 1_000_000
TOMBSTONE_TTL_SECONDS: Final = 24 * 3600.0
# A version vector names so many nodes, those that wrote last.
VECTOR_NODES_MAX_COUNT: Final = 16
EVICTION_SAMPLES_COUNT: Final = 5
EVICTION_STEPS_PER_MS_COUNT: Final = 250
EXPIRY_TICK_SECONDS: Final = 0.1
EXPIRY_TICK_BUDGET_SECONDS: Final = 0.005
# Background work in the stores: no client waits for longer than a step, and it takes a quarter of the time at most.
TENDING_STEP_SECONDS: Final = 0.001
TENDING_PAUSE_SECONDS: Final = 0.003

# Storage tier
STORAGE_BATCH_COUNT: Final = 512
STORAGE_BATCH_MAX_BYTES: Final = 8 * MIB
# Of records, what one statement to a server has at most: it must end within `storage.timeout`. A longer value goes in parts of so
# many bytes; a Redis that allows no more than 1 MiB at once (proto-max-bulk-len) takes them, too.
STORAGE_STATEMENT_COUNT: Final = 2048
STORAGE_STATEMENT_BYTES: Final = 4 * MIB
STORAGE_PART_BYTES: Final = 512 * KIB
STORAGE_FLUSH_SECONDS: Final = 0.005
STORAGE_QUEUE_MAX_COUNT: Final = 1_000_000
STORAGE_TIMEOUT_SECONDS: Final = 5.0
STORAGE_RETRY_SECONDS: Final = 1.0
# What a storage node refuses while it takes others is brought again at intervals that grow up to this, so many changes at once.
STORAGE_REFUSED_SECONDS: Final = 300.0
STORAGE_REFUSED_COUNT: Final = 64
# A long value that changes in small steps is written whole to storage nodes no faster than this, and how far they may be behind.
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
# Runs of commands that wait until the storage tier has taken something, and what they hold; more are refused at once.
STORAGE_WAITING_MAX_COUNT: Final = 4096
STORAGE_WAITING_MAX_BYTES: Final = 256 * MIB
# How long one may wait for a storage tier that takes something all the time, and never enough.
STORAGE_WAITING_MAX_SECONDS: Final = 60.0
# How often those who wait are looked at, besides whenever the storage tier has taken something.
STORAGE_WAITING_LOOK_SECONDS: Final = 0.1
# What every storage node must have is compared in pieces of so many keys, and of so many slots: a fault costs one piece.
STORAGE_COMPARED_COUNT: Final = 512
STORAGE_COMPARED_SLOTS_COUNT: Final = 1024
# How long a storage node may take for an answer that no client waits for. Asked again sooner, a busy one would only be busier.
STORAGE_PATIENCE_SECONDS: Final = 60.0
STORAGE_SCANS_COUNT: Final = 64
# Of the queue's bound, what filling a storage node may take of it.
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
# Keys that a node remembers to have given to one near cache, and changes of them that wait while the proxy does not read.
NEAR_TRACKED_MAX_COUNT: Final = 1_000_000
NEAR_PENDING_MAX_COUNT: Final = 65_536
NEAR_PUSH_RETRY_SECONDS: Final = 0.05
# Keys that a node remembers for all its clients that track what they read (``tracking-table-max-keys``).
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
# What is encoded and written at once; a larger turn takes several.
PERSIST_BATCH_BYTES: Final = 1 * MIB
PERSIST_PART_BYTES: Final = 8 * MIB
# A record is one frame, however long its key is.
PERSIST_RECORD_MAX_BYTES: Final = 2048 * MIB
PERSIST_READ_BYTES: Final = 256 * KIB
# The compiled core takes whole batches of up to so many bytes; longer ones are read one record at a time.
PERSIST_WHOLE_BYTES: Final = 4 * MIB
PERSIST_SYNC_SECONDS: Final = 1.0
PERSIST_RETRY_SECONDS: Final = 1.0
PERSIST_SNAPSHOTS: Final = ("3600 1", "300 100", "60 10000")
PERSIST_SNAPSHOT_SYNC_BYTES: Final = 8 * MIB
# A snapshot is encoded for so long at a time, and rests for so long in between.
PERSIST_SLICE_SECONDS: Final = 0.001
PERSIST_REST_SECONDS: Final = 0.002
PERSIST_LOAD_SLICE_SECONDS: Final = 0.02
PERSIST_REWRITE_BYTES: Final = 64 * MIB
PERSIST_REWRITE_PERCENT: Final = 100
PERSIST_CHECK_SECONDS: Final = 1.0

# Plug-ins: a call that holds the node up for so long is told of.
PLUGIN_SLOW_SECONDS: Final = 0.05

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
# Few writes, of fewer bytes than that, wait for others while more are under way; for how long, and for how long once those are
# answered.
RAFT_GATHER_BYTES: Final = 16 * KIB
RAFT_GATHER_SECONDS: Final = 0.005
RAFT_GATHER_AGAIN_SECONDS: Final = 0.0005
# Followers that no majority needs are sent entries so late, or once these have so many bytes. A write waits as long where one
# that is needed stalls.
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
# What the loop writes into the page cache itself; a batch of more entries' bytes goes through the journal's thread.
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
# How long a change of a store of level quorum waits until the log knows of the nodes that have just started.
STARTS_KNOWN_SECONDS: Final = 5.0
# How long a node that stops waits for others to serve what it served.
PARTING_SECONDS: Final = 2.0
# A stopping node with the last complete copy of a slot waits this long for other replicas to catch up, and this long for one of
# them to connect.
LAST_COPY_WAIT_SECONDS: Final = 60.0
LAST_COPY_ABSENT_SECONDS: Final = 5.0
LAST_COPY_POLL_SECONDS: Final = 0.05
RAFT_PROPOSALS_MAX_COUNT: Final = RAFT_SESSION_ANSWERS_MAX_COUNT // 2
RAFT_PROPOSALS_MAX_BYTES: Final = 64 * MIB
RAFT_VALUE_MAX_BYTES: Final = 8 * MIB
RAFT_COMMAND_MAX_BYTES: Final = 8 * MIB
RAFT_ANSWER_MAX_BYTES: Final = 16 * MIB
RAFT_SNAPSHOT_PIECE_BYTES: Final = 256 * KIB
RAFT_EVICTION_BATCH_COUNT: Final = 256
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
MEMBER_TEXT_MAX_BYTES: Final = 255
SUSPICION_PHI: Final = 8.0
SUSPICION_WINDOW_COUNT: Final = 100
SUSPICION_DEVIATION_MIN_SECONDS: Final = 0.1
SUSPICION_PAUSE_SECONDS: Final = 1.0
SUSPICION_REPORT_SECONDS: Final = 3.0
# A node that has not run for this long confirms its view before it serves. No shorter silence makes others suspect it.
STALL_SECONDS: Final = SUSPICION_PAUSE_SECONDS
# How long it waits for a leader if it may serve without one, and how often it asks. Held commands time out later than that.
STALL_CONFIRM_SECONDS: Final = 4.0
STALL_CONFIRM_RETRY_SECONDS: Final = 0.1
PLAN_REPORT_SECONDS: Final = 3.0

# Scripts
SCRIPT_MEMORY_BYTES: Final = 256 * MIB
# What is taken between two looks at the memory.
SCRIPT_MEMORY_SLACK_BYTES: Final = 64 * MIB
LIBRARY_LOAD_SECONDS: Final = 0.5
# Scripts that were evaluated, and never loaded.
SCRIPTS_EVALUATED_MAX_COUNT: Final = 500
# How often one runs on a store of level raft until its keys have stayed as they were meanwhile.
SCRIPT_ATTEMPTS_MAX_COUNT: Final = 100
# How long a script holds the loop up before it is set aside, and then each time.
ASIDE_FIRST_SECONDS: Final = 0.02
ASIDE_SLICE_SECONDS: Final = 0.01
BUSY_SECONDS: Final = 5.0
# How long a node that stops waits for a script that has written. After that it keeps nothing of the script.
SCRIPT_STOP_SECONDS: Final = 20.0

# Start and shutdown: how often a service manager hears that they go on, and for how long twistd waits for a daemon's start.
MANAGER_PATIENCE_SECONDS: Final = 10.0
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
READY_POLL_SECONDS: Final = 0.02
READY_REPORT_SECONDS: Final = 10.0
DRAIN_SECONDS: Final = 10.0
# A node that leaves the cluster stays a member for at most this long after it gave up its slots, to answer its clients.
LEAVE_DRAIN_SECONDS: Final = DRAIN_SECONDS + 5.0
# Who reads nothing for so long of what waits for it is not waited for.
DRAIN_STALL_SECONDS: Final = 1.0
