"""The limits of the decorators and the Django backend."""

from typing import Final

# Leases
FILL_LEASE_MAX_SECONDS: Final = 60.0
"""The longest lease that the server grants."""
CACHED_LEASE_SECONDS: Final = 30.0
"""The default lease time."""
CACHED_WAIT_LEASES_COUNT: Final = 2
"""A caller waits for this many lease times, enough for one holder to crash, and then computes the value without storing it."""
CACHED_BLOCK_SECONDS: Final = 1.0
"""The longest single wait at the server."""
CACHED_BLOCKED_MAX_COUNT: Final = 32
"""The waits at the server of one process, which also take at most half of a connection pool. Further keys are polled."""
CACHED_POLL_SECONDS: Final = 0.05
NESTED_WAIT_SECONDS: Final = 1.0
"""The longest wait for another process that may itself wait for the caller's leases. The caller then computes the value too."""
NOTICE_MAX_BYTES: Final = 1 << 16
"""The largest pickled exception that is passed to other processes."""
CACHED_POOL_RETRY_SECONDS: Final = 0.01
"""The pause before another attempt while the client's connection pool is exhausted."""

# Outages
CACHED_WARNING_SECONDS: Final = 60.0
"""How often a cached function logs an error that it tolerates."""
CACHED_SOCKET_TIMEOUT_SECONDS: Final = 5.0
"""The timeouts of the default client, and of the local tier's connections."""
SENTINEL_TIMEOUT_SECONDS: Final = 1.0
"""The default time after which a Sentinel URL's next node is asked for the primary."""
RECONNECT_SECONDS: Final = 0.5
"""The pause between attempts to reach a node that has failed."""
PROBE_TASK_MAX_SECONDS: Final = 30.0
"""A probe in an event loop is given up after this long, because its loop may have stopped."""
LOST_LEASES_MAX_COUNT: Final = 1000
"""The keys per node whose leases are ended after an outage. The leases of further keys time out."""
UNSTORED_RESULTS_MAX_COUNT: Final = 1000
"""The results per cache that could not be stored, and are kept for concurrent calls. Beyond it, the oldest is dropped."""
SERVERS_MAX_COUNT: Final = 256
"""The caches whose state is kept for future clients. Beyond it, the least recently connected one is forgotten."""
INVALIDATIONS_MAX_COUNT: Final = 10_000
"""The keys and tags whose invalidation a process remembers. Local copies that are older than a forgotten one are not used."""

# Refreshes
REFRESH_THREADS_MAX_COUNT: Final = 8
REFRESH_TASKS_MAX_COUNT: Final = 100
"""The background refreshes of one process. Beyond it, a stale value is returned and a later call refreshes it."""
REFRESH_RETRY_SECONDS: Final = 1.0
"""After a function has raised, a process returns the key's old value for this long without another attempt."""
FAILED_REFRESHES_MAX_COUNT: Final = 1000
"""The keys per function for which that pause is remembered. Beyond it, the oldest is dropped."""

# The local tier
LOCAL_STALENESS_SECONDS: Final = 1.0
"""Local copies are used for this long after sending a heartbeat that the node has answered."""
LOCAL_HEARTBEAT_SECONDS: Final = 0.4
LOCAL_AGE_MAX_SECONDS: Final = 60.0
"""A local copy is read again after this long."""
LOCAL_IDLE_SECONDS: Final = 2 * LOCAL_AGE_MAX_SECONDS
"""A tracking connection that has read no key for this long is closed."""
LOCAL_VALUE_MAX_BYTES: Final = 1 << 20
"""Larger values are not copied."""
LOCAL_PENDING_MAX_COUNT: Final = 1000
"""The keys per node that wait to be copied. A further key is copied after a later hit."""

# Keys
SECRETS_MAX_COUNT: Final = 256
"""The secrets whose derived keys are kept. Beyond it, the least recently used one is derived again."""
NAMED_OBJECTS_MAX_COUNT: Final = 10_000
"""The names for which a process remembers the object that they stand for. Beyond it, the oldest is forgotten."""
CALL_SHAPES_MAX_COUNT: Final = 64
"""The combinations of positional and named arguments per function that are bound once. Others are at each call."""
SPELLINGS_MAX_COUNT: Final = 1000
"""The ways to write a call that an invalidation deletes behind a decorator. Beyond it, the invalidation requires ``supplied``."""

# Django
INCREMENT_RETRIES_COUNT: Final = 1000
INCREMENT_PAUSE_MIN_SECONDS: Final = 0.0005
INCREMENT_PAUSE_MAX_SECONDS: Final = 0.02
"""An increment that another write has overtaken is repeated after a random, growing pause. After the last retry, it raises."""
CLEAR_BATCH_COUNT: Final = 1000
"""The keys that ``clear`` scans or deletes with one command."""

ERROR_TEXT_MAX_COUNT: Final = 300
"""The characters of an error in a warning. The middle is left out: Sentinel's errors list each client, and end with the cause."""
