"""The quorum stores of feature levels below 8: the replay of their entries, and the raise."""

import pytest
from msgspec.structs import replace

from hypercache.cluster_state.commands import (
    AcceptLoss,
    Code,
    CreateStore,
    DropStore,
    EmptyStore,
    FoundCluster,
    MemberLevel,
    RaiseFeatureLevel,
    ReportKeys,
    SetSharding,
    SetStoreLimits,
)
from hypercache.cluster_state.feature_level import Announcement, lowest_level, obstacles, raise_of_old_data
from hypercache.cluster_state.plans import PlanData, encode_plan, target_layout_of
from hypercache.cluster_state.sharding import desired_layout
from hypercache.cluster_state.state import UNSHARDED_STORES, Layout, Level, Plan, Sharding, decode_state, encode_state
from tests.cluster_state.plane import CLUSTER, Plane, founded, node
from tests.cluster_state.test_losses import Ring


def with_old_store(level: int = 7) -> Ring:
    ring = Ring(3, level)
    ring.do(CreateStore("sure", "quorum"), CreateStore("fast", "async", eviction="lru"), CreateStore("bank", "raft"))
    return ring


def raise_level(ring: Ring) -> None:
    ring.do(RaiseFeatureLevel(8, tuple((each, ring.boot(each), UNSHARDED_STORES) for each in ring.state.members)))


def test_member_restart_bumps_the_ring_version_if_quorum_stores_exist() -> None:
    plane = founded(2)
    ring = plane.state.ring_version
    plane.apply(node(2, boot=2))
    plane.apply(node(2, boot=3))
    assert plane.state.ring_version == ring
    plane.apply(CreateStore("sure", "quorum"))
    assert plane.state.ring_version == ring + 1
    plane.apply(node(2, boot=4))
    plane.apply(node(2, boot=5))
    assert plane.state.ring_version == ring + 3


def test_member_restart_bumps_the_ring_version_from_level_6_on() -> None:
    plane = Plane()
    plane.apply(FoundCluster(CLUSTER, node(1), feature_level=6))
    plane.apply(node(2))
    ring = plane.state.ring_version
    plane.apply(node(2, boot=2))
    plane.apply(node(2, boot=3))
    assert plane.state.ring_version == ring + 2


def test_recreating_a_store_bumps_the_ring_version() -> None:
    plane = founded()
    plane.apply(CreateStore("sure", "quorum"))
    ring = plane.state.ring_version
    plane.apply(DropStore("sure"))
    plane.apply(CreateStore("sure", "quorum"))
    assert plane.state.ring_version == ring + 2


def test_accepting_loss_bumps_the_ring_version_and_keeps_the_store() -> None:
    plane = founded()
    plane.apply(CreateStore("sure", "quorum"))
    plane.apply(CreateStore("fast", "async"))
    before = plane.state
    assert plane.code(AcceptLoss("sure")) is Code.OK
    store = plane.state.stores["sure"]
    assert (store.created_index, store.accepted_index) == (before.stores["sure"].created_index, plane.index)
    assert plane.state.ring_version == before.ring_version + 1
    assert decode_state(encode_state(plane.state)) == plane.state
    assert plane.code(AcceptLoss("fast")) is Code.INVALID
    assert plane.code(AcceptLoss("none")) is Code.UNKNOWN


def test_emptying_a_store_recreates_it() -> None:
    plane = founded()
    plane.apply(CreateStore("sure", "quorum", 2))
    plane.apply(CreateStore("fast", "async"))
    before = plane.state
    assert plane.code(EmptyStore("sure")) is Code.OK
    store = plane.state.stores["sure"]
    assert (store.created_index, store.replicas) == (plane.index, 2)
    assert plane.state.ring_version == before.ring_version + 1
    assert plane.code(EmptyStore("fast")) is Code.INVALID
    assert plane.code(EmptyStore("none")) is Code.INVALID


def test_member_can_mark_itself_out_of_sync_and_in_sync_again() -> None:
    plane = founded()
    member = next(iter(plane.state.members.values()))
    assert member.is_in_sync
    assert plane.code(MemberLevel(member.node_id, member.boot, level=False)) is Code.OK
    assert not plane.state.members[member.node_id].is_in_sync
    assert plane.code(MemberLevel(member.node_id, member.boot + 1, level=False)) is Code.STALE
    assert plane.code(MemberLevel(member.node_id, member.boot)) is Code.OK
    assert plane.state.members[member.node_id].is_in_sync


@pytest.mark.parametrize(
    "command",
    [
        CreateStore("new", "quorum", eviction="lru"),
        CreateStore("new", "quorum", resolver="later-stamp"),
        SetStoreLimits("sure", eviction="lru"),
        SetSharding("sure", Sharding.OFF),
    ],
)
def test_an_option_of_async_is_refused_only_below_level_8(command) -> None:
    ring = with_old_store()
    assert ring.code(command) is Code.UNSUPPORTED
    raise_level(ring)
    assert ring.code(command) is Code.OK


def test_an_old_store_records_neither_sharding_nor_keys() -> None:
    ring = with_old_store()
    ring.do(CreateStore("new", "quorum", sharding=Sharding.ON), ReportKeys(("sure", "fast")), SetStoreLimits("sure", 1 << 20))
    assert (ring.state.sharding, ring.state.used_stores) == ({}, ("fast",))


@pytest.mark.parametrize("command", [EmptyStore("sure"), AcceptLoss("sure")])
def test_the_entries_of_the_old_protocol_are_refused_from_level_8(command) -> None:
    ring = with_old_store()
    raise_level(ring)
    assert ring.code(command) is Code.INVALID


def test_the_raise_changes_nothing_of_a_store_but_the_level_async() -> None:
    ring = with_old_store()
    before = ring.state.stores
    assert [ring.state.level_of(name) for name in ("default", "db5")] == [Level.ASYNC] * 2
    raise_level(ring)
    assert ring.state.stores == {**before, "fast": replace(before["fast"], level=Level.QUORUM)}
    assert [ring.state.level_of(name) for name in ("default", "db5")] == [Level.QUORUM] * 2
    assert decode_state(encode_state(ring.state)) == ring.state


def test_the_raise_without_an_old_store_needs_no_merge_and_no_ring_version() -> None:
    ring = with_old_store()
    ring.do(DropStore("sure"))
    version = ring.state.ring_version
    assert lowest_level(ring.state) == 7
    raise_level(ring)
    assert (ring.state.ring_version, ring.state.unmerged_stores, ring.state.unmerged_nodes) == (version, (), ())


def test_an_old_store_stays_sharded_although_a_layout_names_a_dropped_store_of_its_name() -> None:
    ring, stale = with_old_store(), Layout(("sure",))
    ring.state = replace(ring.state, layout=stale, plan=Plan(9, "", encode_plan(PlanData(ring.state.ring, stale))))
    raise_level(ring)
    assert ring.state.layout == target_layout_of(ring.state) == Layout()
    assert desired_layout(ring.state, ring.state.ring, 1).unsharded == ("default", "fast")


def test_an_old_store_is_unmerged_until_each_node_has_got_in_sync_or_has_left_the_ring() -> None:
    ring = with_old_store()
    raise_level(ring)
    ring.restart(1, 2, 3)
    ring.sync(1, level=False)
    assert (ring.state.unmerged_stores, ring.state.unmerged_nodes) == (("sure",), (1, 2, 3))
    ring.sync(1, 2)
    assert (ring.state.unmerged_stores, ring.state.unmerged_nodes) == (("sure",), (3,))
    ring.begin_plan(1, 2)
    ring.end_plan(1, 2)
    assert (ring.state.unmerged_stores, ring.state.unmerged_nodes) == ((), ())


@pytest.mark.parametrize("level", [0, 4, 5, 6, 7])
def test_old_data_is_raised_to_level_8_once_all_nodes_allow_it(level: int) -> None:
    ring = with_old_store(level)
    announced = {1: Announcement(2, 0, 8), 2: Announcement(2, 0, 8, hold=7)}
    assert obstacles(ring.state, announced) == {2: "has cluster.max_feature_level = 7", 3: "is down or runs an older release"}
    announced[3] = announced[1]
    assert raise_of_old_data(ring.state, announced) is None
    assert raise_of_old_data(ring.state, {1: announced[1], 3: announced[1]}) is None
    while command := raise_of_old_data(ring.state, dict.fromkeys(announced, announced[1])):
        ring.do(command)
    assert (ring.state.feature_level, ring.state.unmerged_stores) == (8, ("sure",))
