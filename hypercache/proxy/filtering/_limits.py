"""The limits that only `hypercache.proxy.filtering` uses."""

from typing import Final

from hypercache.limits import MIB

FILTERS_HELD_MAX_BYTES: Final = 512 * MIB
FILTER_PUSH_SECONDS: Final = 0.01
FILTER_BEAT_SECONDS: Final = 1.0
FILTER_AGE_SECONDS: Final = 3.0
FILTER_WHOLE_SECONDS: Final = 1.0
FILTER_PUSH_PAGES_COUNT: Final = 4
FILTER_BUILD_SLICE_COUNT: Final = 1000
FILTER_BUILD_SECONDS: Final = 0.01
FILTER_RECENT_MAX_COUNT: Final = 100_000
