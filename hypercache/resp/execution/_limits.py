"""The limits that only `hypercache.resp.execution` uses."""

from typing import Final

from hypercache.limits import KIB, MIB

REPLIES_PER_READ_MAX_BYTES: Final = 64 * MIB
# A time slice also ends after this many steps, because a simulated clock stands still meanwhile.
STEPS_PER_SLICE_MAX_COUNT: Final = 20_000
# A command that a plug-in calls is retried at this interval while CLIENT PAUSE or a script holds it back.
NESTED_REQUEST_POLL_SECONDS: Final = 0.02

# Forwarding, blocked clients and invalidation

FORWARD_REPLIES_SLICE_BYTES: Final = 64 * KIB
BLOCKED_SLICE_SECONDS: Final = 3.0
"""How often a node rechecks its blocked clients, and how long one remote wait lasts."""

BLOCKED_SLICE_COUNT: Final = 64
BLOCKED_PAUSE_SECONDS: Final = 0.002
"""A node rechecks this many keys at a time, and pauses this long between batches."""

BLOCKED_PRIORITY_SECONDS: Final = 0.25
"""How long a command that removes data waits at most for blocked clients to be served first, e.g. by a node that has died."""
# An invalidation examines this many keys between two checks of its time slice. In a raft store, one log entry has at most as many.
INVALIDATION_STEP_COUNT: Final = 64
INVALIDATION_ENTRY_COUNT: Final = 256

# Fill leases

FILL_LEASES_MAX_COUNT: Final = 100_000
FILL_LEASE_KEYS_MAX_BYTES: Final = 64 * MIB
"""The fill leases that clients may hold on one node, and the total size of their keys. Beyond either, a miss gets TRYAGAIN."""

# Raft

# Plug-in commands that share one proposal, and the size of their effects and replies.
RAFT_PLUGIN_GROUP_MAX_COUNT: Final = 256
RAFT_PLUGIN_GROUP_MAX_BYTES: Final = 256 * KIB

# Scripts

# How often a script that has flushed a store checks whether the store's metadata is deleted.
SCRIPT_POLL_SECONDS: Final = 0.001

# How long a script blocks the event loop before it is first suspended.
SCRIPT_FIRST_SLICE_SECONDS: Final = 0.02
