"""The limits that only `hypercache.storage_tier.backends` uses."""

from typing import Final

from hypercache.limits import KIB, MIB

# Records and bytes per statement to a backend server, which must finish within `storage.timeout`. Larger values are written in
# chunks, small enough for a Redis with a proto-max-bulk-len of 1 MiB.
STORAGE_STATEMENT_COUNT: Final = 2048
STORAGE_STATEMENT_BYTES: Final = 4 * MIB
STORAGE_PART_BYTES: Final = 512 * KIB

STORAGE_WRITES_MAX_COUNT: Final = 16_384
STORAGE_WRITES_MAX_BYTES: Final = 64 * MIB
STORAGE_SCRIPT_COUNT: Final = 64
STORAGE_SCRIPT_MAX_BYTES: Final = 1 * MIB
