"""When the leases for older ring versions have ended, as the leader computes it."""

import pytest

from hypercache.replication.quorum.model.leases import Durations, Ledger

A, B, C = (1, 1), (2, 1), (3, 1)
DURATIONS = {A: 1.0, B: 1.0, C: 2.0}


def test_only_the_leases_of_nodes_without_the_ring_version_count() -> None:
    ledger = Ledger(0.0)
    ledger.granted(A, 1.0, 10.0)
    ledger.granted(C, 2.0, 10.0)
    assert ledger.end_of_leases(5, DURATIONS) == pytest.approx(12.2)
    ledger.applied(C, 5)
    ledger.applied((1, 2), 5)
    assert ledger.end_of_leases(5, DURATIONS) == pytest.approx(11.1)
    assert ledger.end_of_leases(6, DURATIONS) == pytest.approx(12.2)


def test_earlier_leases_count_from_the_election_until_a_majority_has_reported() -> None:
    ledger = Ledger(10.0)
    ledger.contact_ended(1, 8.0, (1, 2, 3))
    ledger.contact_ended(4, 8.0, (1, 2, 3))
    assert ledger.end_of_leases(5, DURATIONS) == pytest.approx(12.2)
    ledger.contact_ended(2, 9.0, ())
    assert ledger.end_of_leases(5, DURATIONS) == pytest.approx(12.2)
    ledger.contact_ended(2, 9.0, (1, 2, 3))
    assert ledger.end_of_leases(5, DURATIONS) == pytest.approx(11.2)


def test_a_removed_node_counts_until_its_lease_has_ended() -> None:
    durations = Durations(2.0)
    durations.update({A: 1.0, B: 0.0, C: 5.0}, 0.0)
    for now, longest in ((10.0, 5.0), (15.4, 5.0), (15.6, 2.0)):
        durations.update({A: 1.0, B: 0.0}, now)
        assert durations.longest == longest
