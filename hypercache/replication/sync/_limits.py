"""The limits that only `hypercache.replication.sync` uses."""

from typing import Final

from hypercache.limits import KIB

# Records that anti-entropy writes or sends per slice (four that it only examines count as one), and the pause between slices.
ANTI_ENTROPY_SLICE_COUNT: Final = 256
ANTI_ENTROPY_REST_MIN_SECONDS: Final = 0.0005
ANTI_ENTROPY_REST_MAX_SECONDS: Final = 0.01
# So many records count as one if the compiled core encodes or applies them.
COMPILED_RECORDS_PER_COST: Final = 4
# One digest request: its digests and approximate records. Concurrent pulls from one peer, and served to one peer. Slots per pull,
# chosen to list or bring about this many records. A message of records always fits into a small frame.
ANTI_ENTROPY_DIGESTS_COUNT: Final = 128
ANTI_ENTROPY_DIGESTS_RECORDS_COUNT: Final = 2048
ANTI_ENTROPY_PULLS_COUNT: Final = 8
ANTI_ENTROPY_SERVED_MAX_COUNT: Final = 64
ANTI_ENTROPY_SLOTS_FIRST_COUNT: Final = 8
ANTI_ENTROPY_SLOTS_COUNT: Final = 64
ANTI_ENTROPY_PULL_RECORDS_COUNT: Final = 4096
ANTI_ENTROPY_MESSAGE_BYTES: Final = 48 * KIB
ANTI_ENTROPY_WANTED_MAX_COUNT: Final = 65_536
ANTI_ENTROPY_DIFFERING_MAX_COUNT: Final = 256

ANTI_ENTROPY_RETRY_FIRST_SECONDS: Final = 0.2
ANTI_ENTROPY_RETRY_MAX_SECONDS: Final = 5.0
# How often background repair checks for due work, and its pause between two steps.
REPAIR_LOOK_SECONDS: Final = 0.25
REPAIR_TICK_SECONDS: Final = 0.025
REPAIR_RECORDS_COUNT: Final = 1024
# Slots that share one digest, if at most `REPAIR_RECORDS_COUNT` records in them have changed.
REPAIR_JOINT_SLOTS_COUNT: Final = 1024
# Slots that share one otherwise. A slot whose digest is not kept up to date has fewer than 16 records.
REPAIR_PART_SLOTS_COUNT: Final = REPAIR_RECORDS_COUNT // 16

# A slot that differs is compared again after this time. Beyond so many such slots, further ones wait for the next round.
REPAIR_DOUBT_SECONDS: Final = 1.0
REPAIR_SUSPECTS_MAX_COUNT: Final = 65_536

# How long after a ring change a node drops the slots that it has lost, and how often it looks for late writes to them.
FORMER_SLOTS_SECONDS: Final = 1.0
FORMER_SLOTS_CHECK_SECONDS: Final = 10.0

# A primary waits for a joining replica once that has at most so many keys queued, or else after this time.
JOIN_BACKLOG_MAX_COUNT: Final = 8192
JOIN_DRAIN_SECONDS: Final = 2.0
# The outbox of a replica that asks to join may be so many times as large, to outlast the comparison after its last overflow.
JOIN_OUTBOX_FACTOR: Final = 16
# After a joining replica was late, a primary lets it join again only after a pause, which doubles up to the limit.
JOIN_PAUSE_FIRST_SECONDS: Final = 2.0
JOIN_PAUSE_MAX_SECONDS: Final = 8.0
