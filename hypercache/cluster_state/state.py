"""What all members agree on, besides the data of `raft` stores: frozen values, and the bytes that stand for them in a snapshot."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

import msgspec

from hypercache import levels
from hypercache.errors import MalformedMessageError
from hypercache.limits import REPLICAS_COUNT, VNODES_COUNT
from hypercache.scripting.libraries import Library
from hypercache.slots import Placement

ORDERED_SLOTS: Final = 1 << 10
"""The capability without which nobody is a member of a cluster whose slots lie in their order."""


class MemberState(StrEnum):
    """What the cluster holds of a member."""

    JOINING = "joining"
    """It is a member, and not in sync yet."""
    UP = "up"
    """It serves."""
    DOWN = "down"
    """A majority of the voters does not hear it; it keeps its data and its place."""
    LEAVING = "leaving"
    """It gives up its part in the group, and what it holds; then it is removed."""
    REJOINING = "rejoining"
    """It came back without its log: it must leave the group before it is taken anew."""


class NodeKind:
    """The types of nodes (wire-protocol.md, section 1)."""

    CACHE = 1
    PROXY = 2
    STORAGE = 3


class Level(StrEnum):
    """What a store promises of a write (docs/guide/stores.md)."""

    ASYNC = levels.ASYNC
    QUORUM = levels.QUORUM
    RAFT = levels.RAFT


class Member(msgspec.Struct, frozen=True):
    """A node of the cluster."""

    node_id: int  # its id, which never changes
    address: str  # where other nodes reach it; empty where they cannot
    node_type: int = NodeKind.CACHE  # its role (`NodeKind`)
    state: MemberState = MemberState.JOINING  # what the cluster holds of it
    capabilities: int = 0  # what it can do, as it says in Hello
    name: str = ""
    client_address: str = ""
    boot: int = 0  # the start of it that was last taken; 0 for a base peer
    extended: bool = True  # False for a base peer, which speaks no Raft
    since_index: int = 0  # the entry with which it became a member
    changed_ms: int = 0  # when its state last changed, Unix milliseconds by the leader's clock
    reason: str = ""  # why it is in that state, for people
    vnodes: int = VNODES_COUNT  # its weight, in virtual nodes of the ring; 0 for one that is to hold nothing
    said_vnodes: int = 0  # the weight that its own settings gave it last; 0 before it said any
    level_boot: int = 0  # the start of it whose data is known to be in sync; 0 for none
    gone: bool = False  # it leaves, and is dead: nobody waits for what it holds
    cluster_client_address: str = ""  # where clients of Redis Cluster reach it; empty for the same

    @property
    def may_vote(self) -> bool:
        """Whether it may belong to the Raft group, and hold slots."""
        return self.extended and self.node_type == NodeKind.CACHE

    @property
    def wants_slots(self) -> bool:
        """Whether it should hold slots: it is a cache node that is neither drained nor leaving."""
        return self.may_vote and self.state is not MemberState.LEAVING and bool(self.vnodes or not self.said_vnodes)

    @property
    def lives(self) -> bool:
        """Whether the cluster holds it for alive, and for one that may have kept what it held."""
        return self.state not in (MemberState.DOWN, MemberState.REJOINING) and not self.gone

    @property
    def is_in_sync(self) -> bool:
        """Whether its present start is known to hold all that it should (consistency.md, rule 6)."""
        return self.level_boot == self.boot != 0

    @property
    def may_be_primary(self) -> bool:
        """Whether a slot's primary may be here, though other replicas live; who leaves serves until a plan has moved its slots."""
        return self.state in (MemberState.UP, MemberState.LEAVING) and self.lives and self.is_in_sync


class RingMember(msgspec.Struct, frozen=True, order=True):
    """A node that holds slots."""

    node_id: int
    vnodes: int  # how many places it has in the ring


class StoreDefinition(msgspec.Struct, frozen=True):
    """A named store."""

    name: str
    level: Level  # what it promises of a write
    replicas: int = 0  # how many nodes hold each key; 0 for as many as the cluster's stores have (`ControlState.replicas`)
    maxmemory: int = 0  # its bound in bytes; 0 for none of its own
    eviction: str = "none"
    ttl_ms: int = 0  # how long a key lives that is written without a deadline; 0 for ever
    created_index: int = 0  # the entry that made it: another store of that name has another
    accepted_index: int = 0  # the entry with which an operator last took what was left of it for all of it; 0 for none
    # What decides between writes that knew nothing of each other: such a store keeps version vectors. Empty where the later stamp
    # wins.
    resolver: str = ""


class Plan(msgspec.Struct, frozen=True):
    """A rebalancing plan that is under way."""

    index: int  # the entry that began it, which names it
    reason: str  # what it is for
    data: bytes  # the plan itself (`hypercache.cluster_state.plans`)


class ControlState(msgspec.Struct, frozen=True):
    """The control plane as of one entry. Nothing in it is ever changed: a change makes another one."""

    cluster_id: int = 0  # which cluster this is; 0 before it is founded
    version: int = 0  # grows with every change
    # Grows with every change of the ring, of the plan that is under way, of who is a member, where, and in which state, and of
    # whose data is in sync: it numbers the views of slots (consistency.md, rule 2).
    ring_version: int = 0
    members: Mapping[int, Member] = {}  # by id
    stores: Mapping[str, StoreDefinition] = {}  # by name
    users: Mapping[str, bytes] = {}  # the rules of each ACL user, opaque here
    plan: Plan | None = None
    removed: tuple[int, ...] = ()  # the ids that left last, oldest first
    voters: tuple[int, ...] = ()  # who votes, by the last committed configuration that was not joint
    learners: tuple[int, ...] = ()  # who learns, likewise
    # The active ring, by id. One that was removed is in it until a plan has given its slots to others.
    ring: tuple[RingMember, ...] = ()
    replicas: int = REPLICAS_COUNT  # how many nodes hold each key of a store that does not say otherwise; fixed at the founding
    libraries: Mapping[str, Library] = {}  # by name
    placement: int = Placement.SCATTERED  # how the slots lie in the ring (`hypercache.slots.Placement`); fixed at the founding
    # Identifies the founding, which a configured cluster id does not; 0 if the state comes from a snapshot of an earlier release.
    history: int = 0

    def name_of(self, node_id: int) -> str:
        """Return what people call a node."""
        member = self.members.get(node_id)
        return (member.name if member is not None else "") or f"node {node_id}"

    def shown(self, *nodes: int) -> str:
        """Return nodes for a log line, each with its name and its id."""
        return ", ".join(shown_node(node_id, self.members[node_id].name if node_id in self.members else "") for node_id in nodes)

    def in_group(self, node_id: int) -> bool:
        """Whether a node is sent the log."""
        return node_id in self.voters or node_id in self.learners

    def in_ring(self, node_id: int) -> bool:
        """Whether a node holds slots by the active ring."""
        return any(each.node_id == node_id for each in self.ring)

    def has_capability(self, capability: int) -> bool:
        """Say whether every member that takes part in the log can do something."""
        return all(each.capabilities & capability for each in self.members.values() if each.extended)

    @property
    def has_quorum(self) -> bool:
        """Whether there are stores of level quorum."""
        return any(store.level is Level.QUORUM for store in self.stores.values())

    def replicas_of(self, store: str) -> int:
        """Return how many nodes hold each key of a store."""
        definition = self.stores.get(store)
        return (definition.replicas if definition is not None else 0) or self.replicas

    def longest_list(self) -> int:
        """Return how many nodes the list of a slot names: as many as the store with the most replicas needs."""
        return max((self.replicas, *(store.replicas for store in self.stores.values() if store.level is not Level.RAFT)))


def shown_node(node_id: int, name: str) -> str:
    """Return a node for a log line: by its name, where it has one, people know it, and by its id settings and commands do."""
    return f"{name} ({node_id})" if name else str(node_id)


class _Stored(msgspec.Struct, frozen=True):
    """A state as it is written: tables as ordered rows, so that equal states have equal bytes."""

    cluster_id: int
    version: int
    ring_version: int
    members: list[Member]
    stores: list[StoreDefinition]
    users: list[tuple[str, bytes]]
    plan: Plan | None = None
    removed: tuple[int, ...] = ()
    voters: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()
    ring: tuple[RingMember, ...] = ()
    replicas: int = REPLICAS_COUNT
    libraries: tuple[Library, ...] = ()
    placement: int = Placement.SCATTERED
    history: int = 0


def encode_state(state: ControlState) -> bytes:
    """Return a state as msgpack; the same state gives the same bytes, in whichever order it came about."""
    return msgspec.msgpack.encode(
        _Stored(
            state.cluster_id,
            state.version,
            state.ring_version,
            [state.members[node_id] for node_id in sorted(state.members)],
            [state.stores[name] for name in sorted(state.stores)],
            sorted(state.users.items()),
            state.plan,
            state.removed,
            state.voters,
            state.learners,
            state.ring,
            state.replicas,
            tuple(state.libraries[name] for name in sorted(state.libraries)),
            state.placement,
            state.history,
        )
    )


def decode_state(data: bytes) -> ControlState:
    """Return the state that a snapshot or a ClusterState holds. Raises MalformedMessageError where the bytes are damaged."""
    try:
        stored = msgspec.msgpack.decode(data, type=_Stored)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise MalformedMessageError(f"the control plane's state is damaged: {error}") from None
    return ControlState(
        stored.cluster_id,
        stored.version,
        stored.ring_version,
        {member.node_id: member for member in stored.members},
        {store.name: store for store in stored.stores},
        dict(stored.users),
        stored.plan,
        stored.removed,
        stored.voters,
        stored.learners,
        stored.ring,
        stored.replicas,
        {library.name: library for library in stored.libraries},
        stored.placement,
        stored.history,
    )
