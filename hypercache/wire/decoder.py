"""Incremental frame decoder with resynchronization (wire-protocol.md, section 2).

The decoder never raises on a peer's bytes, yields the same events however the input is split, and runs in linear time.
"""

from typing import TYPE_CHECKING, Any, Final

from hypercache.core.checksum import crc32
from hypercache.errors import MalformedMessageError
from hypercache.limits import ERRORS_MAX_COUNT, HEADER_BYTES, MAX_FRAME_BYTES, RESYNC_MAX_BYTES, SMALL_FRAME_BYTES
from hypercache.wire._names import NamedMessageError
from hypercache.wire.events import (
    BadChecksum,
    BadVersion,
    Broken,
    Event,
    Extended,
    Garbage,
    Malformed,
    PartArrived,
    TooLarge,
    Undecodable,
    UnknownType,
)
from hypercache.wire.extension import Extension, TraceLoopError, decode_extended
from hypercache.wire.header import BASE_VERSION, CUSTOM_TYPES, EXTENDED_VERSION, HEADER, MAGIC, MAGIC_NUMBER, length_limits
from hypercache.wire.messages import SCHEMA

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.wire.message import Message
    from hypercache.wire.schema import Schema

_NONE: Final = -1
_HANDSHAKE: Final = range(0x01, 0x05)
_UNAUTHENTICATED_LIMITS: Final = (SMALL_FRAME_BYTES,) * 256


class Decoder:
    """Decodes the frames of one link."""

    __slots__ = (
        "_authenticated",
        "_errors",
        "_errors_max",
        "_failed_bytes",
        "_garbage",
        "_held",
        "_limits",
        "_max_frame",
        "_needed",
        "_offset",
        "_resync_bytes",
        "_resync_bytes_max",
        "_schema",
        "bare",
        "broken",
        "extended",
        "greeting",
        "only_version",
        "raw_version",
        "stepwise",
        "stopped",
        "strict",
    )

    def __init__(
        self,
        schema: Schema = SCHEMA,
        *,
        max_frame: int = MAX_FRAME_BYTES,
        resync_bytes_max: int = RESYNC_MAX_BYTES,
        errors_max: int = ERRORS_MAX_COUNT,
        authenticated: bool = True,
    ) -> None:
        self._schema = schema
        self._max_frame = max_frame  # maximum payload of the large message types, in bytes
        self._resync_bytes_max = resync_bytes_max  # garbage bytes since the last valid frame that close the link
        self._errors_max = errors_max  # version, checksum and length errors since then that close it
        self.authenticated = authenticated
        self.extended = False  # whether version 0x02 was negotiated; if not, it counts as unknown
        self.strict = False  # whether any garbage or mismatch closes the link: after Hello, and over TLS
        # Stop after each handshake message, because it changes how the rest is read. ``feed(b"")`` resumes.
        self.stepwise = False
        self.stopped = False  # whether decoding has stopped for that reason
        self.greeting = b""  # the raw frame of the last Hello or HelloReply
        self.raw_version = _NONE  # frames of this version are reported as raw `Frame`s for the layers; -1 for none
        self.only_version = _NONE  # a frame of any other version closes the link; -1 to allow all
        # Treat compressed or signed frames as malformed: if those features were negotiated, layers have already removed them.
        self.bare = False
        self.broken = False  # whether the link must close; nothing more is decoded
        # Undecoded input, and the length that it must reach before decoding can make progress.
        self._held = bytearray()
        self._needed = HEADER_BYTES
        # The stream offset of the buffered input.
        self._offset = 0
        self._garbage = 0
        self._resync_bytes = 0
        self._errors = 0
        self._failed_bytes = 0

    @property
    def authenticated(self) -> bool:
        """Whether the peer may send large frames."""
        return self._authenticated

    @authenticated.setter
    def authenticated(self, authenticated: bool) -> None:
        self._authenticated = authenticated
        self._limits = length_limits(self._max_frame) if authenticated else _UNAUTHENTICATED_LIMITS

    @property
    def limits(self) -> tuple[int, ...]:
        """The current payload limit in bytes, indexed by message type."""
        return self._limits

    @property
    def pending_bytes(self) -> int:
        """The number of buffered bytes of an incomplete frame."""
        return len(self._held)

    @property
    def awaited_bytes(self) -> int:
        """The total size of the incomplete frame, or 0 until its header is complete."""
        return self._needed if self._held and self._needed > HEADER_BYTES else 0

    def take_buffered(self) -> bytes:
        """Remove and return the buffered input. After the handshake it may have to be verified first."""
        held, self._held = bytes(self._held), bytearray()
        return held

    def feed(self, data: bytes) -> list[Event]:
        """Decode input and return the events in order. `Broken` is always the last event."""
        events: list[Event] = []
        if self.broken:
            return events
        self.stopped = False
        if self._held:
            self._held += data
            if len(self._held) < self._needed:
                return events
            data = bytes(self._held)
        pos = self._decode(data, events)
        if self.broken:
            self._held = bytearray()
            return events
        self._offset += pos
        self._held = bytearray(memoryview(data)[pos:]) if pos < len(data) else bytearray()
        return events

    def _decode(self, data: bytes, events: list[Event]) -> int:
        """Decode ``data`` and return the offset of the first undecided byte."""
        pos = 0
        end = len(data)
        by_type = self._schema.by_type
        while not self.broken:
            self._needed = HEADER_BYTES
            if end - pos < HEADER_BYTES:
                # Even a partial header may show that this is not a frame.
                if data.startswith(MAGIC, pos) or MAGIC.startswith(data[pos:end]):
                    return pos
                pos = self._skip(data, pos, events)
                continue
            magic, version, message_type, length, checksum = HEADER.unpack_from(data, pos)
            if magic != MAGIC_NUMBER:
                pos = self._skip(data, pos, events)
                continue
            if length > self._limits[message_type]:
                pos = self._refuse(pos, TooLarge(message_type, length, self._limits[message_type]), events)
                continue
            stop: int = pos + HEADER_BYTES + length
            if stop > end:
                self._needed = stop - pos
                return pos
            is_handshake = self.stepwise and message_type in _HANDSHAKE
            if not (self._garbage or is_handshake) and (scanned := self._scan(data, pos, version, message_type, events)) > pos:
                self._reset_errors()
                pos = scanned
                continue
            payload = data[pos + HEADER_BYTES : stop]
            computed = crc32(payload)
            if computed != checksum:
                self._failed_bytes += length
                if self._failed_bytes > 4 * self._max_frame + 16 * (self._offset + pos):
                    self._break("too many damaged frames", events)
                    break
                pos = self._refuse(pos, BadChecksum(message_type, computed), events)
                continue
            self._flush_garbage(events)
            if version != self.only_version and self.only_version != _NONE:
                self._break(f"a frame of version {version} where only {self.only_version} is allowed", events)
                break
            if version == self.raw_version:
                self._reset_errors()
                events.append((message_type, payload))
                stop = self._scan_raw(data, stop, end, events)
            elif version == BASE_VERSION:
                self._reset_errors()
                cls = by_type(message_type)
                if cls is None:
                    events.append(UnknownType(message_type, payload, version))
                else:
                    try:
                        events.append(decoded(cls, cls.decode_payload, payload))
                    except MalformedMessageError as error:
                        self._malformed(message_type, error, events)
                        break
                    if is_handshake:
                        self.greeting = data[pos:stop]
                        self.stopped = True
                        return stop
            elif version == EXTENDED_VERSION and self.extended:
                self._reset_errors()
                self.open(EXTENDED_VERSION, message_type, payload, events)
            else:
                events.append(BadVersion(version, message_type))
                self._count_error(events)
            pos = stop
        return pos

    def _scan(self, data: bytes, pos: int, version: int, message_type: int, events: list[Event]) -> int:
        """Let the compiled core decode a run of valid frames of one type. Return where it ends."""
        if version == self.raw_version or self.only_version not in (_NONE, version):
            return pos
        cls = self._schema.by_type(message_type)
        if cls is None or cls.LAYOUT is None:
            return pos
        if version == BASE_VERSION:
            pos = cls.LAYOUT.scan(data, pos, self._limits[message_type], events.append)
        elif self.extended:
            pos = cls.LAYOUT.scan(data, pos, self._limits[message_type], events.append, Extended, Extension)
        return pos

    def _scan_raw(self, data: bytes, pos: int, end: int, events: list[Event]) -> int:
        """Collect a run of valid raw frames for the layers, twice as fast as the general loop. Return where it ends."""
        version, limits, unpack, append = self.raw_version, self._limits, HEADER.unpack_from, events.append
        last = end - HEADER_BYTES
        while pos <= last:
            magic, found, message_type, length, checksum = unpack(data, pos)
            stop: int = pos + HEADER_BYTES + length
            if magic != MAGIC_NUMBER or found != version or stop > end or length > limits[message_type]:
                break
            payload = data[pos + HEADER_BYTES : stop]
            if crc32(payload) != checksum:
                break
            append((message_type, payload))
            pos = stop
        return pos

    def open_all(self, version: int, frames: list[Any]) -> list[Any]:
        """Decode valid frames that have passed through the layers.

        Items other than `Frame`s are passed through. Returns the events, up to one that breaks the link. An earlier break does not
        stop this, because it came after these frames.
        """
        events: list[Any] = []
        index = 0
        while index < len(frames):
            frame = frames[index]
            index += 1
            if frame.__class__ is not tuple:
                events.append(frame)
                continue
            message_type, payload = frame
            self.open(version, message_type, payload, events)
            if events and events[-1].__class__ is Broken:
                break
            cls = self._schema.by_type(message_type)
            if version == EXTENDED_VERSION and cls is not None and cls.LAYOUT is not None:
                # As in `_decode`.
                index = cls.LAYOUT.open_run(frames, index, events.append, Extended, Extension)
        return events

    def open(self, version: int, message_type: int, payload: bytes, events: list[Event]) -> None:
        """Decode a valid frame's payload into ``events``: extension and body, or only a body in version 0x01."""
        cls = self._schema.by_type(message_type)
        extension: Extension | None = None
        size = len(payload)
        try:
            if version == EXTENDED_VERSION:
                extension, payload = decode_extended(payload, self._limits[message_type], bare=self.bare)
            if cls is None and message_type in CUSTOM_TYPES and extension is not None and extension.reply:
                reason = f"the response has the type 0x{message_type:02x}, which is not among the caller's messages"
                events.append(Undecodable(message_type, reason, extension, size))
            elif cls is None:
                events.append(UnknownType(message_type, payload, version, extension, size))
            elif extension is not None and extension.more is not None and extension.more.part is not None:
                events.append(PartArrived(message_type, extension, payload, size))
            else:
                decode = cls.decode_payload if extension is None else cls.decode_body
                events.append(decoded(cls, decode, payload, extension, size))
        except TraceLoopError as error:
            exchange, stream = error.exchange, error.stream
            events.append(Malformed(message_type, str(error), closes=False, exchange=exchange, stream=stream, size=size))
        except MalformedMessageError as error:
            self._malformed(message_type, error, events)

    def _skip(self, data: bytes, pos: int, events: list[Event]) -> int:
        """Skip to the next magic number, or to a partial one at the end, and return its offset."""
        if self.strict:
            self._break("bytes outside any frame", events)
            return pos
        found = data.find(MAGIC, pos + 1)
        if found < 0:
            found = _partial_magic(data, pos + 1)
        self._garbage += found - pos
        self._resync_bytes += found - pos
        if self._resync_bytes > self._resync_bytes_max:
            self._break(f"more than {self._resync_bytes_max} bytes without a valid frame", events)
        return found

    def _refuse(self, pos: int, event: TooLarge | BadChecksum, events: list[Event]) -> int:
        """Report a bad header, and return the offset after its magic number, where the search resumes."""
        self._flush_garbage(events)
        events.append(event)
        if self.strict:
            self._break("a damaged frame", events)
        else:
            self._count_error(events)
        return pos + len(MAGIC)

    def _flush_garbage(self, events: list[Event]) -> None:
        if self._garbage:
            events.append(Garbage(self._garbage))
            self._garbage = 0

    def _reset_errors(self) -> None:
        self._resync_bytes = 0
        self._errors = 0

    def _count_error(self, events: list[Event]) -> None:
        self._errors += 1
        if self._errors > self._errors_max:
            self._break(f"more than {self._errors_max} errors without a valid frame", events)

    def _malformed(self, message_type: int, error: MalformedMessageError, events: list[Event]) -> None:
        events.append(Malformed(message_type, str(error)))
        self._break("a malformed message", events)

    def _break(self, reason: str, events: list[Event]) -> None:
        self.broken = True
        events.append(Broken(reason))


def decoded(
    cls: type[Message], decode: Callable[[Any], Message], body: Any, extension: Extension | None = None, size: int = 0
) -> Message | Extended | Undecodable:
    """Return the event for a message's body. Raises MalformedMessageError only for a built-in type."""
    try:
        message = decode(body)
    except NamedMessageError as error:
        return Undecodable(cls.TYPE, str(error), extension, size, error.name)
    except Exception as error:
        if cls.TYPE not in CUSTOM_TYPES:
            raise
        # The class may check its values in `__post_init__`.
        return Undecodable(cls.TYPE, str(error) or type(error).__name__, extension, size, cls.ID)
    return message if extension is None else Extended(message, extension, size)


def _partial_magic(data: bytes, pos: int) -> int:
    """Return the offset of a partial magic number at the end of ``data``, not before ``pos``, or else the end."""
    for length in (3, 2, 1):
        start = len(data) - length
        if start >= pos and MAGIC.startswith(data[start:]):
            return start
    return len(data)
