"""The limits that only `hypercache.cluster` uses."""

from typing import Final

from hypercache.limits import DRAIN_SECONDS, KIB, RECONNECT_MAX_SECONDS, SMALL_FRAME_BYTES

# Wire protocol (wire-protocol.md, section 2)

# The data that fits in a small frame next to the headers and a signature.
SMALL_MESSAGE_BYTES: Final = SMALL_FRAME_BYTES - 256

# Peer links and replication

# A node with a configured cluster id listens this long for members before it founds the cluster. It is below
# FORWARD_TIMEOUT_SECONDS, so that a command that arrives meanwhile succeeds.
FOUNDING_WAIT_SECONDS: Final = 4.0
# With `cluster.bootstrap_expect`: the pause between attempts to form a cluster, and between DNS lookups while a member is missing.
BOOTSTRAP_ROUND_SECONDS: Final = 0.3
SEED_REFRESH_SECONDS: Final = 2.0
# To a member from which it receives other messages, an idle node sends only every nth heartbeat, which carries its clock.
REST_HEARTBEATS_COUNT: Final = 4

INCUMBENT_SILENCE_SECONDS: Final = 2.0
# A member that is silent for this long, and for at least this many heartbeats, is probed through this many others at a time.
RELAY_AFTER_SECONDS: Final = INCUMBENT_SILENCE_SECONDS
RELAY_AFTER_HEARTBEATS_COUNT: Final = 4
RELAY_PROBES_COUNT: Final = 3
# The data of one Relay message, and the unacknowledged bytes in one direction of a tunnel; at that limit its link waits.
RELAY_PIECE_BYTES: Final = 32 * KIB
TUNNEL_WINDOW_BYTES: Final = 512 * KIB

# Plug-ins

# A node that has caught up waits this long for its plug-ins' backlog before it becomes a primary.
INDEXING_WAIT_MAX_SECONDS: Final = 300.0

# Raft

RAFT_ANSWER_SECONDS: Final = 5.0
RAFT_RESIGN_SECONDS: Final = 1.0
# How long one of two voters waits for the end of its vote before it stops anyway, and how often it checks.
GIVE_UP_VOTE_SECONDS: Final = 5.0
GIVE_UP_VOTE_POLL_SECONDS: Final = 0.02

# Control plane

SUSPICION_PHI: Final = 8.0
SUSPICION_WINDOW_COUNT: Final = 100
# Once the window has this many intervals, further samples replace its conservative initial estimates.
SUSPICION_SAMPLES_MIN_COUNT: Final = 4
SUSPICION_DEVIATION_MIN_SECONDS: Final = 0.1

SUSPICION_REPORT_SECONDS: Final = 3.0
# How long a node waits for a leader to confirm its view after a stall, and how often it retries. Held commands time out later.
STALL_CONFIRM_SECONDS: Final = 4.0
STALL_CONFIRM_RETRY_SECONDS: Final = 0.1

BUSY_KEEPALIVE_SECONDS: Final = 60
PLAN_REPORT_SECONDS: Final = 3.0

# Before it recovers, a running node waits this long for a majority, which covers one attempt to reconnect.
RECOVERY_WATCH_SECONDS: Final = RECONNECT_MAX_SECONDS + 1.0
RECOVERY_POLL_SECONDS: Final = 0.05

# Start and shutdown

# A node that leaves the cluster stays a member for at most this long after it gave up its slots, to answer its clients.
LEAVE_DRAIN_SECONDS: Final = DRAIN_SECONDS + 5.0
# A node that finds its own removal in the log checks with the leader at this interval whether it has applied the whole log.
DEPARTURE_RETRY_SECONDS: Final = 0.25
