"""The limits that only `hypercache.wire` uses."""

from typing import Final

from hypercache.limits import MIB

LEB128_MAX_BYTES: Final = 10
TRACE_MAX_HOPS: Final = 16
TRACEPARENT_MAX_BYTES: Final = 512
COMPRESSION_WINDOW_MAX_BYTES: Final = 8 * MIB
