"""Seals: one signature for all frames of a write (wire-protocol.md, section 3).

A Seal frame precedes the frames that it covers, which are unchanged: after verification they are read as on an unsigned link. The
signature is AES-GMAC (NIST SP 800-38D), which is 5 times faster than HMAC-SHA256. `hypercache/core/peers/seals.pxi` implements the
same for sockets served by the compiled core.
"""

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
"""The constant prefix of a Seal frame: its header without the checksum."""

_LABEL: Final = b"hypercache v2 seal"
_nonce_of: Final = struct.Struct(">4xQ").pack
_pack_payload: Final = struct.Struct(f">xI{SIGNATURE_BYTES}s").pack
_pack_head: Final = struct.Struct(">10sI").pack
_unpack_seal: Final = struct.Struct(f">15xI{SIGNATURE_BYTES}s").unpack_from


def _seal_frame(covered: int, signature: bytes) -> bytes:
    payload = _pack_payload(covered, signature)
    return _pack_head(_HEAD, crc32(payload)) + payload


class _Seals:
    """Seal state for one direction of a link.

    Args:
        key: the session key of that direction.
        nonces: the nonces of the sender's and the receiver's Hello. GMAC must never reuse a key and sequence number, even if a
            plug-in gives every link the same keys.
        max_frame: the maximum payload that both sides accept, in bytes.

    Attributes:
        sign, verify: AES-GCM encryption and decryption, used on an empty message with the frames as associated data.
        most: the maximum number of bytes that one seal may cover.
        sequence: the number of the next seal.
    """

    def __init__(self, key: bytes, nonces: bytes, max_frame: int) -> None:
        cipher = AESGCM(hmac.digest(key, _LABEL + nonces, "sha256"))
        self.sign, self.verify = cipher.encrypt, cipher.decrypt
        self.most = HEADER_BYTES + max_frame
        self.sequence = 0


class Sealer(_Seals):
    """Seals outgoing frames."""

    def seal(self, frames: bytes) -> bytes:
        """Return complete frames preceded by their seal, or by several seals if they exceed what one may cover."""
        if len(frames) <= self.most:
            return self._next(frames) + frames
        return b"".join([part for some in self._divided(frames) for part in (self._next(some), some)])

    def _next(self, frames: bytes | memoryview) -> bytes:
        """Return the next Seal frame, for these frames."""
        nonce = _nonce_of(self.sequence)
        self.sequence += 1
        return _seal_frame(len(frames), self.sign(nonce, b"", frames))

    def _divided(self, frames: bytes) -> Iterator[memoryview]:
        begin = pos = 0
        while pos < len(frames):
            end = pos + HEADER_BYTES + HEADER.unpack_from(frames, pos)[3]
            if end - begin > self.most and pos > begin:
                yield memoryview(frames)[begin:pos]
                begin = pos
            pos = end
        yield memoryview(frames)[begin:]


class Unsealer(_Seals):
    """Verifies incoming seals in sequence, and releases the frames that they cover.

    Attributes:
        held: the buffered part of the next seal and its frames.
        awaited_bytes: their total size; 0 while unknown.
        error: the verification error after which nothing more is released, or None.
    """

    def __init__(self, key: bytes, nonces: bytes, max_frame: int) -> None:
        super().__init__(key, nonces, max_frame)
        self.held = bytearray()
        self.awaited_bytes = 0
        self.error: SignatureError | None = None

    def open(self, data: bytes) -> bytes:
        """Add input and return the newly verified frames, up to any `error`."""
        if self.held:
            self.held += data
            if len(self.held) < self.awaited_bytes:
                return b""
            data, self.held = bytes(self.held), bytearray()
        verified = []
        pos = self.awaited_bytes = 0
        while len(data) - pos >= SEAL_BYTES and self.error is None:
            size, signature = _unpack_seal(data, pos)
            begin = pos + SEAL_BYTES
            if data[pos:begin] != _seal_frame(size, signature) or size > self.most:
                self.error = SignatureError(f"seal {self.sequence} is missing, or damaged")
            elif begin + size > len(data):
                self.awaited_bytes = SEAL_BYTES + size
                break
            elif self._matches(signature, frames := data[begin : begin + size]):
                verified.append(frames)
                pos = begin + size
            else:
                self.error = SignatureError(f"seal {self.sequence} does not match")
        if pos < len(data) and self.error is None:
            self.held += memoryview(data)[pos:]
        return b"".join(verified)

    def _matches(self, signature: bytes, frames: bytes) -> bool:
        try:
            self.verify(_nonce_of(self.sequence), signature, frames)
        except InvalidTag:
            return False
        self.sequence += 1
        return True
