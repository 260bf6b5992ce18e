"""The limits that only `hypercache.replication.stream` uses."""

from typing import Final

from hypercache.limits import MIB, UNIT_MAX_BYTES

# A batched acknowledgement waits at most this long for other traffic to carry it.
JOINT_ANSWERS_SECONDS: Final = 0.02
# Changes are sent before this many scripts per second, and in a burst. Further scripts leave them to the send of each millisecond.
SCRIPT_SENDS_PER_SECOND: Final = 500
SCRIPT_SENDS_BURST_COUNT: Final = 200
REPLICATION_SLICE_COUNT: Final = 512
REPLICATION_PUT_OFF_MAX_COUNT: Final = 4096
# The most keys, and about the most bytes, in a unit for a replica that no commit waits for.
PARTIAL_UNIT_KEYS_COUNT: Final = 4096
PARTIAL_UNIT_BYTES: Final = UNIT_MAX_BYTES // 4
# The keys that one part of a unit tells a replica to forget.
FORGET_KEYS_COUNT: Final = 1024
# After a replica has refused a unit this often, the keys of large transactions count in full towards the limit of its outbox.
UNIT_REFUSALS_MAX_COUNT: Final = 4
UNIT_BACKLOG_MAX_BYTES: Final = 8 * MIB
"""Units that a replica keeps until they are committed, for all senders together. Beyond it, the oldest are dropped."""

# Moves and swaps that wait for one member. Further ones are sent as the changed keys.
UNIT_RELOCATIONS_MAX_COUNT: Final = 1024
# After a swap of more keys, a member that is not in sync gets them in its catch-up, in slices.
SWAP_HINTS_MAX_COUNT: Final = 4096
# The base of a smaller value is not guessed, because the compiled core may have sent it in full without recording that.
ASSUMED_BASE_MIN_BYTES: Final = 512 << 10

# The table of begun requests in each unit: its members, beyond which lost writes are not resent, and how long a member without a
# link keeps its entry at least.
BEGUN_MEMBERS_MAX_COUNT: Final = 128
BEGUN_FORGET_SECONDS: Final = 3600.0
