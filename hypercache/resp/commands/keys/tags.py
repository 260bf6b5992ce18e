"""HYPERCACHE.TAG: adds and lists the tags of a key, and invalidates all keys of a tag."""

from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec import msgpack

from hypercache.levels import RAFT
from hypercache.resp.arguments import checked_tags, option_deadline, parse_int
from hypercache.resp.commands.cluster.shard_queries import share_invalidate, share_invalidate_logged, share_request
from hypercache.resp.commands.keys.keys import look_up
from hypercache.resp.execution.internal_request import call_here
from hypercache.resp.execution.pause import is_paused
from hypercache.resp.execution.tag_invalidation import INVALIDATE, Invalidation, Progress, invalidate_logged, invalidate_slice
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import ZERO, bulks, error, integer
from hypercache.resp.reply_scanner import text_of
from hypercache.resp.table import Needs, Shares, command, container
from hypercache.values.tags import pack_tags, unpack_tags

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

_GROUP: Final = "generic"
_SINCE: Final = "7.0.0"
_HALTED: Final = "TRYAGAIN the invalidation is incomplete: writes are paused, or a script is running"

_command = partial(command, group=_GROUP, since=_SINCE)


@_command(
    "hypercache.tag|add",
    -4,
    "write denyoom fast",
    "Adds tags to a key.",
    keys=(2, 2, 1),
    access="RW update",
    needs=Needs.KEY,
    syntax="&key tag...",
    complexity="O(N) for N tags. The value is copied and replicated.",
)
def tag_add(session: Session, args: list[bytes]) -> bytes:
    """Reply with the number of new tags, which is 0 if the key does not exist."""
    store, key = session.store, args[2]
    old = unpack_tags(store.tags(key))
    tags = checked_tags([*old, *args[3:]])
    if len(tags) == len(old) or not store.contains(key):
        return ZERO
    store.set_tags(key, pack_tags(tags))
    notify(session, "g", "tag", key)
    return integer(len(tags) - len(old))


@_command(
    "hypercache.tag|list",
    3,
    "readonly fast",
    "Returns the tags of a key.",
    keys=(2, 2, 1),
    needs=Needs.KEY,
    syntax="&key",
    complexity="O(N) for N tags",
)
def tag_list(session: Session, args: list[bytes]) -> bytes:
    """Reply with the tags in sorted order. A missing key has none."""
    return bulks([] if look_up(session, args[2]) is None else unpack_tags(session.store.tags(args[2])))


def _parse_invalidation(session: Session, args: list[bytes]) -> Invalidation:
    """Parse ``tag [tag …] [STALE milliseconds]``. Raises CommandError if it is invalid."""
    tags, stale_ms = args[2:], 0
    if len(tags) > 2 and tags[-2].upper() == b"STALE":
        option_deadline(b"PX", tags[-1], session.keyspace.now_ms, INVALIDATE)
        tags, stale_ms = tags[:-2], parse_int(tags[-1])
    account = session.account
    user = None if account.permissions is None else (account.name.encode(), account.user.format())
    return Invalidation(list(checked_tags(tags, of_key=False)), stale_ms, user)


def _rounds(invalidation: Invalidation, earlier: list[Progress], count: int) -> Shares:
    """Give each primary one time slice, and repeat until all have finished. ``count`` keys were invalidated so far."""

    def join(replies: list[bytes]) -> bytes | Shares:
        results = [msgpack.decode(text_of(reply), type=Progress) for reply in replies]
        total = count + sum(each.count for each in results)
        if all(each.cursor.tags_done == len(invalidation.tags) for each in results):
            return integer(total)
        return _rounds(invalidation, results, total)

    return Shares(share_invalidate, [msgpack.encode(invalidation), msgpack.encode(earlier)], join)


def _call_unless_halted(session: Session, entry: Command, request: list[bytes]) -> bytes:
    """Run this node's own slice. The round is retried if the node may not write now."""
    if session.server.scheduler.suspended or is_paused(session, entry, request):
        return error(_HALTED)
    session.keyspace.before_advance()
    return call_here(session, entry, request)


def _coordinate(session: Session, invalidation: Invalidation, done: Callable[[bytes], None]) -> None:
    """Run an invalidation on all primaries of the selected store."""
    router, barrier = session.server.router, session.server.cluster.barrier
    assert router is not None, "a server without a router invalidates its keys at once"
    call = partial(_call_unless_halted, session)

    def finish(reply: bytes) -> None:
        # A proxy does not know which keys to drop from its near cache, so it waits for the primaries' invalidation messages.
        if router.relays and barrier is not None and barrier.has_peers:
            barrier.wait(partial(done, reply), near_caches=True)
        else:
            done(reply)

    if session.store.level == RAFT:
        router.run_on_any(
            session, share_invalidate_logged, share_request(share_invalidate_logged, msgpack.encode(invalidation)), done
        )
    else:
        router.run_on_primaries(session, tag_invalidate, _rounds(invalidation, [], 0), call, finish)


@_command(
    INVALIDATE,
    -3,
    "write noscript no_multi",
    "Deletes all keys that have one of the tags, or shortens their TTL.",
    answers_later=True,
    syntax="tag... [STALE:#milliseconds]",
    complexity="O(N) for N tagged keys, in time slices",
)
def tag_invalidate(session: Session, args: list[bytes]) -> bytes | None:
    """Reply with the number of keys. Keys that the user may not write are skipped."""
    invalidation = _parse_invalidation(session, args)
    if session.store.log is not None:
        session.later = partial(invalidate_logged, session, invalidation)
        return None
    if session.server.router is not None:
        session.later = partial(_coordinate, session, invalidation)
        return None
    progress = invalidate_slice(session, invalidation, [], b"", None)
    count = progress.count
    while progress.cursor.tags_done < len(invalidation.tags):
        progress = invalidate_slice(session, invalidation, [progress], b"", None)
        count += progress.count
    return integer(count)


tag = container(
    "hypercache.tag",
    "A container for tag commands.",
    (tag_add, tag_list, tag_invalidate),
    group=_GROUP,
    since=_SINCE,
    usage=(
        "ADD <key> <tag> [<tag> ...]",
        "    Add tags to a key of any type.",
        "LIST <key>",
        "    Return the tags of a key.",
        "INVALIDATE <tag> [<tag> ...] [STALE <milliseconds>]",
        "    Delete all keys that have one of the tags. With STALE, limit their TTL instead.",
    ),
)
