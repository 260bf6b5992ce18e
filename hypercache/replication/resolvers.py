"""Registry of a node's conflict resolver plug-ins, for stores that keep version vectors."""

from functools import partial
from typing import TYPE_CHECKING

from twisted.logger import Logger

from hypercache.changes.merge import ConflictResolver
from hypercache.changes.version_vectors import LaterStamp
from hypercache.limits import REPORTS_SECONDS
from hypercache.net.log_limiter import LogLimiter

if TYPE_CHECKING:
    from collections.abc import Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.version_vectors import Resolver

_log = Logger()


class ConflictResolvers:
    """Looks up conflict resolvers by name.

    Args:
        tiered: whether this node uses the storage tier, which does not store version vectors.
    """

    def __init__(self, resolvers: Mapping[str, Resolver], clock: IReactorTime, *, tiered: bool = False) -> None:
        self._resolvers = {LaterStamp.name: LaterStamp(), **resolvers}
        self._tiered = tiered
        self._clock = clock
        # By store: the earliest time at which conflicts are logged again.
        self._silent_until: dict[str, float] = {}
        self._errors = LogLimiter(_log, clock, "conflict resolver errors")

    def refusal(self, name: str) -> str:
        """Return the reason why a store cannot be created with this resolver, or an empty string if it can."""
        if self._tiered:
            return "a store in the storage tier keeps no version vectors; leave CONFLICT out, or persist otherwise"
        if name not in self._resolvers:
            return f"unknown conflict resolver '{name}'; there are: {', '.join(sorted(self._resolvers))}"
        return ""

    def of(self, store: str, name: str) -> ConflictResolver:
        """Return a store's `ConflictResolver` for the named plug-in. Logs an error if the plug-in is not installed."""
        resolver = self._resolvers.get(name)
        if resolver is None:
            _log.error(
                "store {store} has the conflict resolver {resolver}, which this node lacks: it refuses concurrent versions "
                "until the plug-in is installed and the node is restarted",
                store=store,
                resolver=name,
            )
        if self._tiered:
            _log.error("store {store} keeps version vectors, which the storage tier loses with each restart", store=store)
        return ConflictResolver(name, resolver, partial(self._failed, store, name), partial(self._log_conflicts, store))

    def _log_conflicts(self, store: str, count: int) -> None:
        """Log the conflict count, rate-limited."""
        now = self._clock.seconds()
        if now >= self._silent_until.get(store, 0.0):
            self._silent_until[store] = now + REPORTS_SECONDS
            _log.info(
                "store {store}: merging concurrent writes, {count} so far",
                store=store,
                count=count,
            )

    def _failed(self, store: str, name: str, problem: str) -> None:
        self._errors.error(
            "the conflict resolver {resolver} of store {store} failed, so the later stamp wins: {problem}",
            resolver=name,
            store=store,
            problem=problem,
        )
