"""Internal scatter-gather commands that query a node's share of a store. Clients cannot call them.

The first argument identifies the requester's slot assignment (`Router.assignment_fingerprint`). A node with a different
assignment refuses, because a slot would be counted twice or not at all.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.levels import RAFT, level_of
from hypercache.limits import STAMP_MAX_MS
from hypercache.releases import COMMITS_LEVEL
from hypercache.resp._limits import DUMP_PAGE_BYTES
from hypercache.resp.arguments import parse_int
from hypercache.resp.array_reply import ArrayBuilder
from hypercache.resp.execution.incremental import run_to_completion
from hypercache.resp.execution.metadata_flush import flush_metadata, flushable_names
from hypercache.resp.execution.read_only import require_flushable
from hypercache.resp.execution.tag_invalidation import Invalidation, Progress, invalidate_logged, invalidate_slice
from hypercache.resp.glob import Glob
from hypercache.resp.metadata.allocations import computes, whole
from hypercache.resp.metadata.traits import IS_SHARE_QUERY
from hypercache.resp.replies import OK, array, bulk, bulk_or_nil, integer, simple
from hypercache.resp.snapshots import NO_SNAPSHOT, Pages, own_id, snapshots_of
from hypercache.resp.table import Command, Walk, command, container
from hypercache.slots import SLOTS
from hypercache.values import type_name_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session


OTHER_RING: Final = "TRYAGAIN this node has a different ring version"
NOT_SERVED: Final = "TRYAGAIN hash slot {slot} of the store is being taken over"
_PRIMARY_CHANGED: Final = "TRYAGAIN the store's new primary has yet to flush it"
_GROUP: Final = "server"
HAS_METADATA: Final = simple(b"METADATA")
SHARE: Final = "hypercache.share"
"""The container name of these commands."""

_ALL: Final = 1 << 62
_STEP_KEYS_COUNT: Final = 128
_DUMP_SLOT: Final = computes(whole(keys=slice(None)))
_STAMP_DIGITS: Final = 39
# A stamp has its clock above the 64-bit origin. The clock has its milliseconds above a 16-bit counter.
_STAMP_END: Final = (STAMP_MAX_MS + 1) << 80


def checked_slots(session: Session, version: bytes, first: int = 0, end: int = SLOTS) -> Sequence[int] | None:
    """Return this node's owned slots, after checking that it serves all of its slots in the range.

    Call it again after computing the result: the process may have been paused and lost its lease.
    """
    router = session.server.router
    if router is None:
        return None
    if router.assignment_fingerprint(session.store) != parse_int(version):
        raise CommandError(OTHER_RING)
    unserved = router.waiting_of(session.store)
    slot = next((slot for slot in range(first, end) if unserved[slot]), -1) if unserved is not None else -1
    if slot >= 0:
        raise CommandError(router.refusal(session.store, slot) or NOT_SERVED.format(slot=slot))
    return router.owned(session.store)


_command = partial(command, group=_GROUP, between_nodes=True)


@_command(f"{SHARE}|count", 3, "readonly", "Counts the keys in the node's primary slots.")
def share_count(session: Session, args: list[bytes]) -> bytes:
    owned = checked_slots(session, args[2])
    store = session.store
    if owned is None:
        return integer(len(store))
    count = store.count_among(owned)
    checked_slots(session, args[2])
    return integer(count)


def keys_of_type(store: StoreLike, keys: Iterable[bytes], name: bytes) -> list[bytes]:
    """Filter keys by the type of their value."""
    kind = name.decode(errors="replace").lower()
    return [key for key in keys if (value := store.peek(key)) is not None and type_name_of(value).lower() == kind]


def _walk_keys(session: Session, args: list[bytes]) -> Walk:
    first, end = max(0, parse_int(args[3])), min(parse_int(args[4]), SLOTS)
    owned, store = checked_slots(session, args[2], first, end), session.store
    pattern = Glob(args[5])
    found = ArrayBuilder(session)
    keys: list[bytes] = []
    for slot in range(first, end):
        if (owned is None or owned[slot]) and store.count_in_slot(slot):
            keys += store.keys_in_slot(slot, _ALL)
        if len(keys) >= _STEP_KEYS_COUNT or slot == end - 1:
            if not pattern.matches_all:
                keys = list(filter(pattern.matches, keys))
            found.add(keys if len(args) == 6 else keys_of_type(store, keys, args[6]))
            keys = []
            yield None
    checked_slots(session, args[2], first, end)
    return found.reply()


@_command(f"{SHARE}|keys", -6, "readonly", "Returns the keys of a range of slots.", steps=_walk_keys)
def share_keys(session: Session, args: list[bytes]) -> bytes:
    """List the matching keys in this node's slots of a range: ``version first end pattern [type]``."""
    return run_to_completion(_walk_keys(session, args))


def reads_all_keys(request: Sequence[bytes]) -> str:
    """Return the error for users who may not read all keys (`Command.reaches`)."""
    return "NOPERM this user has no permissions to read all keys"


def dump_slots(session: Session, first: int, end: int, owned: Sequence[int] | None) -> bytes:
    """Reply with the next slot, the number of keys and their RDB entries. Stops at the slot that reaches `DUMP_PAGE_BYTES`."""
    store, memory, entries, count, size = session.store, session.server.admission.memory, [], 0, 0
    while first < end and size < DUMP_PAGE_BYTES:
        if (owned is None or owned[first]) and store.count_in_slot(first):
            if memory.is_limited:
                memory.require(_DUMP_SLOT.estimate(store, store.keys_in_slot(first, _ALL)), store)
            data, found = store.dump_slot(first)
            entries.append(data)
            count += found
            size += len(data)
        first += 1
    return array([integer(first), integer(count), bulk(b"".join(entries))])


@_command(f"{SHARE}|dump", 5, "readonly admin", "Returns the keys and values of a range of slots.", reaches=reads_all_keys)
def share_dump(session: Session, args: list[bytes]) -> bytes:
    """Dump this node's slots of a range: ``version first end``."""
    first, end = max(0, parse_int(args[3])), min(parse_int(args[4]), SLOTS)
    reply = dump_slots(session, first, end, checked_slots(session, args[2], first, end))
    checked_slots(session, args[2], first, end)
    return reply


def _freeze(session: Session, token: bytes, slots_of: Callable[[StoreLike], Sequence[int] | None]) -> bytes:
    """Take a snapshot of the selected store, and reply with this node's id.

    A transaction may span all but `raft` stores. So a backup's first snapshot of one covers all of them, and each is kept unless
    its slots have moved since.
    """
    if session.server.scheduler.suspended:
        raise CommandError("TRYAGAIN a script is running")
    held, store = snapshots_of(session).lease(token).stores, session.store
    together = [each for each in session.keyspace.all_stores() if level_of(each) != RAFT]
    if store not in together or store.name not in held or not held[store.name].covers(slots_of(store)):
        held.pop(store.name, None)
        stores = [each for each in together if each.name not in held] if store in together else [store]
        if any(each.is_being_saved() for each in stores):
            raise CommandError("SAVING a node is writing a snapshot to its disk; try again")
        if not snapshots_of(session).prepare(stores):
            raise CommandError("SAVING a node is moving the rest of another backup into memory; try again")
        for each in stores:
            slots = slots_of(each)
            if each is store or slots is None or 1 in slots:
                held[each.name] = Pages(each, slots, session.keyspace.now_ms, snapshots_of(session).clock.seconds)
    return simple(b"%d" % own_id(session))


@_command(f"{SHARE}|freeze", 4, "readonly admin", "Takes a snapshot of the node's primary slots.")
def share_freeze(session: Session, args: list[bytes]) -> bytes:
    """The arguments are ``version token``."""
    router = session.server.router
    checked_slots(session, args[2])
    reply = _freeze(session, args[3], lambda store: None if router is None else router.owned(store))
    checked_slots(session, args[2])
    return reply


@_command(f"{SHARE}|freezecopy", 3, "readonly admin", "Takes a snapshot of the node's whole copy of a store.")
def share_freeze_copy(session: Session, args: list[bytes]) -> bytes:
    return _freeze(session, args[2], lambda _: None)


@_command(f"{SHARE}|page", 5, "admin allow_busy idempotent", "Returns a page of a snapshot.")
def share_page(session: Session, args: list[bytes]) -> bytes:
    """The arguments are ``token number size``. The node need not serve the slots any more."""
    lease = snapshots_of(session).leases.get(args[2])
    if lease is None or session.store.name not in lease.stores:
        raise CommandError((lease and lease.failure) or NO_SNAPSHOT)
    return lease.stores[session.store.name].reply(parse_int(args[3]), max(1, parse_int(args[4])))


@_command(f"{SHARE}|renew", 3, "admin allow_busy idempotent", "Keeps the snapshots of a backup.")
def share_renew(session: Session, args: list[bytes]) -> bytes:
    snapshots_of(session).renew(args[2])
    return OK


@_command(f"{SHARE}|release", 3, "admin allow_busy idempotent", "Releases the snapshots of a backup.")
def share_release(session: Session, args: list[bytes]) -> bytes:
    snapshots_of(session).release(args[2])
    return OK


@_command(f"{SHARE}|random", 3, "readonly", "Returns a random key from the node's primary slots.")
def share_random(session: Session, args: list[bytes]) -> bytes:
    """Reply with a random key, or nil if there is none."""
    owned = checked_slots(session, args[2])
    store = session.store
    return bulk_or_nil(session.resp, store.random_key(owned))


@_command(f"{SHARE}|clock", 3, "readonly", "Returns a stamp later than all that the node has issued.")
def share_clock(session: Session, args: list[bytes]) -> bytes:
    """Reply with a new stamp as a decimal number. The argument is ``store`` or ``all``."""
    # A refusal in this first round stops the flush before any node has run it.
    require_flushable(session, args[2])
    return bulk(b"%d" % max(store.next_stamp() for store in stores_to_flush(session, args[2])))


def _flush_stamp(session: Session, stamp: bytes) -> int:
    if not stamp.isdigit() or len(stamp) > _STAMP_DIGITS or not 0 < int(stamp) < _STAMP_END:
        raise CommandError("ERR the flush stamp is invalid")
    return int(stamp)


@_command(f"{SHARE}|flush-served", 3, "write idempotent", "Flushes the unsharded stores that the node serves.")
def share_flush_served(session: Session, args: list[bytes]) -> bytes:
    """Flush each as FLUSHDB does, unless its floor has reached the stamp in the argument. `share_flush` then leaves it unchanged.

    That stamp alone would keep a key that a client has modified since it was chosen, with all its earlier content.
    """
    require_flushable(session, b"all")
    _flush_served(session, _flush_stamp(session, args[2]))
    return OK


def _flush_served(session: Session, stamp: int) -> bool:
    """Flush the unsharded stores that this node serves. Return False if it has keys that another primary has yet to flush."""
    router, is_done = session.server.router, True
    for store in stores_to_flush(session, b"all"):
        if router is None or not router.is_unsharded(store) or store.floor >= stamp:
            continue
        if router.owned(store) is None:
            store.observe(stamp)
            store.flush()
        elif len(store) and (router.replica_slots(store) or router.waiting_of(store)) and not router.refusal(store, 0):
            is_done = False
    return is_done


@_command(f"{SHARE}|flush", 4, "write idempotent", "Removes all records up to a stamp.")
def share_flush(session: Session, args: list[bytes]) -> bytes:
    """Remove all records with stamps up to the given one: ``store|all stamp``. Reply with OK or `HAS_METADATA`."""
    stamp = _flush_stamp(session, args[3])
    require_flushable(session, args[2])
    if args[2] == b"all" and session.server.cluster.feature_level() >= COMMITS_LEVEL and not _flush_served(session, stamp):
        raise CommandError(_PRIMARY_CHANGED)
    for store in stores_to_flush(session, args[2]):
        store.apply_flush(stamp)
    if args[2] == b"all":
        session.keyspace.flush_undefined(stamp)
    return HAS_METADATA if flushable_names(session, stores_to_flush(session, args[2])) else OK


@_command(f"{SHARE}|flush-metadata", 3, "write idempotent", "Deletes the plug-in metadata of flushed stores.")
def share_flush_metadata(session: Session, args: list[bytes]) -> None:
    """Delete the entries in the whole cluster: ``store|all``."""
    require_flushable(session, args[2])
    session.later = partial(flush_metadata, session, flushable_names(session, stores_to_flush(session, args[2])))


def _decoded[Decoded](argument: bytes, kind: type[Decoded]) -> Decoded:
    try:
        return msgspec.msgpack.decode(argument, type=kind)
    except msgspec.MsgspecError as cause:
        raise CommandError(f"ERR malformed invalidation: {cause}") from None


@_command(f"{SHARE}|invalidate", 5, "write idempotent", "Invalidates tagged keys for one time slice.")
def share_invalidate(session: Session, args: list[bytes]) -> bytes:
    """Reply with this node's `Progress`: ``version invalidation earlier-progress``."""
    invalidation, earlier = _decoded(args[3], Invalidation), _decoded(args[4], list[Progress])
    progress = invalidate_slice(session, invalidation, earlier, args[2], checked_slots(session, args[2]))
    checked_slots(session, args[2])
    return bulk(msgspec.msgpack.encode(progress))


@_command(f"{SHARE}|invalidatelogged", 3, "write idempotent", "Invalidates tagged keys of a raft store.", answers_later=True)
def share_invalidate_logged(session: Session, args: list[bytes]) -> None:
    """Run a whole invalidation for a proxy."""
    if session.store.log is None:
        raise CommandError(OTHER_RING)
    session.later = partial(invalidate_logged, session, _decoded(args[2], Invalidation))


# `CommandTable.of` does not see this module, and a raft store refuses the deferred writes of plug-ins.
share_invalidate_logged.built_in = True


def stores_to_flush(session: Session, which: bytes) -> Iterable[StoreLike]:
    """Return the stores to flush: the selected one for ``store``, or all but the `raft` stores for ``all``."""
    if which != b"all":
        return [session.store]
    return [store for store in session.keyspace.all_stores() if store.log is None]


share = container(
    SHARE,
    "Internal commands that query a node's share of a store.",
    (
        *(share_count, share_keys, share_dump, share_random, share_clock, share_flush, share_invalidate, share_invalidate_logged),
        *(share_freeze, share_freeze_copy, share_page, share_renew, share_release, share_flush_served, share_flush_metadata),
    ),
    arity=-3,
    group=_GROUP,
)


def share_request(entry: Command, *arguments: bytes) -> list[bytes]:
    """Build a request for one of these commands."""
    return [SHARE.encode(), _subcommand_name(entry), *arguments]


def share_with(queries: Iterable[Command]) -> Command:
    """Return the container of these commands, with the share queries of plug-ins added."""
    return msgspec.structs.replace(share, subcommands=share.subcommands | {_subcommand_name(each): each for each in queries})


def _subcommand_name(entry: Command) -> bytes:
    return (f"plugin:{entry.name}" if IS_SHARE_QUERY in entry.traits else entry.name.rpartition("|")[2]).encode()
