"""The limits that only `hypercache.replication.quorum` uses."""

from typing import Final

from hypercache.limits import MIB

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
# A replica that catches up waits for the takeovers of its slots for so many leases in total.
QUORUM_STUCK_LEASES_COUNT: Final = 4
# Old tombstones are collected only after all nodes have been up for this long.
QUORUM_WHOLE_SECONDS: Final = 600.0
# Slots per comparison request, and records per batch.
QUORUM_COMPARE_COUNT: Final = 1024
QUORUM_BATCH_COUNT: Final = 256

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
# Per tick. A step removes about 1,024 hash fields.
QUORUM_EXPIRE_FIELD_STEPS_COUNT: Final = 8
