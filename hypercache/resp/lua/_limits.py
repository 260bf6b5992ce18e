"""The limits that only `hypercache.resp.lua` uses."""

from typing import Final

from hypercache.limits import MIB

# For how long other nodes reply BUSY after the last notice of a primary that runs a long script.
BUSY_NOTICE_SECONDS: Final = 1.0

# Pub/sub messages that one script holds back until its writes are committed.
RAFT_SCRIPT_MESSAGES_MAX_BYTES: Final = 64 * MIB
# A script on a raft store reserves its keys after this many conflicts, or after one if the attempt took this long.
RAFT_RESERVE_AFTER_CONFLICTS_COUNT: Final = 3
RAFT_RESERVE_AFTER_SECONDS: Final = 0.01

SCRIPT_MEMORY_BYTES: Final = 256 * MIB
LIBRARY_LOAD_SECONDS: Final = 0.5
# Cached scripts that were run with EVAL and never loaded with SCRIPT LOAD.
SCRIPTS_EVALUATED_MAX_COUNT: Final = 500
# Attempts of a script on a raft store whose keys keep changing concurrently.
SCRIPT_ATTEMPTS_MAX_COUNT: Final = 100
