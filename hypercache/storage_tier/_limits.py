"""The limits that only `hypercache.storage_tier` uses."""

from typing import Final

from hypercache.limits import MIB

# Storage tier

STORAGE_BATCH_MAX_BYTES: Final = 8 * MIB
STORAGE_MAP_FIRST_BYTES: Final = 1024 * MIB
STORAGE_MAP_MAX_BYTES: Final = 16 * 1024 * 1024 * MIB
STORAGE_FETCH_MAX_COUNT: Final = 4096
STORAGE_WARM_UP_COUNT: Final = 256
STORAGE_FETCHES_MAX_COUNT: Final = 65_536

# Loaders

LOADING_WAITING_MAX_COUNT: Final = 10_000
LOADING_NEGATIVES_MAX_COUNT: Final = 100_000
LOADING_KNOWN_MAX_COUNT: Final = 1_000_000
LOADING_RETRY_SECONDS: Final = 1.0
LOADING_ERROR_MAX_BYTES: Final = 200
