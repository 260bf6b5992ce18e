"""Stream consumer group commands."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.commands.streams.entries import stream_command
from hypercache.resp.commands.streams.ids import NEW_CONSUMER, entry_reply, id_text, parse_bound, parse_first, parse_id, parse_range
from hypercache.resp.commands.streams.writes import changed_quietly
from hypercache.resp.execution.run_at import read_time, with_fixed_time
from hypercache.resp.metadata import allocations
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import EMPTY_ARRAY, OK, ONE, ZERO, array, bulk, integer, nil, null_array
from hypercache.resp.reply_limit import check_repeats
from hypercache.resp.table import Command, CommandFunction, command, container
from hypercache.resp.typed import changed, look_up, own
from hypercache.values.members import cost_of
from hypercache.values.streams import UNKNOWN, Group, Id, Pending, Stream, by_name
from hypercache.values.streams import ZERO as FIRST_ID

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.session import Session

_CLAIMED_MAX_COUNT: Final = (1 << 63) // 16
_TRIES_FACTOR: Final = 10


def _text(argument: bytes) -> str:
    return argument.decode("utf-8", "surrogateescape")


def note_empty_attempt(session: Session, key: bytes, value: Stream, group_name: bytes, name: bytes) -> None:
    """Record a consumer's read or claim that found nothing, creating the consumer if necessary.

    For an existing consumer this is not a write: polling must not cause replication, abort transactions or wake blocked clients.
    """
    group = value.groups[group_name]
    if name in group.consumers:
        group.consumers[name].polled_ms = session.store.now_ms
    elif not session.server.uses_legacy_rules:
        group.consumer(name, session.store.now_ms)
        delta = with_fixed_time(session, [b"xgroup", b"createconsumer", key, group_name, name])
        changed_quietly(session, key, value, NEW_CONSUMER, delta)


# XGROUP


def _group(name: str, arity: int, summary: str, since: str = "5.0.0", **more: Any) -> Callable[[CommandFunction], Command]:
    return command(
        f"xgroup|{name}", arity, "write denyoom", summary, keys=(2, 2, 1), group="stream", since=since, access="RW update", **more
    )


def _subcommand_error(name: str, container: str) -> CommandError:
    return CommandError(f"ERR unknown subcommand or wrong number of arguments for '{name}'. Try {container} HELP.")


def _options(args: list[bytes], *, creates: bool) -> tuple[bool, int]:
    """Parse the options after the ID. Return whether MKSTREAM is given, and the value of ENTRIESREAD."""
    mkstream, read, i = False, UNKNOWN, 5
    while i < len(args):
        option = args[i].upper()
        if option == b"MKSTREAM" and creates:
            mkstream = True
        elif option == b"ENTRIESREAD" and i + 1 < len(args):
            i += 1
            read = parse_int(args[i])
            if read < UNKNOWN:
                raise CommandError("ERR value for ENTRIESREAD must be positive or -1")
        else:
            raise _subcommand_error(_text(args[1]), "XGROUP")
        i += 1
    return mkstream, read


def _stream_of(session: Session, key: bytes) -> Stream:
    value = own(session, key, Stream)
    if value is None:
        raise CommandError(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option "
            "to create an empty stream automatically."
        )
    return value


def _group_of(session: Session, key: bytes, name: bytes) -> tuple[Stream, Group]:
    value = _stream_of(session, key)
    group = value.groups.get(name)
    if group is None:
        raise CommandError(f"NOGROUP No such consumer group '{_text(name)}' for key name '{_text(key)}'")
    return value, group


@_group(
    "create",
    -5,
    "Creates a consumer group.",
    syntax="&key groupname id=(id|new_id=$) [MKSTREAM] [ENTRIESREAD:#entries_read]",
    complexity="O(1)",
)
def xgroup_create(session: Session, args: list[bytes]) -> bytes:
    """Create a group: ``XGROUP CREATE key group id|$ [MKSTREAM] [ENTRIESREAD count]``."""
    mkstream, read = _options(args, creates=True)
    value = own(session, args[2], Stream) if mkstream else _stream_of(session, args[2])
    last_id = (FIRST_ID if value is None else value.last_id) if args[4] == b"$" else parse_id(args[4])
    if value is None:
        value = Stream()
    if args[3] in value.groups:
        raise CommandError("BUSYGROUP Consumer Group name already exists")
    value.create_group(args[3], last_id, read)
    changed_quietly(session, args[2], value, "xgroup-create", args)
    return OK


@_group(
    "setid",
    -5,
    "Sets the last-delivered ID of a consumer group.",
    syntax="&key groupname id=(id|new_id=$) [ENTRIESREAD:#entries_read]",
    complexity="O(1)",
)
def xgroup_setid(session: Session, args: list[bytes]) -> bytes:
    """Set a group's last delivered ID: ``XGROUP SETID key group id|$ [ENTRIESREAD count]``."""
    _, read = _options(args, creates=False)
    value, group = _group_of(session, args[2], args[3])
    group.last_id = value.last_id if args[4] == b"$" else parse_bound(args[4])[0]
    group.entries_read = read
    changed(session, args[2], value, "t", "xgroup-setid", args)
    return OK


@_group("destroy", 4, "Destroys a consumer group.", syntax="&key groupname", complexity="O(N) for N pending entries of the group")
def xgroup_destroy(session: Session, args: list[bytes]) -> bytes:
    value = _stream_of(session, args[2])
    if not value.destroy_group(args[3]):
        return ZERO
    changed(session, args[2], value, "t", "xgroup-destroy", args)
    return ONE


@_group(
    "createconsumer", 5, "Creates a consumer in a consumer group.", "6.2.0", syntax="&key groupname consumername", complexity="O(1)"
)
def xgroup_createconsumer(session: Session, args: list[bytes]) -> bytes:
    """Create a consumer. Replies with 1 if it is new."""
    value, group = _group_of(session, args[2], args[3])
    if args[4] in group.consumers:
        return ZERO
    group.consumer(args[4], session.store.now_ms)
    changed_quietly(session, args[2], value, NEW_CONSUMER, with_fixed_time(session, args))
    return ONE


@_group(
    "delconsumer",
    5,
    "Deletes a consumer from a consumer group.",
    syntax="&key groupname consumername",
    complexity="O(N log M) for N pending entries of the consumer and M of the group",
)
def xgroup_delconsumer(session: Session, args: list[bytes]) -> bytes:
    """Delete a consumer and reply with the number of its pending entries."""
    value, group = _group_of(session, args[2], args[3])
    pending = group.drop(args[4])
    if pending is not None:
        changed_quietly(session, args[2], value, "xgroup-delconsumer", args)
    return integer(pending or 0)


xgroup = container(
    "xgroup",
    "A container for consumer groups commands.",
    (xgroup_create, xgroup_setid, xgroup_destroy, xgroup_createconsumer, xgroup_delconsumer),
    group="stream",
    since="5.0.0",
    usage=(
        "CREATE <key> <groupname> <id|$> [option]",
        "    Create a new consumer group. Options are:",
        "    * MKSTREAM",
        "      Create the empty stream if it does not exist.",
        "    * ENTRIESREAD entries_read",
        "      Set the group's entries_read counter (internal use).",
        "CREATECONSUMER <key> <groupname> <consumer>",
        "    Create a new consumer in the specified group.",
        "DELCONSUMER <key> <groupname> <consumer>",
        "    Remove the specified consumer.",
        "DESTROY <key> <groupname>",
        "    Remove the specified group.",
        "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
        "    Set the current group ID and entries_read counter.",
    ),
)


# Pending entries


@stream_command(
    "xack",
    -4,
    "write fast",
    "Returns the number of messages that were acknowledged by the consumer group.",
    access="RW update",
    syntax="&key group id...",
    complexity="O(M log N) for M given IDs and N entries",
)
def xack(session: Session, args: list[bytes]) -> bytes:
    """Acknowledge entries and reply with the number that were pending."""
    value = own(session, args[1], Stream)
    if value is None:
        notify(session, "m", "keymiss", args[1])
    group = None if value is None else value.groups.get(args[2])
    if value is None or group is None:
        return ZERO
    acked = sum([group.settle(entry) for entry in [parse_id(each) for each in args[3:]]])
    if acked:
        changed_quietly(session, args[1], value, "", args)
    return integer(acked)


def _pending_count(value: Stream, args: list[bytes]) -> int:
    if len(args) == 3:
        return 0
    return min(int(args[7 if args[3].upper() == b"IDLE" else 5]), len(value.groups[args[2]].pending))


@stream_command(
    "xpending",
    -3,
    "readonly",
    "Returns the information and entries from a stream consumer group's pending entries list.",
    syntax="&key group [filters={[IDLE:#min-idle-time] start end #count [consumer]}]",
    tips="nondeterministic_output",
    allocates=allocations.replies(allocations.part(Stream, _pending_count)),
    complexity="O(N) for N pending entries of the group",
)
def xpending(session: Session, args: list[bytes]) -> bytes:
    """List pending entries: ``XPENDING key group [[IDLE milliseconds] first last count [consumer]]``."""
    if len(args) != 3 and not 6 <= len(args) <= 9:
        raise CommandError(SYNTAX_ERROR)
    i, idle_ms, count = 3, 0, 0
    first = last = FIRST_ID
    if len(args) > 3:
        if args[3].upper() == b"IDLE":
            idle_ms = parse_int(args[4])
            i = 5
            if len(args) < 8:
                raise CommandError(SYNTAX_ERROR)
        count = max(0, parse_int(args[i + 2]))
        first, last = parse_range(args[i], args[i + 1])
    value = look_up(session, args[1], Stream)
    group = None if value is None else value.groups.get(args[2])
    if group is None:
        raise CommandError(f"NOGROUP No such key '{_text(args[1])}' or consumer group '{_text(args[2])}'")
    if len(args) == 3:
        return _pending_summary(session, group)
    pending = group.pending
    if len(args) > i + 3:
        consumer = group.consumers.get(args[i + 3])
        if consumer is None:
            return EMPTY_ARRAY
        pending = consumer.pending
    found: list[bytes] = []
    now_ms = read_time(session)
    for entry in pending.within(first, last) if count else ():
        each = pending[entry]
        if idle_ms and now_ms - each.time_ms < idle_ms:
            continue
        elapsed = max(0, now_ms - each.time_ms)
        found.append(array([bulk(id_text(entry)), bulk(each.consumer), integer(elapsed), integer(each.count)]))
        if len(found) == count:
            break
    return array(found)


def _pending_summary(session: Session, group: Group) -> bytes:
    if not group.pending:
        return array([ZERO, nil(session.resp), nil(session.resp), null_array(session.resp)])
    consumers = [
        array([bulk(name), bulk(b"%d" % len(consumer.pending))]) for name, consumer in by_name(group.consumers) if consumer.pending
    ]
    first, last = next(group.pending.within()), group.pending.last_id
    return array([integer(len(group.pending)), bulk(id_text(first)), bulk(id_text(last)), array(consumers)])


def _claimable(session: Session, args: list[bytes]) -> tuple[Stream, Group]:
    value = own(session, args[1], Stream)
    group = None if value is None else value.groups.get(args[2])
    if value is None or group is None:
        raise CommandError(f"NOGROUP No such key '{_text(args[1])}' or consumer group '{_text(args[2])}'")
    return value, group


def claim_delta(session: Session, names: list[bytes], entries: list[Id], options: list[bytes]) -> Sequence[bytes]:
    """Return the XCLAIM of exactly these entries. ``names`` are the key, the group and the consumer.

    It has no minimum idle time, because Redis replicas have their own clocks.
    """
    return with_fixed_time(session, [b"xclaim", *names, b"0", *map(id_text, entries), *options])


def _with_count(delta: Sequence[bytes], group: Group, entries: list[Id]) -> Sequence[bytes] | None:
    """Add the delivery count to an XCLAIM, because releases count a forced claim differently. None if the entries differ in it."""
    count, *others = {group.pending[entry].count for entry in entries if entry in group.pending}
    return None if others else [*delta, b"retrycount", b"%d" % count]


class _Claim:
    """The options of XCLAIM."""

    def __init__(self, now_ms: int) -> None:
        self.now_ms = now_ms
        self.time_ms = now_ms
        self.count = -1
        self.force = self.just_ids = False
        self.last_id = FIRST_ID

    def read(self, args: list[bytes], at: int) -> None:
        while at < len(args):
            option, remaining = args[at].upper(), len(args) - at - 1
            if option == b"FORCE":
                self.force = True
            elif option == b"JUSTID":
                self.just_ids = True
            elif option in (b"IDLE", b"TIME", b"RETRYCOUNT") and remaining:
                at += 1
                number = parse_int(args[at], f"Invalid {option.decode()} option argument for XCLAIM")
                if option == b"RETRYCOUNT":
                    self.count = number
                else:
                    time_ms = self.now_ms - number if option == b"IDLE" else number
                    # The client's clock may differ from ours, so an impossible time means now.
                    self.time_ms = time_ms if 0 <= time_ms <= self.now_ms else self.now_ms
            elif option == b"LASTID" and remaining:
                at += 1
                self.last_id = parse_id(args[at])
            else:
                raise CommandError(f"ERR Unrecognized XCLAIM option '{_text(args[at])}'")
            at += 1


@stream_command(
    "xclaim",
    -6,
    "write fast",
    "Changes, or acquires, ownership of a message in a consumer group.",
    access="RW update",
    syntax=(
        "&key group consumer min-idle-time id... [IDLE:#ms] [TIME:@unix-time-milliseconds] [RETRYCOUNT:#count] [FORCE] "
        "[JUSTID] [LASTID:id]"
    ),
    tips="nondeterministic_output",
    complexity="O(M log N) for M given IDs and N entries",
)
def xclaim(session: Session, args: list[bytes]) -> bytes:
    """Claim pending entries: ``XCLAIM key group consumer idle-milliseconds id … [option …]``."""
    value, group = _claimable(session, args)
    idle_ms = max(0, parse_int(args[4], "Invalid min-idle-time argument for XCLAIM"))
    entries: list[Id] = []
    for argument in args[5:]:
        try:
            entries.append(parse_id(argument))
        except CommandError:
            break
    claim = _Claim(session.store.now_ms)
    claim.read(args, 5 + len(entries))
    if not claim.just_ids:
        check_repeats(session, entries, lambda entry: cost_of(value.get(entry) or ()), writes=True)
    event = "" if args[3] in group.consumers else NEW_CONSUMER
    advances = claim.last_id > group.last_id
    group.last_id = max(group.last_id, claim.last_id)
    found: list[bytes] = []
    affected: list[Id] = []
    has_created = False
    for entry in entries:
        fields, pending = value.get(entry), group.pending.get(entry)
        if fields is None:
            if group.settle(entry):
                affected.append(entry)
            continue
        if pending is None:
            if not claim.force:
                continue
            # In Redis, the creation counts as a delivery.
            pending, has_created = Pending(b"", claim.now_ms, int(not session.server.precedes_level_6)), True
        elif idle_ms and claim.now_ms - pending.time_ms < idle_ms:
            continue
        group.consumer(args[3], claim.now_ms).active_ms = claim.now_ms
        count = claim.count if claim.count >= 0 else pending.count + (not claim.just_ids)
        group.deliver(entry, args[3], Pending(args[3], claim.time_ms, count))
        found.append(bulk(id_text(entry)) if claim.just_ids else entry_reply((entry, fields)))
        affected.append(entry)
    if affected or advances:
        delta = claim_delta(session, args[1:4], affected, args[5 + len(entries) :])
        changed_quietly(
            session, args[1], value, event if found else "", _with_count(delta, group, affected) if has_created else delta
        )
    if not found:
        note_empty_attempt(session, args[1], value, args[2], args[3])
    return array(found)


@stream_command(
    "xautoclaim",
    -6,
    "write fast",
    "Changes, or acquires, ownership of messages in a consumer group as if they were delivered.",
    since="6.2.0",
    access="RW delete",
    syntax="&key group consumer min-idle-time start [COUNT:#count] [JUSTID]",
    tips="nondeterministic_output",
    allocates=allocations.computes(allocations.part(Stream, allocations.count_option(100))),
    complexity="O(M log N) for a COUNT of M and N pending entries",
)
def xautoclaim(session: Session, args: list[bytes]) -> bytes:
    """Claim idle pending entries: ``XAUTOCLAIM key group consumer idle-milliseconds first [COUNT count] [JUSTID]``."""
    idle_ms = max(0, parse_int(args[4], "Invalid min-idle-time argument for XAUTOCLAIM"))
    first = parse_first(args[5])
    count, just_ids, i = 100, False, 6
    while i < len(args):
        option = args[i].upper()
        if option == b"COUNT" and i + 1 < len(args):
            i += 1
            count = parse_int(args[i], "COUNT must be > 0")
            if not 0 < count < _CLAIMED_MAX_COUNT:
                raise CommandError("ERR COUNT must be > 0")
        elif option == b"JUSTID":
            just_ids = True
        else:
            raise CommandError(SYNTAX_ERROR)
        i += 1
    value, group = _claimable(session, args)
    event = "" if args[3] in group.consumers else NEW_CONSUMER
    now_ms = session.store.now_ms
    found: list[bytes] = []
    deleted: list[bytes] = []
    affected: list[Id] = []
    cursor = FIRST_ID
    for tried, entry in enumerate(group.pending.within(first)):
        if tried == count * _TRIES_FACTOR or len(found) + len(deleted) == count:
            cursor = entry
            break
        fields, pending = value.get(entry), group.pending[entry]
        if fields is None:
            group.settle(entry)
            deleted.append(bulk(id_text(entry)))
            affected.append(entry)
        elif not idle_ms or now_ms - pending.time_ms >= idle_ms:
            group.consumer(args[3], now_ms).active_ms = now_ms
            group.deliver(entry, args[3], Pending(args[3], now_ms, pending.count + (not just_ids)))
            found.append(bulk(id_text(entry)) if just_ids else entry_reply((entry, fields)))
            affected.append(entry)
    if affected:
        changed_quietly(
            session, args[1], value, event if found else "", claim_delta(session, args[1:4], affected, [b"justid"] * just_ids)
        )
    if not found:
        note_empty_attempt(session, args[1], value, args[2], args[3])
    return array([bulk(id_text(cursor)), array(found), array(deleted)])
