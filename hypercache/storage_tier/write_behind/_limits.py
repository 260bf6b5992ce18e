"""The limits that only `hypercache.storage_tier.write_behind` uses."""

from typing import Final

from hypercache.limits import MIB

# The time that a storage node gets for each record of a unit, in addition to the time for its bytes.
STORAGE_UNIT_RECORD_SECONDS: Final = 0.002
# Changes that a storage node rejects while it accepts others are retried with a backoff up to this delay, this many at a time.
STORAGE_REFUSED_SECONDS: Final = 300.0
STORAGE_REFUSED_COUNT: Final = 64
# A large value that changes in small steps is rewritten in full at most at this rate, within these intervals.
STORAGE_LONG_PER_SECOND_BYTES: Final = 4 * MIB
STORAGE_LONG_MIN_SECONDS: Final = 1.0
STORAGE_LONG_MAX_SECONDS: Final = 30.0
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
# The share of the write-behind queue that backfill may use.
STORAGE_FILLING_SHARE: Final = 0.5
