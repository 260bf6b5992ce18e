"""Whether OpenSSL can call Python. cffi needs writable and executable memory for that, which a hardened system denies."""

from functools import cache
from typing import Final

from OpenSSL import SSL

NO_CALLBACKS: Final = "needs writable and executable memory, which is denied; set MemoryDenyWriteExecute=no in the systemd unit"
"""The end of the error for a feature that cannot do without callbacks."""


@cache
def has_callbacks() -> bool:
    """Return False under systemd's ``MemoryDenyWriteExecute``, SELinux's ``deny_execmem`` and the like."""
    try:
        SSL.Context(SSL.TLS_METHOD).set_verify(SSL.VERIFY_PEER, lambda *_: False)
    except MemoryError:
        return False
    return True
