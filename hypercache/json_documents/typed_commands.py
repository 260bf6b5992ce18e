"""The commands that change numbers, strings, Booleans and arrays. They skip matches of other types."""

import math
import operator
import re
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from msgspec import Raw

from hypercache.commands import CommandError, array, bulk, integer, is_integer, nil, parse_int
from hypercache.json_documents.documents import ROOT, Edit, arity_error, compact_argument, json_command, path_argument, update_reply
from hypercache.json_documents.formatting import (
    EXPAND,
    EXPAND1,
    NO_FORMAT_IN_RESP2,
    ReplyBudget,
    expanded_reply,
    number_reply,
    wrong_reply_format,
)
from hypercache.json_documents.selectors import Match
from hypercache.json_documents.text import INTEGERS, compact, decode_document, encode_value

if TYPE_CHECKING:
    from hypercache.commands import Session

_NOT_A_NUMBER: Final = "ERR result is not a number"
_STRINGS: Final = b"STRINGS"
_INTEGER_BITS: Final = 64
_SIGNED_INTEGERS: Final = range(-(1 << 63), 1 << 63)

# This refuses a large value of another type before it is decoded.
_STARTS_CONTAINER: Final = re.compile(rb"\s*+[\[{]")


def _power(base: float, exponent: float) -> Any:
    if type(base) is int and type(exponent) is int and exponent >= 0:
        # Any higher exponent overflows too, unless the base is 0, 1 or -1.
        return base ** min(exponent, _INTEGER_BITS + exponent % 2)
    return math.pow(base, exponent)


def _calculate(session: Session, args: list[bytes], operation: Callable[[Any, Any], Any], event: str) -> bytes:
    """Reply with the new values: as JSON text in RESP2, and as an array in RESP3. Two integers yield an integer."""
    path = path_argument(args[2])
    operand = None if _STARTS_CONTAINER.match(args[3]) else decode_document(compact_argument(session, args[3]))
    if type(operand) not in (int, float):
        raise CommandError("ERR bad input number")

    def change(match: Match, number: float) -> Any:
        try:
            result = operation(number, operand)
        except OverflowError, ValueError:
            raise CommandError(_NOT_A_NUMBER) from None
        # As in Redis, a signed integer must stay one. A larger integer that a client has stored may use all 64 bits.
        if type(result) is int and result not in (_SIGNED_INTEGERS if number in _SIGNED_INTEGERS else INTEGERS):
            raise CommandError("ERR numeric overflow")
        if not math.isfinite(result):
            raise CommandError(_NOT_A_NUMBER)
        match.set(result)
        return result

    edit = Edit(session, args[1])
    results = edit.apply(edit.targets(path, (int, float)), change, event)
    if session.resp == 3:
        return array([nil(3) if each is None else number_reply(3, each) for each in results])
    return (
        update_reply(session, path, results, lambda each: bulk(encode_value(each)))
        if path.is_legacy
        else bulk(encode_value(results))
    )


@json_command("json.numincrby", 4, "write", "Increments numbers.", "&key path %value")
def json_numincrby(session: Session, args: list[bytes]) -> bytes:
    """Add to each number."""
    return _calculate(session, args, operator.add, "json.numincrby")


@json_command("json.nummultby", 4, "write", "Multiplies numbers.", "&key path %value")
def json_nummultby(session: Session, args: list[bytes]) -> bytes:
    """Multiply each number."""
    return _calculate(session, args, operator.mul, "json.nummultby")


@json_command("json.numpowby", 4, "write", "Raises numbers to a power.", "&key path %value")
def json_numpowby(session: Session, args: list[bytes]) -> bytes:
    """Raise each number to a power."""
    return _calculate(session, args, _power, "json.numpowby")


@json_command("json.toggle", 3, "write", "Negates Booleans.", "&key path", since="2.0.0")
def json_toggle(session: Session, args: list[bytes]) -> bytes:
    """Reply with the new values: 1 or 0 for a JSONPath, and JSON text for a legacy path."""

    def change(match: Match, value: bool) -> bool:
        match.set(not value)
        return not value

    path, edit = path_argument(args[2]), Edit(session, args[1])
    results = edit.apply(edit.targets(path, (bool,)), change, "json.toggle")
    return update_reply(session, path, results, lambda each: bulk(encode_value(each)) if path.is_legacy else integer(each))


@json_command("json.strappend", -3, "write denyoom", "Appends to strings.", "&key [path] value")
def json_strappend(session: Session, args: list[bytes]) -> bytes:
    """Reply with the new lengths in bytes."""
    if len(args) > 4:
        raise arity_error(args)
    path, edit = path_argument(args[2]) if len(args) > 3 else ROOT, Edit(session, args[1])
    edit.check_values(args[-1:])
    text = b"null" if _STARTS_CONTAINER.match(args[-1]) else compact(args[-1])
    suffix = decode_document(text)
    if type(suffix) is not str:
        raise CommandError("WRONGTYPE wrong type of value - expected a JSON string, in double quotes")

    def change(match: Match, value: str) -> int:
        match.set(value + suffix)
        return len(match.get().encode())

    targets = edit.targets(path, (str,))
    edit.check_insertion([text], [0 for each in targets if each])
    return update_reply(session, path, edit.apply(targets, change, "json.strappend"), integer)


def _insert(session: Session, args: list[bytes], index: int | None, values: list[bytes], event: str) -> bytes:
    """Insert values before an index, or append them. Reply with the new lengths."""
    path, edit, texts = path_argument(args[2]), Edit(session, args[1]), []
    edit.check_values(values)
    for value in values:
        edit.deadline.check()
        texts.append(compact(value))
    inserted = list(map(Raw, texts))

    def change(match: Match, elements: list[Any]) -> int:
        position = len(elements) if index is None else index
        if abs(position) > len(elements):
            raise CommandError("ERR index out of bounds")
        elements[position:position] = inserted
        return len(elements)

    targets = edit.targets(path, (list,))
    edit.check_insertion(texts, [each[0].depth + 1 for each in targets if each])
    return update_reply(session, path, edit.apply(targets, change, event), integer)


@json_command("json.arrappend", -4, "write denyoom", "Appends values to arrays.", "&key path value...")
def json_arrappend(session: Session, args: list[bytes]) -> bytes:
    """Reply with the new lengths."""
    return _insert(session, args, None, args[3:], "json.arrappend")


@json_command("json.arrinsert", -5, "write denyoom", "Inserts values into arrays.", "&key path #index value...")
def json_arrinsert(session: Session, args: list[bytes]) -> bytes:
    """Reply with the new lengths."""
    return _insert(session, args, parse_int(args[3]), args[4:], "json.arrinsert")


@json_command(
    "json.arrpop",
    -2,
    "write",
    "Removes and returns an element of arrays.",
    "&key [FORMAT:format=(STRINGS|EXPAND1|EXPAND)] [location={path [#index]}]",
)
def json_arrpop(session: Session, args: list[bytes]) -> bytes:
    """Reply with JSON text, or nil for an empty array. An index outside of the array stands for the nearest end."""
    name, location = b"", args[2:]
    # Alone or before an index, "format" is a legacy path.
    if len(location) > 1 and location[0].upper() == b"FORMAT" and not is_integer(location[1]):
        if session.resp == 2:
            raise CommandError(NO_FORMAT_IN_RESP2)
        name, location = location[1].upper(), location[2:] or [b"$"]
        if name not in (_STRINGS, EXPAND1, EXPAND):
            raise wrong_reply_format(_STRINGS)
    if len(location) > 2:
        raise arity_error(args)
    path = path_argument(location[0]) if location else ROOT
    if name and path.is_legacy:
        raise CommandError("ERR FORMAT argument is not supported with a legacy path; start the path with $")
    index, budget = parse_int(location[1]) if len(location) > 1 else -1, ReplyBudget(session)

    def change(match: Match, elements: list[Any]) -> bytes | None:
        if not elements:
            return None
        text = encode_value(elements.pop(max(-len(elements), min(index, len(elements) - 1))))
        return expanded_reply(decode_document(text), name, budget) if name in (EXPAND, EXPAND1) else bulk(text)

    edit = Edit(session, args[1])
    return update_reply(session, path, edit.apply(edit.targets(path, (list,)), change, "json.arrpop"), bytes)


@json_command("json.arrtrim", 5, "write", "Trims arrays to a range.", "&key path #start #stop")
def json_arrtrim(session: Session, args: list[bytes]) -> bytes:
    """The range includes ``stop``. Reply with the new lengths."""
    path, start, stop = path_argument(args[2]), parse_int(args[3]), parse_int(args[4])

    def change(match: Match, elements: list[Any]) -> int:
        last = stop if stop >= 0 else max(0, len(elements) + stop)
        elements[:] = elements[start : last + 1]
        return len(elements)

    edit = Edit(session, args[1])
    return update_reply(session, path, edit.apply(edit.targets(path, (list,)), change, "json.arrtrim"), integer)
