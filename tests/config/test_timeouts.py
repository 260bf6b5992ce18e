"""The settings that follow from ``cluster.failover_after``."""

import pytest

from hypercache.config import Settings, load_settings
from hypercache.config.sections import ClusterSettings
from hypercache.errors import ConfigurationError
from hypercache.raft_driver.settings import raft_options
from hypercache.replication._limits import LEASE_MARGIN


def test_derived_values_equal_the_declared_defaults() -> None:
    assert load_settings() == load_settings(overrides=["cluster.failover_after=1.2"]) == Settings()


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("cluster.failover_after=0.6", (0.6, 0.25, 0.15, 0.5)),
        ("cluster.failover_after=3", (3, 0.5, 0.75, 1)),
        ("cluster.heartbeat=2", (4.8, 2, 1.2, 1)),
        ("cluster.heartbeat=0.1", (1.2, 0.1, 0.3, 1)),
        ("cluster.failover_after=0.6 cluster.heartbeat=0.1 replication.lease=5 raft.election=3", (0.6, 0.1, 5, 3)),
        ("cluster.failover_after=0.6 raft.lease=true", (0.6, 0.25, 0.15, 1)),
    ],
)
def test_only_the_settings_that_are_not_given_are_derived(given: str, expected: tuple[float, ...]) -> None:
    found = load_settings(overrides=given.split())
    assert (found.cluster.failover_after, found.cluster.heartbeat, found.replication.lease, found.raft.election) == expected


@pytest.mark.parametrize("seconds", [0.5, 0.77, 1.2, 2, 60])
def test_a_node_stops_before_a_member_of_any_release_replaces_it(seconds: float) -> None:
    found = load_settings(overrides=[f"cluster.failover_after={seconds}"])
    cluster, replaced_after = found.cluster, min(seconds, 2.0)
    assert cluster.suspicion_seconds * LEASE_MARGIN <= replaced_after
    assert cluster.stall_seconds + cluster.heartbeat <= replaced_after
    assert found.replication.lease * LEASE_MARGIN <= min(seconds, 2.2)
    assert raft_options(found).election_ticks == 10


def test_a_heartbeat_that_is_too_slow_is_refused() -> None:
    with pytest.raises(ConfigurationError, match=r"failover_after = 1 must be at least 2\.4 times cluster\.heartbeat = 0\.5"):
        load_settings(overrides=["cluster.failover_after=1", "cluster.heartbeat=0.5"])


def test_a_value_that_is_meant_as_milliseconds_is_refused_with_advice_that_works() -> None:
    with pytest.raises(ConfigurationError, match='at most 60; for milliseconds write "1200ms"'):
        load_settings(overrides=["cluster.failover_after=1200"])
    assert load_settings(overrides=["cluster.failover_after=1200ms"]) == Settings()
    assert load_settings(overrides=["cluster.heartbeat=100"]).cluster.failover_after == 240


def test_a_section_that_is_built_directly_has_usable_timeouts() -> None:
    built, loaded = ClusterSettings(heartbeat=2.0), load_settings(overrides=["cluster.heartbeat=2"]).cluster
    assert (built.stall_seconds, built.suspicion_seconds) == (loaded.stall_seconds, loaded.suspicion_seconds) == (1.0, 3.0)
    assert built.failover_seconds == loaded.failover_after
