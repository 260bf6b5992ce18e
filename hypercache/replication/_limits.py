"""The limits that only `hypercache.replication` uses."""

from typing import Final

from hypercache.limits import MIB

# The failures that a node remembers. A repeated WAIT that needs an older one gets UNKNOWN.
WAIT_FAILURES_MAX_COUNT: Final = 256
# Remote eviction for a full replica: keys per event-loop iteration, and pending evictions per member and store.
REMOTE_EVICTION_SLICE_COUNT: Final = 64
REMOTE_EVICTION_MAX_COUNT: Final = 4096
# A node that stays near a memory limit repeats its report this often. Members ignore a report after three such periods.
MEMORY_REPORT_SECONDS: Final = 1.0
# It waits this long for the responses before it reports again to the others.
MEMORY_ROUND_SECONDS: Final = 0.1
# It asks for this much more than it lacks, unless its headroom is smaller, and for at most four times as much in all.
MEMORY_STEP_MAX_BYTES: Final = 2 * MIB

# A successor waits at least this long for a member's response, before it goes on without that member.
TAKEOVER_SILENCE_SECONDS: Final = 3.0
# It waits this many times the lease of a primary that has not resigned, which tolerates clock rates within 4 % of the true rate.
LEASE_MARGIN: Final = 1.1
# A failed member is marked down within so many times `cluster.failover_after`, also after an election.
MARK_DOWN_SUSPICIONS_COUNT: Final = 2.5

# For this long after a send that is not committed, further changes wait for its commit. A unit costs as much as many changes.
GROUP_COMMIT_SECONDS: Final = 0.001
# A replica ceases to be in sync if it owes an ack for this share of `cluster.failover_after`, plus the time for large units.
LATE_ACK_SHARE: Final = 0.75
SLOWEST_REPLICA_BYTES_PER_SECOND: Final = 4 * MIB
