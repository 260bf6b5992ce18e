"""The limits that only `hypercache.net.tls` uses."""

from typing import Final

from hypercache.limits import MIB

TLS_HANDSHAKE_SECONDS: Final = 10.0
TLS_SESSION_SECONDS: Final = 3600
TLS_CHECK_SECONDS: Final = 1.0
TLS_FILE_MAX_BYTES: Final = 1 * MIB
TLS_EXPIRY_CHECK_SECONDS: Final = 24 * 3600.0
TLS_EXPIRY_WARNING_SECONDS: Final = 14 * 24 * 3600.0
