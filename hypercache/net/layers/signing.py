"""Signatures: no frame can be changed, forged, dropped, doubled or moved on the way (wire-protocol.md, section 3)."""

from __future__ import annotations

import hmac
import struct
from typing import TYPE_CHECKING, Any, Final

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.hmac import HMAC
from zope.interface import implementer

from hypercache.errors import AuthenticationError, SignatureError
from hypercache.interfaces import IFrameLayerFactory
from hypercache.limits import SIGNATURE_BYTES
from hypercache.net.layers.stack import FrameLayer
from hypercache.wire.codes import Capability
from hypercache.wire.extension import SIGNED
from hypercache.wire.header import EXTENDED_VERSION, MAGIC_NUMBER

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.layers.stack import Frame, LinkView

ORDER: Final = 10

_pack_signed: Final = struct.Struct(">QIBBI").pack
"""What is signed before the payload: the sequence, and the header's magic, version, type and length."""

_MARKED: Final = tuple(bytes((flags | SIGNED,)) for flags in range(256))
_CLEARED: Final = tuple(bytes((flags & ~SIGNED,)) for flags in range(256))

_BODY: Final = slice(None, -SIGNATURE_BYTES)
_SIGNATURE: Final = slice(-SIGNATURE_BYTES, None)
_DIGEST: Final = slice(SIGNATURE_BYTES)
"""Made once, they save a twentieth of the work on a received frame."""

_LARGE_BYTES: Final = 8192
"""From here up it is faster to sign in pieces and to copy once than to join first (by a tenth at 64 KiB, a fifth at 1 MiB)."""


@implementer(IFrameLayerFactory)
class SigningFactory:
    """Makes the signing layer of each link whose authentication has made keys.

    It asks for no capability: a layer that the peer lacks is left out of a stack, and signing must not be. It refuses the link
    instead.
    """

    name = "signing"
    order = ORDER
    capability = 0
    base_peers = False

    def layer(self, link: LinkView) -> SigningLayer | None:
        """Return a link's layer; None if there are no keys, or it has seals. Raises AuthenticationError if a side cannot sign."""
        if link.keys is None:
            return None
        if not link.capabilities & Capability.SIGNING:
            raise AuthenticationError("there are session keys, but not both sides can sign")
        return None if link.capabilities & Capability.SEALS else SigningLayer(*link.keys)


class SigningLayer(FrameLayer):
    """Signs each frame that is sent, and lets up only frames that the peer has signed, in the order in which it did.

    The HMAC is cryptography's, keyed once and copied for each frame: that takes 0.7 µs for 100 bytes, copies of two hashlib objects
    0.85, `hmac.digest` 1.8.
    """

    def __init__(self, signing_key: bytes, verifying_key: bytes) -> None:
        self._fresh_out: Callable[[], HMAC] = HMAC(signing_key, SHA256()).copy
        self._fresh_in: Callable[[], HMAC] = HMAC(verifying_key, SHA256()).copy
        self._sent = 0
        self._received = 0
        self._broken = False

    def send(self, frames: list[Frame]) -> None:
        """Sign frames and hand them down."""
        signed: list[Frame] = []
        add, fresh, sequence = signed.append, self._fresh_out, self._sent
        for message_type, payload in frames:
            length = len(payload) + SIGNATURE_BYTES
            state = fresh()
            if length <= _LARGE_BYTES:
                unsigned = _MARKED[payload[0]] + payload[1:]
                state.update(_pack_signed(sequence, MAGIC_NUMBER, EXTENDED_VERSION, message_type, length) + unsigned)
                add((message_type, unsigned + state.finalize()[_DIGEST]))
            else:
                flags, rest = _MARKED[payload[0]], memoryview(payload)[1:]
                state.update(_pack_signed(sequence, MAGIC_NUMBER, EXTENDED_VERSION, message_type, length) + flags)
                state.update(rest)
                add((message_type, b"".join((flags, rest, state.finalize()[_DIGEST]))))
            sequence += 1
        self._sent = sequence
        self.below.send(signed)

    def receive(self, frames: list[Any]) -> None:
        """Hand up frames without their signatures.

        Raises SignatureError for a missing or wrong signature, after handing up the frames before it. Nothing is handed up any more
        then.
        """
        if self._broken:
            raise SignatureError("a frame before did not verify")
        verified: list[Frame] = []
        add, fresh, sequence, equal = verified.append, self._fresh_in, self._received, hmac.compare_digest
        for message_type, payload in frames:
            length = len(payload)
            if length <= SIGNATURE_BYTES or not payload[0] & SIGNED:
                break
            state = fresh()
            if length <= _LARGE_BYTES:
                unsigned = payload[_BODY]
                state.update(_pack_signed(sequence, MAGIC_NUMBER, EXTENDED_VERSION, message_type, length) + unsigned)
                if not equal(state.finalize()[_DIGEST], payload[_SIGNATURE]):
                    break
                add((message_type, _CLEARED[payload[0]] + unsigned[1:]))
            else:
                whole = memoryview(payload)
                state.update(_pack_signed(sequence, MAGIC_NUMBER, EXTENDED_VERSION, message_type, length))
                state.update(whole[_BODY])
                if not equal(state.finalize()[_DIGEST], whole[_SIGNATURE]):
                    break
                add((message_type, b"".join((_CLEARED[payload[0]], whole[1:-SIGNATURE_BYTES]))))
            sequence += 1
        else:
            self._received = sequence
            self.above.receive(verified)
            return
        self._broken = True
        if verified:
            self.above.receive(verified)
        raise SignatureError(f"frame {sequence} is not signed, or its signature does not match")
