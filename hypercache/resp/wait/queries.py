"""The queries that WAIT and WAITAOF send to a node, which may be this one."""

from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.resp.client_writes import HERE
from hypercache.resp.replies import ONE, ZERO
from hypercache.resp.reply_scanner import elements
from hypercache.resp.session import internal_session
from hypercache.resp.wait.progress import NOWHERE, Copies

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterable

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
    token: int  # repeated queries with one token concern the same writes
    seconds: float  # how long the node waits for ``wanted`` before it responds


class Queries:
    """Sends the queries of one node or proxy."""

    def __init__(self, server: ServerContext, progress: ReplicationProgress) -> None:
        self._server = server
        self._progress = progress

    def count(self, query: CountQuery, node: int, done: Callable[[Copies], None]) -> None:
        """Have a node, `HERE` or `OTHERS` count their replicas. ``done`` gets the least result."""
        store, wanted = query.store, query.wanted.replicas
        if node == HERE:
            if query.durable:
                self.count_durable(store, wanted, query.seconds, query.token, done)
            else:
                self._progress.count(store, wanted, query.seconds, lambda count: done(Copies(0, count)), token=query.token)
            return
        name, arguments = (
            DURABLE if query.durable else COPIED,
            [b"%d" % wanted, b"%d" % query.token, b"%d" % (query.seconds * 1000)],
        )
        if query.wanted.local and not has_log(self._server):
            # A proxy does not know whether the nodes have logs.
            arguments.append(REQUIRE_LOG)

        def on_counts(replies: list[bytes]) -> None:
            done(least(map(_decode, replies)))

        self._send(store, name, arguments, on_counts, node)

    def count_durable(self, store: StoreLike, wanted: int, seconds: float, token: Hashable, done: Callable[[Copies], None]) -> None:
        """Make this node's writes durable, here and on the replicas that have them. Call ``done`` once with the result."""
        progress = self._progress

        def confirm(nodes: set[int], confirmed: Callable[[set[int]], None]) -> None:
            pending, synced = set(nodes), set[int]()

            def on_reply(node: int, replies: list[bytes]) -> None:
                pending.remove(node)
                if replies == [ONE]:
                    synced.add(node)
                if not pending:
                    confirmed(synced)

            for node in nodes:
                self._send(store, FSYNC, [], partial(on_reply, node), node)
            if not nodes:
                confirmed(synced)

        def on_synced(is_synced: bool) -> None:
            # Any of the replicas may lack a log, so all of them are needed.
            needed = progress.max_replicas(store) if wanted else 0
            progress.count(store, needed, seconds, lambda count: done(Copies(int(is_synced), count)), confirm, token)

        router = self._server.router
        if router is not None and router.relays:
            done(Copies(1, progress.max_replicas(store)))
        else:
            sync_log(self._server, on_synced)

    def have_survived(self, store: StoreLike, writes: InterruptedWrites, done: Callable[[bool | None], None]) -> None:
        """Find out whether the replicas of a failed node have some of its writes. ``done`` gets None if that is not decided yet."""
        progress, failure = self._progress, writes.failure
        holders = failure.holders.get(store.name, failure.members)
        # If the replicas hold different slots, it is not known which of them must have the writes.
        needs_all = len(holders) > progress.copies_of(store)
        nodes = [node for node in holders if node != failure.node_id]
        decisive = not needs_all  # a single response with this value decides
        responses: list[bool | None] = []

        def on_response(has_them: bool | None) -> None:
            if decisive not in responses:
                responses.append(has_them)
                if has_them == decisive:
                    done(decisive)
                elif len(responses) == len(nodes):
                    done(None if None in responses else not decisive)

        if not (nodes and writes.position):
            done(False)
            return
        for node in nodes:
            if not progress.is_live(node):
                on_response(False)
            elif node == progress.own_id:
                on_response(progress.has_received(store, failure.node_id, writes.position))
            else:
                arguments = [b"%d" % failure.node_id, b"%d" % writes.position]
                self._send(store, RECEIVED, arguments, lambda replies: on_response(_decode_received(replies[0])), node)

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
