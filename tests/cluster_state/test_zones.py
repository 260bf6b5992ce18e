"""Zones keep the replicas of a slot and the voters apart."""

from collections import Counter

import pytest
from msgspec.structs import replace

from hypercache.cluster_state.commands import BeginPlan, Code, EndPlan, SetMemberState, UpdateMember
from hypercache.cluster_state.leader_actions import ChangeGroup, Policy, next_action
from hypercache.cluster_state.ring_actions import RingView, desired_ring, next_ring_action
from hypercache.cluster_state.state import ZONES, MemberState, decode_state, encode_state
from hypercache.ring import SlotTable
from tests.cluster_state.plane import Plane, founded, node
from tests.cluster_state.test_leader_actions import cluster

VIEW = RingView(range(1, 10), {}, 60.0, {})


def zoned(zones: str) -> Plane:
    """Return a cluster whose ring has node 1 only. Each letter is the zone of a node."""
    plane = founded()
    for node_id, zone in enumerate(zones, 1):
        for command in node(node_id, capabilities=ZONES), UpdateMember(node_id, zone=zone), SetMemberState(node_id, MemberState.UP):
            assert plane.code(command) is Code.OK
    return plane


def begin(plane: Plane) -> BeginPlan:
    command = next_ring_action(plane.state, VIEW)
    assert isinstance(command, BeginPlan)
    assert plane.code(command) is Code.OK
    return command


def rebalance(plane: Plane) -> str:
    reason = begin(plane).reason
    assert plane.code(EndPlan(plane.index, done=True)) is Code.OK
    return reason


@pytest.mark.parametrize(("zones", "copies"), [("aabbcc", [1, 1, 1]), ("aaaabc", [1, 1, 1]), ("aaabbb", [1, 2]), ("aaab", [1, 2])])
def test_replicas_are_spread_and_primaries_stay(zones: str, copies: list[int]) -> None:
    plane = zoned(zones)
    rebalance(plane)
    ring = decode_state(encode_state(plane.state)).ring
    table = SlotTable.of(ring, 3)
    assert all(sorted(Counter(zones[node - 1] for node in order).values()) == copies for order in table.orders)
    assert [order[:1] for order in table.lists] == list(SlotTable.of([replace(each, zone=0) for each in ring], 1).lists)
    assert [order[:3] for order in SlotTable.of(ring, 5).lists] == list(table.lists)


@pytest.mark.parametrize("zones", ["aaaa", "abcd"])
def test_zones_without_effect_stay_out_of_the_ring_and_admit_older_nodes(zones: str) -> None:
    plane = zoned(zones)
    rebalance(plane)
    assert not any(each.zone for each in plane.state.ring)
    assert plane.code(node(9)) is Code.OK


def test_only_a_change_of_the_grouping_moves_data() -> None:
    plane = zoned("aabc")
    rebalance(plane)
    plane.apply(UpdateMember(4, zone="d"))
    assert next_ring_action(plane.state, VIEW) is None
    plane.apply(UpdateMember(4, zone="b"))
    assert rebalance(plane) == "the zones have changed"


def test_older_release_never_shares_a_new_ring_with_zones() -> None:
    plane = zoned("aabb")
    begin(plane)
    assert plane.code(node(9)) is Code.INVALID
    assert plane.code(node(4, boot=2)) is Code.OK
    assert plane.state.plan is not None
    assert next_ring_action(plane.state, VIEW) == EndPlan(plane.state.plan.index, done=False)
    assert not any(each.zone for each in desired_ring(plane.state, VIEW))


@pytest.mark.parametrize(
    ("zones", "limit", "wanted"),
    [("aaabbc", 3, "146"), ("aaabc", 7, "145"), ("aabbcc", 7, "12345"), ("aaab", 7, "124"), ("aaaa", 7, "123")],
)
def test_voters_are_spread_and_then_stay(zones: str, limit: int, wanted: str) -> None:
    def change(voters: str) -> str:
        state, view = cluster("u" * len(zones), voters, "".join(each for each in "123456"[: len(zones)] if each not in voters))
        members = {node_id: replace(member, zone=zones[node_id - 1]) for node_id, member in state.members.items()}
        action = next_action(replace(state, members=members), view, Policy(voters=limit))
        return "".join(map(str, action.voters)) if isinstance(action, ChangeGroup) else voters

    assert change("123") == change(wanted) == wanted
