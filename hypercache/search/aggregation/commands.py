"""FT.AGGREGATE and FT.CURSOR. They run on the client's node, which may be a proxy, and first check the user's key permissions."""

import secrets
from bisect import bisect_right
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.commands import OK, CommandError, Shares, gather_command, require_key_access, user_name
from hypercache.search.access import with_read_access
from hypercache.search.aggregation.cursors import (
    Address,
    Page,
    advance_cursor,
    append_to_cursor,
    ask,
    open_cursor,
    read_cursor,
)
from hypercache.search.aggregation.limits import (
    AGGREGATION_TIMEOUT_SECONDS,
    CHUNK_BYTES,
    CHUNK_COUNT,
    CURSOR_MAX_BYTES,
    CURSOR_SCAN_MAX_COUNT,
)
from hypercache.search.aggregation.plan import Aggregation, parse_aggregation
from hypercache.search.aggregation.replies import cursor_reply, rows_reply
from hypercache.search.aggregation.shard_queries import Window, aggregate_part
from hypercache.search.aggregation.sorting import ORDER
from hypercache.search.aggregation.steps import Part, combine
from hypercache.search.aggregation.values import Properties, Row
from hypercache.search.aggregation.workspace import Budget, Cursor, Progress, Workspace, drain, size_of_encoded, truncate
from hypercache.search.arguments import Arguments, unsupported
from hypercache.search.catalog import catalog_of
from hypercache.search.ranking.corpus import add_up
from hypercache.search.shard_queries import decode_answers, within

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from hypercache.commands import Session

    Reply = Generator[None, None, bytes | Shares]

# JavaScript's numbers can hold these exactly.
_CURSOR_NUMBER_MAX: Final = 2**53 - 1
# While FILTER leaves too few rows for a read, each round examines this many times more matches.
_WINDOW_GROWTH: Final = 4

_command = partial(gather_command, group="search", belongs="search", timeout=4 * AGGREGATION_TIMEOUT_SECONDS)
_decode_properties: Final = msgspec.msgpack.Decoder(Properties).decode


@_command(
    "ft.aggregate",
    -3,
    "readonly",
    "Groups, transforms and sorts the results of a search.",
    syntax=(
        "index query [VERBATIM] [ADDSCORES] [SCORER:scorer] [load={LOAD:#count field...}] [step...] "
        "[cursor={WITHCURSOR [COUNT:#count] [MAXIDLE:#milliseconds]}] [params={PARAMS:#count argument...}] "
        "[TIMEOUT:#milliseconds] [DIALECT:#dialect]"
    ),
    complexity="O(N) for N matching documents, and O(M log M) for M rows or groups that are sorted",
)
def ft_aggregate(session: Session, args: list[bytes]) -> Shares:
    """Merge the partial groups or the first rows of each primary, and run the remaining steps."""

    def start(permitted: tuple[bytes, ...] | None) -> Shares:
        plan = parse_aggregation(args[1:], session.resp)
        plan.request.permitted = permitted
        if not plan.read_count:
            return _gather(session, plan, None, lambda total, rows, _: rows_reply(session, total, _consume(rows)))
        if plan.is_stream:
            return _StreamRead(session, plan, plan.read_count, partial(_open, session, plan)).start(b"")
        return _gather(session, plan, None, lambda _, rows, __: _open(session, plan, rows, None))

    return with_read_access(session, args[1], start)


def _consume(rows: list[Row]) -> Iterator[Properties]:
    return (each.properties for each in drain(rows))


def _gather(
    session: Session, plan: Aggregation, window: Window | None, finish: Callable[[int, list[Row], list[Part]], Reply]
) -> Shares:
    """Run an aggregation. ``finish`` gets the total, the rows and the answers of the primaries."""

    def join(replies: list[bytes]) -> Reply:
        parts = decode_answers(replies, Part)
        require_key_access(session, {prefix for each in parts for prefix in each.prefixes})
        if counts := [each.corpus for each in parts if each.corpus is not None]:
            plan.request.corpus = add_up(counts)
            return _gather(session, plan, window, finish)

        def compute(budget: Budget) -> Reply:
            total, rows = yield from within(plan.request.timeout, combine(plan, parts, budget))
            return (yield from finish(total, rows, parts))

        return (yield from _workspace(session, plan.request.index).run(session, compute))

    return Shares(aggregate_part, [msgspec.msgpack.encode(plan), msgspec.msgpack.encode(window)], join)


def _workspace(session: Session, index: bytes) -> Workspace:
    """Return the workspace of an index. A proxy has no indexes, so it gets a temporary one."""
    try:
        return catalog_of(session).indexer(index).workspace
    except CommandError:
        return Workspace()


class _StreamRead:
    """Computes the next ``count`` rows of a cursor in key order. ``finish`` gets them, and the next key or None at the end."""

    def __init__(self, session: Session, plan: Aggregation, count: int, finish: Callable[[list[Row], bytes | None], Reply]) -> None:
        self._session = session
        self._plan = plan
        self._count = count
        self._finish = finish
        self._window_size = count
        self._rows: list[Row] = []

    def start(self, key: bytes) -> Shares:
        """Return the round that examines the matches from ``key`` on."""
        return _gather(self._session, self._plan, Window(key, self._window_size, self._count - len(self._rows)), self._add)

    def _add(self, total: int, rows: list[Row], parts: list[Part]) -> Reply:
        if parts[0].neighbors is not None:
            return (yield from self._finish(rows, None))  # a KNN query has no window
        end = min((each.end for each in parts if each.end is not None), default=None)
        if end is not None:
            yield from truncate(rows, bisect_right(rows, end, key=ORDER))
        self._rows += rows
        rows.clear()
        if len(self._rows) > self._count:
            yield from truncate(self._rows, self._count)
            end = self._rows[-1].order
        self._window_size *= _WINDOW_GROWTH
        if end is None or len(self._rows) == self._count or self._window_size > CURSOR_SCAN_MAX_COUNT:
            return (yield from self._finish(self._rows, None if end is None else end + b"\0"))
        return self.start(end + b"\0")


def _new_number() -> int:
    return 1 + secrets.randbelow(_CURSOR_NUMBER_MAX)


def _open(session: Session, plan: Aggregation, rows: list[Row], start: bytes | None) -> Reply:
    """Reply with the first rows. The cursor gets the others, or the key at which the aggregation continues."""
    first, cursor = rows[: plan.read_count], Cursor(user_name(session), plan.read_count, plan.idle_seconds)
    if start is not None:
        cursor.aggregation, cursor.start = msgspec.msgpack.encode(plan), start
    del rows[: plan.read_count]
    pieces = yield from _encode_pieces(rows)
    reply = yield from rows_reply(session, len(first), _consume(first))
    if start is None and not pieces:
        return cursor_reply(reply, 0)
    address = Address(plan.request.index, _new_number(), cursor.user, plan.request.permitted)
    cursor.rows = pieces.pop(0) if pieces else []
    return ask(open_cursor, address, cursor, lambda _: _append(address, len(cursor.rows), pieces, reply))


def _encode_pieces(rows: list[Row]) -> Generator[None, None, list[list[bytes]]]:
    """Return `Cursor.rows` in pieces, each of which fits into a request to the primaries."""
    pieces: list[list[bytes]] = []
    size = piece_end = 0
    for number, properties in enumerate(_consume(rows), 1):
        encoded = msgspec.msgpack.encode(properties)
        size += size_of_encoded([encoded])
        if size > CURSOR_MAX_BYTES:
            raise CommandError(f"ERR a cursor can hold at most {CURSOR_MAX_BYTES} bytes of grouped, sorted or limited rows")
        if size > piece_end:
            pieces.append([])
            piece_end = size + CHUNK_BYTES
        pieces[-1].append(encoded)
        if number % CHUNK_COUNT == 0 or len(pieces[-1]) == 1:
            yield
    return pieces


def _append(address: Address, position: int, pieces: list[list[bytes]], reply: bytes) -> bytes | Shares:
    """Send the remaining pieces of a new cursor, and then reply."""
    if not pieces:
        return cursor_reply(reply, address.number)
    rows = pieces.pop(0)

    def join(replies: list[bytes]) -> bytes | Shares:
        _confirm(reply, "TRYAGAIN the cursor was lost while it was created", replies)
        return _append(address, position + len(rows), pieces, reply)

    return ask(append_to_cursor, address, (position, rows), join)


@_command(
    "ft.cursor",
    -4,
    "readonly",
    "Reads or deletes a cursor of FT.AGGREGATE.",
    syntax="operation=(READ|DEL) index #cursor [COUNT:#count]",
    complexity="O(N) for N rows",
)
def ft_cursor(session: Session, args: list[bytes]) -> Shares:
    """Ask all primaries for the cursor."""

    def start(permitted: tuple[bytes, ...] | None) -> Shares:
        arguments = Arguments(args[1:])
        operation, index = arguments.keyword(), arguments.take("the index")
        if operation not in ("READ", "DEL"):
            raise unsupported(f"FT.CURSOR {operation}")
        address, count = Address(index, arguments.count("the cursor"), user_name(session), permitted), 0
        while arguments:
            match option := arguments.keyword():
                case "COUNT" if operation == "READ":
                    count = arguments.count(option)
                case "MAXIDLE" if operation == "READ":
                    arguments.count(option)  # redis-py can send it, and Redis ignores it
                case _:
                    raise unsupported(f"the FT.CURSOR {operation} option {option}")
        if operation == "DEL":
            return ask(advance_cursor, address, Progress(_new_number()), partial(_confirm, OK, "ERR Cursor does not exist"))
        return ask(read_cursor, address, count, partial(_read, session, address, count))

    return with_read_access(session, args[2], start)


def _confirm(reply: bytes, failure: str, replies: list[bytes]) -> bytes:
    if not any(decode_answers(replies, bool)):
        raise CommandError(failure)
    return reply


def _read(session: Session, address: Address, count: int, replies: list[bytes]) -> Reply:
    """The cursor advances only when the reply is complete, so a read that exceeds a limit can be repeated."""
    answer_type: Any = Page | None
    pages: list[Page] = list(filter(None, decode_answers(replies, answer_type)))
    # A node that stopped being a primary while the cursor was created may have an outdated or incomplete copy.
    page = max(pages, key=lambda each: (each.cursor.version, len(each.cursor.rows) + each.remaining), default=None)
    if page is None:
        raise CommandError(f"ERR Cursor not found, id: {address.number}")
    cursor = page.cursor

    def advance(reply: bytes, start: bytes | None) -> Shares:
        failure = f"ERR Cursor not found, id: {address.number}: another command has read or deleted it"
        progress = Progress(_new_number(), cursor.version, len(cursor.rows), start)
        reply = cursor_reply(reply, 0 if start is None else address.number)
        return ask(advance_cursor, address, progress, partial(_confirm, reply, failure))

    def finish(rows: list[Row], start: bytes | None) -> Reply:
        return advance((yield from rows_reply(session, len(rows), _consume(rows))), start)

    if cursor.aggregation:
        plan = msgspec.msgpack.decode(cursor.aggregation, type=Aggregation)
        plan.request.permitted = address.permitted
        return _StreamRead(session, plan, count or cursor.read_count, finish).start(cursor.start)
    reply = yield from rows_reply(session, len(cursor.rows), map(_decode_properties, cursor.rows))
    return advance(reply, b"" if page.remaining else None)
