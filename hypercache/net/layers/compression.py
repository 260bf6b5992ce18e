"""Compression layer for message bodies, used if both sides support it (wire-protocol.md, section 3)."""

import struct
from typing import TYPE_CHECKING, Any, Final

from zope.interface import implementer

from hypercache.errors import MalformedMessageError
from hypercache.interfaces import IFrameLayerFactory
from hypercache.limits import COMPRESSION_RATIO_MAX, COMPRESSION_THRESHOLD_BYTES
from hypercache.net._limits import INFLATED_BATCH_BYTES
from hypercache.net.layers.stack import FrameLayer
from hypercache.wire.codes import Capability
from hypercache.wire.compression import Codec, Deflater, Inflater
from hypercache.wire.extension import COMPRESSED, CORRELATED, MORE, SIGNED, STAMPED, STREAM, TRACED
from hypercache.wire.header import length_limits
from hypercache.wire.leb128 import decode_leb128

if TYPE_CHECKING:
    from hypercache.net.layers.stack import Frame, LinkView

ORDER: Final = 20

_FIELD: Final = struct.Struct(">BI")
_MARKED: Final = tuple(bytes((flags | COMPRESSED,)) for flags in range(256))
_CLEARED: Final = tuple(bytes((flags & ~COMPRESSED,)) for flags in range(256))
_TRACE_BYTES: Final = 41
_HOP_BYTES: Final = 8
_FIXED_BYTES: Final = tuple(
    1 + 4 * bool(flags & CORRELATED) + 2 * bool(flags & STREAM) + 16 * bool(flags & STAMPED) + _TRACE_BYTES * bool(flags & TRACED)
    for flags in range(256)
)
"""Indexed by the flags byte: the extension's length up to the compression field, excluding trace hops."""


@implementer(IFrameLayerFactory)
class CompressionFactory:
    """Creates the compression layer for each link on which both sides support it.

    All links share the codec contexts, because bodies are compressed independently and a context takes 0.5 MB. ``codec`` is used
    for sending; any codec is accepted on receipt.
    """

    name = "compression"
    order = ORDER
    capability = int(Capability.COMPRESSION)
    base_peers = False

    def __init__(
        self, codec: Codec, *, threshold: int = COMPRESSION_THRESHOLD_BYTES, ratio_max: int = COMPRESSION_RATIO_MAX
    ) -> None:
        self._threshold = threshold
        self._ratio_max = ratio_max
        self._deflater = Deflater(codec)
        self._inflater = Inflater()

    def layer(self, link: LinkView) -> CompressionLayer | None:
        """Return the layer for a link; None unless both sides support compression."""
        if not link.extended or not link.capabilities & Capability.COMPRESSION:
            return None
        return CompressionLayer(
            self._deflater,
            self._inflater,
            limits=length_limits(link.max_frame),
            threshold=self._threshold,
            ratio_max=self._ratio_max,
        )


class CompressionLayer(FrameLayer):
    """Compresses large outgoing bodies and decompresses incoming ones. Higher layers never see a compressed body."""

    def __init__(self, deflater: Deflater, inflater: Inflater, *, limits: tuple[int, ...], threshold: int, ratio_max: int) -> None:
        self._deflater = deflater
        self._inflater = inflater
        self._limits = limits  # maximum body size per type, in bytes
        self._threshold = threshold  # bodies up to this size in bytes are not compressed
        self._ratio_max = ratio_max  # maximum compression ratio; a body above it is rejected, and is sent uncompressed

    def send(self, frames: list[Frame]) -> None:
        """Compress the frames that shrink, and pass all frames down."""
        threshold = self._threshold
        result = frames
        for index, (message_type, payload) in enumerate(frames):
            if len(payload) > threshold:
                smaller = self._compressed(payload)
                if smaller is not None:
                    if result is frames:
                        result = frames.copy()
                    result[index] = (message_type, smaller)
        self.below.send(result)

    def receive(self, frames: list[Any]) -> None:
        """Decompress frames and pass them up, in batches to limit memory use.

        Raises MalformedMessageError for a corrupt or oversized body, after passing up the frames before it.
        """
        result = frames
        start = inflated = 0
        for index, frame in enumerate(frames):
            if frame.__class__ is not tuple or not frame[1] or not frame[1][0] & COMPRESSED:
                continue
            message_type, payload = frame
            try:
                payload = self._inflated(message_type, payload)
            except MalformedMessageError:
                if index > start:
                    self.above.receive(result[start:index])
                raise
            if result is frames:
                result = frames.copy()
            result[index] = (message_type, payload)
            inflated += len(payload)
            if inflated >= INFLATED_BATCH_BYTES:
                ready = result[start : index + 1]
                # Drop the references, so that the batch can be freed.
                result[start : index + 1] = [None] * len(ready)
                start, inflated = index + 1, 0
                self.above.receive(ready)
        if start < len(result):
            self.above.receive(result[start:] if start else result)

    def _compressed(self, payload: bytes) -> bytes | None:
        """Return the payload with a compressed body; None if the body is small or does not shrink."""
        flags = payload[0]
        if flags & COMPRESSED:
            return None
        field_offset, body_offset = _places(payload)
        size = len(payload) - body_offset
        if size <= self._threshold:
            return None
        view = memoryview(payload)
        body = self._deflater.deflate(view[body_offset:])
        if len(body) + _FIELD.size >= size or size > self._ratio_max * len(body):
            return None
        return b"".join(
            (_MARKED[flags], view[1:field_offset], _FIELD.pack(self._deflater.codec, size), view[field_offset:body_offset], body)
        )

    def _inflated(self, message_type: int, payload: bytes) -> bytes:
        """Return the payload with a decompressed body. Raises MalformedMessageError if it is corrupt or exceeds a limit."""
        flags = payload[0]
        if flags & SIGNED:
            raise MalformedMessageError("a signed frame on a link that has no keys")
        field_offset, body_offset = _places(payload)
        number, raw_length = _FIELD.unpack_from(payload, field_offset)
        if number not in Codec.__members__.values():
            raise MalformedMessageError(f"unknown compression codec {number}")
        limit = self._limits[message_type]
        if raw_length > limit:
            raise MalformedMessageError(f"a body that inflates to {raw_length} bytes exceeds the limit of {limit}")
        size = len(payload) - body_offset
        if raw_length > self._ratio_max * size:
            raise MalformedMessageError(
                f"a body of {size} bytes that inflates to {raw_length} exceeds the ratio of {self._ratio_max}"
            )
        view = memoryview(payload)
        body = self._inflater.inflate(Codec(number), view[body_offset:], raw_length)
        return b"".join((_CLEARED[flags], view[1:field_offset], view[field_offset + _FIELD.size : body_offset], body))


def _places(payload: bytes) -> tuple[int, int]:
    """Return the offsets of the compression field and the body. Raises MalformedMessageError for a truncated extension."""
    flags = payload[0]
    field_offset = _FIXED_BYTES[flags]
    if flags & TRACED and field_offset <= len(payload):
        field_offset += _HOP_BYTES * payload[field_offset - 1]
    body_offset = field_offset
    if flags & COMPRESSED:
        body_offset += _FIELD.size
    if flags & MORE:
        size, body_offset = decode_leb128(payload, body_offset)
        body_offset += size
    if body_offset > len(payload):
        raise MalformedMessageError("the extension is cut off")
    return field_offset, body_offset
