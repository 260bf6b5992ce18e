"""Seals: one signature for all frames of a write (wire-protocol.md, section 3).

A Seal frame stands before the frames that it covers, and these stay as they are: once it is verified, they are read like those of a
link without signatures.
"""

from __future__ import annotations

import hmac
import struct
from typing import TYPE_CHECKING, Final

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.hmac import HMAC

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

_pack_signed: Final = struct.Struct(">Q10sxI").pack
_pack_payload: Final = struct.Struct(f">xI{SIGNATURE_BYTES}s").pack
_pack_head: Final = struct.Struct(">10sI").pack
_unpack_seal: Final = struct.Struct(">10s5xI").unpack_from


class _Seals:
    """The seals of one direction of a link. ``max_frame`` is the longest payload that both sides accept, in bytes."""

    def __init__(self, key: bytes, max_frame: int) -> None:
        self._fresh = HMAC(key, SHA256()).copy
        self._most = HEADER_BYTES + max_frame
        self._sequence = 0

    def _next(self, frames: bytes | memoryview) -> bytes:
        """Return the Seal frame that is to stand before the next frames."""
        state = self._fresh()
        state.update(_pack_signed(self._sequence, _HEAD, len(frames)))
        state.update(frames)
        self._sequence += 1
        payload = _pack_payload(len(frames), state.finalize())
        return _pack_head(_HEAD, crc32(payload)) + payload


class Sealer(_Seals):
    """Seals what one side writes."""

    def seal(self, frames: bytes) -> bytes:
        """Return whole frames behind their seal; behind several, where one may not cover so much."""
        if len(frames) <= self._most:
            return self._next(frames) + frames
        return b"".join([part for some in self._divided(frames) for part in (self._next(some), some)])

    def _divided(self, frames: bytes) -> Iterator[memoryview]:
        begin = at = 0
        while at < len(frames):
            end = at + HEADER_BYTES + HEADER.unpack_from(frames, at)[3]
            if end - begin > self._most and at > begin:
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

    def __init__(self, key: bytes, max_frame: int) -> None:
        super().__init__(key, max_frame)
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
            head, size = _unpack_seal(data, at)
            begin = at + SEAL_BYTES
            if head != _HEAD or size > self._most:
                self.fault = SignatureError(f"seal {self._sequence} is missing")
            elif begin + size > len(data):
                self.awaited_bytes = SEAL_BYTES + size
                break
            elif hmac.compare_digest(self._next(frames := data[begin : begin + size]), data[at:begin]):
                verified.append(frames)
                at = begin + size
            else:
                self.fault = SignatureError(f"seal {self._sequence - 1} does not match")
        if at < len(data) and self.fault is None:
            self.held += memoryview(data)[at:]
        return b"".join(verified)
