"""The limits that only `hypercache.net` uses."""

from typing import Final

from hypercache.limits import KIB, MIB

# Wire protocol (wire-protocol.md, section 2)

FRAME_TIMEOUT_SECONDS_PER_MIB: Final = 1.0

# Client port (the same values as Redis, if Redis has the limit)

# A large request or reply is in memory up to this many times on its way through a node.
CLIENT_COPIES_COUNT: Final = 3
# Concurrent large requests take at most 1/N of the free memory, because the other nodes forward and replicate theirs too. A request
# counts for this long while it arrives, and is refused if it cannot run alone within the second time.
LARGE_REQUESTS_SHARE: Final = 3
LARGE_REQUEST_TURN_SECONDS: Final = 1.0
LARGE_REQUEST_WAIT_SECONDS: Final = 20.0
LARGE_REQUEST_POLL_SECONDS: Final = 0.002
# A client is paused when its unsent replies reach 1/N of the room that the process has left.
CLIENT_PAUSE_SHARE: Final = 4
# The memory of a watched key, a subscription or a tracked prefix, besides its name.
CLIENT_ENTRY_BYTES: Final = 200
# The memory of an idle connection with TLS, and the number of connections that a lack of memory never refuses.
CONNECTION_BYTES: Final = 64 * KIB
CLIENTS_KEPT_COUNT: Final = 128
# A lower ``maxmemory-clients`` counts as this, as in Redis.
CLIENTS_MEMORY_MIN_BYTES: Final = 128 * KIB
# A client that reads as fast as the node writes gets this much at a time; other clients are served in between.
OUTPUT_TURN_BYTES: Final = 2 * MIB
OUTPUT_TURN_PAUSE_SECONDS: Final = 0.0005
# How long a node waits for another one to release the default port for Redis Cluster clients; then it fails to start.
PORT_RELEASE_SECONDS: Final = 10.0

READ_CHUNK_BYTES: Final = 32 * KIB
# Clients over the limit that have not read their error reply yet.
REFUSED_CLIENTS_MAX_COUNT: Final = 16
# Connections over the limit that administrators may use. Their descriptors count among the node's own.
RESERVED_CLIENTS_COUNT: Final = 16
# How long such a connection may stay without a request. It covers a TLS handshake.
RESERVED_SILENCE_SECONDS: Final = 1.0
# While the limit is reached, the log says so at this interval.
FULL_REPORTS_SECONDS: Final = 60.0
# How long a killed client's connection stays open for the replies to the commands that have begun.
LAST_REPLIES_SECONDS: Final = 10.0

# Peer links and replication

CREDENTIALS_MAX_COUNT: Final = 100_000
CREDENTIALS_FILE_MAX_BYTES: Final = 64 * MIB
REPORTS_MAX_COUNT: Final = 100
FOREIGN_REPORTS_SECONDS: Final = 60.0
# Minimum interval between log lines about an ongoing outage: with a new reason, and with the same reason.
OUTAGE_CHANGED_SECONDS: Final = 10.0
OUTAGE_REPEATED_SECONDS: Final = 300.0

PERIODIC_TASK_REPORT_SECONDS: Final = 60.0
CERTIFICATE_BACKDATE_SECONDS: Final = 3600.0
INFLATED_BATCH_BYTES: Final = 1 * MIB
# A node becomes idle after this long without activity.
REST_AFTER_SECONDS: Final = 2.0

# Tracing

TRACE_SPANS_MAX_COUNT: Final = 2048
TRACE_BATCH_MAX_COUNT: Final = 512
TRACE_FLUSH_SECONDS: Final = 5.0

# The event loop

# A cycle of this length is a pause, which gets a name. It is also the interval between the samples of its stack.
LOOP_PAUSE_SECONDS: Final = 0.01
# A member reports its longest pause of this time.
LOOP_PAUSE_KEPT_SECONDS: Final = 600.0
# An iteration serves no further opening or closing connection after this time. The others wait for the next one.
LOOP_CONNECTIONS_SECONDS: Final = 0.002

# Start and shutdown

# The event loop gives up after this many consecutive iterations that raise.
LOOP_FAILURES_MAX_COUNT: Final = 10
