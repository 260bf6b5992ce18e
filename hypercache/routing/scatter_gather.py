"""Commands that are for all slots of a store: every node answers of its own share, and the shares are put together."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.changes.stamps import milliseconds_of
from hypercache.errors import CommandError
from hypercache.levels import QUORUM
from hypercache.limits import CLOCK_SKEW_MAX_SECONDS, FORWARD_RETRY_FIRST_SECONDS, FORWARD_RETRY_MAX_SECONDS
from hypercache.resp.commands.cluster import shard_queries
from hypercache.resp.commands.keys.keyspace import check_flush
from hypercache.resp.execution.call import INTERNAL_ERROR
from hypercache.resp.execution.local_run import run_here
from hypercache.resp.replies import OK, error
from hypercache.resp.table import Shares
from hypercache.routing.flush import Emptying
from hypercache.routing.forwarding import Forwarding, Piece, refuse
from hypercache.store import STAMP_STEP

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command
    from hypercache.routing.router import Router

    Taker = Callable[[list[bytes]], None]

_UNREACHED: Final = "CLUSTERDOWN a node that holds a part of the store cannot be reached; try again"
_APART: Final = "ERR the clocks of the nodes are {seconds} seconds apart: no store is emptied before they are set right"
_RETRIED: Final = (b"-CLUSTERDOWN", b"-TRYAGAIN")


class Everywhere:
    """Runs the commands that no single node can answer.

    Args:
        link_to: returns the link to a member; None where it cannot be reached.

    Attributes:
        empty: has all members agree that a store of level quorum begins anew; takes its name, and what is called with the reply.
        is_backlogged: says whether members have much to hear yet of what was changed here.
        skew_max_ms: how far the nodes' clocks may be apart for a flush, in milliseconds.
    """

    def __init__(self, router: Router, link_to: Callable[[int], PeerLink | None], clock: Any) -> None:
        self._router = router
        self._clock = clock
        self._forwarding = Forwarding(link_to, _give_up)
        self.empty: Callable[[str, Callable[[bytes], None]], None] = _cannot
        self.is_backlogged: Callable[[], bool] = _nobody_is_behind
        self.skew_max_ms = int(CLOCK_SKEW_MAX_SECONDS * 1000)

    def run(self, session: Session, piece: Piece) -> None:
        """Have a command answered."""
        entry, request = piece.entry, piece.request
        store: Any = session.store
        if self._router.halted:
            piece.refuse(self._router.halted)
            return
        try:
            if entry.flushes:
                check_flush(request)
                # A key that the storage tier alone has is in no slot here: there a flush is always that of the whole store.
                if session.clustered and store.backing is None:
                    self._empty_share(session, piece, entry.flushes.encode())
                elif store.level == QUORUM:
                    self._begin_anew(session, piece)
                else:
                    self._flush(session, piece, entry.flushes.encode())
                return
            assert entry.shares is not None, "all that is for everywhere flushes or has shares"
            shares = entry.shares(session, request)
        except CommandError as refusal:
            piece.refuse(refusal.line)
            return
        except Exception as failure:  # noqa: BLE001 - one command's bug must not take the connection or the node along
            session.server.report_failure(entry.name, failure)
            piece.answer(INTERNAL_ERROR)
            return
        self._go_on(session, piece, shares, piece.sink.deadline - self._clock.seconds())

    def _go_on(self, session: Session, piece: Piece, shares: Shares, patience: float) -> None:
        """Ask all nodes for their shares, then for what comes next, if there is something; each time they have so many seconds."""

        def taken(replies: list[bytes]) -> None:
            try:
                joined = shares.join(replies)
            except Exception as failure:  # noqa: BLE001 - see above
                session.server.report_failure(piece.entry.name, failure)
                joined = INTERNAL_ERROR
            if not isinstance(joined, Shares):
                piece.answer(joined)
            elif not session.closing:
                piece.sink.deadline = self._clock.seconds() + patience
                self._clock.callLater(0, self._go_on, session, piece, joined, patience)

        self._ask(session, piece, shares.entry, shares.arguments, taken)

    def ask_others(self, session: Session, entry: Command, request: list[bytes], done: Taker) -> None:
        """Have every other node that can be reached run a command; ``done`` is called with what they answered.

        Args:
            session: whose store and protocol count.
            entry: the command; it is about no store.
            request: it, with its arguments.
            done: takes the replies, perhaps before this returns.
        """
        nodes = [node for node in self._reachable() if node != self._router.view.own_id]
        if not nodes:
            done([])
            return
        sink = _Gathered(len(nodes), done, _never, self._clock.seconds())
        for place, node in enumerate(nodes):
            self._forwarding.send(node, session, [Piece(entry, request, sink, place)])

    # Emptying

    def _flush(self, session: Session, piece: Piece, which: bytes) -> None:
        """Empty the store in every node that can be reached under one stamp, later than all that they have given.

        So nothing that was written before survives, and whatever is written afterwards, on whichever node, has a later stamp.
        """
        nodes = self._reachable()
        if not nodes:
            # This node has not heard of the ring yet, or is cut off from it.
            if self._clock.seconds() < piece.sink.deadline:
                self._clock.callLater(FORWARD_RETRY_MAX_SECONDS, self._flush, session, piece, which)
            else:
                piece.refuse(_UNREACHED)
            return

        def clocks(replies: list[bytes]) -> None:
            stamps = [int(reply.split(b"\r\n")[1]) for reply in replies]
            apart_ms = milliseconds_of(max(stamps)) - milliseconds_of(min(stamps))
            if apart_ms > self.skew_max_ms:
                # All would have to follow the clock that is ahead, and what is written then would be refused by others.
                piece.refuse(_APART.format(seconds=apart_ms // 1000))
                return
            stamp = max(stamps) + STAMP_STEP
            request = shard_queries.share_request(shard_queries.share_flush, which, b"%d" % stamp)
            self._gather(session, piece, nodes, shard_queries.share_flush, request, lambda replies: piece.answer(OK), piece.answer)

        request = shard_queries.share_request(shard_queries.share_clock, which)
        self._gather(session, piece, nodes, shard_queries.share_clock, request, clocks, piece.answer)

    def _empty_share(self, session: Session, piece: Piece, which: bytes) -> None:
        """Empty what this node is the primary of, once it serves all of that."""
        delete = session.server.table.commands["del"]

        def served(replies: list[bytes]) -> None:
            Emptying(
                self._router, self._clock, self.is_backlogged, delete, shard_queries.stores_to_flush(session, which), piece.answer
            )

        self._ask(session, piece, shard_queries.share_count, [], served)

    def _begin_anew(self, session: Session, piece: Piece) -> None:
        """Empty a store of level quorum by an entry that all agree on; who serves a slot has heard of it when the reply goes."""

        def agreed(reply: bytes) -> None:
            if reply == OK:
                self._ask(session, piece, shard_queries.share_count, [], lambda _: piece.answer(OK))
            else:
                piece.answer(reply)

        self.empty(session.store.name, agreed)

    # All nodes

    def _reachable(self) -> list[int]:
        """Return the nodes that hold anything and are there; who is not hears of a flush when it is back."""
        view = self._router.view
        return sorted({*((view.live | view.syncing) & {view.own_id, *view.everyone()})})

    def _ask(self, session: Session, piece: Piece, entry: Command, arguments: list[bytes], taker: Taker) -> None:
        """Ask every primary of its share; again, a little later, where not all answered by the same ring.

        Who is a client of Redis Cluster asks each of them itself, and is answered of this node's.
        """
        store: Any = session.store
        nodes = {self._router.view.own_id} if session.clustered else set(self._router.primaries(store))
        if 0 in nodes and not self._router.version and self._clock.seconds() < piece.sink.deadline:
            self._clock.callLater(FORWARD_RETRY_MAX_SECONDS, self._ask, session, piece, entry, arguments, taker)
            return
        if 0 in nodes:
            piece.refuse("CLUSTERDOWN some slots of the store are not served: no replica of them is there")
            return
        request = shard_queries.share_request(entry, b"%d" % self._router.division(store), *arguments)

        def again(fault: bytes) -> None:
            if fault.startswith(_RETRIED) and self._clock.seconds() < piece.sink.deadline:
                self._clock.callLater(FORWARD_RETRY_FIRST_SECONDS, self._ask, session, piece, entry, arguments, taker)
            else:
                piece.answer(fault)

        self._gather(session, piece, sorted(nodes), entry, request, taker, again)

    def _gather(
        self,
        session: Session,
        piece: Piece,
        nodes: list[int],
        entry: Command,
        request: list[bytes],
        taker: Taker,
        failed: Callable[[bytes], None],
    ) -> None:
        """Have nodes run a command each, and give all their replies to ``taker``, or one's error to ``failed``."""

        def taken(replies: list[bytes]) -> None:
            fault = next((reply for reply in replies if reply.startswith(b"-")), None)
            if fault is None:
                taker(replies)
            else:
                failed(fault)

        sink = _Gathered(len(nodes), taken, piece.sink.call, piece.sink.deadline)
        for place, node in enumerate(nodes):
            asked = Piece(entry, request, sink, place)
            if node == self._router.view.own_id:
                self._run_here(session, asked)
            else:
                self._forwarding.send(node, session, [asked])

    def _run_here(self, session: Session, piece: Piece) -> None:
        """Answer of this node's own share; the reply waits for what others wait for."""
        store: Any = session.store

        def done(replies: list[bytes]) -> None:
            piece.answer(replies[0])

        replies = run_here(store, [piece.entry], [piece.request], piece.sink.call, done)
        if replies is not None:
            done(replies)


class _Gathered:
    """The replies of several nodes."""

    __slots__ = ("_missing", "_replies", "_taker", "call", "deadline")

    def __init__(self, count: int, taker: Taker, call: Callable[[Command, list[bytes]], bytes], deadline: float) -> None:
        self._replies = [b""] * count
        self._missing = count
        self._taker = taker
        self.call = call
        self.deadline = deadline

    def put(self, place: int, reply: bytes) -> None:
        """Take one node's."""
        self._replies[place] = reply
        self._missing -= 1
        if not self._missing:
            self._taker(self._replies)


def _never(entry: Command, request: list[bytes]) -> bytes:
    """Never: others are asked."""
    raise AssertionError(f"{entry.name} is for other nodes")


def _cannot(name: str, done: Callable[[bytes], None]) -> None:
    done(error(f"ERR store '{name}' cannot be emptied from here"))


def _nobody_is_behind() -> bool:
    """Say that nobody has to be waited for."""
    return False


def _give_up(session: Session, pieces: list[Piece]) -> None:
    """Leave it to who put the shares together whether to ask again."""
    refuse(pieces, _UNREACHED)
