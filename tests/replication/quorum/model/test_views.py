"""Synced epochs of replicas (consistency.md, rule 3) and leases (rule 4)."""

from hypercache.replication.quorum._limits import LEASE_GRANTS_WAITING_MAX_COUNT
from hypercache.replication.quorum.model.leases import MARGIN, Grants, Lease, successor_wait
from hypercache.replication.quorum.model.views import Acting, SlotViews

BOOTS = {1: 4, 2: 7}


def test_synced_epoch_never_decreases_unless_discarded() -> None:
    views = SlotViews()
    assert views.epoch_of(3) == 0
    views.reach(3, 9)
    views.reach(3, 5)
    assert views.epoch_of(3) == 9
    assert list(views.levels()) == [(3, 9)]
    views.discard(3)
    assert list(views.levels()) == []


def test_nodes_are_the_union_of_the_active_and_planned_lists() -> None:
    assert Acting(1, 1, 1, (1, 2, 3)).nodes == (1, 2, 3)
    assert Acting(1, 1, 1, (1, 2, 3), (4, 3, 1)).nodes == (1, 2, 3, 4)


def test_lease_starts_at_the_request_and_is_capped() -> None:
    lease = Lease(2.0)
    assert not lease.is_valid(0.0)
    lease.granted(10.0, 2.0)
    assert lease.is_valid(11.9)
    assert not lease.is_valid(12.0)
    lease.granted(9.0, 2.0)
    assert lease.is_valid(11.9)
    lease.granted(11.0, 60.0)
    assert not lease.is_valid(13.0)


def test_successor_wait_covers_clock_drift() -> None:
    assert successor_wait(100.0, 2.0) == 100.0 + 2.0 * MARGIN
    # A clock that loses 4 % against one that gains 4 %.
    assert 2.0 * MARGIN / 1.04 > 2.0 / 0.96


def test_request_is_granted_by_a_round_that_starts_after_it() -> None:
    grants = Grants(2.0)
    assert grants.begin_round() is None
    grants.ask(1, 4, 10, 100)
    first = grants.begin_round()
    grants.ask(2, 7, 10, 200)
    second = grants.begin_round()
    assert first is not None
    assert second is not None
    assert [(each.node_id, each.exchange) for each in grants.grant(first, 10, BOOTS)] == [(1, 100)]
    assert [(each.node_id, each.exchange) for each in grants.grant(second, 10, BOOTS)] == [(2, 200)]
    assert grants.begin_round() is None


def test_no_lease_for_a_stale_view_or_boot() -> None:
    grants = Grants(2.0)
    grants.ask(1, 4, 9, 100)
    grants.ask(1, 3, 10, 101)
    grants.ask(3, 1, 10, 102)
    grants.ask(1, 4, 10, 103)
    begun = grants.begin_round()
    assert begun is not None
    assert [each.seconds for each in grants.grant(begun, 10, BOOTS)] == [0.0, 0.0, 0.0, 2.0]


def test_requests_that_wait_are_bounded() -> None:
    grants = Grants()
    assert all(grants.ask(1, 4, 0, number) for number in range(LEASE_GRANTS_WAITING_MAX_COUNT))
    assert not grants.ask(1, 4, 0, 0)
