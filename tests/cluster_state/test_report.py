"""The cluster status report."""

import json

import msgspec

from hypercache.cluster.clients.member_commands import member_facts
from hypercache.cluster_state.commands import BeginPlan, CreateStore, SetMemberState
from hypercache.cluster_state.feature_level import Announcement
from hypercache.cluster_state.plans import PlanData, encode_plan
from hypercache.cluster_state.report import GroupStatus, status_report
from hypercache.cluster_state.ring_actions import PlanProgress
from hypercache.cluster_state.state import ControlState, MemberState, NodeKind, RingMember
from tests.cluster_state.plane import CLUSTER, founded, node


def test_leader_report_has_all_fields() -> None:
    plane = founded(3)
    plane.apply(node(4, node_type=NodeKind.PROXY))
    plane.apply(SetMemberState(3, MemberState.DOWN, "suspected by 1, 2"))
    plane.apply(CreateStore("bank", "raft", ttl_ms=5))
    target = (RingMember(1, 128), RingMember(2, 64))
    plane.apply(BeginPlan("a node joined", encode_plan(PlanData(target))))
    status = GroupStatus(
        1,
        "n1",
        role="leader",
        leader=1,
        term=4,
        commit=90,
        applied=89,
        voters=(1, 2),
        learners=(3,),
        match={2: 88, 3: 5},
        suspects={3: {2, 1}},
        phi={2: 0.123, 3: float("inf")},
        progress={2: PlanProgress(plane.index, 1, 3, 9, 40, 4000), 3: PlanProgress(plane.index - 1, 1, 9, 9)},
        slots={1: 16384},
    )
    report = status_report(plane.state, status)
    assert report["cluster_id"] == CLUSTER
    assert report["node"] == {
        "id": 1,
        "name": "n1",
        "role": "leader",
        "term": 4,
        "commit": 90,
        "applied": 89,
        "disk_full": False,
    }
    assert (report["leader"], report["ring_version"], report["version"]) == (1, 6, 7)
    assert (report["voters"], report["outgoing"], report["learners"]) == ([1, 2], [], [3])
    rows = [(each["id"], each["state"], each["role"], each["match"], each["phi"]) for each in report["members"]]
    assert rows == [
        (1, "joining", "leader", 90, 0.0),
        (2, "joining", "voter", 88, 0.12),
        (3, "down", "learner", 5, 1000.0),
        (4, "joining", "none", None, 0.0),
    ]
    assert report["members"][2]["suspected_by"] == [1, 2]
    assert report["members"][2]["reason"] == "suspected by 1, 2"
    assert report["members"][3]["type"] == "proxy"
    assert report["stores"] == [
        {"name": "bank", "level": "raft", "replicas": 0, "maxmemory": 0, "eviction": "none", "ttl_ms": 5, "resolver": ""},
    ]
    assert [(each["vnodes"], each["level"], each["slots"]) for each in report["members"][:2]] == [
        (128, True, 16384),
        (128, False, None),
    ]
    assert (report["replicas"], report["ring"]) == (3, [{"id": 1, "vnodes": 128}])
    assert report["plan"] == {
        "index": plane.index,
        "reason": "a node joined",
        "target": [{"id": 1, "vnodes": 128}, {"id": 2, "vnodes": 64}],
        "progress": [{"id": 2, "slots_done": 3, "slots_total": 9, "records": 40, "bytes": 4000}],
    }
    assert json.loads(json.dumps(report, allow_nan=False)) == report


def test_follower_reports_no_match_index_and_outgoing_voters_as_voters() -> None:
    state = founded(2).state
    report = status_report(state, GroupStatus(2, leader=1, voters=(1,), outgoing=(1, 2)))
    assert [(each["role"], each["match"]) for each in report["members"]] == [("leader", None), ("voter", None)]


def test_a_node_without_a_cluster_has_a_report_too() -> None:
    report = status_report(ControlState(), GroupStatus(5))
    assert (report["cluster_id"], report["leader"], report["members"], report["plan"]) == (0, 0, [], None)
    assert msgspec.json.decode(msgspec.json.encode(report)) == report


def test_a_member_that_is_down_is_not_in_sync() -> None:
    plane = founded(2)
    plane.apply(SetMemberState(1, MemberState.DOWN))
    assert status_report(plane.state, GroupStatus(2))["members"][0]["level"] is False
    assert not member_facts(plane.state, plane.state.members[1], 0, own_id=2).is_in_sync


def test_a_member_is_not_in_sync_while_its_restart_is_not_committed() -> None:
    state = founded(2).state
    reports = (status_report(state, GroupStatus(2, announced={1: Announcement(boot, 0, 5)})) for boot in (1, 2))
    assert [each["members"][0]["level"] for each in reports] == [True, False]
