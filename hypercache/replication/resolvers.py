"""The conflict resolvers of a node, and what decides with them for each store that keeps version vectors."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.logger import Logger

from hypercache.changes.merge import ConflictResolver
from hypercache.changes.version_vectors import LaterStamp
from hypercache.limits import REPORTS_SECONDS
from hypercache.net.log_limiter import FloodGate

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.changes.version_vectors import Resolver

_log = Logger()


class ConflictResolvers:
    """Finds resolvers by name.

    Args:
        tiered: whether this node keeps its stores in the storage tier, which knows no vectors.
    """

    def __init__(self, resolvers: Mapping[str, Resolver], clock: Any, *, tiered: bool = False) -> None:
        self._resolvers = {LaterStamp.name: LaterStamp(), **resolvers}
        self._tiered = tiered
        self._clock = clock
        # By store: when conflicts are worth another line in the log.
        self._silent_until: dict[str, float] = {}
        self._faults = FloodGate(_log, clock, "faults of conflict resolvers")

    def refusal(self, name: str) -> str:
        """Return why no store can be made with a resolver; empty where one can."""
        if self._tiered:
            return "a store in the storage tier keeps no version vectors; leave CONFLICT out, or persist otherwise"
        if name not in self._resolvers:
            return f"unknown conflict resolver '{name}'; there are: {', '.join(sorted(self._resolvers))}"
        return ""

    def of(self, store: str, name: str) -> ConflictResolver:
        """Return what decides for a store, by the name of its resolver; where this node has none of that name the log says so."""
        resolver = self._resolvers.get(name)
        if resolver is None:
            _log.error(
                "store {store} has the conflict resolver {resolver}, which this node lacks: it takes the later stamp "
                "until the plug-in is installed and the node is started again",
                store=store,
                resolver=name,
            )
        if self._tiered:
            _log.error("store {store} keeps version vectors, which the storage tier loses with each restart", store=store)
        return ConflictResolver(name, resolver, partial(self._failed, store, name), partial(self._counted, store))

    def _counted(self, store: str, count: int) -> None:
        """Log that there are conflicts, now and then."""
        now = self._clock.seconds()
        if now >= self._silent_until.get(store, 0.0):
            self._silent_until[store] = now + REPORTS_SECONDS
            _log.info(
                "store {store}: writes that knew nothing of each other are merged, {count} so far",
                store=store,
                count=count,
            )

    def _failed(self, store: str, name: str, fault: str) -> None:
        self._faults.error(
            "the conflict resolver {resolver} of store {store} failed, and the later stamp is taken: {fault}",
            resolver=name,
            store=store,
            fault=fault,
        )
