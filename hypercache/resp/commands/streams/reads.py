"""The streams family: XREAD and XREADGROUP, which may wait for entries."""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.commands.streams.ids import NEW_CONSUMER, entries_reply, entry_reply, id_text, parse_id
from hypercache.resp.execution.run_at import at_moment
from hypercache.resp.replies import array, bulk, bulks, mapping, null_array
from hypercache.resp.reply_limit import Repeats, check_repeats
from hypercache.resp.reply_scanner import elements
from hypercache.resp.table import Blocks, command
from hypercache.resp.typed import changed, look_up, own
from hypercache.values.members import cost_of
from hypercache.values.streams import UNKNOWN, Group, Id, Pending, Stream, id_behind
from hypercache.values.streams import ZERO as FIRST_ID

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.session import Session

_LAST_IDS: Final = "hypercache.lastids"
_BLOCK: Final = b"BLOCK"


class _Reading(msgspec.Struct):
    """What is asked for."""

    count: int = 0  # how many entries of each stream at most; 0 for all
    # `group`, `consumer`: who reads; None for nobody in particular.
    group: bytes | None = None
    consumer: bytes = b""
    silent: bool = False  # whether nothing becomes pending
    seconds: float | None = None  # for how long it waits; None where it does not
    first: int = 0  # where the keys begin; behind them stand as many ids


def _parse(args: Sequence[bytes]) -> _Reading:
    """Read ``XREAD[GROUP GROUP group consumer] [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key … id …``."""
    reading, grouped = _Reading(), args[0].upper() == b"XREADGROUP"
    at = 1
    while at < len(args) and not reading.first:
        option, left = args[at].upper(), len(args) - at - 1
        if option == _BLOCK and left:
            at += 1
            milliseconds = parse_int(args[at], "timeout is not an integer or out of range")
            if milliseconds < 0:
                raise CommandError("ERR timeout is negative")
            reading.seconds = milliseconds / 1000
        elif option == b"COUNT" and left:
            at += 1
            reading.count = max(0, parse_int(args[at]))
        elif option == b"STREAMS" and left:
            reading.first = at + 1
            if left % 2:
                raise CommandError("ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.")
        elif option == b"GROUP" and left >= 2:
            if not grouped:
                raise CommandError("ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.")
            reading.group, reading.consumer = args[at + 1], args[at + 2]
            at += 2
        elif option == b"NOACK":
            if not grouped:
                raise CommandError("ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.")
            reading.silent = True
        else:
            raise CommandError(SYNTAX_ERROR)
        at += 1
    if not reading.first:
        raise CommandError(SYNTAX_ERROR)
    if grouped and reading.group is None:
        raise CommandError("ERR Missing GROUP option for XREADGROUP")
    return reading


def _keys_of(request: Sequence[bytes]) -> Sequence[int]:
    try:
        first = _parse(request).first
    except CommandError:
        return ()
    return range(first, first + (len(request) - first) // 2)


def _seconds_of(request: Sequence[bytes]) -> float | None:
    try:
        return _parse(request).seconds
    except CommandError:
        return None


def _pairs(args: Sequence[bytes], reading: _Reading) -> list[tuple[bytes, bytes]]:
    """Return each key with what is said of where to begin."""
    count = (len(args) - reading.first) // 2
    return list(zip(args[reading.first : reading.first + count], args[reading.first + count :], strict=True))


def _answer(session: Session, found: list[tuple[bytes, bytes]]) -> bytes:
    if not found:
        return null_array(session.resp)
    pairs = [(bulk(key), entries) for key, entries in found]
    return array([array(pair) for pair in pairs]) if session.resp == 2 else mapping(session.resp, pairs)


# XREAD


def _settled(request: list[bytes]) -> tuple[list[bytes], Callable[[bytes], list[bytes]]] | None:
    """Have ``$`` mean the last id of now, however long the client waits."""
    reading = _parse(request)
    if reading.seconds is None or b"$" not in request[reading.first :]:
        return None
    pairs = _pairs(request, reading)

    def settle(reply: bytes) -> list[bytes]:
        last = [each[each.index(b"\n") + 1 : -2] for each in elements(reply)]
        ids = [then if given == b"$" else given for (_, given), then in zip(pairs, last, strict=True)]
        return [*request[: len(request) - len(pairs)], *ids]

    return [_LAST_IDS.encode(), *(key for key, _ in pairs)], settle


_command = partial(command, group="stream", since="5.0.0")


@_command(_LAST_IDS, -2, "readonly", "Returns the last ids of streams.", keys=(1, -1, 1), since="1.0.0", between_nodes=True)
def last_ids(session: Session, args: list[bytes]) -> bytes:
    """Answer the last id of each stream, 0-0 of one that is not there."""
    values = [look_up(session, key, Stream) for key in args[1:]]
    return bulks([id_text(FIRST_ID if value is None else value.last_id) for value in values])


@_command(
    "xread",
    -4,
    "readonly blocking",
    "Returns messages from multiple streams with IDs greater than the ones requested, or waits for some.",
    find_keys=_keys_of,
    blocks=Blocks("stream", _seconds_of, shared=True, settle=_settled),
)
def xread(session: Session, args: list[bytes]) -> bytes:
    """Answer the entries behind ids; the client's door waits."""
    reading = _parse(args)
    wanted: list[tuple[bytes, Stream | None, Id | None]] = []
    for key, given in _pairs(args, reading):
        value = look_up(session, key, Stream)
        if given == b">":
            raise CommandError(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
            )
        after = (FIRST_ID if value is None else value.last_id) if given == b"$" else parse_id(given)
        wanted.append((key, value, id_behind(after)))
    found, repeats = [], Repeats(session)
    for key, value, begin in wanted:
        if value is not None and begin is not None and value.top_id >= begin and len(value):
            found.append((key, entries_reply(value.range(begin, count=reading.count))))
            repeats.note(key, len(found[-1][1]))
    return _answer(session, found)


# XREADGROUP


@_command(
    "xreadgroup",
    -7,
    "write blocking",
    "Returns new or historical messages from a stream for a consumer in a group, or waits for some.",
    find_keys=_keys_of,
    access="RO access",
    blocks=Blocks("stream", _seconds_of, shared=True, gone="UNBLOCKED the stream key no longer exists"),
)
def xreadgroup(session: Session, args: list[bytes]) -> bytes:
    """Answer entries that no consumer of the group has had, or again what one has not acknowledged; the client's door waits."""
    reading = _parse(args)
    assert reading.group is not None, "that is checked"
    wanted = []
    for key, given in _pairs(args, reading):
        value = own(session, key, Stream)
        group = None if value is None else value.groups.get(reading.group)
        if value is None or group is None:
            shown = [text.decode("utf-8", "surrogateescape") for text in (key, reading.group)]
            raise CommandError(f"NOGROUP No such key '{shown[0]}' or consumer group '{shown[1]}' in XREADGROUP with GROUP option")
        if given == b"$":
            raise CommandError(
                "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by "
                "specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set."
            )
        wanted.append((key, value, group, None if given == b">" else parse_id(given)))
    if len(wanted) > 1:
        # Only a read of the history can return an entry twice, and not more than the whole stream.
        streams = {key: value for key, value, _, _ in wanted}
        histories = [key for key, _, _, after in wanted if after is not None]
        check_repeats(session, histories, lambda key: sum(cost_of(row) for _, row in streams[key].range(FIRST_ID)), writes=True)
    found = []
    for key, value, group, after in wanted:
        if after is None and not (len(value) and value.top_id > group.last_id):
            continue
        event = "" if reading.consumer in group.consumers else NEW_CONSUMER
        group.consumer(reading.consumer, session.store.now_ms)
        if after is None:
            entries = _deliver(value, group, reading, session.store.now_ms)
        else:
            entries = _history(session, value, group, reading, after)
        found.append((key, entries))
        options = [b"noack"] if reading.silent else []
        who = [b"xreadgroup", b"group", reading.group, reading.consumer, b"count", b"%d" % reading.count, *options]
        by = at_moment(session, [*who, b"streams", key, b">" if after is None else id_text(after)])
        changed(session, key, value, "t", event, by)
    return _answer(session, found)


def _deliver(value: Stream, group: Group, reading: _Reading, now_ms: int) -> bytes:
    """Return the next entries, which become pending."""
    begin = id_behind(group.last_id)
    entries = value.range(begin, count=reading.count) if begin is not None else []
    for entry, _ in entries:
        if group.entries_read != UNKNOWN and not value.has_gap_from(entry):
            group.entries_read += 1
        elif value.added:
            group.entries_read = value.place_of(entry)
        group.last_id = entry
        if not reading.silent:
            group.deliver(entry, reading.consumer, Pending(reading.consumer, now_ms, 1))
    return entries_reply(entries)


def _history(session: Session, value: Stream, group: Group, reading: _Reading, after: Id) -> bytes:
    """Return what a consumer has had and not acknowledged."""
    begin = id_behind(after)
    pending = group.consumers[reading.consumer].pending
    found = []
    for entry in islice(pending.within(begin), reading.count or None) if begin is not None else ():
        row = value.get(entry)
        if row is None:
            # It was deleted meanwhile.
            found.append(array([bulk(id_text(entry)), null_array(session.resp)]))
        else:
            pending[entry].time_ms = session.store.now_ms
            pending[entry].count += 1
            found.append(entry_reply((entry, row)))
    return array(found)
