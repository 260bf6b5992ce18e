"""Incremental RESP request parser, with Redis' limits and error texts.

The compiled core parses ordinary requests itself and passes unusual ones to `RequestParser.first`.
"""

from collections.abc import Callable, Iterator
from typing import Final

from hypercache.errors import HyperCacheError
from hypercache.limits import ARGUMENT_MIN_BYTES, QUERY_BUFFER_MAX_BYTES, REQUEST_UNCHECKED_BYTES, VALUE_MAX_BYTES
from hypercache.resp._limits import (
    ARGUMENTS_MAX_COUNT,
    INLINE_MAX_BYTES,
    UNAUTHENTICATED_ARGUMENTS_MAX_COUNT,
    UNAUTHENTICATED_BULK_MAX_BYTES,
)

DOES_NOT_FIT: Final = "the request does not fit into the free memory (memory.limit)"
_BIG_BULK_BYTES: Final = 32 * 1024
_LENGTH_MAX_BYTES: Final = len(str(-(1 << 63)))
_SPACES: Final = b" \t\n\v\f\r\0"
_ESCAPES: Final = {ord("n"): 10, ord("r"): 13, ord("t"): 9, ord("b"): 8, ord("a"): 7}
_HEX: Final = frozenset(b"0123456789abcdefABCDEF")


class RequestError(HyperCacheError):
    """A protocol error. The connection must close after the message is sent."""


class RequestParser:
    """Parses the requests of one connection."""

    __slots__ = (
        "_arguments",
        "_arguments_bytes",
        "_buffer",
        "_bulk",
        "_bulk_length",
        "_missing",
        "_position",
        "admits",
        "authenticated",
        "awaits_memory",
        "buffer_max_bytes",
        "error",
        "value_max_bytes",
    )

    def __init__(
        self, *, authenticated: bool = True, value_max_bytes: int = VALUE_MAX_BYTES, buffer_max_bytes: int = QUERY_BUFFER_MAX_BYTES
    ) -> None:
        self.authenticated = authenticated  # if False, requests are limited to a few short arguments
        self.value_max_bytes = value_max_bytes  # maximum argument size (``proto-max-bulk-len``)
        self.buffer_max_bytes = buffer_max_bytes  # maximum size of an incomplete request (``client-query-buffer-limit``)
        # Returns whether there is memory for a large request, given its size so far and the received part of that.
        self.admits: Callable[[int, int], bool] | None = None
        self.awaits_memory = False  # whether the rest of such a request is not read yet, because it waits for its turn
        # Set by `take`: the protocol error that follows the returned requests, or None.
        self.error: str | None = None
        self._buffer = b""
        self._position = 0
        # The incomplete request: number of missing arguments, complete arguments, and their total size without framing.
        self._missing = 0
        self._arguments: list[bytes] = []
        self._arguments_bytes = 0
        # The argument being received: its length (-1 if not yet known), and its buffer if it is large.
        self._bulk_length = -1
        self._bulk: bytearray | None = None

    @property
    def buffered_bytes(self) -> int:
        """Size of the buffered incomplete request."""
        complete = self._arguments_bytes + ARGUMENT_MIN_BYTES * len(self._arguments)
        return len(self._buffer) - self._position + complete + len(self._bulk or b"")

    def clear(self) -> None:
        """Discard the incomplete request."""
        self._buffer, self._position, self._bulk, self._bulk_length = b"", 0, None, -1
        self._arguments, self._missing, self._arguments_bytes = [], 0, 0

    def take(self, data: bytes) -> list[list[bytes]]:
        """Return the requests that ``data`` completes. A protocol error ends the list and is stored in `error`."""
        self.error = None
        parsed: list[list[bytes]] = []
        self.feed(data)
        try:
            # Append one by one, so that the requests before an error are kept.
            for request in self.requests():
                parsed.append(request)  # noqa: PERF402
        except RequestError as error:
            self.error = str(error)
        return parsed

    def first(self, data: bytes) -> tuple[list[bytes] | None, int, str | None]:
        """Parse the first request in ``data`` without changing the parser's state.

        Returns the request (None if incomplete, empty if it has no arguments), its size in bytes, and the protocol error if any.
        """
        parser = RequestParser(authenticated=self.authenticated, value_max_bytes=self.value_max_bytes)
        parser.feed(data)
        try:
            return parser._request(), parser._position, None
        except RequestError as error:
            return None, 0, str(error)

    def overflow(self) -> str:
        """Return the error text for a request that exceeds the query buffer limit."""
        return f"Protocol error: request exceeds the query buffer limit of {self.buffer_max_bytes} bytes"

    def refusal(self, size: int, received: int) -> str | None:
        """Return the error for an incomplete request that is too large, or None. ``size`` includes its announced argument."""
        if received > self.buffer_max_bytes:
            return self.overflow()
        if size > REQUEST_UNCHECKED_BYTES and self.admits is not None and not self.admits(size, received):
            return DOES_NOT_FIT
        return None

    def feed(self, data: bytes) -> None:
        """Buffer received data. `requests` then yields the complete requests."""
        if self._bulk is not None:
            # A large argument grows in place, so that no part of it is copied twice.
            needed = self._bulk_length + 2 - len(self._bulk)
            if len(data) <= needed:
                self._bulk += data
                return
            self._bulk += memoryview(data)[:needed]
            self._buffer, self._position = data, needed
            return
        rest = self._buffer[self._position :] if self._position else self._buffer
        self._buffer = rest + data if rest else data
        self._position = 0

    def requests(self) -> Iterator[list[bytes]]:
        """Yield the complete buffered requests. A state change such as authentication applies from the next request.

        Raises RequestError for malformed input or an exceeded limit, after yielding the requests before it.
        """
        while True:
            request = self._request()
            if request is None:
                break
            if request:
                yield request
        self._trim()

    def _trim(self) -> None:
        if self._position:
            self._buffer = self._buffer[self._position :]
            self._position = 0
        if received := self.buffered_bytes:
            missing = 0 if self._bulk is None else self._bulk_length - len(self._bulk)
            if (refusal := self.refusal(received + missing, received)) is not None:
                raise RequestError(refusal)

    def _request(self) -> list[bytes] | None:
        if not self._missing:
            if self._position >= len(self._buffer):
                return None
            if self._buffer[self._position] != 0x2A:
                return self._inline()
            end = self._line_end()
            if end is None:
                return None
            count = self._line_integer(end, "multibulk")
            if count > ARGUMENTS_MAX_COUNT or count < -(1 << 63):
                raise RequestError("Protocol error: invalid multibulk length")
            if count > UNAUTHENTICATED_ARGUMENTS_MAX_COUNT and not self.authenticated:
                raise RequestError("Protocol error: unauthenticated multibulk length")
            if count <= 0:
                return []
            self._missing = count
            self._arguments = []
            self._arguments_bytes = 0
        while self._missing:
            argument = self._argument()
            if argument is None:
                return None
            self._arguments.append(argument)
            self._arguments_bytes += len(argument)
            self._missing -= 1
        request, self._arguments, self._arguments_bytes = self._arguments, [], 0
        return request

    def _argument(self) -> bytes | None:
        if self._bulk_length < 0:
            if self._position >= len(self._buffer):
                return None
            end = self._line_end()
            if end is None:
                return None
            first = self._buffer[self._position]
            if first != 0x24:
                shown = bytes([first]).decode("utf-8", "surrogateescape")
                raise RequestError(f"Protocol error: expected '$', got '{shown}'")
            length = self._line_integer(end, "bulk")
            if not 0 <= length <= self.value_max_bytes:
                raise RequestError("Protocol error: invalid bulk length")
            if length > UNAUTHENTICATED_BULK_MAX_BYTES and not self.authenticated:
                raise RequestError("Protocol error: unauthenticated bulk length")
            self._bulk_length = length
        length = self._bulk_length
        if self._bulk is None:
            start = self._position
            if len(self._buffer) - start >= length + 2:
                self._position = start + length + 2
                self._bulk_length = -1
                return self._buffer[start : start + length]
            if length >= _BIG_BULK_BYTES:
                self._bulk = bytearray(memoryview(self._buffer)[start:])
                self._buffer, self._position = b"", 0
            return None
        if len(self._bulk) < length + 2:
            return None
        del self._bulk[length:]
        argument, self._bulk, self._bulk_length = bytes(self._bulk), None, -1
        return argument

    def _line_end(self) -> int | None:
        """Return the end of the current line, or None if it is incomplete."""
        end = self._buffer.find(b"\r", self._position, self._position + INLINE_MAX_BYTES + 1)
        if end < 0:
            if len(self._buffer) - self._position > INLINE_MAX_BYTES:
                kind = "bulk" if self._missing else "mbulk"
                raise RequestError(f"Protocol error: too big {kind} count string")
            return None
        return end if end + 2 <= len(self._buffer) else None

    def _line_integer(self, end: int, kind: str) -> int:
        """Consume the current line, which has a type byte and an integer."""
        digits = self._buffer[self._position + 1 : end]
        unsigned = digits[1:] if digits[:1] == b"-" else digits
        canonical = unsigned.isdigit() and (unsigned[:1] != b"0" or digits == b"0") and len(digits) <= _LENGTH_MAX_BYTES
        if not canonical:
            raise RequestError(f"Protocol error: invalid {kind} length")
        self._position = end + 2
        return int(digits)

    def _inline(self) -> list[bytes] | None:
        end = self._buffer.find(b"\n", self._position, self._position + INLINE_MAX_BYTES + 1)
        if end < 0:
            if len(self._buffer) - self._position > INLINE_MAX_BYTES:
                raise RequestError("Protocol error: too big inline request")
            return None
        line = self._buffer[self._position : end]
        self._position = end + 1
        arguments = split_quoted(line.removesuffix(b"\r"))
        if arguments is None:
            raise RequestError("Protocol error: unbalanced quotes in request")
        return arguments


def split_quoted(line: bytes) -> list[bytes] | None:
    """Split an inline request at whitespace, with quotes and escapes as in redis-cli. Returns None for unbalanced quotes."""
    arguments: list[bytes] = []
    pos, end = 0, len(line)
    while True:
        while pos < end and line[pos] in _SPACES:
            pos += 1
        if pos >= end:
            return arguments
        argument = bytearray()
        quote = 0
        while pos < end or quote:
            if pos >= end:
                return None
            byte = line[pos]
            if quote:
                if byte == quote:
                    if pos + 1 < end and line[pos + 1] not in _SPACES:
                        return None
                    quote = 0
                    pos += 1
                    break
                consumed, value = _quoted(line, pos, quote)
                argument.append(value)
                pos += consumed
            elif byte in _SPACES:
                break
            elif byte in b"\"'":
                quote = byte
                pos += 1
            else:
                argument.append(byte)
                pos += 1
        arguments.append(bytes(argument))


def _quoted(line: bytes, pos: int, quote: int) -> tuple[int, int]:
    """Decode one character inside quotes. Return its length in bytes and its value."""
    if line[pos] != 0x5C or pos + 1 >= len(line):
        return 1, line[pos]
    following = line[pos + 1]
    if quote == 0x27:
        return (2, 0x27) if following == 0x27 else (1, 0x5C)
    if following == 0x78 and len(line) > pos + 3 and line[pos + 2] in _HEX and line[pos + 3] in _HEX:
        return 4, int(line[pos + 2 : pos + 4], 16)
    return 2, _ESCAPES.get(following, following)
