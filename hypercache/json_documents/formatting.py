"""Replies that contain values: JSON text with optional whitespace, and RESP."""

import re
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final

from hypercache.commands import CommandError, array, boolean, bulk, check_reply_size, integer, mapping, nil, simple
from hypercache.json_documents.selectors import Deadline
from hypercache.json_documents.text import encode_value

if TYPE_CHECKING:
    from hypercache.commands import Session

_TOKEN: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"|\[\]|\{\}|[\[\]{},:]')
_SIGNED_MAX: Final = (1 << 63) - 1

# The values of the option FORMAT that make a reply use the types of RESP3: at all levels, or only for null, Booleans and numbers.
EXPAND: Final = b"EXPAND"
EXPAND1: Final = b"EXPAND1"
NO_FORMAT_IN_RESP2: Final = "ERR FORMAT argument is not supported on RESP2"


class ReplyBudget:
    """Limits the size of a reply and the time to build it. Overlapping matches can make it much larger than the document."""

    def __init__(self, session: Session) -> None:
        self.deadline = Deadline()
        self._session = session
        self._size = 0

    def spend(self, piece: bytes) -> bytes:
        """Count a piece of the reply and return it. Raises CommandError at a limit."""
        self._size += len(piece)
        check_reply_size(self._session, self._size)
        self.deadline.check()
        return piece


def json_array(values: Iterable[Any], budget: ReplyBudget) -> bytes:
    """Return the text of an array of values."""
    return b"[%b]" % b",".join([budget.spend(encode_value(each)) for each in values])


def with_whitespace(text: bytes, indent: bytes, newline: bytes, space: bytes, budget: ReplyBudget) -> bytes:
    """Apply the options INDENT, NEWLINE and SPACE of JSON.GET to compact text."""
    depth = 0

    def expand(found: re.Match[bytes]) -> bytes:
        nonlocal depth
        token = found[0]
        if len(token) > 1:
            return token
        if token == b":":
            return token + budget.spend(space)
        depth += (token in b"[{") - (token in b"]}")
        line_break = budget.spend(newline + indent * depth)
        return line_break + token if token in b"]}" else token + line_break

    return _TOKEN.sub(expand, text)


def number_reply(resp: int, number: float) -> bytes:
    """Encode a number. A double has the same digits as in the document."""
    if type(number) is int and -_SIGNED_MAX - 1 <= number <= _SIGNED_MAX:
        return integer(number)
    digits = encode_value(number).removesuffix(b".0")
    return bulk(digits) if resp == 2 else b",%b\r\n" % digits


def value_reply(resp: int, value: Any, budget: ReplyBudget) -> bytes:
    """Encode a decoded value as JSON.RESP does."""
    kind = type(value)
    if kind is dict:
        members = ((budget.spend(bulk(name.encode())), value_reply(resp, child, budget)) for name, child in value.items())
        return array([budget.spend(simple(b"{")), *(each for member in members for each in member)])
    if kind is list:
        return array([budget.spend(simple(b"[")), *(value_reply(resp, child, budget) for child in value)])
    if kind is bool:
        return budget.spend(simple(encode_value(value)))
    return budget.spend(nil(resp) if value is None else bulk(value.encode()) if kind is str else number_reply(resp, value))


def wrong_reply_format(text_format: bytes) -> CommandError:
    """Return the error for an unknown value of FORMAT. ``text_format`` is the command's name for a reply of JSON text."""
    return CommandError(f"ERR wrong reply format: FORMAT takes {text_format.decode()}, EXPAND1 or EXPAND")


def expanded_reply(value: Any, name: bytes, budget: ReplyBudget, whitespace: tuple[bytes, bytes, bytes] | None = None) -> bytes:
    """Encode a decoded value in the format `EXPAND` or `EXPAND1`. ``whitespace`` has the options of `with_whitespace`."""
    kind = type(value)
    if value is None or kind in (bool, int, float):
        return budget.spend(nil(3) if value is None else boolean(3, value) if kind is bool else number_reply(3, value))
    if name == EXPAND1:
        text = budget.spend(encode_value(value))
        return bulk(text if whitespace is None else with_whitespace(text, *whitespace, budget))
    if kind is str:
        return budget.spend(bulk(value.encode()))
    budget.spend(b"*0\r\n")
    if kind is list:
        return array([expanded_reply(child, name, budget) for child in value])
    return mapping(3, [(budget.spend(bulk(key.encode())), expanded_reply(child, name, budget)) for key, child in value.items()])
