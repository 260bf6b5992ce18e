"""The limits that only `hypercache.net.peers` uses."""

from typing import Final

from hypercache.limits import KIB, MIB, REQUESTS_MAX_COUNT

RENEWAL_SECONDS: Final = 10.0
REQUEST_RETRY_FIRST_SECONDS: Final = 0.05
REQUEST_RETRY_MAX_SECONDS: Final = 2.0
STREAM_TURN_BYTES: Final = 64 * KIB
# Above this size, a message is fragmented even if it fits into a frame.
TRANSFER_MIN_BYTES: Final = 16 * MIB
# The same for forwarded commands and changes, so that a receiver can refuse them. Its memory limit may be low, or fall at any time.
WRITE_TRANSFER_MIN_BYTES: Final = 2 * MIB
# The text of a HandlerError is cut to this length, which fits into the smallest frame.
HANDLER_ERROR_MAX_BYTES: Final = 900

LINK_LINGER_SECONDS: Final = 5.0
PEER_OUTPUT_MAX_BYTES: Final = 256 * MIB
# Per plug-in and link: unsent frames, unsent fragmented messages, and received messages whose handlers have not finished.
LANE_FRAMES_MAX_BYTES: Final = 256 * MIB
LANE_LARGE_MAX_BYTES: Final = 1024 * MIB
LANE_RUNNING_MAX_BYTES: Final = 1024 * MIB
# About the memory of a handler that waits, without its message.
WAITING_HANDLER_BYTES: Final = 4 * KIB
# A plug-in's response up to this size is sent whatever the free memory is.
RESPONSE_UNCHECKED_BYTES: Final = KIB
# How long the primary may refer to a value that a replica has forwarded and kept, and how much a replica keeps per link.
KEPT_COMMANDS_SECONDS: Final = 0.05
KEPT_COMMANDS_MAX_BYTES: Final = 16 * MIB
# The replies to a link's forwarded writes that the sender may not have yet. Beyond these limits, their outcome would be unknown.
KEPT_REPLIES_MAX_BYTES: Final = 256 * MIB
KEPT_REPLIES_MAX_COUNT: Final = 4 * REQUESTS_MAX_COUNT
# The sender is asked which of them it still awaits, once they have this size or this age.
KEPT_REPLIES_RELEASE_BYTES: Final = 256 * KIB
KEPT_REPLIES_RELEASE_SECONDS: Final = 60.0
