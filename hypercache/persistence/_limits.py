"""The limits that only `hypercache.persistence` uses."""

from typing import Final

from hypercache.limits import KIB, MIB

RAFT_RECORD_BYTES: Final = 1 * MIB
# Batches up to this size are written to the page cache on the event loop; larger ones by the I/O thread.
RAFT_LOOP_WRITE_MAX_BYTES: Final = 256 * KIB

RAFT_SNAPSHOT_SYNC_BYTES: Final = 8 * MIB
RAFT_JOURNAL_JOBS_MAX_COUNT: Final = 1024
