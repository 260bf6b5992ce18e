"""The limits that only `hypercache.storage_tier` uses."""

from typing import Final

from hypercache.limits import KIB, MIB

# Storage tier

STORAGE_BATCH_MAX_BYTES: Final = 8 * MIB
# The memory of a record that is being written, besides its key and value. LMDB copies a page for it.
STORAGE_RECORD_BYTES: Final = 5 * KIB
# A storage node measures its memory whenever the pending writes grow by this much.
STORAGE_UNCHECKED_BYTES: Final = 1 * MIB
# A unit that does not fit is written in parts if it takes 1/N of the storage node's memory. A smaller one is retried.
STORAGE_UNIT_SHARE: Final = 16
STORAGE_MAP_FIRST_BYTES: Final = 1024 * MIB
STORAGE_MAP_MAX_BYTES: Final = 16 * 1024 * 1024 * MIB
STORAGE_FETCH_MAX_COUNT: Final = 4096
STORAGE_SCANS_COUNT: Final = 64
STORAGE_WARM_UP_COUNT: Final = 256
STORAGE_FETCHES_MAX_COUNT: Final = 65_536
STORAGE_LINK_POLL_SECONDS: Final = 0.02

# Loaders

LOADING_WAITING_MAX_COUNT: Final = 10_000
LOADING_NEGATIVES_MAX_COUNT: Final = 100_000
LOADING_KNOWN_MAX_COUNT: Final = 1_000_000
LOADING_RETRY_SECONDS: Final = 1.0
LOADING_ERROR_MAX_BYTES: Final = 200
