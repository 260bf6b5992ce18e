"""The limits that only `hypercache.admin` uses."""

from typing import Final

from hypercache.limits import KIB, MIB

# Admin port

# How long the admin port waits for another member's report.
INSPECT_TIMEOUT_SECONDS: Final = 2.0
# The traffic history of a member covers 10 minutes.
TRAFFIC_INTERVALS_COUNT: Final = 300
# The thresholds at which the cluster's health is degraded.
HEALTH_CLOCK_OFFSET_SECONDS: Final = 1.0
HEALTH_EXPIRY_SECONDS: Final = 14 * 86_400.0
HEALTH_MEMORY_SHARE: Final = 0.95
# A reason not to serve that ends by itself, as after a stall or during an election, is only a notice for this long.
HEALTH_REASON_SECONDS: Final = 3.0
# A TLS failure with a member is reported for this long. It exceeds the default wait between two attempts to link.
HEALTH_TLS_FAILURE_SECONDS: Final = 15.0
# The age from which keys for tokens that cannot be read again are a warning instead of a notice.
HEALTH_TOKEN_KEYS_SECONDS: Final = 600
# A longer request body closes its connection to the admin port.
ADMIN_BODY_MAX_BYTES: Final = 64 * KIB
# The event loop runs after this much of /metrics has been encoded.
METRICS_STEP_BYTES: Final = 8 * KIB

# hypercache doctor

DOCTOR_DISK_FREE_SHARE: Final = 0.1
# The sizing rule: ``maxmemory`` is at most this share of the memory limit, less the size of the empty process.
DOCTOR_MAXMEMORY_SHARE: Final = 0.75
SIZING_PROCESS_BYTES: Final = 128 * MIB
DOCTOR_EXPIRY_SECONDS: Final = 60 * 86_400.0
DOCTOR_PAUSE_MS: Final = 100
# Forwarding is reported from this share of the requests in the last minute, and only if it is frequent enough to matter.
DOCTOR_FORWARDED_SHARE: Final = 0.5
DOCTOR_FORWARDED_PER_SECOND: Final = 100
DOCTOR_FORWARDED_INTERVALS_COUNT: Final = 30
