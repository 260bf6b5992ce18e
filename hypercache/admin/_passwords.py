"""Compares the default user's passwords across the members.

The hash of a password can be guessed offline, and links need no TLS. So a member encrypts its hashes for the member that asks,
with a key from a one-time X25519 exchange. The report has only numbers, which are equal for equal passwords.
"""

import hashlib
from typing import TYPE_CHECKING, Any, Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from hypercache.errors import InspectionError

if TYPE_CHECKING:
    from collections.abc import Iterable

_NONCE: Final = bytes(12)  # each key encrypts one message


def encrypted_hashes(hashes: Iterable[bytes], key: bytes) -> tuple[bytes, bytes]:
    """Answer the query of a member whose public key is ``key``. Raises InspectionError if that is invalid."""
    own = X25519PrivateKey.generate()
    try:
        cipher = _cipher(own, key)
    except TypeError, ValueError:
        raise InspectionError("the key is invalid") from None
    return own.public_key().public_bytes_raw(), cipher.encrypt(_NONCE, b" ".join(hashes), None)


class PasswordNumbers:
    """Numbers the passwords in the answers for one report."""

    def __init__(self) -> None:
        self._own = X25519PrivateKey.generate()
        self.key = self._own.public_key().public_bytes_raw()  # the argument of the query
        self._numbers: dict[bytes, int] = {}

    def of(self, answer: Any) -> list[int] | None:
        """Return the sorted numbers of the passwords in a result of `encrypted_hashes`; None if it is anything else."""
        try:
            key, encrypted = answer
            hashes = _cipher(self._own, key).decrypt(_NONCE, encrypted, None).split()
        except InvalidTag, TypeError, ValueError:
            return None
        return sorted(self._numbers.setdefault(each, len(self._numbers) + 1) for each in hashes)


def _cipher(own: X25519PrivateKey, other: bytes) -> AESGCM:
    return AESGCM(hashlib.sha256(own.exchange(X25519PublicKey.from_public_bytes(other))).digest())
