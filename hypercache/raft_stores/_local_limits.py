"""Applies the limits in the cluster state to the stores that no Raft log drives."""

from contextlib import suppress
from typing import TYPE_CHECKING

from hypercache.cluster_state.old_logs import old_quorum
from hypercache.cluster_state.remotes import covers
from hypercache.cluster_state.sharding import is_numbered
from hypercache.cluster_state.state import ControlState, Level, Role
from hypercache.errors import ConfigurationError
from hypercache.store import policy_named
from hypercache.store.eviction import NO_EVICTION

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.store import EvictionPolicy, Keyspace, Store


class LocalLimits:
    """Keeps MAXMEMORY, EVICTION and TTL of the ``async`` and ``quorum`` stores current, and the tombstones of unmerged stores.

    A starting node replays past limits, and a lower one would evict keys. So the limits of ``recovered``, the last state in its
    log, apply until ``is_replayed`` is true for a state.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        policies: Mapping[str, EvictionPolicy],
        recovered: ControlState | None,
        is_replayed: Callable[[ControlState], bool],
    ) -> None:
        self._keyspace = keyspace
        self._policies = policies
        self._recovered = recovered
        self._is_replayed = is_replayed
        self._databases: set[str] = set()  # the numbered stores that have been given limits
        if recovered is not None:
            # Before the stores are loaded.
            keyspace.created.subscribe(lambda store: _pin_tombstones(store, self._recovered or ControlState()))

    def start(self) -> None:
        """Apply the recovered limits, because a single node serves before its replay. Call it once the stores are loaded."""
        if self._recovered is not None:
            self._apply(ControlState())

    def recovered_policy(self, store: Store) -> EvictionPolicy:
        """Return the eviction policy of a store that is being loaded. In doubt, it is ``none``."""
        state = self._recovered or ControlState()
        if _is_copy(state, store.name) or not (is_numbered(store.name) or store.name in state.stores):
            return NO_EVICTION
        name = state.limits_of(store.name).eviction
        return self._policies.get(name, NO_EVICTION) if name else self._keyspace.policy

    def changed(self, before: ControlState, after: ControlState) -> None:
        """Apply a new cluster state, whose stores must be defined already (`ClusterMachine.on_control`)."""
        if self._recovered is not None and self._is_replayed(after):
            self._recovered = None
        elif _inputs_of(before) == _inputs_of(after):
            return
        self._apply(after)

    def _apply(self, state: ControlState) -> None:
        latest = self._recovered or state
        self._databases.update(latest.database_limits)
        for name in sorted(self._databases):
            self._set(self._keyspace.by_name(name, create=True), latest)
        for name, definition in state.stores.items():
            if definition.level is not Level.RAFT:
                self._set(self._keyspace.stores.get(name), latest if name in latest.stores else state)

    def _set(self, store: Store | None, state: ControlState) -> None:
        if store is None:
            return
        _pin_tombstones(store, state)
        limits, policy = state.limits_of(store.name), None
        # If this node lacks the plug-in of a policy, its default one applies.
        with suppress(ConfigurationError):
            policy = policy_named(limits.eviction, self._policies) if limits.eviction else None
        # Only the source enforces MAXMEMORY. A copy needs a little more, or has fewer nodes.
        maxmemory = 0 if _is_copy(state, store.name) else limits.maxmemory
        self._keyspace.set_limits(store, maxmemory=maxmemory, policy=policy, ttl_ms=limits.ttl_ms)


def _inputs_of(state: ControlState) -> tuple[object, ...]:
    return state.stores, state.database_limits, state.remotes, state.unmerged_stores


def _pin_tombstones(store: Store, state: ControlState) -> None:
    """Only a tombstone keeps a deleted key from returning in the merge (`hypercache.cluster_state.old_logs.old_quorum`)."""
    store.pin_tombstones(is_pinned=store.name in state.unmerged_stores or store.name in old_quorum.stores(state))


def _is_copy(state: ControlState, name: str) -> bool:
    return any(each.role is Role.STANDBY and covers(state, each, name) for each in state.remotes.values())
