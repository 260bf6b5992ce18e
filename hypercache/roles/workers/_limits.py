"""The limits that only `hypercache.roles.workers` uses."""

from typing import Final

from hypercache.limits import DRAIN_SECONDS

# A worker that exits is restarted after a delay, which doubles unless the process has run for WORKER_STABLE_SECONDS.
WORKER_RESTART_FIRST_SECONDS: Final = 0.1
WORKER_RESTART_MAX_SECONDS: Final = 10.0
WORKER_STABLE_SECONDS: Final = 30.0
# The supervisor requests a worker's report at these intervals: during a start, and afterwards.
WORKER_START_POLL_SECONDS: Final = 0.1
WORKER_REPORT_SECONDS: Final = 1.0
# The timeout of a request to a worker, and of a worker's request that the supervisor passes on.
WORKER_REQUEST_SECONDS: Final = 2.0
WORKER_RELAY_SECONDS: Final = 2 * WORKER_REQUEST_SECONDS
# Further requests over a channel fail at once.
WORKER_REQUESTS_MAX_COUNT: Final = 100_000
# A worker is killed if it does not respond for this long, or does not stop within this time.
WORKER_HUNG_SECONDS: Final = 30.0
WORKER_STOP_SECONDS: Final = DRAIN_SECONDS + 3.0
# The output of a worker that has exited is read for at most this long. A longer log line is split.
WORKER_OUTPUT_SECONDS: Final = 1.0
WORKER_LOG_LINE_MAX_BYTES: Final = 1 << 20
# While no worker takes connections, the supervisor tries again at this interval.
WORKER_ACCEPT_RETRY_SECONDS: Final = 0.02
WORKER_REMOVAL_RETRY_SECONDS: Final = 5.0
