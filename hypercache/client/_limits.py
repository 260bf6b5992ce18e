"""The limits that only `hypercache.client` uses."""

from typing import Final

from hypercache.limits import MIB

# Pending requests per connection of the Python client (`hypercache.client`).
CLIENT_REQUESTS_MAX_COUNT: Final = 100_000
CLIENT_TIMEOUT_SECONDS: Final = 5.0
# Request bytes that the client buffers, beyond the socket buffer, while a server does not read.
CLIENT_UNREAD_MAX_BYTES: Final = 256 * MIB
# The client's dedicated connections, for BLPOP and for transactions with WATCH.
CLIENT_SINGLE_MAX_COUNT: Final = 1000
# The client's retry backoff.
CLIENT_RETRY_FIRST_SECONDS: Final = 0.01
CLIENT_RETRY_MAX_SECONDS: Final = 0.25
