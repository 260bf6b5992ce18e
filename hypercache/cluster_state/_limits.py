"""The limits that only `hypercache.cluster_state` uses."""

from typing import Final

from hypercache.limits import KIB, MIB

RAFT_LEVEL_ENTRIES_COUNT: Final = 1024

# Beyond this many imported sources, the oldest is forgotten.
IMPORTS_MAX_COUNT: Final = 16
REMOVED_NODES_MAX_COUNT: Final = 1024
USERS_MAX_COUNT: Final = 10_000
USER_NAME_MAX_BYTES: Final = 256
USER_RULES_MAX_BYTES: Final = 64 * KIB
PLAN_MAX_BYTES: Final = 1 * MIB
LIBRARIES_MAX_BYTES: Final = 4 * MIB
# The metadata of store plug-ins. The count is per store and plug-in. The total is in every Raft snapshot, and each entry adds its
# name, its value and the overhead to it.
METADATA_NAME_MAX_BYTES: Final = 1 * KIB
METADATA_VALUE_MAX_BYTES: Final = 256 * KIB
METADATA_ENTRIES_MAX_COUNT: Final = 1024
METADATA_MAX_BYTES: Final = 32 * MIB
METADATA_ENTRY_OVERHEAD_BYTES: Final = 1 * KIB
