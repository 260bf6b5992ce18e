"""The queries that WAIT and WAITAOF send to a node, which may be this one."""

from itertools import count as numbers
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.resp.client_writes import HERE
from hypercache.resp.replies import ONE, ZERO
from hypercache.resp.reply_scanner import elements
from hypercache.resp.session import internal_session
from hypercache.resp.wait.progress import NOWHERE, Copies

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.resp.client_writes import InterruptedWrites
    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.wait.progress import ReplicationProgress

COPIED: Final = "hypercache.copied"
DURABLE: Final = "hypercache.durable"
FSYNC: Final = "hypercache.fsync"
RECEIVED: Final = "hypercache.received"
REQUIRE_LOG: Final = b"REQUIRE-LOG"
ALL_REPLICAS: Final = 1 << 30

_ERROR: Final = b"-ERR "


class CountQuery(NamedTuple):
    """A request to count the replicas that have a node's writes."""

    store: StoreLike
    wanted: Copies
    durable: bool
    seconds: float  # how long the node waits for the commit before it responds


class Queries:
    """Sends the queries of one node or proxy."""

    def __init__(self, server: ServerContext, progress: ReplicationProgress) -> None:
        self._server = server
        self._progress = progress
        self._tokens = numbers(1)  # a node of 0.7.0 counts the same writes for all queries with one token

    def count(self, query: CountQuery, node: int, done: Callable[[Copies], None]) -> None:
        """Have a node, `HERE` or `OTHERS` count their replicas. ``done`` gets the least result."""
        store, wanted = query.store, query.wanted.replicas
        if node == HERE:
            if query.durable:
                self.count_durable(store, wanted, query.seconds, done)
            else:
                self._progress.count(store, wanted, query.seconds, lambda count: done(Copies(0, count)))
            return
        name = DURABLE if query.durable else COPIED
        arguments = [b"%d" % each for each in (wanted, next(self._tokens), query.seconds * 1000, self._progress.ring_version())]
        if query.wanted.local and not has_log(self._server):
            # A proxy does not know whether the nodes have logs.
            arguments.append(REQUIRE_LOG)

        def on_counts(replies: list[bytes]) -> None:
            done(least(map(_decode, replies)))

        self._send(store, name, arguments, on_counts, node)

    def count_durable(self, store: StoreLike, wanted: int, seconds: float, done: Callable[[Copies], None]) -> None:
        """Make this node's writes durable, here and after their commit on the replicas. Call ``done`` once with the result."""

        def on_synced(is_synced: bool) -> None:
            def on_commit(count: int) -> None:
                self._sync_replicas(store, count, lambda synced: done(Copies(int(is_synced), synced)))

            self._progress.count(store, wanted, seconds, on_commit)

        router = self._server.router
        if router is not None and router.relays:
            done(Copies(1, self._progress.max_replicas(store)))
        else:
            sync_log(self._server, on_synced)

    def _sync_replicas(self, store: StoreLike, count: int, done: Callable[[int], None]) -> None:
        """Have the ``count`` replicas in sync of each key sync their logs. ``done`` gets how many have, at least."""
        progress, since_ms = self._progress, self._progress.now_ms
        nodes = [each for each in progress.holders_of(store) if count and each != progress.own_id and progress.is_live(each)]

        def on_replies(replies: list[bytes]) -> None:
            # A node that has restarted meanwhile has synced a log without the writes.
            done(0 if progress.has_changed(since_ms) else max(0, count - sum(each != ONE for each in replies)))

        self._send_to_each(store, FSYNC, [], on_replies, nodes)

    def have_survived(self, store: StoreLike, writes: InterruptedWrites, done: Callable[[bool | None], None]) -> None:
        """Find out whether some writes of a failed node have survived. ``done`` gets None if that is not known yet.

        Any other holder may have taken over, and have overwritten what it lacked. So each of them must have got the writes.
        """
        progress, failure = self._progress, writes.failure
        nodes = set(failure.holders.get(store.name, failure.members)) - {failure.node_id}
        if not (nodes and writes.position and all(map(progress.is_live, nodes))):
            done(False)
            return
        here = progress.has_received(failure.node_id, writes.position) if progress.own_id in nodes else True

        def on_replies(replies: list[bytes]) -> None:
            responses = {here, *map(_decode_received, replies)}
            if False in responses:
                done(False)
            else:
                done(None if None in responses else True)

        arguments = [b"%d" % failure.node_id, b"%d" % writes.position]
        self._send_to_each(store, RECEIVED, arguments, on_replies, sorted(nodes - {progress.own_id}))

    def _send_to_each(
        self, store: StoreLike, name: str, arguments: list[bytes], done: Callable[[list[bytes]], None], nodes: list[int]
    ) -> None:
        replies: list[bytes] = []

        def on_reply(reply: list[bytes]) -> None:
            replies.extend(reply)
            if len(replies) == len(nodes):
                done(replies)

        if not nodes:
            done(replies)
        for node in nodes:
            self._send(store, name, arguments, on_reply, node)

    def _send(self, store: StoreLike, name: str, arguments: list[bytes], done: Callable[[list[bytes]], None], node: int) -> None:
        server = self._server
        assert server.router is not None, "a node with this service has a router"
        internal = internal_session(server, store, store.now_ms)
        server.router.run_on_others(internal, server.table.commands[name], [name.encode(), *arguments], done, node)


def least(results: Iterable[Copies]) -> Copies:
    """Return the copies that all of several results have."""
    local, replicas = 1, ALL_REPLICAS
    for each in results:
        local, replicas = min(local, each.local), min(replicas, each.replicas)
    return Copies(local, replicas)


def has_log(server: ServerContext) -> bool:
    """Return whether a node's persistence is in mode ``log``."""
    return server.local.saving is not None and server.local.saving.mode == "log"


def sync_log(server: ServerContext, done: Callable[[bool], None]) -> None:
    """Make a node's changes so far durable. ``done`` gets whether that has succeeded."""
    if server.local.saving is not None and has_log(server):
        server.local.saving.sync(done)
    else:
        done(False)


def _decode(reply: bytes) -> Copies:
    """Decode a node's response. An error, such as that of a node that did not respond, counts as no copy."""
    if reply.startswith(b"*"):
        return Copies(*(int(each[1:]) for each in elements(reply)))
    return Copies(0, int(reply[1:])) if reply.startswith(b":") else NOWHERE


def _decode_received(reply: bytes) -> bool | None:
    if reply == ZERO or reply.startswith(_ERROR):
        return False
    return reply == ONE or None
