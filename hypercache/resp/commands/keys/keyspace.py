"""Commands on all keys of a store: DBSIZE, KEYS, SCAN, RANDOMKEY, FLUSHDB, FLUSHALL, SWAPDB.

The handlers of the first four read only the local store. In a cluster, these commands run as scatter-gather queries instead
(`hypercache.routing.scatter_gather`): the ``shares`` argument of each declaration builds the request for the nodes and merges their
responses.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.levels import RAFT, level_of
from hypercache.resp._limits import SHARE_KEYS_COUNT
from hypercache.resp.arguments import NOVALUES_ERROR, SYNTAX_ERROR, parse_cursor, parse_int
from hypercache.resp.array_reply import ArrayBuilder
from hypercache.resp.commands.cluster.shard_queries import keys_of_type, share_count, share_keys, share_random
from hypercache.resp.execution.batch import is_primary_of
from hypercache.resp.execution.dependencies import depend_on_other_stores
from hypercache.resp.execution.incremental import run_to_completion
from hypercache.resp.execution.internal_request import call_here
from hypercache.resp.execution.metadata_flush import reply_after_flush
from hypercache.resp.execution.read_only import require_flushable, require_writable
from hypercache.resp.glob import Glob
from hypercache.resp.metadata.traits import AUDITED
from hypercache.resp.replies import OK, Pieces, array, bulk, bulk_or_nil, integer
from hypercache.resp.reply_scanner import elements
from hypercache.resp.table import Shares, Walk, command
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from hypercache.resp.session import Session

_GROUP: Final = "generic"
_STEP_KEYS_COUNT: Final = 512
_NOT_ALONE: Final = "ERR SWAPDB is not allowed in cluster mode: it requires unsharded quorum or async stores without an origin"


def _all(replies: list[bytes]) -> list[bytes]:
    return [key for reply in replies for key in elements(reply)]


def _random_shares(session: Session, args: list[bytes]) -> Shares:
    def any_of(replies: list[bytes]) -> bytes:
        found = [reply for reply in replies if reply.startswith(b"$") and not reply.startswith(b"$-")]
        return session.server.rng.choice(found) if found else replies[0]

    return Shares(share_random, [], any_of)


_command = partial(command, group="server", belongs="keyspace dangerous")


@_command(
    "randomkey",
    1,
    "readonly",
    "Returns a random key name from the database.",
    group=_GROUP,
    belongs="",
    shares=_random_shares,
    tips="request_policy:all_shards nondeterministic_output",
    complexity="O(1) expected",
)
def randomkey(session: Session, args: list[bytes]) -> bytes:
    return bulk_or_nil(session.resp, session.store.random_key())


def _key_shares(session: Session, args: list[bytes]) -> Shares:
    """Query the keys in slot ranges that are small enough not to stall any node."""

    def on_counts(replies: list[bytes]) -> Shares:
        return _query_keys(
            args[1], ArrayBuilder(session), 0, max(1, SHARE_KEYS_COUNT * len(replies) * SLOTS // max(1, _sum(replies)))
        )

    return Shares(share_count, [], on_counts)


def _query_keys(pattern: bytes, found: ArrayBuilder, first: int, width: int) -> Shares:
    end = min(first + width, SLOTS)

    def joined(replies: list[bytes]) -> bytes | Pieces | Shares:
        for reply in replies:
            found.add_reply(reply)
        return found.reply() if end == SLOTS else _query_keys(pattern, found, end, width)

    return Shares(share_keys, [b"%d" % first, b"%d" % end, pattern], joined)


def _walk_keys(session: Session, args: list[bytes]) -> Walk:
    """List the matching keys incrementally."""
    store, pattern = session.store, Glob(args[1])
    found = ArrayBuilder(session)
    cursor = 0
    while True:
        cursor, batch = store.scan(cursor, _STEP_KEYS_COUNT, pattern)
        found.add(batch)
        if not cursor:
            return found.reply()
        yield None


@_command(
    "keys",
    2,
    "readonly",
    "Returns all key names that match a pattern.",
    group=_GROUP,
    shares=_key_shares,
    steps=_walk_keys,
    syntax="~pattern",
    tips="request_policy:all_shards nondeterministic_output_order",
    complexity="O(N) for N keys, in steps between other commands",
)
def keys(session: Session, args: list[bytes]) -> bytes:
    return run_to_completion(_walk_keys(session, args))


def _parse_scan(args: list[bytes]) -> tuple[int, int, bytes, list[bytes]]:
    """Parse ``SCAN cursor [MATCH …] [COUNT …] [TYPE …]`` into cursor, count, pattern and type. Raises CommandError if invalid."""
    cursor = parse_cursor(args[1])
    count, pattern = 10, b"*"
    kind: list[bytes] = []
    for i in range(2, len(args), 2):
        name = args[i].upper()
        if name == b"NOVALUES":
            raise CommandError(NOVALUES_ERROR)
        if i + 1 == len(args):
            raise CommandError(SYNTAX_ERROR)
        value = args[i + 1]
        if name == b"COUNT":
            count = parse_int(value)
            if count < 1:
                raise CommandError(SYNTAX_ERROR)
        elif name == b"MATCH":
            pattern = value
        elif name == b"TYPE":
            kind = [value]
        else:
            raise CommandError(SYNTAX_ERROR)
    return cursor, count, pattern, kind


def _scan_shares(session: Session, args: list[bytes]) -> Shares:
    """Query the keys of the next slots. A key never changes slot, so a key that exists throughout is returned once."""
    cursor, count, pattern, kind = _parse_scan(args)
    first = min(cursor, SLOTS)
    densities, density_key = session.server.stats.keys_per_slot, (session.store.name, session.clustered)

    def query() -> Shares:
        width = min(max(1, round(min(count, SHARE_KEYS_COUNT) / densities[density_key])), SLOTS - first)
        end = first + width

        def scanned(replies: list[bytes]) -> bytes:
            found = _all(replies)
            # The store may have grown a lot since its keys were counted.
            densities[density_key] = max(densities[density_key], len(found) / max(1, width))
            return array([bulk(b"%d" % (end % SLOTS)), array(found)])

        return Shares(share_keys, [b"%d" % first, b"%d" % end, pattern, *kind], scanned)

    def on_counts(replies: list[bytes]) -> Shares:
        densities[density_key] = max(1, _sum(replies)) / SLOTS
        return query()

    return query() if cursor and density_key in densities else Shares(share_count, [], on_counts)


def _walk_scan(session: Session, args: list[bytes]) -> Walk:
    """Scan COUNT keys incrementally."""
    cursor, count, pattern, kind = _parse_scan(args)
    matcher = Glob(pattern)
    found = ArrayBuilder(session)
    while True:
        cursor, batch = session.store.scan(cursor, min(count, _STEP_KEYS_COUNT))
        count -= len(batch)
        if not matcher.matches_all:
            batch = list(filter(matcher.matches, batch))
        found.add(keys_of_type(session.store, batch, kind[0]) if kind else batch)
        if not cursor or count <= 0:
            return found.reply(array([bulk(b"%d" % cursor), b""]))
        yield None


@_command(
    "scan",
    -2,
    "readonly",
    "Iterates over the key names in the database.",
    group=_GROUP,
    since="2.8.0",
    belongs="",
    shares=_scan_shares,
    steps=_walk_scan,
    syntax="#cursor [MATCH:~pattern] [COUNT:#count] [TYPE:type]",
    tips="request_policy:special nondeterministic_output",
    complexity="O(N) for a COUNT of N, rounded up to whole slots",
)
def scan(session: Session, args: list[bytes]) -> bytes:
    return run_to_completion(_walk_scan(session, args))


def _sum(replies: list[bytes]) -> int:
    return sum(int(reply[1:-2]) for reply in replies)


def _size_shares(session: Session, args: list[bytes]) -> Shares:
    return Shares(share_count, [], lambda replies: integer(_sum(replies)))


@_command(
    "dbsize",
    1,
    "readonly fast",
    "Returns the number of keys in the database.",
    belongs="keyspace",
    shares=_size_shares,
    tips="request_policy:all_shards response_policy:agg_sum",
    complexity="O(1) on a single node; in a cluster, each primary adds up its slots",
)
def dbsize(session: Session, args: list[bytes]) -> bytes:
    return integer(len(session.store))


def check_flush(args: list[bytes]) -> None:
    """Validate the arguments of FLUSHDB or FLUSHALL. Raises CommandError for anything but ASYNC or SYNC."""
    # Both modes behave the same: the flush is immediate, and memory is freed in the background.
    if len(args) > 2 or (len(args) == 2 and args[1].upper() not in (b"ASYNC", b"SYNC")):
        raise CommandError(SYNTAX_ERROR)


@_command(
    "flushdb",
    -1,
    "write",
    "Removes all keys from the current database.",
    flushes="store",
    syntax="[async=(ASYNC|SYNC)]",
    tips="request_policy:all_shards response_policy:all_succeeded",
    complexity="O(1) on each node; memory is freed in the background",
)
def flushdb(session: Session, args: list[bytes]) -> bytes | None:
    check_flush(args)
    session.store.flush()
    return reply_after_flush(session, args, [session.store])


@_command(
    "flushall",
    -1,
    "write",
    "Removes all keys from all databases.",
    flushes="all",
    syntax="[async=(ASYNC|SYNC)]",
    tips="request_policy:all_shards response_policy:all_succeeded",
    complexity="O(N) for N stores on each node; memory is freed in the background",
)
def flushall(session: Session, args: list[bytes]) -> bytes | None:
    """Flush every store except Raft stores. A Raft store is flushed if it is the selected one."""
    check_flush(args)
    require_flushable(session, b"all")
    router = session.server.router
    stores = [each for each in session.keyspace.all_stores() if (each.log is None or each is session.store)]
    if router is not None and router.has_peers and session.store.log is None:
        if session.current_request is args:
            session.later = partial(router.flush_all, session, args, partial(call_here, session))
            return None
        # A replica's floor would keep a key that the store's primary modifies meanwhile, with its earlier content.
        if not router.holds_all or any(router.is_unsharded(each) and not is_primary_of(session, each, b"") for each in stores):
            raise CommandError("ERR FLUSHALL in a script or transaction cannot reach the stores on other nodes; use FLUSHDB")
    for store in stores:
        store.flush()
    session.keyspace.flush_undefined()
    depend_on_other_stores(session, stores)
    return reply_after_flush(session, args, stores)


@_command(
    "swapdb",
    3,
    "write fast",
    "Swaps two databases.",
    since="4.0.0",
    syntax="#index1 #index2",
    traits={AUDITED},
    direct="reload",
    databases=lambda request: request[1:],
    complexity="O(1), or O(N) for N keys with persistence or replicas",
)
def swapdb(session: Session, args: list[bytes]) -> bytes:
    """Swap two stores. In a cluster, both must be unsharded, so that one node swaps all their keys."""
    keyspace, router = session.keyspace, session.server.router
    if session.clustered or (router is not None and router.relays):
        raise CommandError(_NOT_ALONE)
    first, second = (
        parse_int(number, f"invalid {which} DB index") for number, which in zip(args[1:], ("first", "second"), strict=True)
    )
    one, other = keyspace.by_index(first), keyspace.by_index(second)
    if one is None or other is None:
        raise CommandError("ERR DB index is out of range")
    require_writable(one)
    require_writable(other)
    if any(level_of(store) == RAFT or store.source is not None for store in (one, other)):
        raise CommandError(_NOT_ALONE)
    if (
        router is not None
        and not keyspace.alone
        and not all(router.is_unsharded(each) and router.owned(each) is None for each in (one, other))
    ):
        raise CommandError(_NOT_ALONE)
    if one is not other:
        one.exchange(other)
        depend_on_other_stores(session, (one, other))
        if session.server.waiting is not None:
            session.server.waiting.recheck(one, other)
    return OK
