"""Notifies the calls of other processes that a computation has ended without a stored value, so that they do not repeat it in turn.

A call that waits for another process creates a *notice*: an empty, expiring key next to the awaited one. A holder that fails
overwrites the notice if it exists. A waiter that gets the next lease reads the notice before it computes.

The notice is ``KEY:hypercache-failure``, and expires after two lease times.
"""

import pickle
from contextlib import suppress
from typing import Final

from .limits import CACHED_WAIT_LEASES_COUNT, NOTICE_MAX_BYTES
from .policy import Policy
from .secret import Secret
from .transports import Command

_SEPARATOR: Final = b":"


def notice_key(key: str) -> str:
    """Return the key of a key's notice."""
    return f"{key}:hypercache-failure"


def subscription(key: str, policy: Policy) -> list[Command]:
    """Return the commands that read an earlier notice and ask for the next one."""
    return [("GET", notice_key(key)), ("SET", notice_key(key), b"", "NX", "PX", CACHED_WAIT_LEASES_COUNT * policy.lease_ms)]


def publication(key: str, token: bytes, secret: Secret, exception: bytes) -> Command:
    """Return the command that reports a failure. The token of the lease makes each notice unique."""
    return ("SET", notice_key(key), secret.sign(notice_key(key), token.hex().encode() + _SEPARATOR + exception), "XX", "KEEPTTL")


def serialized(error: Exception | None, policy: Policy) -> bytes:
    """Return an exception as bytes, or none if another process would not get the same exception from them."""
    if error is not None and policy.serializer is pickle:
        with suppress(Exception):
            data = pickle.dumps(error)
            if len(data) <= NOTICE_MAX_BYTES and repr(pickle.loads(data)) == repr(error):  # noqa: S301 - its own bytes
                return data
    return b""


def exception_in(notice: bytes, key: str, secret: Secret, policy: Policy) -> Exception | None:
    """Return the exception in a key's notice, if it has one. Raises `SignatureError`."""
    _, _, data = secret.verify(notice_key(key), notice).partition(_SEPARATOR)
    if policy.serializer is pickle:
        with suppress(Exception):
            error = pickle.loads(data)  # noqa: S301 - the signature is verified
            return error if isinstance(error, Exception) else None
    return None
