"""HMAC signing layer: detects modified, forged, dropped, replayed or reordered frames (wire-protocol.md, section 3)."""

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
"""The signed prefix before the payload: the sequence number, and the header's magic, version, type and length."""

_MARKED: Final = tuple(bytes((flags | SIGNED,)) for flags in range(256))
_CLEARED: Final = tuple(bytes((flags & ~SIGNED,)) for flags in range(256))

_BODY: Final = slice(None, -SIGNATURE_BYTES)
_SIGNATURE: Final = slice(-SIGNATURE_BYTES, None)
_DIGEST: Final = slice(SIGNATURE_BYTES)
"""Prebuilt slices save 5% of the work per received frame."""

_LARGE_BYTES: Final = 8192
"""Above this size, incremental hashing with one copy is faster than joining first: by 10% at 64 KiB, 20% at 1 MiB."""


@implementer(IFrameLayerFactory)
class SigningFactory:
    """Creates the signing layer for each link whose authentication produced session keys.

    It declares no capability, because a layer that the peer lacks is silently omitted. If the peer cannot sign, the link is
    rejected instead.
    """

    name = "signing"
    order = ORDER
    capability = 0
    base_peers = False

    def layer(self, link: LinkView) -> SigningLayer | None:
        """Return the layer for a link; None without keys or with seals. Raises AuthenticationError if a side cannot sign."""
        if link.keys is None:
            return None
        if not link.capabilities & Capability.SIGNING:
            raise AuthenticationError("there are session keys, but not both sides can sign")
        return None if link.capabilities & Capability.SEALS else SigningLayer(*link.keys)


class SigningLayer(FrameLayer):
    """Signs outgoing frames, and passes up only frames that have the peer's signature and the expected sequence number.

    It uses the HMAC of the cryptography package, keyed once and copied per frame. For 100 bytes that takes 0.7 µs, compared with
    0.85 µs for copying two hashlib objects and 1.8 µs for `hmac.digest`.
    """

    def __init__(self, signing_key: bytes, verifying_key: bytes) -> None:
        self._new_signer: Callable[[], HMAC] = HMAC(signing_key, SHA256()).copy
        self._new_verifier: Callable[[], HMAC] = HMAC(verifying_key, SHA256()).copy
        self._sent = 0
        self._received = 0
        self._broken = False

    def send(self, frames: list[Frame]) -> None:
        """Sign frames and pass them down."""
        signed: list[Frame] = []
        add, new_hmac, sequence = signed.append, self._new_signer, self._sent
        for message_type, payload in frames:
            length = len(payload) + SIGNATURE_BYTES
            state = new_hmac()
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
        """Verify frames and pass them up without their signatures.

        Raises SignatureError for a missing or wrong signature, after passing up the frames before it. All later frames are rejected
        too.
        """
        if self._broken:
            raise SignatureError("an earlier frame failed verification")
        verified: list[Frame] = []
        add, new_hmac, sequence, equal = verified.append, self._new_verifier, self._received, hmac.compare_digest
        for message_type, payload in frames:
            length = len(payload)
            if length <= SIGNATURE_BYTES or not payload[0] & SIGNED:
                break
            state = new_hmac()
            if length <= _LARGE_BYTES:
                unsigned = payload[_BODY]
                state.update(_pack_signed(sequence, MAGIC_NUMBER, EXTENDED_VERSION, message_type, length) + unsigned)
                if not equal(state.finalize()[_DIGEST], payload[_SIGNATURE]):
                    break
                add((message_type, _CLEARED[payload[0]] + unsigned[1:]))
            else:
                view = memoryview(payload)
                state.update(_pack_signed(sequence, MAGIC_NUMBER, EXTENDED_VERSION, message_type, length))
                state.update(view[_BODY])
                if not equal(state.finalize()[_DIGEST], view[_SIGNATURE]):
                    break
                add((message_type, b"".join((_CLEARED[payload[0]], view[1:-SIGNATURE_BYTES]))))
            sequence += 1
        else:
            self._received = sequence
            self.above.receive(verified)
            return
        self._broken = True
        if verified:
            self.above.receive(verified)
        raise SignatureError(f"frame {sequence} is not signed, or its signature does not match")
