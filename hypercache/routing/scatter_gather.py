"""Scatter-gather for commands on a whole store: each node answers for its own slots, and the replies are merged.

A plug-in's share query is sent like the queries of KEYS, but goes to all primaries for Redis Cluster clients too. For a ``raft``
store, one cache node answers after the read barrier.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from hypercache._tasks import WorkQueue, scheduler_of
from hypercache.errors import CommandError
from hypercache.limits import FORWARD_RETRY_MAX_SECONDS
from hypercache.releases import COMMITS_LEVEL
from hypercache.resp.commands.cluster import shard_queries
from hypercache.resp.commands.keys.keyspace import check_flush
from hypercache.resp.execution.call import INTERNAL_ERROR
from hypercache.resp.execution.dependencies import depend_on_other_stores, depend_on_stores
from hypercache.resp.execution.local_run import run_here
from hypercache.resp.execution.metadata_flush import flush_metadata, flushable_names
from hypercache.resp.execution.read_only import flush_refusal, require_flushable
from hypercache.resp.replies import OK, error
from hypercache.resp.session import Session
from hypercache.resp.table import Command, Shares
from hypercache.routing._limits import FORWARD_RETRY_FIRST_SECONDS
from hypercache.routing.flush import OwnSlotsFlush
from hypercache.routing.forwarding import CommandTask, Forwarding, refuse
from hypercache.routing.pending_batch import collect_replies
from hypercache.store import STAMP_STEP

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.routing.router import Router

    OnReplies = Callable[[list[bytes]], None]

_UNREACHABLE: Final = "CLUSTERDOWN a node that holds a part of the store cannot be reached; try again"
_FLUSH_INTERRUPTED: Final = "UNKNOWN the store became read-only during the flush, which may or may not have happened"
_FLUSH_UNCONFIRMED: Final = "UNKNOWN a node has not confirmed the flush, which may or may not have happened"
_RETRIED: Final = (b"-CLUSTERDOWN", b"-TRYAGAIN")


def _fail_flush(task: CommandTask, reply: bytes) -> None:
    """Pass on an error after some node may have flushed. A refusal would claim that nothing has changed."""
    if reply.startswith(b"-READONLY"):
        reply = error(_FLUSH_INTERRUPTED)
    elif reply.startswith((*_RETRIED, b"-BUSY", b"-CLOCKAHEAD", b"-LOADING")):
        reply = error(_FLUSH_UNCONFIRMED)
    task.reply(reply)


class FlushOptions(NamedTuple):
    """The collaborators and the limit of flushes and other writes to a whole store."""

    is_backlogged: Callable[[], bool] = bool  # returns whether replication of this node's changes is lagging
    changed: Callable[[], object] = bool  # called after this node has run its own part, to replicate the changes


class _LiveGather(msgspec.Struct, eq=False):
    """The arguments and the state of `ScatterGather._gather_from_live`."""

    session: Session
    task: CommandTask
    nodes: list[int]
    entry: Command
    request: list[bytes]
    callback: Callable[[Mapping[int, bytes]], None]
    replies: dict[int, bytes] = msgspec.field(default_factory=dict)
    in_flight: set[int] = msgspec.field(default_factory=set)
    timer: Any = None  # the next attempt; it is active until the command has ended

    def fail(self, reply: bytes) -> None:
        """End the command with an error."""
        if self.entry is not shard_queries.share_clock:
            _fail_flush(self.task, reply)
        else:
            self.task.reply(reply)


class ScatterGather:
    """Runs commands that no single node can answer.

    Args:
        link_to: returns the link to a member; None if it is unreachable.
    """

    def __init__(self, router: Router, link_to: Callable[[int], PeerLink | None], clock: IReactorTime, flush: FlushOptions) -> None:
        self._router = router
        self._clock = clock
        self._forwarding = Forwarding(link_to, _give_up)
        self._options = flush
        # A round may take a time slice on this node, as in an invalidation of tags.
        self._rounds = WorkQueue(scheduler_of(clock), "command")

    def run(self, session: Session, task: CommandTask) -> None:
        """Run a store-wide command and deliver its reply."""
        entry, request = task.entry, task.request
        store: Any = session.store
        if self._router.halted:
            task.refuse(self._router.halted)
            return
        try:
            if entry.flushes:
                check_flush(request)
                require_flushable(session, entry.flushes.encode())
                # Keys that exist only in the storage tier are in no local slot, so a backed store is always flushed as a whole.
                if session.clustered and store.backing is None:
                    self._flush_own_slots(session, task, entry.flushes.encode())
                else:
                    self._flush(session, task, entry.flushes.encode())
                return
            assert entry.shares is not None, "all that is for everywhere flushes or has shares"
            shares = entry.shares(session, request)
        except CommandError as refusal:
            task.refuse(refusal.line)
            return
        except Exception as failure:  # noqa: BLE001 - a bug in one command must not take down the connection or the node
            session.server.process.report_failure(entry.name, failure)
            task.reply(INTERNAL_ERROR)
            return
        self.run_round(session, task, shares, task.sink.deadline - self._clock.seconds())

    def run_round(self, session: Session, task: CommandTask, shares: Shares, timeout: float) -> None:
        """Query all nodes and merge their replies. Repeat if the merge requests another round, with ``timeout`` seconds each."""
        if self._router.halted:
            task.refuse(self._router.halted)
            return

        def on_replies(replies: list[bytes]) -> None:
            try:
                joined = shares.join(replies)
            except CommandError as refusal:
                joined = error(refusal.line)
            except Exception as failure:  # noqa: BLE001 - see above
                session.server.process.report_failure(task.entry.name, failure)
                joined = INTERNAL_ERROR
            if not isinstance(joined, Shares):
                task.reply(joined)
            elif not session.closing or "write" in joined.entry.flags:
                task.sink.deadline = self._clock.seconds() + timeout
                self._rounds.add((), partial(self.run_round, session, task, joined, timeout))

        self._query_primaries(session, task, shares.entry, shares.arguments, on_replies)

    def run_on_others(self, session: Session, entry: Command, request: list[bytes], done: OnReplies, only: int = 0) -> None:
        """Run a command on every other reachable node, and call ``done`` with their replies.

        Args:
            session: supplies the store and the protocol version.
            entry: the command table entry. The command must not depend on a store.
            request: the command with its arguments.
            done: receives the replies, possibly before this method returns.
            only: if set, the one node to ask.
        """
        others = [only] if only else [node for node in self._reachable() if node not in self._router.suspects]
        nodes = [node for node in others if node != self._router.view.own_id]
        if not nodes:
            done([])
            return
        sink = collect_replies(len(nodes), done, self._clock.seconds())
        for index, node in enumerate(nodes):
            self._forwarding.send(node, session, [CommandTask(entry, request, sink, index)])

    # Flushing

    def _flush(self, session: Session, task: CommandTask, which: bytes) -> None:
        """Flush the store on every reachable node with one stamp that is later than any stamp they have issued.

        No earlier write survives, and every later write, on any node, gets a later stamp. In a FLUSHALL, the primaries of the
        unsharded stores flush those first.
        """
        nodes = self._reachable()
        if not nodes:
            # This node has not received the ring yet.
            if self._may_retry(task):
                self._clock.callLater(FORWARD_RETRY_MAX_SECONDS, self._flush, session, task, which)
            else:
                task.refuse(_UNREACHABLE)
            return

        def clocks(replies: Mapping[int, bytes]) -> None:
            stamps = [int(reply.split(b"\r\n")[1]) for reply in replies.values()]
            stamp = b"%d" % (max(stamps) + STAMP_STEP)
            if which == b"all" and session.server.cluster.feature_level() >= COMMITS_LEVEL:
                entry = shard_queries.share_flush_served
                request = shard_queries.share_request(entry, stamp)
                self._gather_from_live(session, task, list(replies), entry, request, partial(set_floors, stamp))
            else:
                set_floors(stamp, replies)

        def set_floors(stamp: bytes, replies: Mapping[int, bytes]) -> None:
            request = shard_queries.share_request(shard_queries.share_flush, which, stamp)
            self._gather_from_live(session, task, list(replies), shard_queries.share_flush, request, flushed)

        def flushed(replies: Mapping[int, bytes]) -> None:
            # Only a flush of stores with plug-in metadata needs the Raft log. One node proposes the deletion.
            node = next((node for node, reply in replies.items() if reply == shard_queries.HAS_METADATA), 0)
            if node:
                request = shard_queries.share_request(shard_queries.share_flush_metadata, which)
                self._gather(
                    session, task, [node], shard_queries.share_flush_metadata, request, confirm, partial(_fail_flush, task)
                )
            else:
                confirm([])

        def confirm(_: list[bytes]) -> None:
            barrier = session.server.cluster.barrier
            if barrier is None or not barrier.has_peers:
                task.reply(OK)
            else:
                barrier.wait(lambda: task.reply(OK), near_caches=True)

        request = shard_queries.share_request(shard_queries.share_clock, which)
        self._gather_from_live(session, task, nodes, shard_queries.share_clock, request, clocks)

    def _flush_own_slots(self, session: Session, task: CommandTask, which: bytes) -> None:
        """Delete the keys in this node's primary slots, once it serves all of them."""
        delete = session.server.table.commands["del"]

        def emptied(reply: bytes) -> None:
            depend_on_stores(session, session.store, writes=True)
            depend_on_other_stores(session, shard_queries.stores_to_flush(session, which))
            if flush_refusal(session, which):
                task.refuse(_FLUSH_INTERRUPTED)
            elif reply == OK:
                flush_metadata(session, flushable_names(session, shard_queries.stores_to_flush(session, which)), task.reply)
            else:
                task.reply(reply)

        def served(replies: list[bytes]) -> None:
            OwnSlotsFlush(
                self._router,
                self._clock,
                self._options.is_backlogged,
                delete,
                shard_queries.stores_to_flush(session, which),
                emptied,
            )

        self._query_primaries(session, task, shard_queries.share_count, [], served)

    # All nodes

    def _may_retry(self, task: CommandTask) -> bool:
        return bool(self._clock.seconds() < task.sink.deadline + self._router.grace_period())

    def _reachable(self) -> list[int]:
        """Return the reachable nodes that hold data. An unreachable node learns of a flush when it returns."""
        view = self._router.view
        return sorted({*((view.live | view.syncing) & {view.own_id, *view.other_nodes()})})

    def _query_primaries(
        self, session: Session, task: CommandTask, entry: Command, arguments: list[bytes], callback: OnReplies
    ) -> None:
        """Query every primary about its slots. Retry after a delay if they did not all use the same ring.

        A Redis Cluster client queries each node itself, so it gets only this node's part. A write always goes to all primaries.
        """
        store: Any = session.store
        is_local = session.clustered and "write" not in entry.flags
        nodes = {self._router.view.own_id} if is_local else self._router.primary_nodes(store)
        if 0 in nodes and not self._router.version and self._may_retry(task):
            self._clock.callLater(FORWARD_RETRY_MAX_SECONDS, self._query_primaries, session, task, entry, arguments, callback)
            return
        if 0 in nodes:
            task.refuse("CLUSTERDOWN some slots of the store are not served: no replica of them is there")
            return
        request = shard_queries.share_request(entry, b"%d" % self._router.assignment_fingerprint(store), *arguments)

        def retry(error_reply: bytes) -> None:
            if error_reply.startswith(_RETRIED) and self._may_retry(task) and not (entry.is_async and session.closing):
                self._clock.callLater(FORWARD_RETRY_FIRST_SECONDS, self._query_primaries, session, task, entry, arguments, callback)
            else:
                task.reply(error_reply)

        self._gather(session, task, sorted(nodes), entry, request, callback, retry)

    def _gather(
        self,
        session: Session,
        task: CommandTask,
        nodes: list[int],
        entry: Command,
        request: list[bytes],
        callback: OnReplies,
        failed: Callable[[bytes], None],
    ) -> None:
        """Run a command on each node. Pass all replies to ``callback``, or the first error to ``failed``."""

        def on_replies(replies: list[bytes]) -> None:
            error_reply = next((reply for reply in replies if reply.startswith(b"-")), None)
            if error_reply is None:
                callback(replies)
            else:
                failed(error_reply)

        sink = collect_replies(len(nodes), on_replies, task.sink.deadline, task.sink.call)
        for index, node in enumerate(nodes):
            subtask = CommandTask(entry, request, sink, index)
            if node == self._router.view.own_id:
                self._run_here(session, subtask)
            else:
                self._forwarding.send(node, session, [subtask])

    def _gather_from_live(
        self,
        session: Session,
        task: CommandTask,
        nodes: list[int],
        entry: Command,
        request: list[bytes],
        callback: Callable[[Mapping[int, bytes]], None],
    ) -> None:
        """Run an idempotent command on each node, until that node has replied or counts as down. ``callback`` gets the replies.

        The task fails on an error that a retry cannot resolve, and at its deadline.
        """
        self._ask_missing(_LiveGather(session, task, nodes, entry, request, callback), may_expire=False)

    def _missing(self, gather: _LiveGather) -> list[int]:
        return [node for node in self._reachable() if node in gather.nodes and node not in gather.replies]

    def _ask_missing(self, gather: _LiveGather, *, may_expire: bool) -> None:
        gather.timer, waiting = None, self._missing(gather)
        if gather.replies and not waiting:
            gather.callback(gather.replies)
        elif may_expire and not self._may_retry(gather.task):
            gather.fail(error(_UNREACHABLE))
        else:
            gather.timer = self._clock.callLater(FORWARD_RETRY_MAX_SECONDS, self._ask_missing, gather, may_expire=True)
            for node in [each for each in waiting if each not in gather.in_flight]:
                gather.in_flight.add(node)
                on_reply = partial(self._on_live_reply, gather, node)
                self._gather(gather.session, gather.task, [node], gather.entry, gather.request, on_reply, on_reply)

    def _on_live_reply(self, gather: _LiveGather, node: int, reply: list[bytes] | bytes) -> None:
        gather.in_flight.discard(node)
        if gather.timer is None or not gather.timer.active():
            return
        if isinstance(reply, list):
            gather.replies[node] = reply[0]
            if not self._missing(gather):
                gather.timer.cancel()
                gather.callback(gather.replies)
        elif not reply.startswith(_RETRIED):
            gather.timer.cancel()
            gather.fail(reply)

    def _run_here(self, session: Session, task: CommandTask) -> None:
        """Run the query for this node's own slots. The reply waits for the same guarantees as any other."""
        store: Any = session.store

        def done(replies: list[bytes]) -> None:
            task.reply(replies[0])

        def call(entry: Command, request: list[bytes]) -> bytes:
            reply = task.sink.call(entry, request)
            self._options.changed()
            return reply

        replies = run_here(store, [task.entry], [task.request], call, done)
        if replies is not None:
            done(replies)


def _give_up(session: Session, tasks: list[CommandTask]) -> None:
    """Fail the tasks. The caller that merges the replies decides whether to retry."""
    refuse(tasks, _UNREACHABLE)
