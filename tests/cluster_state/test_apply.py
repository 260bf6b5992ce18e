"""Applying control plane entries."""

import msgspec
import pytest

from hypercache.cluster_state._limits import REMOVED_NODES_MAX_COUNT, USER_RULES_MAX_BYTES
from hypercache.cluster_state.apply import apply_configuration, apply_encoded
from hypercache.cluster_state.commands import (
    AddMember,
    BeginPlan,
    Code,
    Command,
    CreateStore,
    DropStore,
    DropUser,
    EndPlan,
    FoundCluster,
    MemberLevel,
    RemoveMember,
    SetMemberState,
    SetUser,
    SetWeight,
    UpdateMember,
    decode_command,
    decode_outcome,
    encode_command,
    encode_outcome,
    proposal,
)
from hypercache.cluster_state.entries import EntryKind, split_entry
from hypercache.cluster_state.plans import PlanData, encode_plan
from hypercache.cluster_state.state import (
    ORDERED_SLOTS,
    ControlState,
    Level,
    MemberState,
    NodeKind,
    RingMember,
    decode_state,
    encode_state,
)
from hypercache.errors import MalformedMessageError
from hypercache.limits import MAX_NODES_COUNT, STORES_MAX_COUNT
from hypercache.slots import Placement
from tests.cluster_state.plane import CLUSTER, Plane, founded, node

# Founding


def test_a_cluster_is_founded_once() -> None:
    plane = founded()
    assert plane.state.cluster_id == CLUSTER
    assert plane.state.voters == (1,)
    assert plane.code(FoundCluster(CLUSTER + 1, node(2))) is Code.EXISTS
    assert plane.code(FoundCluster(0, node(2))) is Code.INVALID
    assert list(plane.state.members) == [1]


def test_repeated_founding_is_a_restart_of_the_founder() -> None:
    plane = founded()
    assert plane.code(FoundCluster(CLUSTER, node(1, boot=2, address="10.0.0.9:1"))) is Code.OK
    assert (plane.state.members[1].boot, plane.state.members[1].address) == (2, "10.0.0.9:1")
    assert plane.state.cluster_id == CLUSTER


def test_invalid_founder_creates_no_cluster() -> None:
    plane = Plane()
    assert plane.code(FoundCluster(CLUSTER, node(1, node_type=9))) is Code.INVALID
    assert plane.state == ControlState()


def test_ordered_placement_requires_the_ordered_slots_capability() -> None:
    plane = Plane()
    knows = ORDERED_SLOTS
    assert plane.code(FoundCluster(CLUSTER, node(1, capabilities=knows), placement=9)) is Code.INVALID
    assert plane.code(FoundCluster(CLUSTER, node(1, capabilities=knows), placement=Placement.IN_ORDER)) is Code.OK
    assert plane.code(node(2)) is Code.INVALID
    assert plane.code(node(2, capabilities=knows)) is Code.OK
    # A base peer has no slots in the ring.
    assert plane.code(node(3, extended=False)) is Code.OK
    assert plane.code(node(1, boot=2)) is Code.INVALID
    assert decode_state(encode_state(plane.state)).placement == Placement.IN_ORDER


# Joining


def test_a_node_joins_and_the_ring_changes() -> None:
    plane = founded()
    before = plane.state
    applied = plane.apply(node(2, client_address="10.0.0.2:6379", capabilities=5))
    member = plane.state.members[2]
    assert (member.state, member.since_index, member.changed_ms) == (MemberState.JOINING, plane.index, plane.when_ms)
    assert (member.client_address, member.capabilities, member.name) == ("10.0.0.2:6379", 5, "n2")
    assert plane.state.version == before.version + 1
    assert plane.state.ring_version == before.ring_version + 1
    assert before.members.keys() == {1}
    assert applied.forget == ()


def test_rejoining_with_the_same_boot_changes_nothing() -> None:
    plane = founded(2)
    before = plane.state
    assert plane.code(node(2)) is Code.OK
    assert plane.state is before


def test_a_restart_with_another_address_keeps_the_member_and_its_state() -> None:
    plane = founded(2)
    plane.apply(SetMemberState(2, MemberState.DOWN))
    ring = plane.state.ring_version
    assert plane.code(node(2, boot=2, address="10.9.9.9:7379")) is Code.OK
    member = plane.state.members[2]
    assert (member.boot, member.address, member.state, member.since_index) == (2, "10.9.9.9:7379", MemberState.DOWN, 2)
    assert plane.state.ring_version == ring + 1
    assert plane.code(node(2, boot=3, address="10.9.9.9:7379")) is Code.OK
    assert plane.state.ring_version == ring + 1


@pytest.mark.parametrize(
    "wrong",
    [
        node(0),
        node(1 << 64),
        node(2, node_type=0),
        node(2, node_type=4),
        node(2, boot=-1),
        node(2, name="ö" * 128),
        node(2, address="x" * 256),
        node(2, client_address="x" * 256),
    ],
    ids=str,
)
def test_invalid_member_fields_are_refused(wrong: AddMember) -> None:
    assert founded().code(wrong) is Code.INVALID


def test_full_cluster_admits_only_existing_members() -> None:
    plane = founded(3)
    assert plane.code(node(4, max_nodes=3)) is Code.FULL
    assert plane.code(node(3, boot=2, max_nodes=3)) is Code.OK
    assert plane.code(node(4, max_nodes=4)) is Code.OK


@pytest.mark.medium
def test_max_nodes_cannot_exceed_the_hard_limit() -> None:
    plane = founded(MAX_NODES_COUNT)
    assert plane.code(node(5000, max_nodes=1 << 40)) is Code.FULL


def test_base_peer_can_upgrade_but_an_extended_node_cannot_downgrade() -> None:
    plane = founded()
    assert plane.code(node(2, extended=False, boot=0)) is Code.OK
    assert not plane.state.members[2].may_vote
    assert plane.code(node(2, extended=True, boot=4)) is Code.OK
    assert plane.state.members[2].may_vote
    assert plane.code(node(2, extended=False, boot=0)) is Code.INVALID


def test_only_cache_nodes_may_vote() -> None:
    plane = founded()
    plane.apply(node(2, node_type=NodeKind.PROXY))
    plane.apply(node(3, node_type=NodeKind.STORAGE))
    assert [member.may_vote for member in plane.state.members.values()] == [True, False, False]


# Rejoining without a log (consistency.md, rule 14)


@pytest.mark.parametrize("back", [node(2, boot=5, fresh=True), node(2, boot=9, fresh=True), node(2, boot=4)], ids=str)
def test_member_without_its_log_leaves_the_group_before_rejoining(back: AddMember) -> None:
    plane = founded()
    plane.apply(node(2, boot=5))
    plane.apply(SetMemberState(2, MemberState.UP))
    plane.state = apply_configuration(plane.state, (1,), (2,))
    assert plane.code(back) is Code.REJOIN
    member = plane.state.members[2]
    assert (member.state, member.boot) == (MemberState.REJOINING, 5)
    version = plane.state.version
    assert plane.code(back) is Code.REJOIN
    assert plane.state.version == version
    # It must leave the group first, even with a higher boot number.
    assert plane.code(node(2, boot=6)) is Code.REJOIN
    assert plane.code(SetMemberState(2, MemberState.UP)) is Code.STALE
    plane.state = apply_configuration(plane.state, (1,), ())
    applied = plane.apply(back)
    assert applied.outcome.ok
    member = plane.state.members[2]
    assert (member.state, member.boot, member.since_index) == (MemberState.JOINING, back.boot, plane.index)
    assert applied.forget == (2,)


def test_member_without_its_log_rejoins_at_once_if_outside_the_group() -> None:
    plane = founded(2)
    applied = plane.apply(node(2, boot=1, fresh=True))
    assert applied.outcome.ok
    assert applied.forget == (2,)


# States


def test_down_and_up_change_the_ring_version_but_not_the_ring() -> None:
    plane = founded(2)
    ring, version = plane.state.ring, plane.state.ring_version
    assert plane.code(SetMemberState(2, MemberState.DOWN, "silent")) is Code.OK
    member = plane.state.members[2]
    assert (member.state, member.reason, member.changed_ms) == (MemberState.DOWN, "silent", plane.when_ms)
    assert plane.state.ring_version == version + 1
    after = plane.state
    assert plane.code(SetMemberState(2, MemberState.DOWN, "still silent")) is Code.OK
    assert plane.state is after
    assert plane.code(SetMemberState(2, MemberState.UP)) is Code.OK
    assert (plane.state.ring, plane.state.ring_version) == (ring, version + 2)


def test_dead_member_stays_dead_when_marked_leaving() -> None:
    plane = founded(3)
    assert plane.code(SetMemberState(2, MemberState.DOWN)) is Code.OK
    assert plane.code(SetMemberState(2, MemberState.LEAVING, "asked to")) is Code.OK
    assert not plane.state.members[2].is_alive
    # A member that dies while leaving is also gone, and its slots get new primaries.
    assert plane.code(SetMemberState(3, MemberState.LEAVING, "asked to")) is Code.OK
    assert plane.state.members[3].is_alive
    version = plane.state.ring_version
    assert plane.code(SetMemberState(3, MemberState.LEAVING, "silent", MemberState.LEAVING, gone=True)) is Code.OK
    assert not plane.state.members[3].is_alive
    assert plane.state.ring_version == version + 1
    # After a restart it is live again, and still leaving.
    known = plane.state.members[3]
    assert plane.code(AddMember(3, known.address, boot=known.boot + 1)) is Code.OK
    assert (plane.state.members[3].is_alive, plane.state.members[3].state) == (True, MemberState.LEAVING)


def test_state_change_based_on_a_stale_state_is_refused() -> None:
    plane = founded(2)
    plane.apply(SetMemberState(2, MemberState.LEAVING))
    assert plane.code(SetMemberState(2, MemberState.DOWN, was=MemberState.UP)) is Code.STALE
    assert plane.code(SetMemberState(2, MemberState.UP, was=MemberState.LEAVING)) is Code.OK


def test_joining_states_cannot_be_set_directly() -> None:
    plane = founded(2)
    for state in (MemberState.JOINING, MemberState.REJOINING):
        assert plane.code(SetMemberState(2, state)) is Code.INVALID
    assert plane.code(SetMemberState(3, MemberState.UP)) is Code.UNKNOWN


def test_update_changes_only_the_given_fields() -> None:
    plane = founded(2)
    ring = plane.state.ring_version
    assert plane.code(UpdateMember(2, client_address="c:1")) is Code.OK
    assert plane.state.ring_version == ring
    assert plane.code(UpdateMember(2, address="a:1")) is Code.OK
    assert plane.state.ring_version == ring + 1
    member = plane.state.members[2]
    assert (member.address, member.client_address, member.name) == ("a:1", "c:1", "n2")
    assert plane.code(UpdateMember(2, name="x" * 256)) is Code.INVALID
    assert plane.code(UpdateMember(3, name="x")) is Code.UNKNOWN


def test_cluster_client_address_is_kept_until_updated_or_the_member_moves() -> None:
    plane = founded(2)
    apart = "10.0.0.2:9379"

    def describe() -> str:
        return plane.state.members[2].cluster_client_address

    assert plane.code(node(2, boot=2, client_address="10.0.0.2:6379")) is Code.OK
    assert plane.code(UpdateMember(2, cluster_client_address=apart)) is Code.OK
    # A node that proposes another node's boot does not know this address.
    assert plane.code(node(2, boot=3, client_address="10.0.0.2:6379")) is Code.OK
    assert describe() == apart
    assert plane.code(node(2, boot=4, client_address="10.0.0.2:6390")) is Code.OK
    assert describe() == ""
    assert plane.code(node(2, boot=5, client_address="10.0.0.2:6390", cluster_client_address=apart)) is Code.OK
    assert describe() == apart
    assert plane.code(UpdateMember(2, cluster_client_address="")) is Code.OK
    assert describe() == ""
    assert plane.code(UpdateMember(2, cluster_client_address="x" * 256)) is Code.INVALID


# Leaving


def test_removed_member_can_rejoin_only_with_an_empty_data_directory() -> None:
    plane = founded(3)
    ring = plane.state.ring_version
    applied = plane.apply(RemoveMember(3))
    assert applied.forget == (3,)
    assert plane.state.removed == (3,)
    assert plane.state.ring_version == ring + 1
    assert plane.code(RemoveMember(3)) is Code.OK
    assert plane.code(RemoveMember(4)) is Code.UNKNOWN
    assert plane.code(node(3, boot=2)) is Code.LEFT
    assert plane.code(node(3, boot=1, fresh=True)) is Code.OK
    assert not plane.state.removed


def test_removed_base_peer_can_rejoin() -> None:
    plane = founded()
    plane.apply(node(2, extended=False, boot=0))
    plane.apply(RemoveMember(2))
    assert plane.code(node(2, extended=False, boot=0)) is Code.OK


def test_the_last_node_that_can_vote_stays() -> None:
    plane = founded(2)
    plane.apply(node(3, node_type=NodeKind.PROXY))
    assert plane.code(SetMemberState(2, MemberState.LEAVING)) is Code.OK
    assert plane.code(SetMemberState(1, MemberState.LEAVING)) is Code.LAST
    assert plane.code(RemoveMember(1)) is Code.LAST
    assert plane.code(RemoveMember(3)) is Code.OK
    assert plane.code(RemoveMember(2)) is Code.OK
    assert plane.code(RemoveMember(1)) is Code.LAST


def test_removed_list_is_limited() -> None:
    plane = founded()
    for node_id in range(2, REMOVED_NODES_MAX_COUNT + 5):
        plane.apply(node(node_id))
        plane.apply(RemoveMember(node_id))
    assert len(plane.state.removed) == REMOVED_NODES_MAX_COUNT
    assert plane.state.removed[-1] == REMOVED_NODES_MAX_COUNT + 4


# Stores


def test_store_is_created_and_dropped() -> None:
    plane = founded()
    ring = plane.state.ring_version
    assert plane.code(CreateStore("orders", "async", 2, 1 << 20, "lru", 5000)) is Code.OK
    store = plane.state.stores["orders"]
    assert (store.level, store.replicas, store.maxmemory, store.eviction, store.ttl_ms) == (Level.ASYNC, 2, 1 << 20, "lru", 5000)
    assert store.created_index == plane.index
    assert plane.code(CreateStore("orders", "raft")) is Code.EXISTS
    assert plane.code(DropStore("orders")) is Code.OK
    assert plane.code(DropStore("orders")) is Code.UNKNOWN
    assert plane.code(CreateStore("orders", "raft")) is Code.OK
    assert plane.state.stores["orders"].created_index != store.created_index
    assert plane.state.ring_version == ring


@pytest.mark.parametrize(
    ("command", "code"),
    [
        (CreateStore("", "async"), Code.INVALID),
        (CreateStore("7", "async"), Code.INVALID),
        (CreateStore("7up", "async"), Code.INVALID),
        (CreateStore("a b", "async"), Code.INVALID),
        (CreateStore("a\n", "async"), Code.INVALID),
        (CreateStore("a" * 65, "async"), Code.INVALID),
        (CreateStore("a" * 64, "async"), Code.OK),
        (CreateStore("a.b:c_d-9", "async"), Code.OK),
        (CreateStore("default", "async"), Code.RESERVED),
        (CreateStore("db0", "async"), Code.RESERVED),
        (CreateStore("db99999", "async"), Code.RESERVED),
        (CreateStore("db1x", "async"), Code.OK),
        (CreateStore("bank", "strong"), Code.INVALID),
        (CreateStore("bank", "quorum"), Code.OK),
        (CreateStore("bank", "quorum", eviction="lru"), Code.UNSUPPORTED),
        (CreateStore("bank", "raft", replicas=3), Code.INVALID),
        (CreateStore("bank", "async", replicas=17), Code.INVALID),
        (CreateStore("bank", "async", replicas=-1), Code.INVALID),
        (CreateStore("bank", "async", maxmemory=-1), Code.INVALID),
        (CreateStore("bank", "async", maxmemory=1 << 63), Code.INVALID),
        (CreateStore("bank", "async", ttl_ms=-1), Code.INVALID),
        (CreateStore("bank", "async", eviction="a\r\nb"), Code.INVALID),
        (DropStore("default"), Code.RESERVED),
        (DropStore("nowhere"), Code.UNKNOWN),
    ],
    ids=str,
)
def test_store_definitions_are_validated(command: Command, code: Code) -> None:
    assert founded().code(command) is code


def test_number_of_stores_is_limited() -> None:
    plane = founded()
    for number in range(STORES_MAX_COUNT):
        assert plane.code(CreateStore(f"s{number}", "async")) is Code.OK
    assert plane.code(CreateStore("more", "async")) is Code.FULL


def test_error_texts_contain_no_control_characters() -> None:
    plane = founded()
    for name in ("a\r\nb", "\x00", "default\r\n"):
        for command in (CreateStore(name, "async"), DropStore(name), CreateStore("x", name), DropUser(name)):
            text = plane.apply(command).outcome.text
            assert text
            assert text.isprintable()


# Users and plans


def test_users_are_set_and_dropped() -> None:
    plane = founded()
    assert plane.code(SetUser("ada", b"on ~*")) is Code.OK
    version = plane.state.version
    assert plane.code(SetUser("ada", b"on ~*")) is Code.OK
    assert plane.state.version == version
    assert plane.code(SetUser("ada", b"off")) is Code.OK
    assert plane.state.users == {"ada": b"off"}
    assert plane.code(SetUser("", b"")) is Code.INVALID
    assert plane.code(SetUser("bob", b"x" * (USER_RULES_MAX_BYTES + 1))) is Code.INVALID
    assert plane.code(DropUser("ada")) is Code.OK
    assert plane.code(DropUser("ada")) is Code.UNKNOWN


def test_one_plan_at_a_time() -> None:
    plane = founded()
    data = encode_plan(PlanData((RingMember(1, 128),)))
    assert plane.code(EndPlan(1, done=True)) is Code.UNKNOWN
    assert plane.code(BeginPlan("a node joined", data)) is Code.OK
    began = plane.index
    assert plane.state.plan is not None
    assert plane.state.plan.index == began
    assert plane.code(BeginPlan("another", data)) is Code.PENDING
    assert plane.code(EndPlan(began + 1, done=True)) is Code.UNKNOWN
    assert plane.code(EndPlan(began, done=True)) is Code.OK
    assert plane.state.plan is None


# Entries


@pytest.mark.parametrize(
    "command",
    [
        node(3, fresh=True),
        FoundCluster(1 << 63, node((1 << 64) - 1)),
        UpdateMember(3, name=""),
        SetMemberState(3, MemberState.UP, "it is reachable", MemberState.DOWN),
        RemoveMember(3),
        CreateStore("bank", "raft"),
        DropStore("bank"),
        SetUser("ada", b"\xff"),
        DropUser("ada"),
        BeginPlan("why", b"\x00"),
        EndPlan(3, done=True, level=((1, 2),)),
        MemberLevel(3, 1 << 63),
        SetWeight(3, 0, said=True),
    ],
    ids=lambda command: type(command).__name__,
)
def test_every_command_round_trips(command: Command) -> None:
    assert decode_command(encode_command(command)) == command
    when, seed, kind, rest = split_entry(proposal(command))
    assert (when, seed, kind, decode_command(rest)) == (0, 0, EntryKind.CONTROL, command)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xc1",
        encode_command(RemoveMember(3)) + b"x",
        msgspec.msgpack.encode({"type": "AbolishEverything"}),
        msgspec.msgpack.encode({"type": "RemoveMember", "node_id": "three"}),
        msgspec.msgpack.encode({"type": "DropStore"}) + b"",
    ],
    ids=repr,
)
def test_malformed_entry_is_refused_deterministically(data: bytes) -> None:
    state = founded().state
    applied = apply_encoded(state, data, 9, 0)
    assert applied.state is state
    assert applied.outcome.code is Code.MALFORMED
    with pytest.raises(MalformedMessageError):
        decode_command(data)


def test_outcome_round_trips() -> None:
    outcome = founded().apply(CreateStore("default", "raft")).outcome
    assert decode_outcome(encode_outcome(outcome)) == outcome
    with pytest.raises(MalformedMessageError):
        decode_outcome(b"\x93")
