"""The limits that only `hypercache.remote` uses."""

from typing import Final

from hypercache.limits import KIB, MIB

REMOTE_ADDRESSES_MAX_COUNT: Final = 16
# A node cuts no unit while this much is unacknowledged. It copies and compares only below half of it.
REMOTE_WINDOW_BYTES: Final = 16 * MIB
# The largest request on the remote port. A standby also accepts one more value, if that is within its maxmemory.
REMOTE_REQUEST_MAX_BYTES: Final = 64 * MIB
REMOTE_VALUE_MAX_BYTES: Final = 4096 * MIB
REMOTE_QUERIES_MAX_COUNT: Final = 32
# Messages are sent in pieces of this size, and a few per reactor iteration.
REMOTE_PIECE_BYTES: Final = 128 * KIB
REMOTE_PIECES_PER_STEP_COUNT: Final = 4
REMOTE_FORWARD_WINDOW_BYTES: Final = 2 * MIB
# One step of a copy or a comparison, and the pause after it as a multiple of its duration.
REMOTE_STEP_BYTES: Final = 128 * KIB
REMOTE_STEP_DIGESTS_COUNT: Final = 512
REMOTE_STEP_HASHED_COUNT: Final = 8192
REMOTE_STEP_SUMMARIES_COUNT: Final = 64
REMOTE_STEP_LISTED_COUNT: Final = 1024
REMOTE_STEP_PAUSE_FACTOR: Final = 3
REMOTE_STEP_PAUSE_MIN_SECONDS: Final = 0.002
REMOTE_STEP_PAUSE_MAX_SECONDS: Final = 0.1
# An unsharded store is copied in steps if more keys are in slots of which the standby has nothing, as in a first copy.
REMOTE_ATOMIC_MISSING_COUNT: Final = 8192
# A slot with more than 1/N of its store's keys is copied last.
REMOTE_LARGE_SLOT_SHARE: Final = 1024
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
# The standby's cluster state records this often up to when it has all writes, less the time that its logs may not have synced.
REMOTE_RECORD_SECONDS: Final = 60.0
REMOTE_UNSYNCED_SECONDS: Final = 30.0
# A source also increases its checkpoint after it has sent changes, at this rate and burst. Each one is a commit in both clusters.
REMOTE_CHECKPOINTS_PER_SECOND: Final = 0.1
REMOTE_CHECKPOINT_BURST_COUNT: Final = 10
# How long a node of a standby tries to connect to the source's client port, and how often until that has succeeded.
SOURCE_PROBE_SECONDS: Final = 1.0
SOURCE_PROBE_INTERVAL_SECONDS: Final = 5.0
