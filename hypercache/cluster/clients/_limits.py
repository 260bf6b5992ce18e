"""The limits that only `hypercache.cluster.clients` uses."""

from typing import Final

from hypercache.limits import KIB

# Control plane

# A reply waits at most this long for a live member that does not catch up. The check for silent members runs this often.
BARRIER_MAX_SECONDS: Final = 3.0
BARRIER_CHECK_SECONDS: Final = 0.05
# How long a reply waits for another member to confirm notifications, and the delay before a request is tried again.
# Links check their timeouts twice per second, so the wait still ends before the failover of a frozen node.
DELIVERY_MAX_SECONDS: Final = 0.8
DELIVERY_POLL_SECONDS: Final = 0.005
# After this many subscription changes, a member requests waivers. Each early revocation doubles the number, up to the maximum.
WAIVER_CHANGES_MIN_COUNT: Final = 64
WAIVER_CHANGES_MAX_COUNT: Final = 16_384
# How long commands wait for the end of a revoked waiver. After that they run, and may count too few or too many subscribers.
WAIVER_END_MAX_SECONDS: Final = 0.25
# Waived subscription changes are sent after this time, or when there are this many.
WAIVED_CHANGES_SECONDS: Final = 0.1
WAIVED_CHANGES_MAX_COUNT: Final = 1024
# The channels that a member remembers having published on. Beyond this, it reports all channels to a member that was unlinked.
PUBLISHED_CHANNELS_MAX_BYTES: Final = 48 * KIB
# How long subscribers stay connected while a member is unlinked, and has not reported what they have missed.
LOSS_REPORT_MAX_SECONDS: Final = 5.0
# A CLIENT command fails if a member neither responds nor is marked down within this time; a silent proxy is marked down after about
# 3 s. The command checks its members this often.
CLIENT_COMMAND_MAX_SECONDS: Final = 5.0
CLIENT_COMMAND_CHECK_SECONDS: Final = 0.05

# Sentinel

# The reply to SENTINEL REPLICAS waits at most this long for the other nodes to record the referral.
SENTINEL_REFERRAL_WAIT_SECONDS: Final = 0.05
