"""DUMP, RESTORE, HYPERCACHE.RESTOREPARTS and HYPERCACHE.DUMPSLOTS, using Redis' RDB format."""

from functools import partial
from typing import TYPE_CHECKING, Any

from hypercache.core.dumps import crc64, dump, rdb_extent, restore
from hypercache.errors import CommandError, MalformedMessageError
from hypercache.resp.arguments import INT64_MAX, SYNTAX_ERROR, is_integer, parse_int, tags_option
from hypercache.resp.commands.cluster.shard_queries import dump_slots, reads_all_keys, share_dump
from hypercache.resp.commands.keys.keys import look_up
from hypercache.resp.metadata import allocations
from hypercache.resp.metadata.traits import RESTORES_DUMP
from hypercache.resp.pubsub.keyspace_events import notify, put_new_key
from hypercache.resp.replies import OK, array, bulk, integer, nil, text
from hypercache.resp.reply_scanner import elements
from hypercache.resp.table import Needs, Shares, command
from hypercache.slots import SLOTS
from hypercache.values.rdb import is_valid_dump, module_code, with_footer, without_footer
from hypercache.values.rdb_modules import foreign_type
from hypercache.values.tags import pack_tags, with_tags

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.session import Session


_command = partial(command, group="generic", keys=(1, 1, 1), since="2.6.0")


@_command(
    "dump",
    2,
    "readonly",
    "Returns a serialized representation of the value stored at a key.",
    syntax="&key",
    tips="nondeterministic_output",
    allocates=allocations.replies(allocations.whole()),
    complexity="O(N) for N bytes in the values",
)
def dump_(session: Session, args: list[bytes]) -> bytes:
    value = None if look_up(session, args[1]) is None else session.store.stored(args[1])
    if value is None:
        return nil(session.resp)
    converted = session.server.config.converters.encode(value)
    return bulk(dump(value) if converted is None else with_footer(converted, crc64))


def _required_feature(request: Sequence[bytes]) -> str:
    is_new = not is_valid_dump(request[3], crc64, precedes_level_8=True) and is_valid_dump(request[3], crc64)
    return "NEWER_DUMPS" if is_new else ""


def _restored(session: Session, payload: bytes) -> Any:
    if not is_valid_dump(payload, crc64, precedes_level_8=session.server.precedes_level_8):
        raise CommandError("ERR DUMP payload version or checksum are wrong")
    converters = session.server.config.converters
    is_converted = converters.reads(payload)
    wraps_ids = not session.server.precedes_level_6
    try:
        return converters.decode(without_footer(payload)) if is_converted else restore(payload, wraps_ids=wraps_ids)
    except MalformedMessageError as error:
        raise CommandError(f"ERR Bad data format: {error}" if is_converted else "ERR Bad data format") from None


@_command(
    "restore",
    -4,
    "write denyoom",
    "Creates a key from the serialized representation of a value.",
    belongs="keyspace dangerous",
    access="OW update",
    needs=Needs.KEY,
    wants=_required_feature,
    syntax="&key #ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME:#seconds] [FREQ:#frequency] [TAGS:tags={#numtags tag...}]",
    complexity="O(N) for N bytes in the values",
    allocates=allocations.Allocates(lambda store, request: allocations.Extent(*rdb_extent(request[3])), 3, 100, is_stored=True),
    traits={RESTORES_DUMP},
)
def restore_(session: Session, args: list[bytes]) -> bytes:
    """Create a key from a dump. A dump has no tags, so that Redis can load it; the option TAGS supplies them."""
    store = session.store
    replaces = absolute = False
    given: dict[bytes, int] = {}
    tags: Sequence[bytes] = ()
    words = iter(args[4:])
    for word in words:
        option = word.upper()
        if option == b"REPLACE":
            replaces = True
        elif option == b"ABSTTL":
            absolute = True
        elif option in (b"IDLETIME", b"FREQ") and given.keys() <= {option} and (argument := next(words, None)) is not None:
            given[option] = number = parse_int(argument)
            if number < 0 or (option == b"FREQ" and number > 255):
                bounds = ">= 0" if option == b"IDLETIME" else ">= 0 and <= 255"
                raise CommandError(f"ERR Invalid {option.decode()} value, must be {bounds}")
        elif option == b"TAGS":
            tags = tags_option(words)
        else:
            raise CommandError(SYNTAX_ERROR)
    if not replaces and store.contains(args[1]):
        raise CommandError("BUSYKEY Target key name already exists.")
    ttl_ms = parse_int(args[2])
    if ttl_ms < 0:
        raise CommandError("ERR Invalid TTL value, must be >= 0")
    value = _restored(session, args[3])
    deadline = ttl_ms if absolute or not ttl_ms else ttl_ms + store.now_ms
    if deadline > INT64_MAX:
        raise CommandError("ERR invalid expire time in 'restore' command")
    if deadline and deadline <= store.now_ms and not store.importing:
        if store.delete(args[1]):
            notify(session, "g", "del", args[1])
        return OK
    put_new_key(store, args[1], with_tags(value, pack_tags(tags)), deadline)
    store.set_use(args[1], idle_seconds=given.get(b"IDLETIME"), frequency=given.get(b"FREQ"))
    notify(session, "g", "restore", args[1])
    return OK


def _key_and_parts(request: Sequence[bytes]) -> Sequence[int]:
    count = int(request[4]) if len(request) > 4 and is_integer(request[4]) else 0
    return (1, *range(5, 5 + count)) if 0 < count <= len(request) - 5 else ()


@command(
    "hypercache.restoreparts",
    -6,
    "write noscript",
    "Creates a key from a serialized value that was stored in parts, and deletes the parts.",
    group="generic",
    since="7.0.0",
    belongs="keyspace dangerous",
    find_keys=_key_and_parts,
    access="OW update,RW access delete",
    key_specs="OW update @1, RW access delete @4 keynum",
    syntax="&key #ttl head #numkeys &part... [REPLACE] [ABSTTL] [TAGS:tags={#numtags tag...}]",
    complexity="O(N) for N bytes in the values",
    allocates=allocations.Allocates(allocations.whole(bytes, lambda request: _key_and_parts(request)[1:]), 1, is_stored=True),
    traits={RESTORES_DUMP},
)
def restore_parts(session: Session, args: list[bytes]) -> bytes | None:
    """Run RESTORE with a payload that is too large for one command: ``head``, then the strings in the keys ``part``.

    It lacks the flag ``denyoom``, because the value replaces parts that have been admitted.
    """
    store, keys = session.store, [args[i] for i in _key_and_parts(args)]
    if not keys or len(set(keys)) < len(keys):
        raise CommandError("ERR numkeys must be the number of parts, and all keys must differ")
    parts = [part for key in keys[1:] if type(part := store.get(key)) is bytes]
    if len(parts) < len(keys) - 1:
        raise CommandError("NOPART a part of the value is missing; it may have been evicted")
    request = [b"RESTORE", args[1], args[2], b"".join((args[3], *parts)), *args[5 + len(parts) :]]
    if (module_code(request[3]), foreign_type(request[3])) != (module_code(args[3]), foreign_type(args[3])):
        # The head decides whether the command may enter a Raft log (`needs_draft`).
        raise CommandError("ERR the head must contain the type of the value")
    reply = restore_.function(session, request)
    for key in keys[1:]:
        store.delete(key)
        notify(session, "g", "del", key)
    return reply


def slot_range(args: list[bytes]) -> tuple[int, int]:
    """Parse the first slot and the count. Return the first slot and the end."""
    first, count = parse_int(args[1]), parse_int(args[2])
    if not 0 <= first < SLOTS or count < 1:
        raise CommandError("ERR invalid slot or count")
    return first, min(first + count, SLOTS)


def dump_page(session: Session, replies: list[bytes]) -> bytes:
    parts = [elements(reply) for reply in replies]
    next_slot = int(parts[0][0][1:-2]) % SLOTS
    return array([text(session.store.name), integer(next_slot), *(array(each[1:]) for each in parts)])


def _dump_shares(session: Session, args: list[bytes]) -> Shares:
    return _query_slots(session, *slot_range(args))


def _query_slots(session: Session, first: int, end: int) -> Shares:
    def join(replies: list[bytes]) -> bytes | Shares:
        # Nodes stop at different slots if their pages fill up. Then ask again for the range that all of them completed.
        ends = {int(elements(reply)[0][1:-2]) for reply in replies}
        return dump_page(session, replies) if len(ends) == 1 else _query_slots(session, first, min(ends))

    return Shares(share_dump, [b"%d" % first, b"%d" % end], join)


@command(
    "hypercache.dumpslots",
    3,
    "readonly admin noscript",
    "Returns the keys and values of a range of slots, as entries of an RDB file.",
    group="generic",
    since="7.0.0",
    shares=_dump_shares,
    reaches=reads_all_keys,
    syntax="#first-slot #count",
    complexity="O(N) for N keys in the returned slots",
)
def dumpslots(session: Session, args: list[bytes]) -> bytes:
    """Reply with the store's name, the next slot (0 at the end), and for each node the number of keys and their entries."""
    return dump_page(session, [dump_slots(session, *slot_range(args), None)])
