"""XREAD and XREADGROUP."""

from functools import partial
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.commands._undo import undo_group_read
from hypercache.resp.commands.streams.groups import claim_delta, note_empty_attempt
from hypercache.resp.commands.streams.ids import NEW_CONSUMER, entries_reply, entry_reply, id_text, parse_id
from hypercache.resp.commands.streams.writes import changed_quietly
from hypercache.resp.execution.run_at import with_fixed_time
from hypercache.resp.metadata import allocations
from hypercache.resp.replies import array, bulk, bulks, integer, mapping, null_array
from hypercache.resp.reply_limit import Repeats, check_repeats
from hypercache.resp.reply_scanner import elements
from hypercache.resp.table import Blocks, command
from hypercache.resp.typed import look_up, own
from hypercache.values.members import cost_of
from hypercache.values.streams import UNKNOWN, Entry, Group, Id, Pending, Stream, id_after
from hypercache.values.streams import ZERO as FIRST_ID

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session
    from hypercache.resp.table import Undo

_LAST_IDS: Final = "hypercache.lastids"
_BLOCK: Final = b"BLOCK"
_CLAIM_POLL_MS: Final = 100
"""The shortest time between two checks for blocked readers with CLAIM, while their group has no pending entry."""


class _ReadOptions(msgspec.Struct):
    """Parsed options of XREAD or XREADGROUP."""

    count: int = 0  # maximum entries per stream; 0 for all
    # `group` is None for XREAD.
    group: bytes | None = None
    consumer: bytes = b""
    silent: bool = False  # NOACK: entries do not become pending
    seconds: float | None = None  # BLOCK timeout; None if not blocking
    first: int = 0  # index of the first key; the keys are followed by as many IDs
    idle_ms: int | None = None  # CLAIM: pending entries that have been idle for this long come first


def _parse(args: Sequence[bytes]) -> _ReadOptions:
    """Parse ``XREAD[GROUP GROUP group consumer] [COUNT count] [BLOCK ms] [CLAIM ms] [NOACK] STREAMS key … id …``."""
    reading, grouped = _ReadOptions(), args[0].upper() == b"XREADGROUP"
    i = 1
    while i < len(args) and not reading.first:
        option, remaining = args[i].upper(), len(args) - i - 1
        if option == _BLOCK and remaining:
            i += 1
            milliseconds = parse_int(args[i], "timeout is not an integer or out of range")
            if milliseconds < 0:
                raise CommandError("ERR timeout is negative")
            reading.seconds = milliseconds / 1000
        elif option == b"COUNT" and remaining:
            i += 1
            reading.count = max(0, parse_int(args[i]))
        elif option == b"CLAIM" and remaining:
            if not grouped:
                raise CommandError("ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.")
            i += 1
            reading.idle_ms = parse_int(args[i], "min-idle-time is not an integer or out of range")
            if reading.idle_ms < 0:
                raise CommandError("ERR min-idle-time must be a positive integer")
        elif option == b"STREAMS" and remaining:
            reading.first = i + 1
            if remaining % 2:
                name, ids = ("xreadgroup", "an ID or '>'") if grouped else ("xread", "an ID, '+', or '$'")
                raise CommandError(f"ERR Unbalanced '{name}' list of streams: for each stream key {ids} must be specified.")
        elif option == b"GROUP" and remaining >= 2:
            if not grouped:
                raise CommandError("ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.")
            reading.group, reading.consumer = args[i + 1], args[i + 2]
            i += 2
        elif option == b"NOACK":
            if not grouped:
                raise CommandError("ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.")
            reading.silent = True
        else:
            raise CommandError(SYNTAX_ERROR)
        i += 1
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


def _pairs(args: Sequence[bytes], reading: _ReadOptions) -> list[tuple[bytes, bytes]]:
    """Return each key with its ID argument."""
    count = (len(args) - reading.first) // 2
    return list(zip(args[reading.first : reading.first + count], args[reading.first + count :], strict=True))


def _selected(store: StoreLike, request: list[bytes]) -> allocations.Extent:
    reading = _parse(request)

    def count_of(given: bytes, value: Stream) -> int:
        if reading.group is None:
            count = 1 if given in (b"$", b"+") else value.count_about(parse_id(given))
        else:
            group = value.groups[reading.group]
            count = value.count_about(group.last_id) if given == b">" else 0
            count += len(group.pending) if given != b">" or reading.idle_ms is not None else 0
        return min(count, reading.count or count)

    pairs = _pairs(request, reading)
    return allocations.total([allocations.part_of(store, key, Stream, partial(count_of, given)) for key, given in pairs])


def _reply(session: Session, found: list[tuple[bytes, bytes]]) -> bytes:
    if not found:
        return null_array(session.resp)
    pairs = [(bulk(key), entries) for key, entries in found]
    return array([array(pair) for pair in pairs]) if session.resp == 2 else mapping(session.resp, pairs)


# XREAD


def _resolve_last_ids(request: list[bytes]) -> tuple[list[bytes], Callable[[bytes], list[bytes]]] | None:
    """Resolve ``$`` to the current last ID, so that it stays fixed while the client is blocked."""
    reading = _parse(request)
    if reading.seconds is None or b"$" not in request[reading.first :]:
        return None
    pairs = _pairs(request, reading)

    def settle(reply: bytes) -> list[bytes]:
        last = [each[each.index(b"\n") + 1 : -2] for each in elements(reply)]
        ids = [then if given == b"$" else given for (_, given), then in zip(pairs, last, strict=True)]
        return [*request[: len(request) - len(pairs)], *ids]

    return [_LAST_IDS.encode(), *(key for key, _ in pairs)], settle


def _ids_by_key(request: Sequence[bytes]) -> dict[bytes, Id]:
    """Return the ID after which a blocked request reads each stream."""
    ids: dict[bytes, Id] = {}
    for key, given in _pairs(request, _parse(request)):
        after = FIRST_ID if given == b"+" else parse_id(given)
        ids[key] = min(after, ids.get(key, after))
    return ids


def _has_entry_after(value: Stream, _: None, after: Id) -> bool:
    return value.top_id > after


_command = partial(command, group="stream", since="5.0.0")


@_command(_LAST_IDS, -2, "readonly", "Returns the last ids of streams.", keys=(1, -1, 1), since="1.0.0", between_nodes=True)
def last_ids(session: Session, args: list[bytes]) -> bytes:
    """Reply with the last ID of each stream, or 0-0 for a missing one."""
    values = [look_up(session, key, Stream) for key in args[1:]]
    return bulks([id_text(FIRST_ID if value is None else value.last_id) for value in values])


@_command(
    "xread",
    -4,
    "readonly blocking",
    "Returns messages from multiple streams with IDs greater than the ones requested, or waits for some.",
    find_keys=_keys_of,
    blocks=Blocks(
        "stream",
        _seconds_of,
        shared=True,
        settle=_resolve_last_ids,
        group=lambda _: None,
        ranks=_ids_by_key,
        is_ready=_has_entry_after,
    ),
    syntax="[COUNT:#count] [BLOCK:#milliseconds] STREAMS:streams={&key... id...}",
    key_specs="RO access @STREAMS/1 streams",
    allocates=allocations.replies(_selected),
    complexity="O(log N + M) per stream, for N entries and M returned ones",
)
def xread(session: Session, args: list[bytes]) -> bytes:
    """Reply with the entries after the given IDs, or the last entry for ``+``. The engine does the blocking."""
    reading = _parse(args)
    wanted: list[tuple[bytes, Stream | None, Id | None]] = []
    for key, given in _pairs(args, reading):
        value = look_up(session, key, Stream)
        if given == b">":
            raise CommandError(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
            )
        if given == b"+":
            begin = None if value is None else value.top_id
        else:
            begin = id_after((FIRST_ID if value is None else value.last_id) if given == b"$" else parse_id(given))
        wanted.append((key, value, begin))
    found, repeats = [], Repeats(session)
    for key, value, begin in wanted:
        if value is not None and begin is not None and value.top_id >= begin and len(value):
            found.append((key, entries_reply(value.range(begin, count=reading.count))))
            repeats.note(key, len(found[-1][1]))
    return _reply(session, found)


# XREADGROUP


def has_claim(request: Sequence[bytes]) -> bool:
    """Return whether an XREADGROUP request has the option CLAIM."""
    try:
        return _parse(request).idle_ms is not None
    except CommandError:
        return False


class _Readers(NamedTuple):
    """The blocked readers that compete for the same entries."""

    group: bytes
    idle_ms: int | None  # their CLAIM option


def _readers_of(request: Sequence[bytes]) -> _Readers:
    reading = _parse(request)
    return _Readers(reading.group or b"", reading.idle_ms)


def _next_claim_ms(value: Stream | None, readers: _Readers, now_ms: int) -> int | None:
    """Return the earliest time at which readers can claim an entry, even one that has yet to be delivered."""
    if readers.idle_ms is None:
        return None
    group = None if value is None else value.groups.get(readers.group)
    oldest = None if value is None or group is None else next(group.pending.oldest(value.get), None)
    return now_ms + max(readers.idle_ms, _CLAIM_POLL_MS) if oldest is None else min(oldest[0], now_ms) + readers.idle_ms


def _has_undelivered_entry(value: Stream, readers: _Readers, _: object) -> bool:
    """Return True if a group has an entry to deliver, or was destroyed, so that its readers get an error."""
    group = value.groups.get(readers.group)
    return group is None or value.top_id > group.last_id


def _undo(store: StoreLike, request: list[bytes], reply: bytes) -> Undo:
    reading = _parse(request)
    keys = {key for key, given in _pairs(request, reading) if given == b">"}
    return undo_group_read(store, reading.group or b"", None if reading.silent else reading.consumer, keys, reply)


@_command(
    "xreadgroup",
    -7,
    "write blocking",
    "Returns new or historical messages from a stream for a consumer in a group, or waits for some.",
    find_keys=_keys_of,
    access="RO access",
    blocks=Blocks(
        "stream",
        _seconds_of,
        shared=True,
        needs_key=True,
        group=_readers_of,
        is_ready=_has_undelivered_entry,
        ready_at=_next_claim_ms,
        undo=_undo,
    ),
    syntax=(
        "GROUP:group_consumer={group consumer} [COUNT:#count] [BLOCK:#milliseconds] [CLAIM:#min-idle-time] [NOACK] "
        "STREAMS:streams={&key... id...}"
    ),
    key_specs="RO access @STREAMS/4 streams",
    allocates=allocations.computes(_selected),
    complexity="O(M log N) per stream, for N entries and M returned ones",
)
def xreadgroup(session: Session, args: list[bytes]) -> bytes:
    """Deliver idle and new entries to a consumer, or replay its pending entries. The engine does the blocking."""
    reading = _parse(args)
    assert reading.group is not None, "checked by the parser"
    wanted = []
    for key, given in _pairs(args, reading):
        value = own(session, key, Stream)
        group = None if value is None else value.groups.get(reading.group)
        if value is None or group is None:
            shown = [text.decode("utf-8", "surrogateescape") for text in (key, reading.group)]
            raise CommandError(f"NOGROUP No such key '{shown[0]}' or consumer group '{shown[1]}' in XREADGROUP with GROUP option")
        if given in (b"$", b"+"):
            sign = given.decode()
            raise CommandError(
                f"ERR The {sign} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by "
                f"specifying a proper ID, or use the > ID to get new messages. The {sign} ID would just return an empty result set."
            )
        wanted.append((key, value, group, None if given == b">" else parse_id(given)))
    if len(wanted) > 1:
        # Only a read of the history or a claim can return an entry twice, and not more than the whole stream.
        streams = {key: value for key, value, _, _ in wanted}
        histories = [key for key, _, _, after in wanted if after is not None or reading.idle_ms == 0]
        check_repeats(
            session, histories, lambda key: sum(cost_of(fields) for _, fields in streams[key].range(FIRST_ID)), writes=True
        )
    found = []
    for key, value, group, after in wanted:
        if after is not None:
            event = _note_attempt(session, group, reading)
            found.append((key, _history(session, value, group, reading, after)))
            changed_quietly(session, key, value, event, _delta(session, key, reading, reading.count, id_text(after)))
        elif entries := _read_new(session, key, value, group, reading):
            found.append((key, array(entries)))
        else:
            note_empty_attempt(session, key, value, reading.group, reading.consumer)
    return _reply(session, found)


def _note_attempt(session: Session, group: Group, reading: _ReadOptions) -> str:
    """Update the consumer of a read that returns something. Return the keyspace event if it is new."""
    event = "" if reading.consumer in group.consumers else NEW_CONSUMER
    group.consumer(reading.consumer, session.store.now_ms)
    return event


def _delta(session: Session, key: bytes, reading: _ReadOptions, count: int, after: bytes) -> list[bytes]:
    """Return the command with which replicas repeat the read of one stream, without its claims."""
    assert reading.group is not None, "checked by the parser"
    options = [b"count", b"%d" % count, *[b"noack"] * reading.silent]
    return with_fixed_time(session, [b"xreadgroup", b"group", reading.group, reading.consumer, *options, b"streams", key, after])


def _read_new(session: Session, key: bytes, value: Stream, group: Group, reading: _ReadOptions) -> list[bytes]:
    """Deliver the entries for the ID ``>``, and return their replies."""
    claimed = [] if reading.idle_ms is None else _claim(session, key, value, group, reading)
    if 0 < reading.count == len(claimed) or not (len(value) and value.top_id > group.last_id):
        return claimed
    count = reading.count and reading.count - len(claimed)
    event = _note_attempt(session, group, reading)
    entries = _deliver(session, value, group, reading, count)
    changed_quietly(session, key, value, event, _delta(session, key, reading, count, b">"))
    if reading.idle_ms is None:
        return [entry_reply(each) for each in entries]
    return claimed + [_claim_reply(each, 0, 0) for each in entries]


def _claim(session: Session, key: bytes, value: Stream, group: Group, reading: _ReadOptions) -> list[bytes]:
    """Transfer the idle entries to the consumer, the longest idle first, and return their replies.

    As in Redis, entries that were deleted from the stream stay pending, and NOACK does not apply.
    """
    assert reading.group is not None, "checked by the parser"
    now_ms, idle_ms = session.store.now_ms, reading.idle_ms or 0
    idle = takewhile(lambda each: max(0, now_ms - each[0]) >= idle_ms, group.pending.oldest(value.get))
    entries = [entry for _, entry in islice(idle, reading.count or None)]
    if not entries:
        return []
    event = _note_attempt(session, group, reading)
    group.consumers[reading.consumer].active_ms = now_ms
    replies = []
    for entry in entries:
        pending = group.pending[entry]
        replies.append(_claim_reply((entry, value.get(entry) or ()), max(0, now_ms - pending.time_ms), pending.count))
        group.deliver(entry, reading.consumer, Pending(reading.consumer, now_ms, pending.count + 1))
    changed_quietly(session, key, value, event, claim_delta(session, [key, reading.group, reading.consumer], entries, []))
    return replies


def _claim_reply(entry: Entry, idle_ms: int, deliveries: int) -> bytes:
    return array([bulk(id_text(entry[0])), bulks(entry[1]), integer(idle_ms), integer(deliveries)])


def _deliver(session: Session, value: Stream, group: Group, reading: _ReadOptions, count: int) -> list[Entry]:
    """Return the next entries and mark them as pending."""
    begin = id_after(group.last_id)
    entries = value.range(begin, count=count) if begin is not None else []
    now_ms = session.store.now_ms
    for entry, _ in entries:
        # The counter becomes invalid if entries that the group has not read were trimmed or deleted.
        if session.server.uses_legacy_rules:
            is_next = not value.has_gap_from(entry)
        else:
            is_next = group.last_id >= value.first_id and not value.has_gap_from(group.last_id)
        if group.entries_read != UNKNOWN and is_next:
            group.entries_read += 1
        elif value.added:
            group.entries_read = value.place_of(entry)
        group.last_id = entry
        if not reading.silent:
            group.deliver(entry, reading.consumer, Pending(reading.consumer, now_ms, 1))
            group.consumers[reading.consumer].active_ms = now_ms
    return entries


def _history(session: Session, value: Stream, group: Group, reading: _ReadOptions, after: Id) -> bytes:
    """Return a consumer's unacknowledged entries."""
    begin = id_after(after)
    pending = group.consumers[reading.consumer].pending
    found = []
    for entry in islice(pending.within(begin), reading.count or None) if begin is not None else ():
        fields = value.get(entry)
        if fields is None:
            # The entry was deleted after its delivery.
            found.append(array([bulk(id_text(entry)), null_array(session.resp)]))
        else:
            again = Pending(reading.consumer, session.store.now_ms, pending[entry].count + 1)
            pending.put(entry, again)
            group.pending.put(entry, again)
            found.append(entry_reply((entry, fields)))
    return array(found)
