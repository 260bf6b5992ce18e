"""Quorum stores in the cluster state: plans, ring versions and accepted data loss."""

from typing import TYPE_CHECKING

import msgspec
import pytest

from hypercache.cluster_state.commands import (
    AcceptLoss,
    Code,
    CreateStore,
    DropStore,
    EmptyStore,
    EndPlan,
    FoundCluster,
    MemberLevel,
)
from hypercache.cluster_state.ring_actions import PlanProgress, next_ring_action
from hypercache.cluster_state.state import Level, StoreDefinition, decode_state, encode_state
from tests.cluster_state.plane import CLUSTER, Plane, founded, node
from tests.cluster_state.test_ring_actions import PLAN, cluster

if TYPE_CHECKING:
    from hypercache.cluster_state.ring_actions import RingView
    from hypercache.cluster_state.state import ControlState

VERSION = 9


def sure(states: str, ring: str, plan: str, ready: dict[int, int]) -> tuple[ControlState, RingView]:
    """Return a cluster with a quorum store. `ready` maps each ready node to the ring version it reported."""
    state, view = cluster(states, ring, plan, drained="".join(set(ring) - set(plan)))
    store = StoreDefinition("sure", Level.QUORUM)
    progress = {each: PlanProgress(PLAN, 5, 7, 7, view=version) for each, version in ready.items()}
    return (
        msgspec.structs.replace(state, stores={"sure": store}, ring_version=VERSION),
        msgspec.structs.replace(view, progress=progress),
    )


def end_of(*arguments: object) -> EndPlan | None:
    action = next_ring_action(*sure(*arguments))  # type: ignore[arg-type]
    assert action is None or isinstance(action, EndPlan)
    return action


def test_plan_completes_in_the_version_in_which_all_were_ready() -> None:
    action = end_of("uuu", "12", "123", dict.fromkeys((1, 2, 3), VERSION))
    assert action is not None
    assert (action.done, action.view) == (True, VERSION)


@pytest.mark.parametrize("late", [1, 2, 3])
def test_readiness_in_another_version_does_not_count(late: int) -> None:
    assert end_of("uuu", "12", "123", {**dict.fromkeys((1, 2, 3), VERSION), late: VERSION - 1}) is None


def test_node_giving_up_slots_must_be_ready_too() -> None:
    assert end_of("uuu", "123", "12", dict.fromkeys((1, 2), VERSION)) is None
    assert end_of("uuu", "123", "12", dict.fromkeys((1, 2, 3), VERSION)) is not None
    # A dead node is not waited for.
    assert end_of("uud", "123", "12", dict.fromkeys((1, 2), VERSION)) is not None


def test_end_of_a_plan_is_stale_in_another_version() -> None:
    state, view = sure("uuu", "12", "123", dict.fromkeys((1, 2, 3), VERSION))
    plane = founded()
    plane.state = state
    action = next_ring_action(state, view)
    assert isinstance(action, EndPlan)
    assert plane.code(msgspec.structs.replace(action, view=VERSION - 1)) is Code.STALE
    assert plane.code(action) is Code.OK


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
    assert plane.code(EmptyStore("none")) is Code.UNKNOWN


def test_member_can_mark_itself_out_of_sync_and_in_sync_again() -> None:
    plane = founded()
    member = next(iter(plane.state.members.values()))
    assert member.is_in_sync
    assert plane.code(MemberLevel(member.node_id, member.boot, level=False)) is Code.OK
    assert not plane.state.members[member.node_id].is_in_sync
    assert plane.code(MemberLevel(member.node_id, member.boot + 1, level=False)) is Code.STALE
    assert plane.code(MemberLevel(member.node_id, member.boot)) is Code.OK
    assert plane.state.members[member.node_id].is_in_sync
