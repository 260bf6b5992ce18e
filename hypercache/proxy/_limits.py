"""The limits that only `hypercache.proxy` uses."""

from typing import Final

# Keys that a node tracks per near cache, and invalidations that it queues while the proxy does not read.
NEAR_TRACKED_MAX_COUNT: Final = 1_000_000
NEAR_PENDING_MAX_COUNT: Final = 65_536
NEAR_PUSH_RETRY_SECONDS: Final = 0.05

HEDGE_EXTRA_SHARE: Final = 0.05
HEDGE_BURST_COUNT: Final = 16.0
HEDGE_SAMPLES_COUNT: Final = 256
HEDGE_SAMPLES_MIN_COUNT: Final = 32
HEDGE_MIN_SECONDS: Final = 0.001
BREAKER_GRACE_SECONDS: Final = 3.0
