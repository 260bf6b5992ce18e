"""Limits that only the compiled core uses."""

from typing import Final

from hypercache.limits import KIB, MIB

# The operation log's size per store and per key.
OPERATION_LOG_MAX_BYTES: Final = 16 * MIB
OPERATION_LOG_KEY_MAX_BYTES: Final = 8 * MIB
OPERATION_LOG_KEY_MAX_COUNT: Final = 65536

# The replies to forwarded writes that units carry: those of one request, and those that a primary and each of its replicas keep,
# with their age. Beyond these limits, the outcome of a write that survives its primary is unknown.
UNIT_REPLY_MAX_BYTES: Final = 16 * KIB
RECENT_REPLIES_MAX_BYTES: Final = 512 * KIB
RECENT_REPLIES_SECONDS: Final = 30.0
