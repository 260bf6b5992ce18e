"""The defaults that follow from ``cluster.failover_after`` (docs/internals/failover.md). A value that is given always stands."""

from typing import Any, Final

from hypercache.config._limits import (
    DEFAULT_LEASE_SECONDS,
    DERIVED_LEASE_MAX_SECONDS,
    RAFT_ELECTION_SECONDS,
    RAFT_HEARTBEAT_SECONDS,
)
from hypercache.errors import ConfigurationError
from hypercache.limits import FAILOVER_AFTER_SECONDS, HEARTBEAT_INTERVAL_SECONDS

_HEARTBEATS: Final = FAILOVER_AFTER_SECONDS / HEARTBEAT_INTERVAL_SECONDS
"""The fewest heartbeat intervals in ``cluster.failover_after``. A healthy link can be silent for almost two."""

_LONGEST_SECONDS: Final = 60
"""A longer ``cluster.failover_after`` is probably meant as milliseconds, unless the heartbeat requires it."""

DERIVED_SETTINGS: Final = ("cluster.heartbeat", "replication.lease", "raft.heartbeat", "raft.election")
"""The settings whose defaults `derive_timeouts` computes from ``cluster.failover_after``."""


def derive_timeouts(sections: dict[str, dict[str, Any]]) -> None:
    """Add the derived values to the given ones, which are by section and key. Raises ConfigurationError for a conflict."""
    cluster, replication, raft = (sections.setdefault(name, {}) for name in ("cluster", "replication", "raft"))
    shortest = round(_HEARTBEATS * cluster.get("heartbeat", 0.0), 3)
    seconds: float = cluster.setdefault("failover_after", max(FAILOVER_AFTER_SECONDS, shortest))
    if seconds < shortest:
        raise ConfigurationError(
            f"cluster.failover_after = {seconds:g} must be at least {_HEARTBEATS:g} times "
            f"cluster.heartbeat = {cluster['heartbeat']:g}: one late heartbeat must not cause a failover"
        )
    if seconds > max(_LONGEST_SECONDS, 2 * shortest):
        raise ConfigurationError(
            f"cluster.failover_after = {seconds:g} is in seconds, and must be at most {_LONGEST_SECONDS}; "
            f'for milliseconds write "{seconds:g}ms"'
        )

    def scaled(default: float, longest: float) -> float:
        return min(longest, round(default * seconds / FAILOVER_AFTER_SECONDS, 3))

    cluster.setdefault("heartbeat", scaled(HEARTBEAT_INTERVAL_SECONDS, HEARTBEAT_INTERVAL_SECONDS))
    replication.setdefault("lease", scaled(DEFAULT_LEASE_SECONDS, DERIVED_LEASE_MAX_SECONDS))
    # With `raft.lease`, all members need the same election timeout.
    if not (raft.get("lease") or raft.keys() & {"heartbeat", "election"}):
        raft["heartbeat"] = scaled(RAFT_HEARTBEAT_SECONDS, RAFT_HEARTBEAT_SECONDS)
        raft["election"] = scaled(RAFT_ELECTION_SECONDS, RAFT_ELECTION_SECONDS)
