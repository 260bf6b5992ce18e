"""The limits that only `hypercache.changes` uses."""

from typing import Final

# Peer links and replication

# For a replica that is in sync, this many keys of one iteration count as one, and the iteration as at most 1/16 of the outbox.
REPLICATION_OUTBOX_DISCOUNT_COUNT: Final = 16
# The memory of a queued key besides its bytes, and how many keys of each group give their mean length.
OUTBOX_ENTRY_BYTES: Final = 80
OUTBOX_SAMPLE_COUNT: Final = 16
# The number and length of the keys for which a feed remembers the peer's version.
ACKNOWLEDGED_MAX_COUNT: Final = 16384
ACKNOWLEDGED_KEY_MAX_BYTES: Final = 1024

# Tracing

TRACED_KEYS_MAX_COUNT: Final = 1024
TRACED_KEY_MAX_BYTES: Final = 1024
