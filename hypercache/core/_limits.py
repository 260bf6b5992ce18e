"""Limits that only the compiled core uses."""

from typing import Final

from hypercache.limits import MIB

# The operation log's size per store and per key.
OPERATION_LOG_MAX_BYTES: Final = 16 * MIB
OPERATION_LOG_KEY_MAX_BYTES: Final = 8 * MIB
OPERATION_LOG_KEY_MAX_COUNT: Final = 65536
