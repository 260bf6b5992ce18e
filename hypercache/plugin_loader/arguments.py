"""Checks the keys, deadlines and values that plug-ins pass to a store, so that a replica or a log never gets an invalid one."""

from contextlib import suppress
from numbers import Number
from typing import Any, Final

from hypercache.errors import CommandError, MalformedMessageError
from hypercache.values import decoded, encoded, type_of
from hypercache.values.overlays import Overlay

_DEADLINES: Final = range(1 << 63)


def invalid(what: str) -> CommandError:
    """Return the error for an invalid argument."""
    return CommandError(f"ERR a plug-in passed {what}")


def checked_key(key: object) -> bytes:
    """Return a key as plain bytes. Raises CommandError for any other type."""
    if not isinstance(key, bytes):
        raise invalid(f"a key of the class {type(key).__name__} instead of bytes")
    return bytes(key)


def checked_deadline(deadline: Any, *, may_be_negative: bool = False) -> int:
    """Return a deadline as an integer. Raises CommandError unless it is a number that fits into a record."""
    if not isinstance(deadline, Number):
        raise invalid(f"a deadline of the class {type(deadline).__name__} instead of a number")
    number: Any = deadline
    with suppress(TypeError, ValueError, ArithmeticError):
        # A fraction must not become 0, which means no deadline.
        milliseconds = int(number) or int(number != 0)
        if milliseconds in _DEADLINES:
            return milliseconds
        if milliseconds < 0 and may_be_negative:
            return 1
    raise invalid("a deadline that is not between 0 and 2^63 - 1 Unix milliseconds")


def check_size(what: str, size: int, maximum: int) -> None:
    """Raise CommandError if a key or a value is too large."""
    if size > maximum:
        raise invalid(f"{what} of {size} bytes, and the limit is {maximum}")


def checked_collection(value: Any) -> Any:
    """Return the copy of a built-in collection that a replica would decode. Raises CommandError if it could not."""
    name = type_of(value).name
    if not value:
        raise invalid(f"an empty {name}; delete the key instead")
    try:
        return decoded(encoded(value.copied() if isinstance(value, Overlay) else value))
    except (MalformedMessageError, TypeError, ValueError, OverflowError) as error:
        raise invalid(f"an invalid {name}: {error}") from None
