"""Reports to the primaries that this node is nearly full, so that they make room before it has to refuse their changes."""

from contextlib import suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from hypercache.errors import HyperCacheError
from hypercache.limits import MEMORY_HEADROOM_SHARE
from hypercache.replication._limits import MEMORY_REPORT_SECONDS, MEMORY_ROUND_SECONDS, MEMORY_STEP_MAX_BYTES
from hypercache.replication._memory.primary import is_spared, owner_of
from hypercache.store._memory_limits import headroom_excess
from hypercache.wire.messages import MemoryReport, MemoryReportResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.errors import RequestError
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication._memory.primary import FullReplicas
    from hypercache.replication.stream.inbound import InboundStreams
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.store import Keyspace, Store
    from hypercache.wire import Message

_WITHDRAWAL: Final = MemoryReport(limit=0, held=0, room=0, wanted=0, keys=0, idle_ms=0, position=0, store="")


class _Round(msgspec.Struct):
    """One report about a limit to all members."""

    time: float = -inf
    excess: int = 0  # by how many bytes the headroom was too small
    awaited: set[int] = set()
    evicted: int = 0
    own_idle_ms: int = 0
    idle_ms: int = 0  # the longest of this node and the responses


class MemoryReporter:
    """Sends MemoryReport. This node evicts its own share like any other primary.

    ``has_swept`` returns whether this node, while it catches up, has dropped the keys that the primaries no longer have.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        replicator: RingReplicator,
        inbound: InboundStreams,
        primary: FullReplicas,
        *,
        clock: IReactorTime,
        wall: Callable[[], float],
        has_swept: Callable[[], bool],
    ) -> None:
        self._has_swept = has_swept
        self._keyspace = keyspace
        self._replicator = replicator
        self._clock = clock
        self._inbound = inbound
        self._primary = primary
        self._wall = wall
        self._rounds: dict[str, _Round] = {}  # the latest, by `MemoryReport.store`
        self._in_flight: set[tuple[int, str]] = set()  # a member has one report about a limit at a time
        self._capped: set[tuple[int, str]] = set()  # the members that may refuse writes because of their last report
        self._timer: Any = None
        self._is_stopped = False
        self._keyspace.nearly_full.subscribe(self._check_soon)
        # A timer would run too late: the compiled core can forward the client's next write in the same iteration.
        self._keyspace.limit_changed.subscribe(self._withdraw)
        self._keyspace.limit_changed.subscribe(self._check_soon)

    def stop(self) -> None:
        """Send no more reports."""
        self._is_stopped = True
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def _check_soon(self) -> None:
        if self._replicator.peers and not self._is_stopped and (self._timer is None or not self._timer.active()):
            self._timer = self._clock.callLater(0, self.check)

    def check(self) -> None:
        """Report the limits that are nearly reached. Call it several times per second."""
        self._withdraw()
        keyspace, committed = self._keyspace, self._replicator.ring.view
        owners: dict[str, Keyspace | Store] = {"": keyspace, **keyspace.stores}
        limited = {name: owner for name, owner in owners.items() if owner.maxmemory}
        if committed.own_id not in committed.live:
            # It stops no writes, and no primary evicts for its old keys.
            has_swept = self._has_swept()
            limited = {
                name: owner
                for name, owner in limited.items()
                if has_swept and any(each.has_victims for each in keyspace.stores_of(owner))
            }
        links = self._links() if limited else []
        if not links:
            keyspace.spares_own_keys = False
        elif not self._replicator.changes.script_suspended():
            for name, owner in limited.items():
                self._check(name, owner, links)

    def _links(self) -> list[PeerLink]:
        links = (peer.link for peer in self._replicator.peers.values())
        return [link for link in links if link is not None and link.greeting is not None]

    def _excess(self, owner: Keyspace | Store | None) -> int:
        """Return by how many bytes the headroom is too small; 0 if the primaries need no report."""
        if owner is None or all(each.write_refusal for each in self._keyspace.stores_of(owner)):
            return 0
        return max(0, headroom_excess(owner))

    def _withdraw(self) -> None:
        """Let the members accept writes again where this node has room. It does not wait for the responses to earlier reports."""
        names = {name for _, name in self._capped}
        full = {name for name in names if self._excess(owner_of(self._keyspace, name))}
        for node_id, name in sorted(self._capped):
            if name in full:
                continue
            self._capped.discard((node_id, name))
            # The next excess must be reported even if it equals the last one.
            self._rounds[name].excess = 0
            peer = self._replicator.peers.get(node_id)
            if peer is not None and peer.link is not None:
                # If it is not sent, the report expires.
                with suppress(HyperCacheError):
                    peer.link.ask(replace(_WITHDRAWAL, store=name), lambda number, response: None)

    def _check(self, name: str, owner: Keyspace | Store, links: list[PeerLink]) -> None:
        last, now, limit = self._rounds.setdefault(name, _Round()), self._clock.seconds(), owner.maxmemory
        excess, step = self._excess(owner), min(limit // MEMORY_HEADROOM_SHARE + 1, MEMORY_STEP_MAX_BYTES)
        if not excess or (last.awaited and now < last.time + MEMORY_ROUND_SECONDS):
            return
        if not (last.evicted or 2 * abs(excess - last.excess) >= step or now >= last.time + MEMORY_REPORT_SECONDS):
            return
        if self._keyspace.free_garbage(owner):
            self._check_soon()
            return

        view = self._replicator.ring.view
        # Nodes that gain slots must not raise each other's reserves.
        is_growing = any(each.slots_of(each.table.length) != each.has(each.table.length) for each in (view, *view.stores.values()))
        report = MemoryReport(
            limit=limit,
            held=0 if is_growing or view.own_id not in view.live else owner.used_bytes(),
            room=max(0, self._keyspace.room_for_copies(owner)),
            wanted=min(excess + step, 4 * step),
            keys=sum([each.count for each in self._keyspace.stores_of(owner) if each.has_victims]),
            idle_ms=last.idle_ms,
            position=0,
            store=name,
        )
        own = self._primary.evict_share(view.own_id, report, int(self._wall() * 1000))
        self._send(report, _Round(now, excess, set(), own.evicted, own.idle_ms, own.idle_ms), links)

    def _send(self, report: MemoryReport, current: _Round, links: list[PeerLink]) -> None:
        self._rounds[report.store] = current
        for link in links:
            if (link.node_id, report.store) in self._in_flight:
                continue
            stream = self._inbound.by_node.get(link.node_id)
            position = 0 if stream is None else stream.position
            try:
                link.ask(replace(report, position=position), partial(self._on_response, link.node_id, report.store))
            except HyperCacheError:
                continue
            self._in_flight.add((link.node_id, report.store))
            current.awaited.add(link.node_id)
            if report.keys:
                self._capped.discard((link.node_id, report.store))
            else:
                self._capped.add((link.node_id, report.store))
        if not (current.awaited or report.store):
            self._keyspace.spares_own_keys = False

    def _on_response(self, node_id: int, name: str, number: int, response: Message | RequestError) -> None:
        current = self._rounds[name]
        self._in_flight.discard((node_id, name))
        current.awaited.discard(node_id)
        if isinstance(response, MemoryReportResponse):
            current.evicted += response.evicted
            current.idle_ms = max(current.idle_ms, response.idle_ms)
        if not current.awaited:
            if not name:
                self._keyspace.spares_own_keys = is_spared(current.own_idle_ms, current.idle_ms)
            self._check_soon()
