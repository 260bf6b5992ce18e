"""The writes that may be sent again if a failover has lost them: those with no effect that a failover would not discard.

Flushes, MOVE, SWAPDB, MIGRATE, a COPY or transaction that reaches another store, and the asynchronous commands of plug-ins have
such effects. A script may publish, so it is sent again only in a ``quorum`` store. There its messages wait until the replicas know
that it has begun (`hypercache.resp.pubsub.commands`).

If the failover has kept such writes, they get their original replies instead.
"""

from functools import lru_cache, partial
from typing import TYPE_CHECKING, Final

from hypercache.levels import RAFT
from hypercache.resp.execution.batch import parse_batch
from hypercache.resp.execution.failover import must_reroute
from hypercache.resp.execution.local_run import NOT_YET_REPLY
from hypercache.resp.execution.run_as import unwrap_request
from hypercache.resp.metadata.allocations import Allocates, whole
from hypercache.resp.metadata.traits import ASKS_REMOTE, IS_BATCH
from hypercache.resp.placement import key_positions
from hypercache.resp.reply_scanner import NO_ROOM, split_all_replies
from hypercache.routing._limits import REPEATED_MEMORY_MAX_BYTES
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.resp import ServerContext
    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

_split_replies: Final = lru_cache(maxsize=32)(split_all_replies)
"""The clients that have shared a request resend their commands separately."""


def is_resendable(session: Session, entry: Command) -> bool:
    """Return whether the node or proxy that has forwarded a write leaves the decision to the next primary."""
    store = session.store
    return store.level != RAFT and not store.has_vectors and entry.has_keys and not entry.is_async


def is_tracked(session: Session, entry: Command) -> bool:
    """Return whether a client may cache a command's reply. The next primary would not invalidate an original one."""
    return session.tracking is not None and ("readonly" in entry.flags or entry.runs_script or IS_BATCH in entry.traits)


def slots_of(server: ServerContext, requests: Iterable[list[bytes]]) -> set[int]:
    """Return the slots of commands that are repeatable. Slot 0 stands for one without keys, in an unsharded store."""
    slots: set[int] = set()
    for request in requests:
        entry = server.table.resolve(request)
        positions = () if entry is None else key_positions(entry, request)
        slots.update([slot_of(request[pos]) for pos in positions] or [0])
    return slots


def pick_replies(data: bytes, indexes: Sequence[int]) -> list[bytes]:
    """Return some of the replies to a lost request; empty unless each of those commands has run and has its reply."""
    replies = _split_replies(data)
    if any(index >= len(replies) for index in indexes):
        return []
    picked = [replies[index] for index in indexes]
    return [] if any(must_reroute(each) or each in (NOT_YET_REPLY, NO_ROOM) for each in picked) else picked


def are_repeatable(server: ServerContext, store: StoreLike, requests: Iterable[list[bytes]]) -> bool:
    """Return whether commands affect only the keys of a store that never combines two versions. A proxy cannot know that."""
    return not store.has_vectors and all(_stays_in_store(server, store, unwrap_request(each)) for each in requests)


def may_allocate_much(entry: Command) -> bool:
    """Return whether a read is worth the test `may_have_killed`. GET and MGET return values that were admitted as requests."""
    return "fast" not in entry.flags and (entry.allocates is not None or entry.runs_script or IS_BATCH in entry.traits)


def may_have_killed(server: ServerContext, store: StoreLike, request: list[bytes]) -> bool:
    """Return whether a command needs so much memory that it may be the reason why its node has failed.

    A script is judged by the size of its keys.
    """
    request = unwrap_request(request)
    entry = server.table.resolve(request)
    if entry is None or not entry.accepts(len(request)):
        return False
    if IS_BATCH in entry.traits:
        return any(may_have_killed(server, store, each) for each in parse_batch(request)[1])
    allocates = Allocates(whole(keys=partial(key_positions, entry)), 1) if entry.runs_script else entry.allocates
    return allocates is not None and allocates.estimate(store, request) > REPEATED_MEMORY_MAX_BYTES


def _stays_in_store(server: ServerContext, store: StoreLike, request: list[bytes]) -> bool:
    entry = server.table.resolve(request)
    if (
        entry is None
        or not entry.accepts(len(request))
        or entry.is_async
        or entry.answers_later
        or entry.flushes
        or entry.cluster_wide
        or ASKS_REMOTE in entry.traits
    ):
        return False
    if IS_BATCH in entry.traits:
        return all(_stays_in_store(server, store, unwrap_request(each)) for each in parse_batch(request)[1])
    if "readonly" in entry.flags:
        return True
    if entry.runs_script:
        return bool(store.table.awaits_commit)
    return not entry.may_publish and not (entry.databases and entry.databases(request))
