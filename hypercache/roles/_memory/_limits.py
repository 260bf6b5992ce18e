"""The limits that only `hypercache.roles._memory` uses."""

from typing import Final

from hypercache.limits import KIB, MIB

LIMIT_MIN_BYTES: Final = 32 * MIB
# The system keeps 1/N of the machine's memory. That is raised to the minimum, as far as the larger share allows.
SYSTEM_SHARE: Final = 10
SYSTEM_MIN_BYTES: Final = 256 * MIB
SYSTEM_MAX_SHARE: Final = 2
# The limits of the cgroup and the machine are read again at the first check after this time.
LIMIT_READ_SECONDS: Final = 0.2

# The margin is 1/N of the space above the empty process. It is raised to the minimum, as far as the larger share allows.
MARGIN_SHARE: Final = 32
MARGIN_MIN_BYTES: Final = 24 * MIB
MARGIN_MAX_SHARE: Final = 6

# A buffer may hold 1/N of the room, but at least 1/N of a margin.
BUFFER_ROOM_SHARE: Final = 2
BUFFER_MARGIN_SHARE: Final = 8
BUFFER_MIN_BYTES: Final = MIB
# Messages of plug-ins that are encoded between two measurements, and how many copies of the next one must fit below the ceiling.
MESSAGES_UNCHECKED_BYTES: Final = MIB
MESSAGE_COPIES_COUNT: Final = 4
# Ending the streams of plug-ins aborts 1/N of them by size, and the next check continues.
STREAMS_ENDED_SHARE: Final = 4

# The next check is due when a process that grows at this rate could reach the next limit, but within these bounds.
GROWTH_BYTES_PER_SECOND: Final = 2048 * MIB
CHECK_MIN_SECONDS: Final = 0.002
CHECK_MAX_SECONDS: Final = 0.1
# Measuring the consumers takes at most 1/N of the time, unless memory has grown. Urgent work, such as a purge, may take more.
MEASURING_TIME_SHARE: Final = 200
URGENT_TIME_SHARE: Final = 10
MEASURING_GROWTH_MIN_BYTES: Final = 256 * KIB
# Defragmentation per check, at the ceiling and above it.
DEFRAG_URGENT_SECONDS: Final = 0.02
DEFRAG_CRITICAL_SECONDS: Final = 0.2

# The limit on keys follows the highest resident memory of the last one to two windows, and changes in steps of at least this size.
KEY_LIMIT_WINDOW_SECONDS: Final = 5.0
KEY_LIMIT_STEP_BYTES: Final = 256 * KIB
KEY_LIMIT_MIN_BYTES: Final = MIB
# It falls only for growth that lasts this long. A burst of large values is over before evictions could help.
KEY_LIMIT_DELAY_SECONDS: Final = 0.5

# Keys that loading evicts at a time.
LOAD_EVICTIONS_COUNT: Final = 32
# No record that is this much later than a key's deadline precedes an extension of it. It is the usual limit on clock skew.
LOAD_EXPIRED_AFTER_MS: Final = 60_000
