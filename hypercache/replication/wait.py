"""Counts the replicas that have acknowledged this node's writes.

The node sends its changes with a request for acks, and captures the position of each feed. The acks wake the query, and nothing
polls. A query responds when the count is reached, or after `WAIT_RESPONSE_SECONDS` with the count so far. The caller repeats it
with the same token, so that it waits for the same positions.
"""

from collections import OrderedDict
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.replication._limits import WAIT_CAPTURE_SECONDS, WAIT_CAPTURES_MAX_COUNT
from hypercache.replication.write_history import WriteHistory

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.dispatcher import Changes
    from hypercache.replication.stream.peer_feed import AckWatch
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.resp.wait.progress import Confirm
    from hypercache.ring import View

_COUNTS_MAX_COUNT: Final = 1024
"""The cache of replica counts is emptied at this size."""


class ReplicaAcks(WriteHistory):
    """Tracks the members' acknowledgements for WAIT.

    Args:
        voters: returns the voting members of the Raft group.
        holds_confirmations: returns the result of the method of that name.
        has_received: returns `has_received` for the name of a store, a node and a position.
    """

    def __init__(
        self,
        changes: Changes,
        anti_entropy: AntiEntropy,
        *,
        clock: IReactorTime,
        voters: Callable[[], Sequence[int]],
        holds_confirmations: Callable[[], bool],
        has_received: Callable[[str, int, int], bool | None] = lambda *_: False,
    ) -> None:
        super().__init__(anti_entropy.replicator.ring, anti_entropy.replicator.replicas_of, voters)
        self._changes = changes
        self._replicator = anti_entropy.replicator
        self._progress = self._replicator.progress
        self._holds_confirmations = holds_confirmations
        self._has_received = has_received
        self._clock = clock
        # By token, oldest first: until when its watches are kept, and those.
        self._captures: OrderedDict[Hashable, tuple[float, dict[int, AckWatch]]] = OrderedDict()
        # The results of `_min_replicas` in one view.
        self._counted_view: View | None = None
        self._counts: dict[tuple[str, int, frozenset[int]], int] = {}
        self._replicator.lost.subscribe(self.member_lost)

    def position(self) -> int:
        """Return the position in this node's stream that covers all its changes so far."""
        position = self._replicator.position
        if self._changes.has_changed():
            # Keep it for the compiled core, which checks only the selected store for changes.
            position.covering = position.last + 1
        return position.covering

    def has_received(self, store: Any, node_id: int, position: int) -> bool | None:
        """Return whether this node has kept another's changes up to a position; None while a failover has yet to decide that."""
        return None if self._holds_confirmations() else self._has_received(store.name, node_id, position)

    def holds_confirmations(self) -> bool:
        """Return whether this node must confirm that its ring is current. Replicas discard the writes of a replaced primary."""
        return self._holds_confirmations()

    def count(
        self,
        store: Any,
        wanted: int,
        seconds: float,
        done: Callable[[int], None],
        confirm: Confirm | None = None,
        token: Hashable = None,
    ) -> None:
        """Count the other nodes that have all local writes so far, taking the minimum over this node's slots.

        Args:
            store: the store.
            wanted: stop once this many are reached.
            seconds: the timeout. Counting ends earlier if all reachable nodes have the writes.
            done: called once, with a lower bound of the count.
            confirm: gets the nodes that have the writes, and reports which of them count.
            token: all calls with the same one count the writes before the first. Otherwise a lagging replica would never count.
        """
        if self._replicator.peers and self._changes.script_suspended():
            resume = partial(self.count, store, wanted, seconds, done, confirm, token)
            self._progress.wait(lambda: not self._changes.script_suspended(), resume)
            return
        watches = self._replicator.watch_acks() if token is None else self._capture(token)
        in_sync: frozenset[int] = frozenset()
        count, has_ended = 0, False

        def is_decided() -> bool:
            nonlocal in_sync, count, has_ended
            in_sync, is_final = self._acknowledged(store, watches)
            count = self._min_replicas(store, in_sync)
            has_ended = is_final or count >= wanted
            return has_ended

        def on_end() -> None:
            if not has_ended:
                # The result may have changed before the timeout.
                is_decided()
            if token is not None and count >= self.max_replicas(store) and confirm is None:
                self._captures.pop(token, None)
            if confirm is None:
                done(count)
                return
            # A node that reconnects meanwhile may have restarted without the writes.
            links = [(each.peer, each.peer.link) for each in watches]

            def on_confirmed(nodes: set[int]) -> None:
                done(self._min_replicas(store, frozenset(nodes & {peer.node_id for peer, link in links if peer.link is link})))

            confirm(set(in_sync), on_confirmed)

        self._progress.wait(is_decided, on_end, seconds)

    def live_replicas(self, store: Any) -> int:
        """Return the result of `count` once all nodes that are in sync have the writes."""
        return self._min_replicas(store, self._ring.view.live - {self.own_id})

    def _capture(self, token: Hashable) -> list[AckWatch]:
        """Return the watches of a token. A member that was not known at its first use gets a new one."""
        captures, now = self._captures, self._clock.seconds()
        _, earlier = captures.pop(token, (0.0, {}))
        watches = {}
        for watch in self._replicator.watch_acks():
            kept = earlier.get(watch.peer.node_id)
            watches[watch.peer.node_id] = kept if kept is not None and kept.peer is watch.peer else watch
        captures[token] = now + WAIT_CAPTURE_SECONDS, watches
        while len(captures) > WAIT_CAPTURES_MAX_COUNT or next(iter(captures.values()))[0] < now:
            captures.popitem(last=False)
        return list(watches.values())

    def _acknowledged(self, store: Any, watches: Sequence[AckWatch]) -> tuple[frozenset[int], bool]:
        """Return the members that have all watched writes to a store, and whether no further member can be expected to.

        Any replica in sync may take over with its own copy, so none counts until all of them have the writes.
        """
        live = self._ring.view.live
        # Each watch must be called every time, because it records the requests in flight.
        has_all = {each.peer.node_id: each.is_in_sync() and not each.peer.feed.overflowed for each in watches}
        nodes = frozenset(live & has_all.keys())
        return (nodes, True) if all(has_all[each] for each in nodes) else (frozenset(), False)

    def _min_replicas(self, store: Any, in_sync: frozenset[int]) -> int:
        """Return the minimum, over this node's slots, of the number of other replicas that are in ``in_sync``."""
        if self._holds_confirmations():
            return 0
        if self._ring.view is not self._counted_view or len(self._counts) >= _COUNTS_MAX_COUNT:
            self._counted_view, self._counts = self._ring.view, {}
        key = store.name, self.copies_of(store), in_sync
        found = self._counts.get(key)
        if found is None:
            view, max_replicas, count = self._ring.view.of(store.name), self.max_replicas(store), key[1]
            lists = [order[:count] for order in view.table.orders if self.own_id in order[:count]]
            counts = (sum(node in in_sync for node in each) for each in lists)
            found = self._counts[key] = (
                max_replicas if in_sync.issuperset(view.other_nodes()) else min(counts, default=max_replicas)
            )
        return found
