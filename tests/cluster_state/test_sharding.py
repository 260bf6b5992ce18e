"""The layout of a new cluster and a new store, and the end of the mode auto at feature level 8."""

import pytest
from msgspec.structs import replace

from hypercache.cluster_state.commands import (
    Code,
    Command,
    CreateStore,
    FoundCluster,
    RaiseFeatureLevel,
    RecordUse,
    ReportDatabases,
    SetDefaultSharding,
    SetSharding,
)
from hypercache.cluster_state.sharding import desired_layout, is_default_outdated, lacks_databases, mode_of
from hypercache.cluster_state.state import UNSHARDED_STORES, Layout, RingMember, Sharding, Use
from tests.cluster_state.plane import CLUSTER, Plane, node

ON, OFF, AUTO = Sharding.ON, Sharding.OFF, Sharding.AUTO


def cluster(size: int, level: int = 7, sharding: Sharding = OFF) -> Plane:
    plane = Plane()
    founder, *others = (node(number, capabilities=UNSHARDED_STORES) for number in range(1, size + 1))
    for command in (FoundCluster(CLUSTER, founder, feature_level=level, sharding=sharding, databases=2), *others):
        assert plane.code(command) is Code.OK
    plane.state = replace(plane.state, ring=tuple(RingMember(number, 1) for number in plane.state.members))
    return plane


def modes_after_raise(plane: Plane, *names: str) -> list[Sharding]:
    members = tuple((number, 1, UNSHARDED_STORES) for number in plane.state.members)
    assert plane.code(RaiseFeatureLevel(8, members)) is Code.OK
    return [mode_of(plane.state, name) for name in names]


@pytest.mark.parametrize(
    ("level", "sharding", "unsharded"), [(8, OFF, ("db1", "default", "new", "safe")), (8, ON, ()), (7, OFF, ())]
)
def test_a_new_cluster_and_a_new_store_have_their_layout_at_once_from_level_8(
    level: int, sharding: Sharding, unsharded: tuple[str, ...]
) -> None:
    plane = cluster(4, level, sharding)
    assert plane.code(CreateStore("new", "async")) is plane.code(CreateStore("safe", "quorum")) is Code.OK
    assert plane.state.layout == desired_layout(plane.state, plane.state.ring, 2) == Layout(unsharded)


def test_a_leader_with_fewer_databases_does_not_shard_the_others() -> None:
    state = cluster(3, 8).state
    assert desired_layout(state, state.ring, 1) == state.layout


def test_the_highest_number_of_databases_counts() -> None:
    plane = cluster(3, 8)
    assert [lacks_databases(plane.state, count) for count in (2, 4)] == [False, True]
    assert plane.code(ReportDatabases(4)) is plane.code(ReportDatabases(3)) is Code.OK
    assert not lacks_databases(plane.state, 4)
    assert desired_layout(plane.state, plane.state.ring, 2) == Layout(("db1", "db2", "db3", "default"))


def test_the_previous_release_gets_no_report_of_databases() -> None:
    plane = cluster(3)
    assert plane.code(SetDefaultSharding(2, OFF)) is Code.OK
    assert not lacks_databases(plane.state, 4)


def test_a_member_of_the_previous_release_can_still_unshard_a_store() -> None:
    plane = cluster(3)
    assert plane.code(RecordUse("db1", Use.SCRIPT)) is Code.OK
    assert desired_layout(plane.state, plane.state.ring, 2) == Layout(("db1",))


def test_the_raise_unshards_the_stores_that_every_node_holds() -> None:
    plane = cluster(3)
    for command in (CreateStore("all", "async"), CreateStore("two", "async", 2), SetSharding("db1", ON), SetSharding("db2", AUTO)):
        assert plane.code(command) is Code.OK
    assert modes_after_raise(plane, "default", "all", "db2", "two", "db1") == [OFF, OFF, OFF, ON, ON]


def test_the_raise_keeps_the_layout_of_a_larger_cluster_and_later_stores_are_unsharded() -> None:
    plane = cluster(3)
    for command in (CreateStore("cache", "async"), RecordUse("db1", Use.CROSS_SLOT), RecordUse("db2", Use.SCRIPT)):
        assert plane.code(command) is Code.OK
    assert plane.code(node(4, capabilities=UNSHARDED_STORES)) is Code.OK
    ring, used = (*plane.state.ring, RingMember(4, 1)), ("db1", "db2", "default")
    plane.state = replace(plane.state, ring=ring, layout=Layout(("db1",)), used_stores=used)
    assert modes_after_raise(plane, "default", "cache", "db2", "db1", "db3") == [ON, ON, ON, OFF, OFF]
    assert plane.code(CreateStore("later", "async")) is Code.OK
    assert desired_layout(plane.state, ring, 4) == Layout(("db1", "db3", "later"))


def test_the_raise_moves_no_database_before_the_nodes_have_reported_their_keys() -> None:
    assert modes_after_raise(cluster(4), "default", "db1", "db255") == [ON] * 3


def test_the_raise_keeps_a_default_that_an_operator_has_chosen() -> None:
    plane = cluster(3)
    assert plane.code(SetDefaultSharding(2, ON)) is Code.OK
    assert modes_after_raise(plane, "default") == [ON]


@pytest.mark.parametrize(
    "command",
    [RecordUse("db1", Use.SCRIPT), SetSharding("db1", AUTO), SetDefaultSharding(2, AUTO), CreateStore("s", "async", sharding=AUTO)],
)
def test_the_mode_auto_is_refused_after_the_raise(command: Command) -> None:
    assert cluster(3, 8).code(command) is Code.UNSUPPORTED


@pytest.mark.parametrize(("size", "sharding", "is_reported"), [(1, OFF, True), (4, OFF, False), (4, ON, True)])
def test_an_upgraded_member_with_the_default_setting_moves_no_keys(size: int, sharding: Sharding, is_reported: bool) -> None:
    state = cluster(size).state
    assert is_default_outdated(state, state.members[1], sharding) is is_reported
