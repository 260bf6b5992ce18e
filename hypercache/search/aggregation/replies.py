"""Encodes the replies of FT.AGGREGATE and FT.CURSOR in the shapes of Redis 8."""

from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Final

from hypercache.commands import array, bulk, check_reply_size, integer, nil
from hypercache.search.aggregation.values import Properties, Value, format_number
from hypercache.search.limits import STEP_READ_BYTES
from hypercache.search.replies import search_reply

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable

    from hypercache.commands import Session

# Encoding a value takes about as long as copying this many bytes.
_VALUE_COST_BYTES: Final = 32


def rows_reply(session: Session, total: int, rows: Iterable[Properties]) -> Generator[None, None, bytes]:
    """Encode a result in steps. Raises CommandError if it is too large."""
    resp, results, size, work = session.resp, [], 0, 0
    for properties in rows:
        parts = [b"*%d\r\n" % (2 * len(properties)) if resp == 2 else b"%%2\r\n+extra_attributes\r\n%%%d\r\n" % len(properties)]
        for name, value in properties.items():
            for part in _property(resp, name, value):
                parts.append(part)
                size += len(part)
                work += _VALUE_COST_BYTES + len(part)
                if work > STEP_READ_BYTES:
                    check_reply_size(session, size)
                    work = 0
                    yield
        results.append(b"".join(parts) if resp == 2 else b"".join(parts) + b"+values\r\n*0\r\n")
        work += _VALUE_COST_BYTES
        if work > STEP_READ_BYTES:
            work = 0
            yield
    reply = search_reply(resp, total, results, has_content=False)
    check_reply_size(session, len(reply))
    return reply


def _property(resp: int, name: bytes, value: Value) -> Iterable[bytes]:
    if isinstance(value, tuple):
        return chain([bulk(name) + b"*%d\r\n" % len(value)], map(partial(_scalar, resp), value))
    return (bulk(name) + _scalar(resp, value),)


def _scalar(resp: int, value: Value) -> bytes:
    return bulk(value) if isinstance(value, bytes) else bulk(format_number(value)) if isinstance(value, float) else nil(resp)


def cursor_reply(rows: bytes, number: int) -> bytes:
    """Add the cursor's number to the result of `rows_reply`. It is 0 after the last rows."""
    return array([rows, integer(number)])
