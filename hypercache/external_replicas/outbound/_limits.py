"""The limits that only `hypercache.external_replicas.outbound` uses."""

from typing import Final

from hypercache.limits import MIB

# While the subscriber is not ready, a unit is cut at this many keys, which take a few milliseconds to encode.
FEED_UNIT_KEYS_COUNT: Final = 8192
FEED_PAGE_BYTES: Final = MIB
# One step of encoding a large value ends at either limit, or with a page of bytes.
FEED_STEP_PIECES_COUNT: Final = 64
FEED_STEP_SECONDS: Final = 0.002
# A poll waits this long for a change. A subscriber gives up after the silence, and a feed after the lease.
FEED_POLL_SECONDS: Final = 1.0
FEED_SILENCE_SECONDS: Final = 30.0
FEED_LEASE_SECONDS: Final = 60.0
