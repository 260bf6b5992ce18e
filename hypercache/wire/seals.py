"""Seals: one signature for all frames of a write (wire-protocol.md, section 3).

A Seal frame stands before the frames that it covers, and these stay as they are: once it is verified, they are read like those of a
link without signatures. The signature is AES-GMAC's (NIST SP 800-38D), which takes a fifth of the time of an HMAC-SHA256.
`hypercache/core/peers/seals.pxi` has the same for sockets that compiled code serves.
"""

from __future__ import annotations

import hmac
import struct
from typing import TYPE_CHECKING, Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from hypercache.core.checksum import crc32
from hypercache.errors import SignatureError
from hypercache.limits import HEADER_BYTES, SIGNATURE_BYTES
from hypercache.wire.header import EXTENDED_VERSION, HEADER, MAGIC_NUMBER
from hypercache.wire.messages import Seal

if TYPE_CHECKING:
    from collections.abc import Iterator

_PAYLOAD_BYTES: Final = 5 + SIGNATURE_BYTES
SEAL_BYTES: Final = HEADER_BYTES + _PAYLOAD_BYTES
_HEAD: Final = HEADER.pack(MAGIC_NUMBER, EXTENDED_VERSION, Seal.TYPE, _PAYLOAD_BYTES, 0)[:10]
"""What every Seal frame begins with: its header without the checksum."""

_LABEL: Final = b"hypercache v2 seal"
_nonce_of: Final = struct.Struct(">4xQ").pack
_pack_payload: Final = struct.Struct(f">xI{SIGNATURE_BYTES}s").pack
_pack_head: Final = struct.Struct(">10sI").pack
_unpack_seal: Final = struct.Struct(f">15xI{SIGNATURE_BYTES}s").unpack_from


def _seal_frame(covered: int, signature: bytes) -> bytes:
    payload = _pack_payload(covered, signature)
    return _pack_head(_HEAD, crc32(payload)) + payload


class _Seals:
    """The seals of one direction of a link.

    Args:
        key: of that direction.
        nonces: of the sender's greeting and the receiver's. GMAC must never sign twice under one key and number, not even where a
            plug-in gives every link the same keys.
        max_frame: the longest payload that both sides accept, in bytes.

    Attributes:
        sign, verify: AES-GCM's encryption and decryption: of nothing, with the frames as associated data.
        most: how many bytes one seal may cover.
        sequence: the number of the next one.
    """

    def __init__(self, key: bytes, nonces: bytes, max_frame: int) -> None:
        cipher = AESGCM(hmac.digest(key, _LABEL + nonces, "sha256"))
        self.sign, self.verify = cipher.encrypt, cipher.decrypt
        self.most = HEADER_BYTES + max_frame
        self.sequence = 0


class Sealer(_Seals):
    """Seals what one side writes."""

    def seal(self, frames: bytes) -> bytes:
        """Return whole frames behind their seal; behind several, where one may not cover so much."""
        if len(frames) <= self.most:
            return self._next(frames) + frames
        return b"".join([part for some in self._divided(frames) for part in (self._next(some), some)])

    def _next(self, frames: bytes | memoryview) -> bytes:
        """Return the Seal frame that is to stand before the next frames."""
        nonce = _nonce_of(self.sequence)
        self.sequence += 1
        return _seal_frame(len(frames), self.sign(nonce, b"", frames))

    def _divided(self, frames: bytes) -> Iterator[memoryview]:
        begin = at = 0
        while at < len(frames):
            end = at + HEADER_BYTES + HEADER.unpack_from(frames, at)[3]
            if end - begin > self.most and at > begin:
                yield memoryview(frames)[begin:at]
                begin = at
            at = end
        yield memoryview(frames)[begin:]


class Unsealer(_Seals):
    """Lets through what the other side has sealed, in the order in which it did.

    Attributes:
        held: what has come of the next seal and its frames.
        awaited_bytes: how long both are; 0 while that is not known.
        fault: why nothing is let through any more; None while all is well.
    """

    def __init__(self, key: bytes, nonces: bytes, max_frame: int) -> None:
        super().__init__(key, nonces, max_frame)
        self.held = bytearray()
        self.awaited_bytes = 0
        self.fault: SignatureError | None = None

    def open(self, data: bytes) -> bytes:
        """Take what was read; return the frames that are verified by it, up to a `fault`."""
        if self.held:
            self.held += data
            if len(self.held) < self.awaited_bytes:
                return b""
            data, self.held = bytes(self.held), bytearray()
        verified = []
        at = self.awaited_bytes = 0
        while len(data) - at >= SEAL_BYTES and self.fault is None:
            size, signature = _unpack_seal(data, at)
            begin = at + SEAL_BYTES
            if data[at:begin] != _seal_frame(size, signature) or size > self.most:
                self.fault = SignatureError(f"seal {self.sequence} is missing, or damaged")
            elif begin + size > len(data):
                self.awaited_bytes = SEAL_BYTES + size
                break
            elif self._matches(signature, frames := data[begin : begin + size]):
                verified.append(frames)
                at = begin + size
            else:
                self.fault = SignatureError(f"seal {self.sequence} does not match")
        if at < len(data) and self.fault is None:
            self.held += memoryview(data)[at:]
        return b"".join(verified)

    def _matches(self, signature: bytes, frames: bytes) -> bool:
        try:
            self.verify(_nonce_of(self.sequence), signature, frames)
        except InvalidTag:
            return False
        self.sequence += 1
        return True
