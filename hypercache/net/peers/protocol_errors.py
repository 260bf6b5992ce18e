"""Error responses to invalid frames (wire-protocol.md, section 2)."""

from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.net.layers.stack import RefusedFrame
from hypercache.wire import ErrorCode, Status, events
from hypercache.wire.extension import exchange_of, stream_of
from hypercache.wire.header import HIGHEST_VERSION
from hypercache.wire.messages import GenericError, NodeJoinRequest, NodeJoinResponse, ReplicateData, ReplicateResponse

if TYPE_CHECKING:
    from collections.abc import Callable


class FrameError(msgspec.Struct, frozen=True):
    """An error in a frame that a peer sent.

    Attributes:
        message_type: the type byte of the frame.
        code: the error code.
        text: the error message.
        extra: the error's numeric detail (wire-protocol.md, section 1).
        in_order: the error is the response to a request and is sent in response order. If False, it is sent immediately.
        exchange: the request number; None if the frame had none.
        retry_after_ms: how long the peer should wait before retrying; 0 if unspecified.
        stream: the stream that the frame arrived on; 0 for none.
        size: the payload size in bytes, if the frame arrived on a stream.
    """

    message_type: int
    code: int
    text: str
    extra: int = 0
    in_order: bool = True
    exchange: int | None = None
    retry_after_ms: int = 0
    stream: int = 0
    size: int = 0

    def answer(self, *, extended: bool) -> GenericError | ReplicateResponse | NodeJoinResponse:
        """Return the message to send. A rate-limited request gets its own response type if that has a RETRY_LATER status."""
        if self.code == ErrorCode.RATE_LIMITED:
            if self.message_type == ReplicateData.TYPE:
                return ReplicateResponse(Status.RETRY_LATER, self.code & 0xFF)
            if self.message_type == NodeJoinRequest.TYPE:
                return NodeJoinResponse(Status.RETRY_LATER, self.code & 0xFF, 0)
        return self.error(extended=extended)

    def error(self, *, extended: bool) -> GenericError:
        """Return the GenericError. For a base peer, extended error codes are mapped to INTERNAL_ERROR."""
        is_extended_code = self.code >= ErrorCode.MALFORMED_MESSAGE
        return GenericError(ErrorCode.INTERNAL_ERROR if is_extended_code and not extended else self.code, self.extra, self.text)


def unknown_type(message_type: int) -> FrameError:
    """Return the error for a message type without a handler."""
    return FrameError(message_type, ErrorCode.UNKNOWN_MESSAGE_TYPE, f"unknown message type 0x{message_type:02x}", message_type)


def _unknown(event: events.UnknownType) -> FrameError:
    error = unknown_type(event.type)
    if event.extension is None:
        return error
    return msgspec.structs.replace(error, exchange=event.extension.exchange, stream=event.extension.stream, size=event.size)


def _malformed(event: events.Malformed) -> FrameError:
    text = f"malformed message: {event.reason}"
    return FrameError(event.type, ErrorCode.MALFORMED_MESSAGE, text, exchange=event.exchange, stream=event.stream, size=event.size)


def _refused(event: RefusedFrame) -> FrameError:
    message_type, payload = event.frame
    return FrameError(
        message_type,
        event.code,
        event.text,
        exchange=exchange_of(payload),
        retry_after_ms=event.retry_after_ms,
        stream=stream_of(payload),
        size=len(payload),
    )


def _version(event: events.BadVersion) -> FrameError:
    text = f"version {event.version} is not supported"
    return FrameError(event.type, ErrorCode.INVALID_VERSION, text, HIGHEST_VERSION, in_order=False)


def _checksum(event: events.BadChecksum) -> FrameError:
    return FrameError(event.type, ErrorCode.CHECKSUM_MISMATCH, "checksum mismatch", event.computed, in_order=False)


def _large(event: events.TooLarge) -> FrameError:
    text = f"a payload of {event.length} bytes exceeds the limit of {event.limit}"
    return FrameError(event.type, ErrorCode.MESSAGE_TOO_LARGE, text, event.limit, in_order=False)


FRAME_ERRORS: Final[dict[type[Any], Callable[[Any], FrameError]]] = {
    events.UnknownType: _unknown,
    events.Malformed: _malformed,
    events.BadVersion: _version,
    events.BadChecksum: _checksum,
    events.TooLarge: _large,
    RefusedFrame: _refused,
}
"""Converts each of the decoder's error events to a `FrameError`."""
