"""The limits that only `hypercache.routing` uses."""

from typing import Final

from hypercache.limits import MIB

# A forwarded command that has waited for capacity at its target is sent again at most this often.
FORWARD_WAITS_MAX_COUNT: Final = 64
# The messages with such commands that are in flight again, per target and store. The others wait at their sender.
FORWARD_REPEATS_MAX_COUNT: Final = 16
# Commands in flight to a node that has left the ring view fail once it has been silent for this long.
FORWARD_ABANDON_SECONDS: Final = 0.25
# A longer name of a client is cut in the command logs of other nodes.
FORWARD_CLIENT_NAME_MAX_BYTES: Final = 1024

FORWARD_RETRY_FIRST_SECONDS: Final = 0.01
# The commands of this many clients are retried at a time, with this pause in between.
FORWARD_RETRY_SLICE_COUNT: Final = 128
FORWARD_RETRY_PAUSE_SECONDS: Final = 0.001
# Clients are not redirected for this long after a ring change: a node with the old ring would redirect them back.
REDIRECT_DELAY_SECONDS: Final = 1.0

# The kept replies of lost links: for how long, of how many links, and their size without the last link. The oldest are dropped.
LOST_LINK_SECONDS: Final = 60.0
LOST_LINKS_MAX_COUNT: Final = 1024
LOST_LINKS_MAX_BYTES: Final = 256 * MIB
# The requests that AwaitedRequests lists, which fit into the smallest frame. The replies to all later ones are kept too.
AWAITED_LISTED_MAX_COUNT: Final = 200

EMPTYING_SLICE_COUNT: Final = 512
# Bytes in flight of the forwarded commands that are larger than a batch. A single command may exceed the limit.
FORWARD_LONG_MAX_BYTES: Final = 1024 * MIB
# The memory of the forwarded commands that wait at their sender, and the overhead of each. Further commands get BUSY.
FORWARD_QUEUED_MAX_BYTES: Final = 1024 * MIB
FORWARD_QUEUED_COMMAND_BYTES: Final = 300

# How long cross-slot commands wait after a restart for the node to learn which stores are unsharded.
OUTDATED_STATE_SECONDS: Final = 3.0

# Standby clusters (docs/internals/standby.md)

REMOTE_COMMAND_SECONDS: Final = 60.0  # how much longer than usual a proxy waits for the reply to HYPERCACHE.REMOTE
# The ring changes that a node remembers for its forwarded writes. A lost write that is older than these is not resent.
RING_VERSIONS_KEPT_COUNT: Final = 8

# This many writes from outside the cluster run as one pipeline. The others wait for the next one.
OUTSIDE_BATCH_MAX_COUNT: Final = 1024
# While those that have no response take more than this, each further one pauses the reading of its link.
OUTSIDE_QUEUED_MAX_BYTES: Final = 16 * MIB
# They get "retry later" if the replicas in sync have not acknowledged them by then. It outlasts the failover of a replica.
OUTSIDE_WAIT_MS: Final = 3000

# A command that needs more memory may have killed its node, so no other node runs it again.
REPEATED_MEMORY_MAX_BYTES: Final = 32 * MIB
