"""Remembers where a connection's writes have run, and what has happened to those nodes since (docs/internals/replication.md)."""

from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from hypercache.limits import WAIT_INTERRUPTED_MAX_COUNT
from hypercache.resp._limits import PIPELINE_SPLIT_MAX_MS

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

HERE: Final = -1
"""Stands for the node that the client is connected to."""

OTHERS: Final = 0
"""Stands for all other nodes."""

NO_POSITION: Final = 0
"""The position of writes that are still running, or whose node does not report positions."""


class NodeFailure(NamedTuple):
    """A node has failed, restarted or stepped down."""

    node_id: int  # `OTHERS` if it is no longer known which nodes have
    members: tuple[int, ...]  # the nodes of the ring until then
    holders: Mapping[str, tuple[int, ...]]  # the nodes of each unsharded store until then


class InterruptedWrites(NamedTuple):
    """A connection's unconfirmed writes to one store on a node that has failed since."""

    failure: NodeFailure
    position: int  # the position in that node's stream of changes that covers them


class FailureHistory(Protocol):
    """The failures that a node or proxy has seen (`hypercache.replication.write_history`)."""

    own_id: int
    now_ms: int  # a time after all events so far, and before all later ones, whatever the wall clock does

    def failures_since(self, since_ms: int) -> list[NodeFailure]:
        """Return the failures after a time, oldest first."""

    def position(self) -> int:
        """Return the position in this node's stream that covers all its changes so far."""


class ClientWrites:
    """The nodes that may have run a connection's writes, and how far they have replicated them.

    A node that is listed in vain only costs a query. A node that is missing would make WAIT confirm a write that it has not seen.
    ``history`` is None without a cluster.

    Attributes:
        copies: by node id, `HERE` or `OTHERS`, the number of replicas that are known to have all writes that ran there.
        is_pipelined: whether the connection has written since its last WAIT, without waiting for a reply in between.
        input_wrote: whether a write may have run, and has been answered, since the connection was last idle.
        queried_ms: when its next WAIT began, if the compiled core has made a query for it; otherwise 0. In Unix milliseconds.
        store: the name of the store of the last WAIT or WAITAOF; empty before the first.
        other_stores: by the name of each earlier such store, its `Session.copied_ms` and `Session.synced_ms`.
        began_ms: `FailureHistory.now_ms` when the connection was made.
        unconfirmed: by store name, the nodes with writes that no WAIT has confirmed, each with the position that covers them.
        is_running_here: whether some of them lack their position only because they were still running on this node.
        interrupted: by store name, the unconfirmed writes on nodes that have failed.
        doubtful: the names of the stores for which a WAIT has reported such a failure, until the connection writes there again.
    """

    __slots__ = (
        "_followed_ms",
        "_history",
        "_pipeline_wrote_ms",
        "_previous",
        "began_ms",
        "copies",
        "doubtful",
        "input_wrote",
        "interrupted",
        "is_pipelined",
        "is_running_here",
        "other_stores",
        "queried_ms",
        "store",
        "unconfirmed",
    )

    def __init__(self, history: FailureHistory | None = None) -> None:
        self._history = history
        self.began_ms = self._followed_ms = 0 if history is None else history.now_ms
        self.copies: dict[int, int] = {}
        self.is_pipelined = self.is_running_here = self.input_wrote = False
        self.queried_ms = 0
        self._pipeline_wrote_ms = 0  # when the last write of the pipeline's earlier inputs was answered; 0 if there is none
        self.store = ""
        self.other_stores: dict[str, tuple[int, int]] = {}
        self.unconfirmed: dict[str, dict[int, int]] = {}
        self.interrupted: dict[str, list[InterruptedWrites]] = {}
        self.doubtful: tuple[str, ...] = ()
        self._previous: dict[int, int | None] = {}  # by node, its entry in `unconfirmed` before the last call of `wrote`

    # Pipelines

    @property
    def pipeline_wrote(self) -> bool:
        """Whether a write may have run that the client would send again on a new connection."""
        return self.input_wrote or bool(self._pipeline_wrote_ms)

    def begin_pipeline(self) -> None:
        """Record that an idle connection has got input, and that its client has read all earlier replies."""
        self.input_wrote, self._pipeline_wrote_ms = False, 0

    def continue_pipeline(self, previous_ms: int, now_ms: int) -> None:
        """Record input that may continue the pipeline (`PIPELINE_SPLIT_MIN_BYTES`) of a connection that is idle since a time."""
        wrote_ms = previous_ms if self.input_wrote else self._pipeline_wrote_ms
        self.begin_pipeline()
        if now_ms - wrote_ms <= PIPELINE_SPLIT_MAX_MS:
            self._pipeline_wrote_ms = wrote_ms

    # Writes

    def wrote(self, store: str, node: int = HERE, now_ms: int = 0) -> None:
        """Record a write that is about to run on a node. ``now_ms`` is not used."""
        history = self._history
        if history is not None and history.now_ms != self._followed_ms:
            self.follow_failures()
        self.copies[node] = 0
        self.is_pipelined = True
        if node == HERE:
            self.is_running_here = True
        if self.doubtful:
            self._end_doubt(store)
        try:
            nodes = self.unconfirmed[store]
        except KeyError:
            nodes = self.unconfirmed[store] = {}
        self._previous[node] = nodes.get(node)
        nodes[node] = NO_POSITION

    def did_not_run(self, store: str, node: int) -> None:
        """Record that the last writes for another node were not sent or were refused, so that its failure cannot lose them."""
        nodes, previous = self.unconfirmed.get(store, {}), self._previous.pop(node, NO_POSITION)
        if previous is None:
            nodes.pop(node, None)
        elif node in nodes:
            nodes[node] = previous

    def wrote_earlier(self, store: str, position: int) -> None:
        """Record writes that the compiled core has run here. They precede all failures that `follow_failures` has not seen."""
        self.copies[HERE] = 0
        self.is_running_here |= not position
        if self.doubtful:
            self._end_doubt(store)
        self.unconfirmed.setdefault(store, {})[HERE] = position

    def ended_at(self, store: str, node: int, position: int) -> None:
        """Record the position that another node has reported with its replies to writes."""
        nodes = self.unconfirmed.get(store)
        if nodes is not None and node in nodes:
            nodes[node] = position

    def ended_here(self) -> None:
        """Record that no write of the connection is running on this node any more."""
        self.is_running_here = False
        for nodes in self.unconfirmed.values():
            if nodes.get(HERE) == NO_POSITION and self._history is not None:
                nodes[HERE] = self._history.position()

    def may_have_written(self, node: int = HERE) -> None:
        """Record a command on a node that was not examined."""
        self.copies[node] = 0

    def _end_doubt(self, store: str) -> None:
        """Forget the interrupted writes that a WAIT has reported. They have survived, or a new write replaces them."""
        if store in self.doubtful:
            self.doubtful = tuple(each for each in self.doubtful if each != store)
            self.interrupted.pop(store, None)

    # Counts

    def counted(self, count: int, queried_ms: int, node: int = HERE) -> None:
        """Record a node's replica count, which the compiled core has queried for the next WAIT."""
        self.copies[node] = count
        self.queried_ms = queried_ms

    def reset_counts(self, nodes: Iterable[int]) -> None:
        """Forget all counts, and list the nodes that may have run the writes of any client."""
        self.copies = dict.fromkeys(nodes, 0)

    def confirmed(self, store: str) -> None:
        """Record that a replica has all writes to a store, so that no single failure loses them."""
        self.unconfirmed.pop(store, None)
        if self.interrupted:
            self.interrupted.pop(store, None)

    # Failures

    def follow_failures(self) -> None:
        """Move the unconfirmed writes on nodes that have failed to `interrupted`, so that later writes there do not hide them."""
        history = self._history
        if history is None or history.now_ms == self._followed_ms:
            return
        since_ms, self._followed_ms = self._followed_ms, history.now_ms
        for failure in history.failures_since(since_ms) if self.unconfirmed else ():
            failed = HERE if failure.node_id == history.own_id else failure.node_id
            for store, nodes in self.unconfirmed.items():
                if failed in nodes or (failed == OTHERS and nodes):
                    self.add_interrupted(store, [InterruptedWrites(failure, nodes.pop(failed, NO_POSITION))])

    def add_interrupted(self, store: str, writes: Iterable[InterruptedWrites]) -> None:
        """Add to a store's interrupted writes. Beyond the limit, they are replaced by one entry that counts as lost."""
        for each in writes:
            interrupted = self.interrupted.setdefault(store, [])
            interrupted.append(each)
            if len(interrupted) > WAIT_INTERRUPTED_MAX_COUNT:
                interrupted[:] = [InterruptedWrites(each.failure, NO_POSITION)]

    def failure_reported(self, store: str) -> None:
        """Record that WAIT has replied 0 because of a failure. The next one must check the interrupted writes."""
        self.follow_failures()
        self.reset_counts((HERE, OTHERS))
        if store in self.interrupted and store not in self.doubtful:
            self.doubtful += (store,)

    def survived(self, store: str) -> None:
        """Record that the last of a store's interrupted writes have survived."""
        interrupted = self.interrupted[store]
        interrupted.pop()
        if not interrupted:
            self._end_doubt(store)
