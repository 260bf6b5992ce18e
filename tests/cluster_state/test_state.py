"""Snapshots of the cluster state, and the control state machine."""

from itertools import permutations
from typing import TYPE_CHECKING, Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from hypercache.cluster_state.commands import (
    AddMember,
    BeginPlan,
    ChangeLibraries,
    ChangeMetadata,
    Command,
    CreateStore,
    DropStore,
    EndPlan,
    FoundCluster,
    MemberLevel,
    RemoveMember,
    SetMemberState,
    SetUser,
    SetWeight,
    decode_outcome,
    encode_command,
)
from hypercache.cluster_state.machine import ControlMachine
from hypercache.cluster_state.plans import PlanData, encode_plan
from hypercache.cluster_state.state import (
    Absence,
    ControlState,
    FailoverRecord,
    FormerRing,
    Import,
    Layout,
    LogPosition,
    Loss,
    LossKind,
    MemberState,
    PastFailover,
    Remote,
    RingMember,
    Role,
    Sharding,
    StoreLimits,
    StoreSharding,
    Use,
    decode_state,
    encode_state,
)
from hypercache.errors import MalformedMessageError
from hypercache.scripting.libraries import Library, LibraryFunction
from hypercache.slots import Placement
from tests.cluster_state.plane import Plane, founded, node

if TYPE_CHECKING:
    from collections.abc import Iterable


def ring_of(nodes: Iterable[int]) -> bytes:
    return encode_plan(PlanData(tuple(RingMember(node_id, 128) for node_id in sorted(nodes))))


COMMANDS: st.SearchStrategy[Command] = st.one_of(
    st.builds(
        AddMember,
        st.integers(0, 6),
        st.sampled_from(["", "a:1", "b:2"]),
        boot=st.integers(0, 3),
        extended=st.booleans(),
        fresh=st.booleans(),
        max_nodes=st.integers(1, 5),
        vnodes=st.sampled_from([0, 128]),
    ),
    st.builds(FoundCluster, st.just(7), st.builds(AddMember, st.integers(1, 2), st.just("a:1"), boot=st.just(1))),
    st.builds(MemberLevel, st.integers(1, 6), st.integers(1, 3)),
    st.builds(SetWeight, st.integers(1, 6), st.sampled_from([0, 64, 128]), st.booleans()),
    st.builds(BeginPlan, st.just("why"), st.sets(st.integers(1, 6), max_size=3).map(ring_of)),
    st.builds(
        EndPlan,
        st.integers(1, 30),
        st.booleans(),
        st.lists(st.tuples(st.integers(1, 6), st.integers(1, 3)), max_size=2).map(tuple),
    ),
    st.builds(SetMemberState, st.integers(1, 6), st.sampled_from(MemberState)),
    st.builds(RemoveMember, st.integers(1, 6)),
    st.builds(
        CreateStore,
        st.sampled_from(["a", "b", "default"]),
        st.sampled_from(["async", "raft", "quorum"]),
        st.sampled_from([0, 2, 5]),
    ),
    st.builds(DropStore, st.sampled_from(["a", "b"])),
    st.builds(SetUser, st.sampled_from(["x", "y"]), st.binary(max_size=2)),
)


def test_a_snapshot_holds_all_of_the_state() -> None:
    plane = founded(3)
    for command in (
        SetMemberState(2, MemberState.DOWN, "silent"),
        RemoveMember(3),
        CreateStore("bank", "raft"),
        SetUser("ada", b"on"),
        ChangeLibraries(add=(Library("lib", b"code", (LibraryFunction("f"),)),)),
        ChangeMetadata("bank", "search", b"index", None, b"definition"),
        BeginPlan("why", ring_of([1, 2])),
    ):
        plane.apply(command)
    state = msgspec.structs.replace(plane.state, voters=(1, 2), learners=(4,), placement=Placement.IN_ORDER)
    state = msgspec.structs.replace(
        state,
        layout=Layout(("db1",), (("default", 7),)),
        sharding={"db1": StoreSharding("db1", Sharding.AUTO, Use.SCRIPT, eager=True, anchor=7)},
        default_sharding=Sharding.OFF,
        eager_sharding=True,
        databases={0: "bank"},
        failovers={3: FailoverRecord(3, 1, 9, (2,), confirmed=True, logged=((1, LogPosition(1, 2, 3)),), absent=1)},
        feature_level=5,
        data_losses=2,
        lineage_id=7,
        absences={3: Absence(3, 1, in_outage=True)},
        remotes={"west": Remote("west", 9, Role.SOURCE, ("10.1.0.1:7380",))},
        former_rings=(FormerRing(5, state.ring, Layout(("db1",)), 3),),
        any_slot_takers=(2,),
        past_failovers={2: PastFailover(2, (3,), 2)},
        used_stores=("db1",),
        losses=(Loss(LossKind.TOTAL, ("db1",), b"slots", index=4, when_ms=5, reported=("db1",)),),
        awaited_copies=(Loss(LossKind.UNCHECKED, ("db1",), holder=3),),
        unrelated_losses={"west": 1},
        unmapped_losses=1,
        voter_epoch=2,
        database_limits={"db1": StoreLimits("db1", 1000, "lru", 5)},
        imports=(Import("old:6379", 9, {"id": 14}, "has not finished", "10.0.0.1", 6379, -1, 5, b"lineage"),),
        user_sources=b"record",
        databases_count=32,
        async_databases=("db1",),
        unmerged_stores=("locks",),
        unmerged_nodes=(2,),
    )
    # Every field is set, so that a lost one is detected.
    assert all(getattr(state, field) for field in state.__struct_fields__)
    assert decode_state(encode_state(state)) == state


def test_encoding_is_independent_of_command_order() -> None:
    commands: list[Command] = [
        node(2),
        node(3),
        CreateStore("a", "async"),
        CreateStore("b", "async"),
        SetUser("x", b""),
        SetUser("y", b""),
    ]
    encodings = set()
    for order in permutations(commands):
        plane = Plane()
        for command in order:
            plane.apply(command)
        state = plane.state
        members = {each: msgspec.structs.replace(known, since_index=0, changed_ms=0) for each, known in state.members.items()}
        stores = {each: msgspec.structs.replace(known, created_index=0) for each, known in state.stores.items()}
        encodings.add(encode_state(msgspec.structs.replace(state, members=members, stores=stores)))
    assert len(encodings) == 1


@pytest.mark.parametrize(
    "damage", [b"", b"\xc1", b"\x80", encode_state(founded(2).state)[:-1], encode_state(founded(2).state) + b"\x00"]
)
def test_a_damaged_snapshot_is_refused(damage: bytes) -> None:
    with pytest.raises(MalformedMessageError):
        decode_state(damage)


def views_of(state: ControlState) -> Any:
    """Return the state that slot views and ring updates depend on."""
    members = {
        each: (member.address, member.state, 0 != member.boot == member.synced_boot) for each, member in state.members.items()
    }
    replicas = [store.replicas for store in state.stores.values()]
    quorum = [(store.name, store.created_index) for store in state.stores.values() if store.level == "quorum"]
    boots = [(each, member.boot) for each, member in state.members.items()] if quorum else []
    return state.ring, state.plan, max([3, *replicas]), members, sorted(quorum), sorted(boots)


@pytest.mark.medium
@given(st.lists(COMMANDS, max_size=30), st.integers(0, 30))
def test_machine_restored_from_a_snapshot_gives_the_same_state_and_outcomes(commands: list[Command], at: int) -> None:
    whole, restored = ControlMachine(), ControlMachine()
    for index, command in enumerate(commands, 1):
        if index == at + 1:
            restored.adopt(ControlMachine.load(whole.freeze()))
        before = whole.state
        encoded = encode_state(before)
        answer = whole.apply(index, index, encode_command(command))
        assert encode_state(before) == encoded
        assert whole.state.version == before.version + (whole.state is not before)
        moved = views_of(whole.state) != views_of(before)
        assert whole.state.ring_version == before.ring_version + moved
        assert decode_outcome(answer).version == whole.state.version
        if index > at:
            assert restored.apply(index, index, encode_command(command)) == answer
    if len(commands) > at:
        assert restored.freeze() == whole.freeze()


def test_changed_callback_fires_only_on_changes() -> None:
    machine = ControlMachine()
    seen: list[tuple[int, int]] = []
    machine.changed.subscribe(lambda before, after: seen.append((before.version, after.version)))
    machine.apply(1, 0, encode_command(node(1)))
    machine.apply(2, 0, encode_command(node(1)))
    machine.membership_changed((1,), ())
    machine.membership_changed((1,), ())
    machine.apply(3, 0, b"\xc1")
    assert seen == [(0, 1), (1, 2)]
    machine.adopt(ControlState(version=9))
    assert seen[2:] == [(2, 9)]


def test_machine_knows_only_members_unless_there_are_none() -> None:
    machine = ControlMachine()
    assert machine.knows(5)
    machine.apply(1, 0, encode_command(node(1)))
    machine.apply(2, 0, encode_command(node(2)))
    assert (machine.knows(1), machine.knows(5)) == (True, False)
    machine.apply(3, 0, encode_command(RemoveMember(2)))
    assert not machine.knows(2)
    assert machine.take_forgotten() == (2,)
    assert machine.take_forgotten() == ()
