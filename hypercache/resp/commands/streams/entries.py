"""Stream commands that add, trim and read entries."""

from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.commands.streams.ids import entries_reply, id_text, parse_id, parse_range
from hypercache.resp.commands.streams.writes import changed_quietly
from hypercache.resp.metadata import allocations
from hypercache.resp.metadata.traits import FOLLOWS_WRITES
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import EMPTY_ARRAY, OK, ZERO, bulk, integer, nil, null_array
from hypercache.resp.table import command
from hypercache.resp.typed import changed, look_up, own
from hypercache.values.streams import LAST, Id, Stream, id_after, trim_limit
from hypercache.values.streams import ZERO as FIRST_ID

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.session import Session

_BOTH: Final = "ERR syntax error, MAXLEN and MINID options at the same time are not compatible"


REFERENCE_POLICIES: Final = (b"KEEPREF", b"DELREF", b"ACKED")
"""Policy for deleting an entry that consumer groups refer to: keep its pending ID, remove that too, or keep the entry."""

POLICY_SYNTAX: Final = "[condition=(KEEPREF|DELREF|ACKED)]"

stream_command = partial(command, group="stream", keys=(1, 1, 1), since="5.0.0")


class Trim(msgspec.Struct):
    """Trim options: ``MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]``."""

    max_length: int | None = None
    min_id: Id | None = None
    inexact: bool = False  # approximate trimming (``~``)
    limit: int = -1  # maximum number of entries to remove; -1 if not given
    policy: bytes = b""  # one of `REFERENCE_POLICIES`; empty if not given

    @property
    def is_given(self) -> bool:
        """Whether a trimming strategy was given."""
        return self.max_length is not None or self.min_id is not None

    def read(self, args: Sequence[bytes], at: int) -> int:
        """Parse one option and return the index after it, or the same index if it is not a trim option."""
        option, remaining = args[at].upper(), len(args) - at - 1
        if option in (b"MAXLEN", b"MINID") and remaining:
            if self.is_given:
                raise CommandError(_BOTH)
            if remaining >= 2 and args[at + 1] in (b"~", b"="):
                at += 1
                self.inexact = args[at] == b"~"
            threshold = args[at + 1]
            if option == b"MINID":
                self.min_id = parse_id(threshold)
            else:
                self.max_length = parse_int(threshold)
                if self.max_length < 0:
                    raise CommandError("ERR The MAXLEN argument must be >= 0.")
            return at + 2
        if option == b"LIMIT" and remaining:
            self.limit = parse_int(args[at + 1])
            if self.limit < 0:
                raise CommandError("ERR The LIMIT argument must be >= 0.")
            return at + 2
        if option in REFERENCE_POLICIES and not self.policy:
            self.policy = option
            return at + 1
        return at

    def check(self) -> None:
        """Reject incompatible options."""
        if self.limit > 0 and not self.is_given:
            raise CommandError("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy")
        if self.limit >= 0 and not self.inexact:
            raise CommandError("ERR syntax error, LIMIT cannot be used without the special ~ option")

    def apply(self, session: Session, value: Stream) -> list[bytes]:
        """Trim the stream. Return the options with which a replica repeats exactly this trim; none if nothing was removed."""
        if not self.is_given:
            return []
        limit = self.limit
        if not self.inexact:
            limit = 0
        elif limit < 0:
            limit = trim_limit(session.server.packing)
        if self.policy in (b"", b"KEEPREF"):
            count = value.trim(self.max_length, self.min_id, whole_nodes=self.inexact, limit=limit)
            return [b"maxlen", b"%d" % len(value)] if count else []
        # Each entry is visited anyway, so that ``~`` only enables the limit, as in Redis.
        removed = value.trim_entries(self.max_length, self.min_id, limit, keeps_referenced=self.policy == b"ACKED")
        if self.policy == b"DELREF":
            for entry in removed:
                value.drop_references(entry)
        if not removed:
            return []
        end = id_after(removed[-1])
        return [*((b"maxlen", b"0") if end is None else (b"minid", id_text(end))), self.policy]


def xadd_options(args: Sequence[bytes]) -> tuple[Trim, bool, int]:
    """Parse the options of XADD. Return the trim options, whether to create a missing stream, and the index of the ID."""
    trim, creates = Trim(), True
    i = 2
    while i < len(args) and args[i] != b"*":
        following = trim.read(args, i)
        if following == i:
            if args[i].upper() != b"NOMKSTREAM":
                break
            creates = False
            following += 1
        i = following
    return trim, creates, i


@stream_command(
    "xadd",
    -5,
    "write denyoom fast",
    "Appends a new message to a stream.",
    access="RW update",
    syntax=(
        f"&key [NOMKSTREAM] {POLICY_SYNTAX}"
        " [trim={strategy=(MAXLEN|MINID) [operator=(equal==|approximately=~)] threshold [LIMIT:#count]}]"
        " id_or_auto=(auto_id=*|id) field_value={field value}..."
    ),
    tips="nondeterministic_output",
    complexity="O(1), plus O(N) for N trimmed entries",
    traits={FOLLOWS_WRITES},
)
def xadd(session: Session, args: list[bytes]) -> bytes:
    """Add an entry: ``XADD key [NOMKSTREAM] [trim option …] *|id field value …``."""
    trim, creates, i = xadd_options(args)
    if i == len(args):
        trim.check()
        raise CommandError("ERR wrong number of arguments for 'xadd' command")
    milliseconds, _, number = args[i].partition(b"-")
    chosen: Id | None = None
    if args[i] != b"*":
        chosen = parse_id(milliseconds if number == b"*" else args[i])
    trim.check()
    fields = tuple(args[i + 1 :])
    if not fields or len(fields) % 2:
        raise CommandError("ERR wrong number of arguments for 'xadd' command")
    given = chosen is not None and number != b"*"
    if given and chosen == FIRST_ID:
        raise CommandError("ERR The ID specified in XADD must be greater than 0-0")
    value = own(session, args[1], Stream)
    if value is None:
        if not creates:
            return nil(session.resp)
        value = Stream()
    if value.last_id == LAST:
        raise CommandError("ERR The stream has exhausted the last possible ID, unable to add more items")
    entry = chosen if given else _next_id(value, chosen or (session.store.now_ms, 0), choose=chosen is None)
    if entry is None or entry <= value.last_id:
        raise CommandError("ERR The ID specified in XADD is equal or smaller than the target stream top item")
    value.add(entry, fields, session.server.packing, estimates_size=session.server.estimates_stream_nodes)
    trimmed = trim.apply(session, value)
    changed(session, args[1], value, "t", "xadd", [b"xadd", args[1], *trimmed, id_text(entry), *fields])
    if trimmed:
        notify(session, "t", "xtrim", args[1])
    return bulk(id_text(entry))


def _next_id(value: Stream, wanted: Id, *, choose: bool) -> Id | None:
    """Return the ID for a new entry at a given time. With ``choose``, advance past the last ID if necessary."""
    last = value.last_id
    if wanted[0] > last[0] or (wanted[0] < last[0] and not choose):
        return wanted
    following = id_after(last)
    return following if choose or (following is not None and following[0] == wanted[0]) else None


@stream_command(
    "xtrim",
    -4,
    "write",
    "Deletes messages from the beginning of a stream.",
    access="RW delete",
    syntax=f"&key trim={{strategy=(MAXLEN|MINID) [operator=(equal==|approximately=~)] threshold [LIMIT:#count] {POLICY_SYNTAX}}}",
    tips="nondeterministic_output",
    complexity="O(N) for N trimmed entries",
)
def xtrim(session: Session, args: list[bytes]) -> bytes:
    """Remove the oldest entries: ``XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]``."""
    trim = Trim()
    i = 2
    while i < len(args):
        following = trim.read(args, i)
        if following == i:
            raise CommandError(SYNTAX_ERROR)
        i = following
    if trim.limit <= 0 and not trim.is_given:
        raise CommandError("ERR syntax error, XTRIM must be called with a trimming strategy")
    trim.check()
    value = own(session, args[1], Stream)
    if value is None:
        return ZERO
    length = len(value)
    if trimmed := trim.apply(session, value):
        changed_quietly(session, args[1], value, "xtrim", [b"xtrim", args[1], *trimmed])
    return integer(length - len(value))


@stream_command(
    "xdel",
    -3,
    "write fast",
    "Returns the number of messages after removing them from a stream.",
    access="RW delete",
    syntax="&key id...",
    complexity="O(M log N) for M given IDs and N entries",
)
def xdel(session: Session, args: list[bytes]) -> bytes:
    """Delete entries and reply with the number deleted."""
    value = own(session, args[1], Stream)
    if value is None:
        return ZERO
    deleted = sum([value.delete(entry) for entry in [parse_id(each) for each in args[2:]]])
    if deleted:
        changed_quietly(session, args[1], value, "xdel", args)
    return integer(deleted)


@stream_command(
    "xlen", 2, "readonly fast", "Returns the number of messages in a stream.", access="RO", syntax="&key", complexity="O(1)"
)
def xlen(session: Session, args: list[bytes]) -> bytes:
    value = look_up(session, args[1], Stream)
    return integer(0 if value is None else len(value))


def _range(session: Session, args: list[bytes], first: bytes, last: bytes, *, reverse: bool) -> bytes:
    begin, end = parse_range(first, last)
    count = -1
    for i in range(4, len(args), 2):
        if args[i].upper() != b"COUNT" or i + 1 == len(args):
            raise CommandError(SYNTAX_ERROR)
        count = max(0, parse_int(args[i + 1]))
    value = look_up(session, args[1], Stream)
    if value is None:
        return EMPTY_ARRAY
    return null_array(session.resp) if not count else entries_reply(value.range(begin, end, max(count, 0), reverse=reverse))


def _range_count(value: Stream, args: list[bytes], *, reverse: bool = False) -> int:
    first, last = parse_range(args[3], args[2]) if reverse else parse_range(args[2], args[3])
    return min(value.count_about(first, last), int(args[-1]) if len(args) > 4 else len(value))


@stream_command(
    "xrange",
    -4,
    "readonly",
    "Returns the messages from a stream within a range of IDs.",
    syntax="&key start end [COUNT:#count]",
    allocates=allocations.replies(allocations.part(Stream, _range_count)),
    complexity="O(log N + M) for N entries and M returned ones",
)
def xrange(session: Session, args: list[bytes]) -> bytes:
    """Reply with the entries in an ID range: ``XRANGE key first last [COUNT count]``."""
    return _range(session, args, args[2], args[3], reverse=False)


@stream_command(
    "xrevrange",
    -4,
    "readonly",
    "Returns the messages from a stream within a range of IDs in reverse order.",
    syntax="&key end start [COUNT:#count]",
    allocates=allocations.replies(allocations.part(Stream, partial(_range_count, reverse=True))),
    complexity="O(log N + M) for N entries and M returned ones",
)
def xrevrange(session: Session, args: list[bytes]) -> bytes:
    return _range(session, args, args[3], args[2], reverse=True)


@stream_command(
    "xsetid",
    -3,
    "write denyoom fast",
    "An internal command for replicating stream values.",
    access="RW update",
    syntax="&key last-id [ENTRIESADDED:#entries_added] [MAXDELETEDID:max_deleted_entry_id]",
    complexity="O(1)",
)
def xsetid(session: Session, args: list[bytes]) -> bytes:
    """Set a stream's metadata: ``XSETID key last-id [ENTRIESADDED count] [MAXDELETEDID id]``."""
    last_id = parse_id(args[2])
    added: int | None = None
    deleted_id = FIRST_ID
    for i in range(3, len(args), 2):
        option = args[i].upper()
        if option not in (b"ENTRIESADDED", b"MAXDELETEDID") or i + 1 == len(args):
            raise CommandError(SYNTAX_ERROR)
        if option == b"ENTRIESADDED":
            added = parse_int(args[i + 1])
            if added < 0:
                raise CommandError("ERR entries_added must be positive")
        else:
            deleted_id = parse_id(args[i + 1])
            if last_id < deleted_id:
                raise CommandError("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
    value = own(session, args[1], Stream)
    if value is None:
        raise CommandError("ERR no such key")
    if last_id < value.deleted_id and not session.server.precedes_level_8:
        raise CommandError("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id")
    if len(value) and last_id < value.top_id:
        raise CommandError("ERR The ID specified in XSETID is smaller than the target stream top item")
    if added is not None and len(value) > added:
        raise CommandError("ERR The entries_added specified in XSETID is smaller than the target stream length")
    value.set_last_id(last_id)
    if added is not None:
        value.added = added
    if deleted_id != FIRST_ID:
        value.deleted_id = deleted_id
    changed_quietly(session, args[1], value, "xsetid", args)
    return OK
