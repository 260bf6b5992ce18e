"""The limits that only `hypercache.raft_driver` uses."""

from typing import Final

from hypercache.limits import KIB, MIB, RAFT_SESSION_ANSWERS_MAX_COUNT

# Followers outside the fastest majority get entries after this delay, or once these reach this size. If a follower in that majority
# stalls, a write is delayed by as much.
RAFT_SPARED_SECONDS: Final = 0.01
RAFT_SPARED_MAX_BYTES: Final = 64 * KIB

RAFT_PROPOSAL_SECONDS: Final = 5.0
RAFT_DISK_RETRY_SECONDS: Final = 1.0
RAFT_ANSWERS_MAX_COUNT: Final = 65_536
RAFT_PROPOSALS_MAX_COUNT: Final = RAFT_SESSION_ANSWERS_MAX_COUNT // 2
RAFT_PROPOSALS_MAX_BYTES: Final = 64 * MIB
