"""The limits that only `hypercache.roles.process` uses."""

from typing import Final

from hypercache.limits import MIB

# File descriptors reserved for the node's own files, peers and backends.
OWN_DESCRIPTORS_COUNT: Final = 128

# Peer links and replication

BULK_POLL_SECONDS: Final = 0.005

# Resident memory (docs/internals/memory.md)

MEMORY_CHECK_SECONDS: Final = 1.0
# The C heap is trimmed periodically if the process exceeds its data by both limits, and the data has changed within the window.
HEAP_TRIM_MIN_BYTES: Final = 4 * MIB
HEAP_TRIM_THRESHOLD_PERCENT: Final = 10
HEAP_TRIM_INTERVAL_SECONDS: Final = 5.0
HEAP_TRIM_WINDOW_SECONDS: Final = 60.0

# The garbage collector visits generation 1 again when that and the later collections have taken this long in total.
GC_YOUNG_SECONDS: Final = 0.003
# It visits all objects after this many collections of generation 1. A node must also exceed its data by both limits.
GC_FULL_AFTER_COUNT: Final = 900
GC_FULL_EXCESS_MIN_BYTES: Final = 16 * MIB
GC_FULL_EXCESS_PERCENT: Final = 25

# Last copies

# A stopping node with the last complete copy of a slot waits this long for another replica to connect.
LAST_COPY_ABSENT_SECONDS: Final = 5.0
LAST_COPY_POLL_SECONDS: Final = 0.05

# The log

# The lines that may wait for a slow destination. Further ones are dropped, and a later line has their number.
LOG_QUEUE_MAX_BYTES: Final = 4 * MIB
# How long a caller waits for its line to be written. Once that has failed, nobody waits until the queue is empty.
LOG_LINE_SECONDS: Final = 0.005
# How long a process that exits waits for its last lines.
LOG_EXIT_SECONDS: Final = 1.0

# Start and shutdown

# How often the service manager's timeout is extended.
SERVICE_MANAGER_EXTEND_SECONDS: Final = 10.0
# How long twistd waits for a daemon to start.
START_WATCHED_SECONDS: Final = 10.0
# After the event loop has given up (`LOOP_FAILURES_MAX_COUNT`), the process has this long for an orderly stop.
FAILED_STOP_SECONDS: Final = 30.0

READY_REPORT_SECONDS: Final = 10.0
