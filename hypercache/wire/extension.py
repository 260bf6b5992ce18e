"""Version 0x02 frames: an extension header, a version 0x01 body and an optional signature (wire-protocol.md, section 3)."""

import struct
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import MalformedMessageError
from hypercache.limits import COMPRESSION_THRESHOLD_BYTES, SIGNATURE_BYTES
from hypercache.wire._limits import TRACE_MAX_HOPS
from hypercache.wire.compression import Codec, compress, decompress
from hypercache.wire.header import EXTENDED_VERSION, frame
from hypercache.wire.leb128 import decode_leb128, encode_leb128

if TYPE_CHECKING:
    from hypercache.wire.message import Message

CORRELATED: Final = 1 << 0
REPLY: Final = 1 << 1
STREAM: Final = 1 << 2
STAMPED: Final = 1 << 3
TRACED: Final = 1 << 4
COMPRESSED: Final = 1 << 5
SIGNED: Final = 1 << 6
MORE: Final = 1 << 7

TAG_VERSION_VECTOR: Final = 1
TAG_RETRY_AFTER: Final = 3
TAG_VIEW: Final = 4
TAG_FOLLOWS: Final = 5
TAG_PART: Final = 6
TAG_TIMEOUT: Final = 7

_U16: Final = struct.Struct(">H")
_U32: Final = struct.Struct(">I")
_U64: Final = struct.Struct(">Q")
_TWO_U64: Final = struct.Struct(">QQ")
_THREE_U64: Final = struct.Struct(">QQQ")
_TRACE: Final = struct.Struct(">16s16sQB")
_COMPRESSED: Final = struct.Struct(">BI")
_CORRELATED: Final = struct.Struct(">BI")
REPLY_HEAD_BYTES: Final = _CORRELATED.size
"""Maximum size of a response's extension."""
_CORRELATED_STAMPED: Final = struct.Struct(">BIQQ")
_STREAMED_STAMPED: Final = struct.Struct(">BIHQQ")


class TraceLoopError(MalformedMessageError):
    """A trace that exceeds 16 hops or passes a node twice. The request is rejected, but the link stays open.

    ``exchange`` is the number of the request that carried it, if any.
    """

    def __init__(self, text: str, exchange: int | None = None, stream: int = 0) -> None:
        super().__init__(text)
        self.exchange = exchange
        self.stream = stream


class Trace(msgspec.Struct, frozen=True):
    """The trace context of a request."""

    request_id: bytes  # 16 bytes
    parent_id: bytes  # 16 bytes
    timestamp: int  # Unix nanoseconds
    path: tuple[int, ...] = ()  # ids of the nodes passed; at most 16, all distinct


class Part(msgspec.Struct, frozen=True):
    """Position of one fragment in a message that exceeds a frame."""

    transfer: int
    offset: int
    total: int


class More(msgspec.Struct, frozen=True):
    """The less common, tagged fields."""

    version_vector: dict[int, int] | None = None  # node id to counter
    retry_after: int | None = None  # milliseconds
    view: int | None = None  # the ring version of a slot's view; with a Heartbeat, the sender's voter epoch
    follows: int = 0  # the stamp that this change follows; 0 for none
    part: Part | None = None  # set in fragments
    timeout: int | None = None  # the milliseconds for which the sender of a custom request waits


class Extension(msgspec.Struct, frozen=True, gc=False):
    """The metadata that a version 0x02 frame carries in addition to its message."""

    exchange: int | None = None  # chosen by the requester and echoed in the response; None if uncorrelated
    reply: bool = False  # whether this frame is the response
    stream: int = 0  # 0 for the default stream
    stamp: int = 0  # ``hlc << 64 | origin``; 0 for none
    trace: Trace | None = None  # trace context
    codec: Codec | None = None  # compression of the body on the wire, if any
    signed: bool = False  # whether the frame has a signature
    more: More | None = None  # the less common fields, such as a version vector


PLAIN: Final = Extension()
PLAIN_HEAD: Final = b"\0"
"""The encoded empty extension."""


def encode_extended(message: Message, extension: Extension = PLAIN) -> bytes:
    """Return an unsigned version 0x02 frame. See `signing.sign` for signed ones.

    The extension's codec is used only if the body is longer than 1024 bytes and shrinks. Raises MessageTooLargeError if a field
    does not fit.
    """
    body = message.encode_body()
    return frame(EXTENDED_VERSION, message.TYPE, encode_extension(extension, body))


def exchange_of(payload: bytes) -> int | None:
    """Return the request number of a version 0x02 payload, or None if it has none or is a response."""
    if len(payload) < _CORRELATED.size or payload[0] & (CORRELATED | REPLY) != CORRELATED:
        return None
    number: int = _CORRELATED.unpack_from(payload)[1]
    return number


def reply_exchange_of(payload: bytes) -> int | None:
    """Return the request number that a version 0x02 payload responds to, or None if it is not a response."""
    if len(payload) < _CORRELATED.size or payload[0] & (CORRELATED | REPLY) != CORRELATED | REPLY:
        return None
    number: int = _CORRELATED.unpack_from(payload)[1]
    return number


def stream_of(payload: bytes) -> int:
    """Return the stream of a version 0x02 payload; 0 for none."""
    if not payload or not payload[0] & STREAM:
        return 0
    pos = _CORRELATED.size if payload[0] & CORRELATED else 1
    stream: int = _U16.unpack_from(payload, pos)[0] if len(payload) >= pos + _U16.size else 0
    return stream


def request_head(exchange: int) -> bytes:
    """Return the extension of a request that has only a number."""
    return _CORRELATED.pack(CORRELATED, exchange)


def timeout_ms(seconds: float) -> int:
    """Return a request's timeout as it is sent."""
    return int(min(max(seconds * 1000, 0), (1 << 32) - 1))


def reply_head(exchange: int) -> bytes:
    """Return the extension of the response to a request."""
    return _CORRELATED.pack(CORRELATED | REPLY, exchange)


def stamped_head(exchange: int, stamp: int, stream: int = 0) -> bytes:
    """Return the extension of a request with a number, a stamp and optionally a stream."""
    if stream:
        return _STREAMED_STAMPED.pack(CORRELATED | STREAM | STAMPED, exchange, stream, stamp >> 64, stamp & (1 << 64) - 1)
    return _CORRELATED_STAMPED.pack(CORRELATED | STAMPED, exchange, stamp >> 64, stamp & (1 << 64) - 1)


def encode_extension(extension: Extension, body: bytes) -> bytes:
    """Return a payload of extension and body. The body is compressed if the extension has a codec and it shrinks."""
    flags = 0
    fields: list[bytes] = []
    if extension.exchange is not None:
        flags |= CORRELATED
        fields.append(_U32.pack(extension.exchange))
    if extension.reply:
        flags |= REPLY
    if extension.stream:
        flags |= STREAM
        fields.append(_U16.pack(extension.stream))
    if extension.stamp:
        flags |= STAMPED
        fields.append(_TWO_U64.pack(extension.stamp >> 64, extension.stamp & (1 << 64) - 1))
    if extension.trace is not None:
        flags |= TRACED
        trace = extension.trace
        fields.append(_TRACE.pack(trace.request_id, trace.parent_id, trace.timestamp, len(trace.path)))
        fields += map(_U64.pack, trace.path)
    if extension.codec is not None and len(body) > COMPRESSION_THRESHOLD_BYTES:
        shrunk = compress(extension.codec, body)
        if len(shrunk) < len(body):
            flags |= COMPRESSED
            fields.append(_COMPRESSED.pack(extension.codec, len(body)))
            body = shrunk
    if extension.signed:
        flags |= SIGNED
    if extension.more is not None:
        flags |= MORE
        encoded = _encode_more(extension.more)
        fields += [encode_leb128(len(encoded)), encoded]
    return b"".join((bytes((flags,)), *fields, body))


def _encode_more(more: More) -> bytes:
    tagged: list[tuple[int, bytes]] = []
    if more.version_vector is not None:
        pairs = sorted(more.version_vector.items())
        vector = encode_leb128(len(pairs)) + b"".join(_U64.pack(node) + encode_leb128(counter) for node, counter in pairs)
        tagged.append((TAG_VERSION_VECTOR, vector))
    if more.retry_after is not None:
        tagged.append((TAG_RETRY_AFTER, _U32.pack(more.retry_after)))
    if more.view is not None:
        tagged.append((TAG_VIEW, _U64.pack(more.view)))
    if more.follows:
        tagged.append((TAG_FOLLOWS, _TWO_U64.pack(more.follows >> 64, more.follows & (1 << 64) - 1)))
    if more.part is not None:
        tagged.append((TAG_PART, _THREE_U64.pack(more.part.transfer, more.part.offset, more.part.total)))
    if more.timeout is not None:
        tagged.append((TAG_TIMEOUT, _U32.pack(more.timeout)))
    return b"".join(encode_leb128(tag) + encode_leb128(len(value)) + value for tag, value in tagged)


class _Reader:
    """Sequential reader of a payload's fields."""

    def __init__(self, data: bytes, at: int) -> None:
        self.data = data
        self.at = at

    def take(self, size: int) -> bytes:
        end = self.at + size
        if end > len(self.data):
            raise MalformedMessageError("the extension is cut off")
        taken = self.data[self.at : end]
        self.at = end
        return taken

    def leb128(self) -> int:
        number, self.at = decode_leb128(self.data, self.at)
        return number


def decode_extended(payload: bytes, max_frame: int, *, bare: bool = False) -> tuple[Extension, bytes]:
    """Return the extension and the decompressed body of a version 0x02 payload. A signature is removed but not verified.

    The body may decompress to at most ``max_frame`` bytes. A ``bare`` payload must be neither compressed nor signed. Raises
    TraceLoopError for a trace that is too long or has a loop, and MalformedMessageError for any other error.
    """
    # Fast paths for the flag combinations of almost all frames.
    flags = payload[0] if payload else 0
    if flags == CORRELATED | STAMPED and len(payload) >= _CORRELATED_STAMPED.size:
        _, number, hlc, origin = _CORRELATED_STAMPED.unpack_from(payload)
        return Extension(number, False, 0, hlc << 64 | origin), payload[_CORRELATED_STAMPED.size :]
    if flags & ~REPLY == CORRELATED and len(payload) >= _CORRELATED.size:
        return Extension(_CORRELATED.unpack_from(payload)[1], flags != CORRELATED), payload[_CORRELATED.size :]
    if bare and flags & (COMPRESSED | SIGNED):
        raise MalformedMessageError("it is compressed or signed, and that was not negotiated")
    extension, pos, raw_length = read_extension(payload)
    if raw_length > max_frame:
        raise MalformedMessageError(f"a body that inflates to {raw_length} bytes exceeds the limit of {max_frame}")
    body = payload[pos:]
    if extension.signed:
        if len(body) < SIGNATURE_BYTES:
            raise MalformedMessageError("the signature is cut off")
        body = body[:-SIGNATURE_BYTES]
    trace = extension.trace
    if trace is not None and (len(trace.path) > TRACE_MAX_HOPS or len(set(trace.path)) < len(trace.path)):
        text = f"a trace of {len(trace.path)} hops, or one that passed a node twice, is a loop"
        raise TraceLoopError(text, None if extension.reply else extension.exchange, extension.stream)
    if extension.codec is not None:
        body = decompress(extension.codec, body, raw_length)
    return extension, body


def read_extension(payload: bytes) -> tuple[Extension, int, int]:
    """Return the extension, the body's offset, and its decompressed length or 0. Raises MalformedMessageError if invalid."""
    reader = _Reader(payload, 0)
    flags = reader.take(1)[0]
    exchange = _U32.unpack(reader.take(4))[0] if flags & CORRELATED else None
    stream = 0
    if flags & STREAM:
        stream = _U16.unpack(reader.take(2))[0]
        if not stream:
            raise MalformedMessageError("stream 0 is never sent")
    stamp = 0
    if flags & STAMPED:
        hlc, origin = _TWO_U64.unpack(reader.take(16))
        stamp = hlc << 64 | origin
    trace = None
    if flags & TRACED:
        request_id, parent_id, timestamp, hops = _TRACE.unpack(reader.take(_TRACE.size))
        trace = Trace(request_id, parent_id, timestamp, struct.unpack(f">{hops}Q", reader.take(8 * hops)))
    codec = None
    raw_length = 0
    if flags & COMPRESSED:
        number, raw_length = _COMPRESSED.unpack(reader.take(_COMPRESSED.size))
        if number not in Codec.__members__.values():
            raise MalformedMessageError(f"unknown compression codec {number}")
        codec = Codec(number)
    more = None
    if flags & MORE:
        size = reader.leb128()
        more = _decode_more(reader.take(size))
    extension = Extension(exchange, bool(flags & REPLY), stream, stamp, trace, codec, bool(flags & SIGNED), more)
    return extension, reader.at, raw_length


def _decode_more(data: bytes) -> More:
    reader = _Reader(data, 0)
    last = 0
    fields: dict[int, bytes] = {}
    while reader.at < len(data):
        tag = reader.leb128()
        if tag <= last:
            raise MalformedMessageError("tags must ascend, each once")
        last = tag
        fields[tag] = reader.take(reader.leb128())
    follows = _sized(fields, TAG_FOLLOWS, _TWO_U64)
    part = _sized(fields, TAG_PART, _THREE_U64)
    retry = _sized(fields, TAG_RETRY_AFTER, _U32)
    view = _sized(fields, TAG_VIEW, _U64)
    timeout = _sized(fields, TAG_TIMEOUT, _U32)
    vector = fields.get(TAG_VERSION_VECTOR)
    return More(
        version_vector=None if vector is None else _decode_vector(vector),
        retry_after=None if retry is None else retry[0],
        view=None if view is None else view[0],
        follows=0 if follows is None else follows[0] << 64 | follows[1],
        part=None if part is None else Part(*part),
        timeout=None if timeout is None else timeout[0],
    )


def _sized(fields: dict[int, bytes], tag: int, layout: struct.Struct) -> tuple[int, ...] | None:
    value = fields.get(tag)
    if value is None:
        return None
    if len(value) != layout.size:
        raise MalformedMessageError(f"tag {tag} has {len(value)} bytes, not {layout.size}")
    return layout.unpack(value)


def _decode_vector(data: bytes) -> dict[int, int]:
    reader = _Reader(data, 0)
    vector: dict[int, int] = {}
    last = -1
    for _ in range(reader.leb128()):
        (node,) = _U64.unpack(reader.take(8))
        if node <= last:
            raise MalformedMessageError("the nodes of a version vector must ascend")
        last = node
        vector[node] = reader.leb128()
    if reader.at != len(data):
        raise MalformedMessageError("a version vector has bytes left over")
    return vector
