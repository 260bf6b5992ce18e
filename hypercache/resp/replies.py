"""RESP2 and RESP3 reply encoders. The ``resp`` parameter is the protocol version, `Session.resp`."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from hypercache.core._compiled import format_double

OK: Final = b"+OK\r\n"
"""The reply OK."""
PONG: Final = b"+PONG\r\n"
QUEUED: Final = b"+QUEUED\r\n"
ZERO: Final = b":0\r\n"
ONE: Final = b":1\r\n"
MINUS_ONE: Final = b":-1\r\n"
MINUS_TWO: Final = b":-2\r\n"
EMPTY_BULK: Final = b"$0\r\n\r\n"
EMPTY_ARRAY: Final = b"*0\r\n"
NIL2: Final = b"$-1\r\n"
NIL3: Final = b"_\r\n"

_LENGTHS_COUNT: Final = 1024
_LENGTHS: Final = tuple(b"\r\n$%d\r\n" % size for size in range(_LENGTHS_COUNT))
"""Precomputed separators between two bulk strings, indexed by the length of the second. They halve the time of `bulks`."""


class Pieces(list[bytes]):
    """The chunks of a reply that is too large to join. Never an error reply."""


def simple(text: bytes) -> bytes:
    """Encode a simple string. Line breaks in ``text`` become spaces, because they would end the reply."""
    return b"+%b\r\n" % (b"%b" % text).replace(b"\r", b" ").replace(b"\n", b" ")


def error(line: str) -> bytes:
    """Encode an error. As in Redis, line breaks in ``line`` become spaces."""
    return b"-%b\r\n" % line.encode("utf-8", "surrogateescape").replace(b"\r", b" ").replace(b"\n", b" ")


def integer(number: int) -> bytes:
    """Encode an integer."""
    return b":%d\r\n" % number


def bulk(value: bytes) -> bytes:
    """Encode a bulk string."""
    return b"$%d\r\n%b\r\n" % (len(value), value)


def text(value: str) -> bytes:
    """Encode a `str` as a UTF-8 bulk string."""
    return bulk(value.encode("utf-8", "surrogateescape"))


def nil(resp: int) -> bytes:
    """Encode a null bulk string."""
    return NIL2 if resp == 2 else NIL3


def null_array(resp: int) -> bytes:
    """Encode a null array."""
    return b"*-1\r\n" if resp == 2 else NIL3


def bulk_or_nil(resp: int, value: bytes | None) -> bytes:
    """Encode a bulk string, or a null for None."""
    return nil(resp) if value is None else bulk(value)


def array(items: Sequence[bytes]) -> bytes:
    """Encode an array of already encoded replies."""
    return b"".join((b"*%d\r\n" % len(items), *items))


def bulks(values: Sequence[bytes]) -> bytes:
    """Encode an array of bulk strings."""
    parts = [b"*%d" % len(values)]
    for value in values:
        size = len(value)
        parts.append(_LENGTHS[size] if size < _LENGTHS_COUNT else b"\r\n$%d\r\n" % size)
        parts.append(value)
    parts.append(b"\r\n")
    return b"".join(parts)


def request_parts(arguments: Sequence[bytes]) -> tuple[bytes, ...]:
    """Encode a request as an array of bulk strings, in fragments that the caller joins with those of other requests."""
    if len(arguments) == 2:
        name, key = arguments
        if len(name) < _LENGTHS_COUNT and len(key) < _LENGTHS_COUNT:
            return b"*2", _LENGTHS[len(name)], name, _LENGTHS[len(key)], key, b"\r\n"
    elif len(arguments) == 3:
        name, key, value = arguments
        if len(name) < _LENGTHS_COUNT and len(key) < _LENGTHS_COUNT and len(value) < _LENGTHS_COUNT:
            return b"*3", _LENGTHS[len(name)], name, _LENGTHS[len(key)], key, _LENGTHS[len(value)], value, b"\r\n"
    parts = [b"*%d\r\n" % len(arguments)]
    for argument in arguments:
        parts += (b"$%d\r\n" % len(argument), argument, b"\r\n")
    return tuple(parts)


def mapping(resp: int, pairs: Sequence[tuple[bytes, bytes]]) -> bytes:
    """Encode a map of already encoded keys and values. In RESP2 it is a flat array."""
    body = b"".join([key + value for key, value in pairs])
    return (b"*%d\r\n%b" % (2 * len(pairs), body)) if resp == 2 else (b"%%%d\r\n%b" % (len(pairs), body))


def described(resp: int, named: Mapping[str, int | str | bytes]) -> bytes:
    """Encode a map with string keys. Values are integers, strings, or already encoded replies (``bytes``)."""
    pairs = []
    for name, value in named.items():
        pairs.append((text(name), value if isinstance(value, bytes) else text(value) if isinstance(value, str) else integer(value)))
    return mapping(resp, pairs)


def set_of(resp: int, items: Sequence[bytes]) -> bytes:
    """Encode a set of already encoded replies. In RESP2 it is an array."""
    return array(items) if resp == 2 else b"~%d\r\n%b" % (len(items), b"".join(items))


def push(resp: int, items: Sequence[bytes]) -> bytes:
    """Encode a push message. In RESP2 it is an array."""
    return array(items) if resp == 2 else b">%d\r\n%b" % (len(items), b"".join(items))


def double(resp: int, number: float) -> bytes:
    """Encode a double. In RESP2 it is a bulk string."""
    formatted = format_double(number)
    return bulk(formatted) if resp == 2 else b",%b\r\n" % formatted


def boolean(resp: int, value: bool) -> bytes:
    """Encode a boolean. In RESP2 it is the integer 0 or 1."""
    if resp == 2:
        return ONE if value else ZERO
    return b"#t\r\n" if value else b"#f\r\n"


def verbatim(resp: int, value: str) -> bytes:
    """Encode a verbatim string of format ``txt``. In RESP2 it is a bulk string."""
    encoded = value.encode("utf-8", "surrogateescape")
    return bulk(encoded) if resp == 2 else b"=%d\r\ntxt:%b\r\n" % (len(encoded) + 4, encoded)


def help_lines(command: str, lines: Iterable[str]) -> bytes:
    """Encode a container command's HELP reply: ``lines`` between the standard header and footer."""
    head = f"{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"
    tail = ("HELP", "    Prints this help.")
    return array([simple(line.encode()) for line in (head, *lines, *tail)])
