"""Replies as bytes, in RESP2 and RESP3."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

OK: Final = b"+OK\r\n"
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
"""What stands between two arguments of a request, by the length of the second."""


class Pieces(list[bytes]):
    """A reply that is too long to be joined: what it consists of. It is no error."""


def simple(text: bytes) -> bytes:
    """Return a simple string; ``text`` must hold no line break."""
    return b"+%b\r\n" % text


def error(line: str) -> bytes:
    """Return an error reply; line breaks in ``line`` become spaces, as Redis does it."""
    return b"-%b\r\n" % line.encode("utf-8", "surrogateescape").replace(b"\r", b" ").replace(b"\n", b" ")


def integer(number: int) -> bytes:
    """Return an integer reply."""
    return b":%d\r\n" % number


def bulk(value: bytes) -> bytes:
    """Return a bulk string."""
    return b"$%d\r\n%b\r\n" % (len(value), value)


def text(value: str) -> bytes:
    """Return a bulk string of a text."""
    return bulk(value.encode("utf-8", "surrogateescape"))


def nil(resp: int) -> bytes:
    """Return the null of a bulk string."""
    return NIL2 if resp == 2 else NIL3


def null_array(resp: int) -> bytes:
    """Return the null of an array."""
    return b"*-1\r\n" if resp == 2 else NIL3


def bulk_or_nil(resp: int, value: bytes | None) -> bytes:
    """Return a bulk string, or a null for None."""
    return nil(resp) if value is None else bulk(value)


def array(items: Sequence[bytes]) -> bytes:
    """Return an array of encoded replies."""
    return b"".join((b"*%d\r\n" % len(items), *items))


def bulks(values: Sequence[bytes]) -> bytes:
    """Return an array of bulk strings."""
    return array([b"$%d\r\n%b\r\n" % (len(value), value) for value in values])


def request_parts(arguments: Sequence[bytes]) -> tuple[bytes, ...]:
    """Return the pieces that a request is made of, an array of bulk strings, to be joined with those of others."""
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
    """Return a map of encoded keys and values; in RESP2 a flat array."""
    body = b"".join([key + value for key, value in pairs])
    return (b"*%d\r\n%b" % (2 * len(pairs), body)) if resp == 2 else (b"%%%d\r\n%b" % (len(pairs), body))


def described(resp: int, named: Mapping[str, int | str | bytes]) -> bytes:
    """Return a map of names to numbers, texts, and replies that are encoded."""
    pairs = []
    for name, fact in named.items():
        pairs.append((text(name), fact if isinstance(fact, bytes) else text(fact) if isinstance(fact, str) else integer(fact)))
    return mapping(resp, pairs)


def set_of(resp: int, items: Sequence[bytes]) -> bytes:
    """Return a set of encoded replies; in RESP2 an array."""
    return array(items) if resp == 2 else b"~%d\r\n%b" % (len(items), b"".join(items))


def push(resp: int, items: Sequence[bytes]) -> bytes:
    """Return a push message; in RESP2 an array."""
    return array(items) if resp == 2 else b">%d\r\n%b" % (len(items), b"".join(items))


def double(resp: int, number: float) -> bytes:
    """Return a double; in RESP2 a bulk string."""
    shown = b"%.17g" % number
    return bulk(shown) if resp == 2 else b",%b\r\n" % shown


def boolean(resp: int, value: bool) -> bytes:
    """Return a boolean; in RESP2 the integer 0 or 1."""
    if resp == 2:
        return ONE if value else ZERO
    return b"#t\r\n" if value else b"#f\r\n"


def verbatim(resp: int, value: str) -> bytes:
    """Return a plain text; in RESP2 a bulk string."""
    encoded = value.encode("utf-8", "surrogateescape")
    return bulk(encoded) if resp == 2 else b"=%d\r\ntxt:%b\r\n" % (len(encoded) + 4, encoded)


def help_lines(command: str, lines: Iterable[str]) -> bytes:
    """Return what a container command answers to HELP: simple strings, a frame around ``lines``."""
    head = f"{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"
    tail = ("HELP", "    Prints this help.")
    return array([simple(line.encode()) for line in (head, *lines, *tail)])
