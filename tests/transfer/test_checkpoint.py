"""The rules that say whether a cluster still has an import's writes."""

import pytest

from hypercache.resp.commands.cluster.continuity import Continuity
from hypercache.transfer.checkpoint import ClusterReport


def report(run_ids, **changes):
    """Report on five owners with three copies of each key. Each letter is a reachable node."""
    fields = {"is_in_sync": True, "failover_ms": 0, "owners": 5, "has_slots": True, "replicas": 2, "evicted": 0}
    fields |= {"floors": {}, "local_flushes": 0, "acknowledged": 2, **changes}
    return ClusterReport(tuple(Continuity(each, importers=[], **fields) for each in run_ids))


@pytest.mark.parametrize(
    ("before", "after", "survives"),
    [("abcde", "abc", True), ("abcde", "abXYZ", False), ("abcd", "abc", True), ("abcd", "abXY", False)],
)
def test_data_survives_the_loss_of_fewer_nodes_than_it_had_copies(before, after, survives):
    assert report(after).has_data_of(report(before)) is survives


def test_lost_restarted_or_returned_node_is_a_failover_but_a_new_one_is_not():
    later = [report("ab"), report("abX"), report("abc", failover_ms=1), report("abcd")]
    assert [each.had_failover_since(report("abc")) for each in later] == [True, True, True, False]


def test_evictions_are_counted_across_restarts_and_resets():
    assert report("aX", evicted=7).evicted_since(report("ab", evicted=5)) == 2 + 7
    assert report("a", evicted=1).evicted_since(report("a", evicted=5)) == 1


def test_only_a_higher_floor_or_count_is_a_flush():
    later = [report("a", floors={0: "2"}), report("a", floors={3: "1"}), report("a", local_flushes=1), report("X")]
    assert [each.was_flushed_since(report("a", floors={0: "1"})) for each in later] == [True, True, True, False]


def test_writes_are_replicated_when_every_replica_that_must_be_alive_has_them():
    reports = [report("abcde"), report("abcde", acknowledged=1), report("abcd", acknowledged=1), report("abcd", acknowledged=0)]
    assert [each.is_replicated for each in reports] == [True, False, True, False]
