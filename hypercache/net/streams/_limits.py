"""The limits that only `hypercache.net.streams` uses."""

from typing import Final

from hypercache.limits import KIB, MIB, TRANSFER_MAX_BYTES

STREAM_WINDOW_COUNT: Final = 100
STREAM_WINDOW_BYTES: Final = 4 * MIB
STREAM_OUTBOX_MAX_COUNT: Final = 100
# The streams of plug-ins leave the rest of `cluster.streams_max` to replication and to fragmented messages.
CUSTOM_STREAMS_SHARE: Final = 0.5
# Their queues are short, so that many senders cannot hold up the reactor.
CUSTOM_OUTBOX_MAX_COUNT: Final = 32
CUSTOM_OUTBOX_MAX_BYTES: Final = 64 * KIB
# Each may have this much under way and unread, and more only while all of a link together have less than the second limit.
CUSTOM_WINDOW_MIN_BYTES: Final = 128 * KIB
CUSTOM_WINDOWS_SHARED_BYTES: Final = 32 * MIB
# A lack of memory aborts none of them while all together hold less.
CUSTOM_STREAMS_KEPT_BYTES: Final = 4 * MIB
STREAM_SHARE_BYTES: Final = 16 * KIB
STREAMS_HELD_MAX_BYTES: Final = 256 * MIB
# Fragmentation: concurrent transfers per link, and the memory of all incoming transfers.
TRANSFERS_MAX_COUNT: Final = 4
TRANSFERS_HELD_MAX_BYTES: Final = 2 * TRANSFER_MAX_BYTES
# Fragmented responses of applications and plug-ins that wait to be sent on one link. A single one may be larger.
CUSTOM_TRANSFERS_QUEUED_MAX_BYTES: Final = 1024 * MIB
