"""The limits of the decorators and the Django backend."""

from typing import Final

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
CACHED_POOL_RETRY_SECONDS: Final = 0.01
"""The pause before another attempt while the client's connection pool is exhausted."""
CACHED_WARNING_SECONDS: Final = 60.0
"""How often a cached function logs an outage."""
CACHED_SOCKET_TIMEOUT_SECONDS: Final = 5.0
"""The timeouts of the default client."""
