"""The limits that only `hypercache.raft` uses."""

from typing import Final

from hypercache.limits import KIB, MAX_NODES_COUNT, MIB

RAFT_MEMBERS_MAX_COUNT: Final = MAX_NODES_COUNT
RAFT_INFLIGHT_MAX_COUNT: Final = 128
RAFT_INFLIGHT_MAX_BYTES: Final = 8 * MIB
# With so many responses waiting for its disk, a follower answers at once. A link with too many unanswered requests is not read.
RAFT_HELD_RESPONSES_MAX_COUNT: Final = 2 * RAFT_INFLIGHT_MAX_COUNT
RAFT_UNCOMMITTED_MAX_BYTES: Final = 64 * MIB
RAFT_CATCH_UP_MAX_BYTES: Final = 128 * MIB
RAFT_SNAPSHOT_HEADER_MAX_BYTES: Final = 64 * KIB
RAFT_REQUESTS_MAX_COUNT: Final = 1024
