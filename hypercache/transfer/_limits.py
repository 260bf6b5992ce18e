"""The limits that only `hypercache.transfer` uses."""

from typing import Final

from hypercache.limits import KIB, MIB

# How long a backup waits for an unreachable node before it starts again, and how often it starts.
BACKUP_RETRY_SECONDS: Final = 10.0
BACKUP_ATTEMPTS_COUNT: Final = 3
# A larger value is restored in parts, which expire if the tool dies.
RESTORE_PART_BYTES: Final = 4 * MIB
RESTORE_PART_TTL_SECONDS: Final = 3600

TRANSFER_TIMEOUT_SECONDS: Final = 60.0
# How long temporary errors of the target, or a lost connection to the source, are retried.
TRANSFER_RETRY_SECONDS: Final = 60.0
# An import confirms its writes after this time or this many bytes, and keeps them in memory until then.
IMPORT_CONFIRM_SECONDS: Final = 0.5
IMPORT_CONFIRM_BYTES: Final = 16 * MIB
# How often one run of an import empties the target and starts again, before it fails.
IMPORT_RESTARTS_MAX_COUNT: Final = 5
# How long no importer must be connected before the leader gives up a flushed import, ends the import mode of one that cannot be
# resumed, and gives up any other. The second covers an importer's attempts to reconnect.
IMPORT_FLUSHED_SECONDS: Final = 2.0
IMPORT_KILLED_SECONDS: Final = TRANSFER_TIMEOUT_SECONDS + TRANSFER_RETRY_SECONDS
IMPORT_ABANDONED_SECONDS: Final = 3600.0
IMPORT_WATCH_SECONDS: Final = 0.5
# How often an import publishes its progress, and the length at which its texts are cut.
IMPORT_PROGRESS_SECONDS: Final = 1.0
IMPORT_PROGRESS_TEXT_MAX_CHARACTERS: Final = 200
# What an import has received from one primary, but not yet applied, waits in memory and then in a temporary file. Beyond that it
# waits at the source.
IMPORT_SPOOL_MEMORY_BYTES: Final = 4 * MIB
IMPORT_SPOOL_FILE_BYTES: Final = 4096 * MIB
# How much of each stream an import keeps. If a failover of the source loses more than that, the import starts again.
IMPORT_REWIND_BYTES: Final = 8 * MIB
# Keys that `import --follow` must copy again: how many are read at once, and how many may wait.
RECOPY_BATCH_COUNT: Final = 1000
RECOPY_MAX_COUNT: Final = 5_000_000
# An import reads fewer keys at once if their DUMP payloads would exceed this, judging by the previous ones.
RECOPY_BATCH_BYTES: Final = 4 * MIB
# `import --follow` without PSYNC. With more stale keys it compares all keys. A merge with more keys is refused.
IMPORT_STALE_MAX_COUNT: Final = 1_000_000
IMPORT_MERGED_MAX_COUNT: Final = 20_000_000
# Keys with a DUMP payload of this size that keep changing are read for at most this share of the time.
IMPORT_LARGE_KEY_BYTES: Final = 64 * KIB
IMPORT_LARGE_KEYS_SHARE: Final = 0.05
# How long it waits after Ctrl-C for the source's writers to stop, before it fails.
IMPORT_STOP_SECONDS: Final = 10.0
# A source that has this many times fewer keys than its earlier copy was probably emptied, and does not replace that copy.
SHRINKAGE_FACTOR: Final = 10
