"""What a node answers of its own share of a store, to nodes that put the shares together; no client can call these.

Each begins with the number of how the asker divides the slots (`hypercache.routing.router.Router.division`): a node that divides
them otherwise does not answer, since both would count a slot, or nobody.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.levels import QUORUM
from hypercache.limits import FLUSH_AHEAD_MAX_SECONDS
from hypercache.resp.arguments import parse_int
from hypercache.resp.array_reply import Listing
from hypercache.resp.execution.incremental import whole
from hypercache.resp.glob import Glob
from hypercache.resp.replies import OK, bulk, bulk_or_nil, integer
from hypercache.resp.table import Command, Walk, command, container
from hypercache.slots import SLOTS
from hypercache.values import type_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session

OTHER_RING: Final = "TRYAGAIN this node goes by another version of the ring"
NOT_SERVED: Final = "TRYAGAIN hash slot {slot} of the store is being taken over"
_GROUP: Final = "server"
SHARE: Final = "hypercache.share"
"""What the names of all of them begin with."""

_ALL: Final = 1 << 62
_STAMP_DIGITS: Final = 39
# A stamp's clock stands above its origin (64 bits), the milliseconds in it above the counter (16 bits).
_STAMP_MS_SHIFT: Final = 80
_AHEAD_MS: Final = int(FLUSH_AHEAD_MAX_SECONDS * 1000)


def _owned(session: Session, version: bytes, first: int = 0, end: int = SLOTS) -> Sequence[int] | None:
    """Return the slots of the store that are served here, where that is all that the ring gives this node of a range.

    It is asked again once the share is known: the process may have slept, and its lease ended.
    """
    router = session.server.router
    if router is None:
        return None
    if router.division(session.store) != parse_int(version):
        raise CommandError(OTHER_RING)
    unserved = router.unserved(session.store)
    slot = next((slot for slot in range(first, end) if unserved[slot]), -1) if unserved is not None else -1
    if slot >= 0:
        raise CommandError(router.refusal(session.store, slot) or NOT_SERVED.format(slot=slot))
    return router.owned(session.store)


_command = partial(command, group=_GROUP)


@_command(f"{SHARE}|count", 3, "readonly", "Returns how many keys the node is primary of.")
def share_count(session: Session, args: list[bytes]) -> bytes:
    owned = _owned(session, args[2])
    store = session.store
    if owned is None:
        return integer(len(store))
    count = store.count_among(owned)
    _owned(session, args[2])
    return integer(count)


def keys_of_type(store: StoreLike, keys: Iterable[bytes], name: bytes) -> list[bytes]:
    """Return those of some keys that hold a value of a type."""
    kind = name.decode(errors="replace").lower()
    return [key for key in keys if (value := store.peek(key)) is not None and type_of(value).name == kind]


def _walk_keys(session: Session, args: list[bytes]) -> Walk:
    first, end = max(0, parse_int(args[3])), min(parse_int(args[4]), SLOTS)
    owned, store = _owned(session, args[2], first, end), session.store
    pattern = Glob(args[5])
    found = Listing()
    for slot in range(first, end):
        if (owned is None or owned[slot]) and store.count_in_slot(slot):
            keys = store.keys_in_slot(slot, _ALL)
            if not pattern.matches_all:
                keys = list(filter(pattern.matches, keys))
            found.add(keys if len(args) == 6 else keys_of_type(store, keys, args[6]))
            yield None
    _owned(session, args[2], first, end)
    return found.reply()


@_command(f"{SHARE}|keys", -6, "readonly", "Returns the keys of a range of slots.", steps=_walk_keys)
def share_keys(session: Session, args: list[bytes]) -> bytes:
    """Answer the keys of the node's own slots in a range that match: ``version first end pattern [type]``."""
    return whole(_walk_keys(session, args))


@_command(f"{SHARE}|random", 3, "readonly", "Returns one of the keys the node is primary of.")
def share_random(session: Session, args: list[bytes]) -> bytes:
    """Answer a key by chance; nil where there is none."""
    owned = _owned(session, args[2])
    store = session.store
    return bulk_or_nil(session.resp, store.random_key(owned))


@_command(f"{SHARE}|clock", 3, "readonly", "Returns a stamp later than all the node has given.")
def share_clock(session: Session, args: list[bytes]) -> bytes:
    """Answer a stamp, as a decimal number: ``store`` or ``all``."""
    return bulk(b"%d" % max(store.next_stamp() for store in meant(session, args[2])))


@_command(f"{SHARE}|flush", 4, "write idempotent", "Empties a store of what a stamp is later than.")
def share_flush(session: Session, args: list[bytes]) -> bytes:
    """Empty the selected store, or all, of what is at or under a stamp: ``store`` or ``all``, then the stamp."""
    stamp = args[3]
    if not stamp.isdigit() or len(stamp) > _STAMP_DIGITS or int(stamp) >> _STAMP_MS_SHIFT > session.keyspace.now_ms + _AHEAD_MS:
        raise CommandError("ERR no store is emptied of what is to be written in days to come; see to the nodes' clocks")
    for store in meant(session, args[2]):
        store.apply_flush(int(stamp))
    if args[2] == b"all":
        session.keyspace.empty_aside(int(stamp))
    return OK


def meant(session: Session, which: bytes) -> Iterable[StoreLike]:
    """Return the stores that are emptied: ``store`` is the selected one, ``all`` are those of level `async`."""
    if which != b"all":
        return [session.store]
    return [store for store in session.keyspace.all_stores() if store.log is None and store.level != QUORUM]


share = container(
    SHARE,
    "What a node answers of its own share of a store.",
    (share_count, share_keys, share_random, share_clock, share_flush),
    arity=-3,
    group=_GROUP,
)


def share_request(entry: Command, *arguments: bytes) -> list[bytes]:
    """Return one of these commands with its arguments."""
    return [SHARE.encode(), entry.name.rpartition("|")[2].encode(), *arguments]
