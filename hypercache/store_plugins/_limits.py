"""The limits that only `hypercache.store_plugins` uses."""

from typing import Final

from hypercache.limits import KIB

# One call of `IKeyObserver.keys_changed` gets this many keys, or fewer if their values have this size.
CHANGED_KEYS_BATCH_COUNT: Final = 32
CHANGED_KEYS_BATCH_BYTES: Final = 256 * KIB
# A step of indexing grows to this while changes outpace it. A query that waits for the index may add a step to the same cycle.
CHANGED_KEYS_STEP_MAX_SECONDS: Final = 0.008
# The clients that write an observer's keys wait while it has this much work, unless one of its calls has already taken this long.
CHANGED_KEYS_LAG_SECONDS: Final = 0.25
CHANGED_KEYS_STALL_SECONDS: Final = 10.0
# A node that has caught up waits for its plug-ins before it becomes a primary, if they have this much to process.
INDEXING_BACKLOG_COUNT: Final = 2000
INDEXING_BACKLOG_SECONDS: Final = 2.0
# The delay before the rescan of a plug-in that has raised an exception. It doubles until a rescan succeeds.
PLUGIN_RESCAN_FIRST_SECONDS: Final = 0.1
PLUGIN_RESCAN_MAX_SECONDS: Final = 60.0
