"""The limits that only `hypercache.framework` uses."""

from typing import Final

from hypercache.limits import MIB

# Messages that wait while `hypercache.connect`'s link reconnects. The last one may exceed it.
RECONNECT_QUEUE_MAX_BYTES: Final = 64 * MIB
# A start hook that takes longer is logged.
SLOW_START_SECONDS: Final = 3.0
# The longest timeout of a KeyRequest. Its response is kept for that long.
KEY_REQUEST_MAX_SECONDS: Final = 60.0
