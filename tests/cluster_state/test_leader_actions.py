"""Table tests of the leader's next membership action."""

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from hypercache.cluster_state.commands import EndPlan, RemoveMember, SetMemberState
from hypercache.cluster_state.leader_actions import ChangeGroup, GroupView, LeaderAction, Policy, next_action
from hypercache.cluster_state.members import set_state
from hypercache.cluster_state.plans import PlanData, encode_plan
from hypercache.cluster_state.state import ControlState, Member, MemberState, NodeKind, Plan, RingMember
from hypercache.cluster_state.worker_ids import worker_id

COMMIT = 10_000
STATES = {
    "j": MemberState.JOINING,
    "u": MemberState.UP,
    "d": MemberState.DOWN,
    "l": MemberState.LEAVING,
    "r": MemberState.REJOINING,
}


def cluster(states: str, voters: str, learners: str = "", **view_fields: Any) -> tuple[ControlState, GroupView]:
    """Return a cluster of nodes 1, 2 … led by 1. All are caught up, reachable unless down, and have no slots.

    Args:
        states: one letter per member, ``-`` for none; ``B`` is a joining base peer.
        voters: the digits of the voters.
        learners: the digits of the learners.
        view_fields: other fields of the `GroupView` or the `ControlState`. ``in_sync`` has the digits of members with slots.
    """
    members = {}
    for node_id, letter in enumerate(states, 1):
        if letter != "-":
            held = STATES.get(letter.lower(), MemberState.JOINING)
            members[node_id] = Member(node_id, f"10.0.0.{node_id}:1", state=held, extended=letter != "B", boot=1, vnodes=0)
    voting, learning = tuple(map(int, voters)), tuple(map(int, learners))
    of_state = {name: view_fields.pop(name) for name in ("plan", "removed", "ring") if name in view_fields}
    for node_id in map(int, view_fields.pop("in_sync", "")):
        members[node_id] = msgspec.structs.replace(members[node_id], vnodes=1, synced_boot=1)
        of_state["ring"] = (*of_state.get("ring", ()), RingMember(node_id, 1))
    given: dict[str, Any] = {
        "commit": COMMIT,
        "match": {each: COMMIT for each in (*voting, *learning) if each != 1},
        "reachable": {each for each, member in members.items() if member.state is not MemberState.DOWN},
        **view_fields,
    }
    state = ControlState(cluster_id=7, members=members, voters=voting, learners=learning, **of_state)
    return state, GroupView(1, voting, learning, **given)


def action_for(
    states: str, voters: str, learners: str = "", policy: Policy | None = None, **view_fields: Any
) -> LeaderAction | None:
    state, view = cluster(states, voters, learners, **view_fields)
    return next_action(state, view, policy or Policy())


def group(states: str, voters: str, learners: str = "", policy: Policy | None = None, **view_fields: Any) -> str | None:
    """Return the next Raft configuration as "voters/learners", or None if no change is needed."""
    wanted = action_for(states, voters, learners, policy, **view_fields)
    if wanted is None:
        return None
    assert isinstance(wanted, ChangeGroup), wanted
    return "".join(map(str, wanted.voters)) + "/" + "".join(map(str, wanted.learners))


# Learners


@pytest.mark.parametrize(
    ("states", "voters", "learners", "wanted"),
    [
        ("u", "1", "", None),
        ("uj", "1", "", "1/2"),
        ("ujj", "1", "", "1/23"),
        ("uB", "1", "", None),
        ("ur", "1", "", None),
        ("ul", "1", "2", "1/"),
        ("ur", "1", "2", "1/"),
        ("u-", "1", "2", "1/"),
    ],
)
def test_only_cluster_members_become_learners(states: str, voters: str, learners: str, wanted: str | None) -> None:
    reachable = {1} if states == "uB" else {1, 2, 3}
    assert group(states, voters, learners, reachable=reachable) == wanted


@pytest.mark.parametrize("kind", [NodeKind.PROXY, NodeKind.STORAGE])
def test_proxies_and_storage_nodes_do_not_become_learners(kind: int) -> None:
    state, view = cluster("uu", "1")
    members = {**state.members, 2: msgspec.structs.replace(state.members[2], node_type=kind)}
    assert next_action(msgspec.structs.replace(state, members=members), view, Policy()) is None


def test_unreachable_member_does_not_become_a_learner() -> None:
    assert group("uj", "1", reachable={1}) is None


def test_down_member_becomes_a_learner_once_reachable() -> None:
    assert group("ud", "1", reachable={1, 2}) == "1/2"


# Promotion


@pytest.mark.parametrize(
    ("states", "voters", "learners", "wanted"),
    [
        ("uuu", "1", "23", "123/"),
        ("uuu", "12", "3", "123/"),
        ("uuuu", "123", "4", None),
        ("uuuu", "1", "234", "123/4"),
        ("uuuuu", "123", "45", "12345/"),
        ("uuuuuuuuu", "123456", "789", "1234567/89"),
        ("uuuuuuuuu", "1234567", "89", None),
    ],
)
def test_caught_up_learners_are_promoted_in_odd_numbers_up_to_seven(
    states: str, voters: str, learners: str, wanted: str | None
) -> None:
    assert group(states, voters, learners) == wanted


@pytest.mark.parametrize(
    ("limit", "wanted"), [(1, None), (2, "12/345"), (3, "123/45"), (4, "123/45"), (5, "12345/"), (9, "12345/")]
)
def test_settings_limit_the_voters(limit: int, wanted: str | None) -> None:
    assert group("uuuuu", "1", "2345", Policy(voters=limit), in_sync="12345") == wanted


@pytest.mark.parametrize(
    ("voters", "learners", "in_sync", "wanted"),
    [
        ("1", "2", "12", "12/"),
        ("1", "2", "1", None),
        ("1", "2", "2", "2/1"),
        ("1", "2", "", None),
        ("12", "", "1", "1/2"),
        ("12", "", "2", "2/1"),
        ("12", "", "", None),
    ],
)
def test_of_two_nodes_those_vote_that_are_in_sync(voters: str, learners: str, in_sync: str, wanted: str | None) -> None:
    assert group("uu", voters, learners, in_sync=in_sync) == wanted


def test_most_up_to_date_learner_is_promoted() -> None:
    match = {2: COMMIT, 3: COMMIT - 30, 4: COMMIT - 10, 5: COMMIT - 20}
    assert group("uuuuu", "12", "345", Policy(voters=3), match=match) == "124/35"


@pytest.mark.parametrize(("lacks", "wanted"), [(0, "12/"), (1024, "12/"), (1025, None), (COMMIT, None)])
def test_lagging_learner_is_not_promoted(lacks: int, wanted: str | None) -> None:
    assert group("uu", "1", "2", match={2: COMMIT - lacks}, in_sync="12") == wanted


def test_a_learner_whose_log_lacks_the_configuration_is_not_promoted() -> None:
    young: dict[str, Any] = {"commit": 20, "configured": 12}
    assert group("uuu", "1", "23", match={2: 11, 3: 11}, **young) is None
    assert group("uuu", "1", "23", match={2: 12, 3: 12}, **young) == "123/"


def test_learner_with_an_empty_log_is_never_caught_up() -> None:
    assert group("uu", "1", "2", match={2: 0}, commit=5) is None


def test_unreachable_learner_is_not_promoted() -> None:
    assert group("uu", "1", "2", reachable={1}) is None
    assert group("ud", "1", "2", match={2: 1}) is None


def test_no_node_is_added_and_promoted_in_one_step() -> None:
    assert group("uuju", "1", "2") == "1/234"


def test_nothing_is_changed_while_a_change_is_under_way() -> None:
    assert group("uuj", "1", "2", changing=True) is None
    assert action_for("uul", "12", "", changing=True) is None


# Voters that are down


@pytest.mark.parametrize(
    ("states", "voters", "learners", "out", "wanted"),
    [
        ("uud", "123", "", {3: 60.0}, None),
        ("uudu", "123", "4", {3: 59.9}, None),
        ("uudu", "123", "4", {}, None),
        ("uudu", "123", "4", {3: 60.0}, "124/3"),
        ("uuudduu", "12345", "67", {4: 60.0, 5: 60.0}, "12367/45"),
        ("uuuddu", "12345", "6", {4: 60.0, 5: 60.0}, "123/456"),
        ("uuudd", "12345", "", {4: 60.0, 5: 60.0}, "123/45"),
        ("uuudd", "12345", "", {4: 60.0, 5: 10.0}, "123/45"),
        ("uuuud", "12345", "", {5: 60.0}, None),
        ("uuuuddd", "1234567", "", {5: 60.0, 6: 60.0, 7: 60.0}, "123/4567"),
        ("uuuuuud", "1234567", "", {7: 60.0}, None),
        ("uuudd", "123", "45", {4: 60.0, 5: 60.0}, None),
    ],
)
def test_long_down_voter_is_demoted_if_that_helps(
    states: str, voters: str, learners: str, out: dict[int, float], wanted: str | None
) -> None:
    assert group(states, voters, learners, down_seconds=out) == wanted


def test_a_voter_that_came_back_just_in_time_keeps_its_vote() -> None:
    assert group("uuuu", "123", "4", down_seconds={3: 60.0}) is None


def test_the_leader_keeps_its_vote_and_those_that_are_down_lose_theirs_first() -> None:
    assert group("uuuu", "1234", match={2: COMMIT, 3: COMMIT - 9, 4: COMMIT}) == "124/3"
    assert group("uuud", "1234", match={2: COMMIT, 3: COMMIT - 9, 4: COMMIT}) == "123/4"
    assert group("uuu", "123", policy=Policy(voters=1)) == "1/23"


# Leaving, removal, coming back without a log


@pytest.mark.parametrize("gone", ["l", "r", "-"])
def test_leaving_removed_or_rejoining_member_loses_its_vote(gone: str) -> None:
    assert group(f"uu{gone}", "123") == "12/"
    assert group(f"uu{gone}u", "123", "4") == "124/"
    assert group(f"u{gone}", "12") == "1/"


def test_removed_dead_voter_leaves_even_without_a_replacement() -> None:
    assert group("uu-", "123", reachable={1, 2}) == "12/"


def test_a_change_for_which_the_new_voters_have_no_majority_waits() -> None:
    # Node 3 is leaving. With 2 unreachable, the remaining two have no majority.
    assert group("udl", "123", down_seconds={2: 5.0}) is None
    assert group("uul", "123", reachable={1, 3}) is None
    # Once 2 is out, the leader continues alone.
    assert group("udl", "123", down_seconds={2: 60.0}) == "1/2"


@pytest.mark.parametrize(
    ("removed", "held", "kind", "leaves"),
    [
        (77, MemberState.DOWN, NodeKind.PROXY, True),
        (77, MemberState.UP, NodeKind.PROXY, False),
        (77, MemberState.DOWN, NodeKind.STORAGE, False),
        (78, MemberState.DOWN, NodeKind.PROXY, False),
    ],
)
def test_a_worker_leaves_when_it_is_down_and_its_proxy_was_removed(
    removed: int, held: MemberState, kind: NodeKind, leaves: bool
) -> None:
    state, view = cluster("u", "1", removed=(removed,))
    worker = Member(worker_id(77, 2), "10.0.0.77:3", node_type=kind, state=held, boot=1, vnodes=0)
    action = next_action(msgspec.structs.replace(state, members={**state.members, worker.node_id: worker}), view, Policy())
    expected = SetMemberState(worker.node_id, MemberState.LEAVING, "its proxy was removed", MemberState.DOWN, gone=True)
    assert action == (expected if leaves else None)


def test_a_leader_that_was_removed_hands_over() -> None:
    assert group("-uu", "123", removed=(1,), reachable={2, 3}) == "23/"
    assert group("-u", "1", "2", removed=(1,), reachable={2}) == "2/"
    # Its proposals are ignored.
    assert group("-uj", "123", removed=(1,), reachable={2, 3}) == "23/"


def test_a_founder_does_nothing_before_it_is_a_member() -> None:
    assert action_for("-", "1") is None
    assert action_for("-u", "1", reachable={2}) is None


def test_leaving_member_is_removed_once_outside_the_group() -> None:
    assert group("uul", "123") == "12/"
    assert action_for("uul", "12") == RemoveMember(3)
    assert action_for("uul", "12", plan=Plan(1, "", encode_plan(PlanData((RingMember(1, 128),))))) == EndPlan(1, done=False)
    state, view = cluster("uul", "12")
    # The removal from the group is in the leader's log, but not applied here.
    assert next_action(msgspec.structs.replace(state, voters=(1, 2, 3)), view, Policy()) is None


@pytest.mark.parametrize(("states", "action"), [("uudl", RemoveMember(4)), ("uuul", None)])
def test_a_plan_delays_a_removal_unless_it_waits_for_a_member_that_is_down(states: str, action: RemoveMember | None) -> None:
    ring, target = (tuple(RingMember(each, vnodes) for each in (1, 2, 3)) for vnodes in (8, 16))
    state, view = cluster(states, "123", ring=ring, plan=Plan(1, "", encode_plan(PlanData(target))))
    members = {node_id: msgspec.structs.replace(each, vnodes=16) for node_id, each in state.members.items()}
    assert next_action(msgspec.structs.replace(state, members=members, feature_level=5), view, Policy()) == action


# Down and up


@pytest.mark.parametrize(
    ("states", "suspects", "judged"),
    [
        ("uuu", {3: {1, 2}}, "down"),
        ("uuu", {3: {1}}, None),
        ("uuu", {3: {3}}, None),
        ("uuj", {3: {1, 2}}, "down"),
        ("uur", {3: {1, 2}}, None),
        ("uud", {3: {1, 2}}, None),
        ("udu", {3: {1}}, "down"),
        ("uuu", {3: {7, 8, 9}}, None),
    ],
)
def test_majority_of_up_voters_marks_a_member_down(states: str, suspects: dict[int, set[int]], judged: str | None) -> None:
    reachable = {each for each, letter in enumerate(states, 1) if letter != "d"}
    found = action_for(states, "123", suspects=suspects, reachable=reachable, changing=True)
    if judged is None:
        assert found is None
    else:
        assert isinstance(found, SetMemberState)
        assert (found.node_id, found.state, found.was) == (3, MemberState.DOWN, STATES[states[2]])
        assert found.reason.startswith("suspected by 1")


def test_unreachable_leaving_member_is_marked_gone_once() -> None:
    found = action_for("uul", "123", suspects={3: {1, 2}}, reachable={1, 2}, changing=True)
    assert isinstance(found, SetMemberState)
    assert (found.node_id, found.state, found.was, found.gone) == (3, MemberState.LEAVING, MemberState.LEAVING, True)
    assert action_for("uul", "123", suspects={3: {1}}, reachable={1, 2}, changing=True) is None


@pytest.mark.parametrize("in_ring", [True, False])
def test_leaving_member_that_was_marked_gone_returns_to_hand_over_its_slots(in_ring: bool) -> None:
    state, view = cluster("uul", "123", changing=True)
    members = {**state.members, 3: msgspec.structs.replace(state.members[3], gone=True)}
    ring = tuple(RingMember(node_id, 128) for node_id in ((1, 2, 3) if in_ring else (1, 2)))
    state = msgspec.structs.replace(state, members=members, ring=ring)
    found = next_action(state, view, Policy())
    assert isinstance(found, SetMemberState) is in_ring
    if isinstance(found, SetMemberState):
        member = set_state(state, found, 0).state.members[3]
        assert (member.state, member.is_alive) == (MemberState.LEAVING, True)
        assert set_state(state, SetMemberState(3, MemberState.LEAVING, "requested again"), 0).state.members[3].gone


def test_majority_is_counted_among_the_other_voters() -> None:
    assert action_for("uuuuu", "12345", suspects={5: {1, 2}}) is None
    found = action_for("uuuuu", "12345", suspects={5: {1, 2, 3}})
    assert isinstance(found, SetMemberState)
    assert found.node_id == 5


def test_suspicions_of_learners_do_not_count() -> None:
    assert action_for("uuuuu", "123", "45", suspects={3: {1, 4, 5}}, policy=Policy(voters=3)) is None


def test_leader_is_never_marked_down() -> None:
    assert action_for("uuu", "123", suspects={1: {2, 3}}) is None


@pytest.mark.parametrize(
    ("states", "view_fields", "up"),
    [
        ("uuj", {}, True),
        ("uud", {"reachable": {1, 2, 3}}, True),
        ("uud", {"reachable": {1, 2}}, False),
        ("uuj", {"reachable": {1, 2}}, False),
        ("uud", {"reachable": {1, 2, 3}, "suspects": {3: {1, 2}}}, False),
        ("uud", {"reachable": {1, 2, 3}, "suspects": {3: {2}}}, True),
        ("uud", {"reachable": {1, 2, 3}, "match": {2: COMMIT, 3: 7}}, False),
        ("uuB", {}, True),
        ("uuB", {"reachable": {1, 2}}, False),
    ],
)
def test_reachable_caught_up_member_is_marked_up(states: str, view_fields: dict[str, Any], up: bool) -> None:
    found = action_for(states, "12" if states[2] == "B" else "123", changing=True, **view_fields)
    if up:
        assert found == SetMemberState(3, MemberState.UP, "it is reachable", STATES.get(states[2], MemberState.JOINING))
    else:
        assert found is None


def test_a_leader_is_up() -> None:
    assert action_for("j", "1") == SetMemberState(1, MemberState.UP, "it is reachable", MemberState.JOINING)
    assert action_for("du", "12") == SetMemberState(1, MemberState.UP, "it is reachable", MemberState.DOWN)


# Property test


def alive(state: ControlState, view: GroupView, nodes: tuple[int, ...]) -> int:
    return sum(
        each == view.node_id
        or (each in view.reachable and each in state.members and state.members[each].state is not MemberState.DOWN)
        for each in nodes
    )


@st.composite
def clusters(draw: st.DrawFn) -> tuple[ControlState, GroupView]:
    states = draw(st.text("jjuuuudlr-", min_size=1, max_size=9))
    nodes = range(2, len(states) + 1)
    voters = draw(st.sets(st.sampled_from(nodes), max_size=6)) if nodes else set()
    learners = (draw(st.sets(st.sampled_from(nodes))) if nodes else set()) - voters
    voters |= {1}
    return cluster(
        states,
        "".join(map(str, sorted(voters))),
        "".join(map(str, sorted(learners))),
        removed=tuple(each for each, letter in enumerate(states, 1) if letter == "-"),
        reachable=draw(st.sets(st.sampled_from(range(1, len(states) + 1)))),
        match={each: draw(st.sampled_from([0, 5, COMMIT - 3, COMMIT])) for each in voters | learners if each != 1},
        down_seconds={each: draw(st.sampled_from([0.0, 59.0, 61.0])) for each, letter in enumerate(states, 1) if letter == "d"},
    )


@pytest.mark.medium
@given(clusters(), st.integers(1, 9))
def test_group_changes_are_always_valid_and_converge(view_fields: tuple[ControlState, GroupView], limit: int) -> None:
    state, view = view_fields
    policy = Policy(voters=limit)
    for _ in range(40):
        found = next_action(state, view, policy)
        if found is None:
            break
        if isinstance(found, SetMemberState):
            member = msgspec.structs.replace(state.members[found.node_id], state=found.state)
            state = msgspec.structs.replace(state, members={**state.members, found.node_id: member})
            continue
        if isinstance(found, RemoveMember):
            assert found.node_id not in (*view.voters, *view.learners)
            members = {each: member for each, member in state.members.items() if each != found.node_id}
            state = msgspec.structs.replace(state, members=members, removed=(*state.removed, found.node_id))
            continue
        assert isinstance(found, ChangeGroup)
        assert found.voters
        assert not set(found.voters) & set(found.learners)
        assert list(found.voters) == sorted(set(found.voters))
        assert len(found.voters) <= 7
        if found.voters != view.voters:
            # A voter change adds no new nodes, and the new voters have a live majority.
            assert {*found.voters, *found.learners} <= {*view.voters, *view.learners}
            assert alive(state, view, found.voters) > len(found.voters) // 2
        view = msgspec.structs.replace(view, voters=found.voters, learners=found.learners)
        state = msgspec.structs.replace(state, voters=found.voters, learners=found.learners)
        if 1 not in found.voters:
            break
    else:
        pytest.fail("the leader never comes to rest")
