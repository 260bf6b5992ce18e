"""The secret of a deployment. It separates the keys and tags from those of other deployments, and signs the values."""

import hmac
import os
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from .limits import SECRETS_MAX_COUNT

_NAMESPACE_BYTES: Final = 8
_SIGNATURE_BYTES: Final = 16


class SignatureError(Exception):
    """A stored value was not signed with this secret for this key."""


class Secret:
    """The namespace and the signing key that are derived from a secret. The secret itself is not kept."""

    def __init__(self, secret: bytes) -> None:
        self.namespace: Final = hmac.digest(secret, b"hypercache namespace", "sha256")[:_NAMESPACE_BYTES].hex()
        self._signer = hmac.new(hmac.digest(secret, b"hypercache signature", "sha256"), digestmod="sha256")

    def tags(self, tags: Iterable[str | bytes]) -> list[str | bytes]:
        """Return the names that tags have in the server."""
        prefix = f"{self.namespace}:"
        return [prefix + tag if isinstance(tag, str) else prefix.encode() + tag for tag in tags]

    def sign(self, key: str, payload: bytes) -> bytes:
        """Return the bytes to store under a key: the signature, and then the payload."""
        return self._signature(key, payload) + payload

    def verify(self, key: str, data: bytes) -> bytes:
        """Return the payload of stored bytes. Raises `SignatureError`."""
        payload = data[_SIGNATURE_BYTES:]
        if not hmac.compare_digest(data[:_SIGNATURE_BYTES], self._signature(key, payload)):
            raise SignatureError("the signature is wrong")
        return payload

    def _signature(self, key: str, payload: bytes) -> bytes:
        name, signer = key.encode(), self._signer.copy()
        signer.update(b"%d:%b" % (len(name), name))
        signer.update(payload)
        return signer.digest()[:_SIGNATURE_BYTES]


def secret_of(given: str | bytes | None) -> Secret:
    """Return the secret of the argument ``secret``, or else that of the environment. Raises ValueError if there is none."""
    return _derived(os.environ.get("HYPERCACHE_SECRET", "") if given is None else given)


@lru_cache(SECRETS_MAX_COUNT)
def _derived(given: str | bytes) -> Secret:
    # A secret that was read from a file ends with a line break.
    secret = (given.encode(errors="surrogateescape") if isinstance(given, str) else given).strip()
    if not secret:
        raise ValueError("the cache requires a secret that is not empty: pass secret= or set HYPERCACHE_SECRET")
    return Secret(secret)
