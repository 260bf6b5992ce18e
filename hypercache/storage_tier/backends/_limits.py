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

# The values of one read may take 1/N of what a buffer may hold.
READ_SHARE: Final = 4
READ_UNCHECKED_BYTES: Final = 1 * MIB
# A value is in memory so many times until it is sent in fragments, or in a frame.
READ_COPIES_COUNT: Final = 3
READ_FRAME_COPIES_COUNT: Final = 5
# A read waits for memory this long.
READ_WAIT_SECONDS: Final = 1.0
READ_POLL_SECONDS: Final = 0.005
# The visit of a record can map this much of LMDB's file, because the kernel maps the neighbors of each page too.
MAPPED_RECORD_BYTES: Final = 256 * KIB
MAPPED_UNCHECKED_BYTES: Final = 4 * MIB
