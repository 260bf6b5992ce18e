"""One node's part of HYPERCACHE.TAG INVALIDATE.

Each request lets a primary invalidate keys for one time slice and returns a cursor. The primary keeps no state between requests,
so nothing is left behind if the coordinating node fails. In a raft store, one node finds the keys and proposes their deletion in
batches.
"""

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.limits import RAFT_APPEND_MAX_BYTES, STEP_SECONDS
from hypercache.resp.arguments import parse_int
from hypercache.resp.execution._limits import INVALIDATION_ENTRY_COUNT, INVALIDATION_STEP_COUNT
from hypercache.resp.execution.import_source import logged_protocol
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import error, integer
from hypercache.resp.table import command
from hypercache.values.tags import TagCursor, unpack_tags

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.session import Session

INVALIDATE: Final = "hypercache.tag|invalidate"
_SLICE_NS: Final = int(STEP_SECONDS * 1e9)


class Invalidation(msgspec.Struct, frozen=True, array_like=True):
    """The arguments of an invalidation. Nodes exchange them as MessagePack."""

    tags: list[bytes]
    stale_ms: int  # the longest TTL that the keys keep; 0 to delete them
    user: tuple[bytes, bytes] | None  # the name and the rules of a restricted user


class Progress(msgspec.Struct, frozen=True, array_like=True):
    """The result of one primary's time slice."""

    count: int  # the keys that it invalidated in this slice
    cursor: TagCursor
    assignment: bytes  # the slot assignment that the cursor is valid for


def invalidate_slice(
    session: Session, invalidation: Invalidation, earlier: Sequence[Progress], assignment: bytes, owned: Sequence[int] | None
) -> Progress:
    """Invalidate keys of the ``owned`` slots for one time slice.

    ``earlier`` has the results of the previous slice on all primaries. This node starts over if none of them is valid here, as
    after a failover.
    """
    store, tags, timer = session.store, invalidation.tags, session.server.monitor.timer
    end, start = timer() + _SLICE_NS, store.tag_cursor()
    cursor = next((each.cursor for each in earlier if (each.cursor.index, each.assignment) == (start.index, assignment)), None)
    if cursor is None:
        cursor = start
        store.leases.invalidate_tags(tags)
        if invalidation.user is None:
            store.invalidate_unloaded(tags)
    count = 0
    while cursor.tags_done < len(tags):
        tags_done = cursor.tags_done
        cursor, keys = store.scan_tags(tags, cursor, INVALIDATION_STEP_COUNT, owned)
        keys = _permitted(session, invalidation, keys)
        count += _count_once(
            session, invalidation, tags_done, [key for key in keys if _expire(session, key, invalidation.stale_ms)]
        )
        if timer() >= end:
            break
    return Progress(count, cursor, assignment)


def _expire(session: Session, key: bytes, stale_ms: int) -> bool:
    """Delete a key, or limit its TTL to ``stale_ms``. Returns False if it is not live."""
    store = session.store
    if not stale_ms:
        deleted = store.delete(key)
        if deleted and store.events is not None:
            notify(session, "g", "del", key)
        return deleted
    deadline = store.deadline(key)
    if deadline is None:
        return False
    if not 0 < deadline <= store.now_ms + stale_ms:
        store.set_deadline(key, store.now_ms + stale_ms)
        notify(session, "g", "expire", key)
    return True


def _count_once(session: Session, invalidation: Invalidation, tags_done: int, keys: list[bytes]) -> int:
    """Count the keys that were not counted for an earlier tag. Only stale keys are found again."""
    if not (invalidation.stale_ms and tags_done and keys):
        return len(keys)
    earlier = set(invalidation.tags[:tags_done])
    return sum(earlier.isdisjoint(unpack_tags(session.store.tags(key))) for key in keys)


def _permitted(session: Session, invalidation: Invalidation, keys: list[bytes]) -> list[bytes]:
    """Return the keys that the user may write."""
    permissions = None if invalidation.user is None else session.server.users.remote_account(*invalidation.user).permissions
    if permissions is None:
        return keys
    return [key for key in keys if permissions.denial(_ON_ONE_KEY, [b"", b"", key], session.store.name) is None]


@command(
    "hypercache.expiretagged",
    -4,
    "write",
    "Invalidates those of the keys that have a tag.",
    keys=(3, -1, 1),
    group="generic",
    access="RM delete",
)
def expire_tagged(session: Session, args: list[bytes]) -> bytes:
    """Reply with the number of invalidated keys: ``tag stale-milliseconds key …``."""
    tag, stale_ms = args[1], parse_int(args[2])
    return integer(sum([_expire(session, key, stale_ms) for key in args[3:] if tag in unpack_tags(session.store.tags(key))]))


# Only for Raft logs. The tables that clients use do not contain it.
expire_tagged.logged = True

_ON_ONE_KEY: Final = msgspec.structs.replace(expire_tagged, name=INVALIDATE, keys=(2, 2, 1))
"""The command whose permissions an invalidation needs for each key."""


def invalidate_logged(session: Session, invalidation: Invalidation, done: Callable[[bytes], None]) -> None:
    """Invalidate the keys of a raft store. ``done`` is called later with the reply."""
    _LoggedInvalidation(session, invalidation, done)


class _LoggedInvalidation:
    """An invalidation in a raft store. It has one log entry in flight."""

    def __init__(self, session: Session, invalidation: Invalidation, done: Callable[[bytes], None]) -> None:
        assert session.store.log is not None, "only raft stores have a log"
        self._session = session
        self._store, self._log = session.store, session.store.log
        self._invalidation = invalidation
        self._done = done
        self._cursor: TagCursor | None = None
        self._count = 0
        self._log.read(self._step)

    def _step(self, failure: str | None = None) -> None:
        """Propose the next batch of keys."""
        session, store, invalidation = self._session, self._store, self._invalidation
        if failure is not None:
            self._done(error(failure))
            return
        cursor = store.tag_cursor()
        if self._cursor is not None and self._cursor.index == cursor.index:
            cursor = self._cursor
        if cursor.tags_done == len(invalidation.tags):
            self._done(integer(self._count))
            return
        self._cursor = cursor
        following, keys = store.scan_tags(invalidation.tags, cursor, INVALIDATION_ENTRY_COUNT, None)
        if sum(map(len, keys)) > RAFT_APPEND_MAX_BYTES:
            following, keys = store.scan_tags(invalidation.tags, cursor, 1, None)
        keys = [key for key in _permitted(session, invalidation, keys) if store.contains(key)]
        if not keys:
            self._cursor = following
            self._log.read(self._step)
            return
        request = [expire_tagged.name.encode(), invalidation.tags[cursor.tags_done], b"%d" % invalidation.stale_ms, *keys]
        count = _count_once(session, invalidation, cursor.tags_done, keys)

        def on_applied(outcome: Sequence[bytes] | str) -> None:
            if isinstance(outcome, str) or outcome[0].startswith(b"-"):
                self._done(error(outcome) if isinstance(outcome, str) else outcome[0])
                return
            # If a key was missing, it may have been renamed. The same entries are then scanned again.
            if outcome[0] == integer(len(keys)):
                self._cursor = following
                self._count += count
            elif not invalidation.stale_ms:
                self._count += int(outcome[0][1:-2])
            self._step()

        if refusal := self._log.refuses(expire_tagged, request):
            self._done(error(refusal))
        else:
            self._log.write(logged_protocol(session), [request], on_applied)
