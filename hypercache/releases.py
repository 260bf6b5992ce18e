"""Feature levels: one number for the messages, log entries and files that a release understands."""

from typing import Final

from hypercache.version import __version__

RELEASES: Final = {
    0: "0.1.0",
    4: "0.4.0",
    5: "0.5.0",
    6: "0.6.0",
    7: "0.7.0",
    8: "0.8.0",
}
"""The first release of each feature level. A release adds a level if older members could not understand it.

0.1.0 neither announces nor commits one. The levels 1 to 3 name the formats of its three builds.
"""

FEATURE_LEVEL: Final = max(RELEASES)
"""The feature level of this release."""

LOWEST_LEVEL: Final = FEATURE_LEVEL - 1
"""The lowest level at which a cluster runs. One with older data first raises itself (`hypercache.cluster.control.level_raise`)."""

UPGRADE_PATH: Final = (
    f"release {RELEASES[FEATURE_LEVEL]} does not run with older members below feature level {LOWEST_LEVEL}; "
    f"upgrade through {RELEASES[LOWEST_LEVEL]} without a hold, or stop all nodes and start them on {RELEASES[FEATURE_LEVEL]}"
)
"""Why this release refuses a running cluster below `LOWEST_LEVEL`."""

QUORUM_UPGRADE_PATH: Final = (
    f"the cluster has a quorum store, so release {RELEASES[FEATURE_LEVEL]} does not run with older members; "
    f"stop all nodes and start them on {RELEASES[FEATURE_LEVEL]}, without cluster.max_feature_level"
)
"""Why this release refuses a running cluster that has a `quorum` store below `COMMITS_LEVEL`."""

FIRST_COMMITTED_LEVEL: Final = 4
"""The first level that a Raft log or a data directory can record."""

COPY_HISTORIES_LEVEL: Final = 6
"""From this level on, release 0.7.0 keeps a history of each copy, and no failover records (`hypercache.cluster_state.old_logs`)."""

USER_SOURCES_LEVEL: Final = 8
"""From this level on, the cluster records each member's users file and passwords (docs/guide/users.md)."""

EXPLICIT_SHARDING_LEVEL: Final = 8
"""The level from which no store has the sharding mode ``auto``, and a new store is unsharded without a plan."""

COMMITS_LEVEL: Final = 8
"""From this level on, `quorum` is the default and is replicated like `async`, and a primary waits for a joining replica."""

WAITING_SLOTS_LEVEL: Final = 8
"""From this level on, a slot waits for the holders that may have its committed writes (`hypercache.cluster_state.elections`)."""

XSETID_CHECK_LEVEL: Final = 8
"""From this level on, XSETID in a `raft` store refuses an ID below the highest deleted one (`hypercache.raft_stores.batches`)."""

LOSS_REPORTS_LEVEL: Final = 8
"""A member of a release with this level reports the pub/sub messages that another one may have missed."""

GROWING_TOTAL_LEVEL: Final = 8
"""From this level on, only the last chunk of a value in a snapshot states its whole size (docs/internals/durability.md)."""

FAST_FAILOVER_LEVEL: Final = 6
"""From this level on, each member records its own timeouts, and a closed port starts a failover (docs/internals/failover.md)."""

FEATURE_LEVEL_MAX: Final = 255
"""Hello carries a level in one byte."""


def upgrade_path(lowest_level: int) -> str:
    """Return why this release refuses a running cluster that is below its lowest level."""
    return QUORUM_UPGRADE_PATH if lowest_level > LOWEST_LEVEL else UPGRADE_PATH


def describe_level(level: int) -> str:
    """Name a feature level and its release, for messages."""
    return f"feature level {level} (release {RELEASES.get(level) or f'newer than {__version__}'})"
