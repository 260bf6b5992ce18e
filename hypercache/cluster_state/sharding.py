"""Which stores are unsharded: the choices that the cluster records, and the layout that follows from them.

A choice takes effect through a rebalancing plan, which the leader starts when `desired_layout` differs from the active layout. A
new cluster and a new store have no data to move, so they get their layout at once.
"""

import re
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.cluster_state.commands import Code
from hypercache.cluster_state.effects import Effect, refused
from hypercache.cluster_state.plans import PlanData, decode_plan, encode_plan
from hypercache.cluster_state.state import UNSHARDED_STORES, Layout, Level, NodeKind, Sharding, StoreSharding, Use
from hypercache.levels import SHARDING_LEVEL_ERROR
from hypercache.limits import STORE_NAME_MAX_BYTES, STORES_MAX_COUNT
from hypercache.releases import EXPLICIT_SHARDING_LEVEL
from hypercache.slots import SLOTS, slot_of

if TYPE_CHECKING:
    from collections.abc import Sized

    from hypercache.cluster_state.commands import ReportDatabases, SetAnchor, SetDefaultSharding, SetSharding
    from hypercache.cluster_state.state import ControlState, Member

_DEFAULT_STORE: Final = "default"
_NUMBERED: Final = re.compile(r"default|db([1-9][0-9]{0,2})")


# Queries


def is_numbered(name: str) -> bool:
    """Return True for the stores that SELECT selects by number. Those from `STORES_MAX_COUNT` up are always sharded."""
    found = _NUMBERED.fullmatch(name)
    return found is not None and int(found[1] or 0) < STORES_MAX_COUNT


def numbered_stores(databases: int) -> list[str]:
    """Return the names of the numbered stores among so many databases."""
    return [_DEFAULT_STORE, *(f"db{index}" for index in range(1, min(databases, STORES_MAX_COUNT)))]


def needs_leader(state: ControlState) -> bool:
    """Return True if some store is served only while there is a leader."""
    return any(store.level is Level.RAFT for store in state.stores.values())


def is_ring_level(state: ControlState, level: str) -> bool:
    """Return True for ``async`` and ``quorum``, whose stores are alike but for the time of their replies.

    An old ``quorum`` store is not (`hypercache.cluster_state.old_logs.old_quorum`).
    """
    return level in (Level.ASYNC, state.default_level)


def is_ring_store(state: ControlState, name: str) -> bool:
    """Return True if a store exists, and `is_ring_level` is true for its level."""
    definition = state.stores.get(name)
    return is_numbered(name) if definition is None else is_ring_level(state, definition.level)


def anchor_slot(layout: Layout, name: str) -> int:
    """Return the slot whose replica list a store uses while it is unsharded. All numbered stores have the same one."""
    owner = _anchor_owner(name)
    return dict(layout.anchors).get(owner, slot_of(owner.encode()))


def sharding_of(state: ControlState, name: str) -> StoreSharding:
    """Return what the cluster has recorded about a store's sharding."""
    return state.sharding.get(name) or StoreSharding(name, eager=state.eager_sharding and is_numbered(name))


def mode_of(state: ControlState, name: str) -> Sharding:
    """Return a store's own mode or, if it has none, the cluster's default."""
    return sharding_of(state, name).mode or state.default_sharding


def is_supported(state: ControlState) -> bool:
    """Return True if all members that route commands support unsharded stores."""
    routers = (each for each in state.members.values() if each.extended and each.node_type != NodeKind.STORAGE)
    return all(each.capabilities & UNSHARDED_STORES for each in routers)


def is_held_by_all(state: ControlState, name: str, ring: Sized) -> bool:
    """Return True if every node of a ring holds all keys of a store, so that a switch moves no data."""
    return len(ring) <= state.replicas_of(name)


def should_be_unsharded(state: ControlState, name: str, ring: Sized) -> bool:
    """Return True if a store is to be unsharded on a ring."""
    if not is_ring_store(state, name) or not is_supported(state):
        return False
    mode = mode_of(state, name)
    if mode is not Sharding.AUTO:
        return mode is Sharding.OFF
    # Below feature level 8, a member of 0.7.0 may still unshard a store.
    use = sharding_of(state, name).use
    return use is Use.CROSS_SLOT or (use is Use.SCRIPT and is_held_by_all(state, name, ring))


def is_switched(state: ControlState, name: str) -> bool:
    """Return True if no switch of a store is due on the active ring."""
    return (name in state.layout.unsharded) is should_be_unsharded(state, name, state.ring)


def desired_layout(state: ControlState, ring: Sized, databases: int) -> Layout:
    """Return the layout that the recorded choices call for on a ring. ``databases`` is the leader's `resp.databases`."""
    if not is_supported(state):
        return Layout()
    names = set(state.sharding)
    if state.default_sharding is Sharding.OFF:
        # A leader with a lower `resp.databases` must not shard the databases that it lacks.
        names.update(state.stores, numbered_stores(max(databases, state.databases_count)), state.layout.unsharded)
    return Layout(
        tuple(sorted(name for name in names if should_be_unsharded(state, name, ring))),
        tuple(sorted((name, each.anchor) for name, each in state.sharding.items() if each.anchor is not None)),
    )


def is_default_outdated(state: ControlState, member: Member, configured: Sharding) -> bool:
    """Return True if a member must report its `cluster.sharding`.

    A first report of ``off`` would undo the choice of another member, and during an upgrade it would move the keys of stores in
    mode ``auto``. Only a single node that is held below feature level 8 needs to make it.
    """
    if member.configured_sharding is Sharding.AUTO and configured is Sharding.OFF:
        return state.default_sharding is Sharding.AUTO and len(state.members) == 1
    return member.configured_sharding is not configured and is_supported(state)


def lacks_databases(state: ControlState, databases: int) -> bool:
    """Return True if a member must report its `resp.databases`, so that the layout and the elections cover all of them."""
    return state.feature_level >= EXPLICIT_SHARDING_LEVEL and databases > state.databases_count


def stores_in_use(state: ControlState) -> set[str]:
    """Return the stores of all levels, without the numbered ones above 0 that have never held a key."""
    return {_DEFAULT_STORE, *state.stores, *state.used_stores}


def unsharded_in_use(state: ControlState) -> list[str]:
    """Return the unsharded ones among `stores_in_use`."""
    known = stores_in_use(state)
    return [name for name in state.layout.unsharded if name in known and is_ring_store(state, name)]


def affects_sharding(before: ControlState, after: ControlState) -> bool:
    """Return True if a change of the state may change which stores are to be unsharded on the same ring."""
    choices = [
        (each.sharding, each.default_sharding, each.databases_count, each.stores.keys(), is_supported(each))
        for each in (before, after)
    ]
    return choices[0] != choices[1]


def changed_stores(before: Layout, after: Layout) -> set[str]:
    """Return the stores whose slots have other replica lists under ``after``, on the same ring."""
    moved = (name for name in after.unsharded if anchor_slot(before, name) != anchor_slot(after, name))
    return set(before.unsharded).symmetric_difference(after.unsharded).union(moved)


# State transitions


def set_sharding(state: ControlState, command: SetSharding) -> Effect:
    """Set a store's mode. The other fields matter only to the mode ``auto``."""
    refusal = store_refusal(state, command.name)
    if refusal is not None:
        return refusal
    known = sharding_of(state, command.name)
    use = Use.NONE if command.mode is Sharding.ON else known.use
    return with_sharding(state, msgspec.structs.replace(known, mode=command.mode, use=use, eager=True))


def set_default_sharding(state: ControlState, command: SetDefaultSharding) -> Effect:
    """Adopt a member's `cluster.sharding`, if it differs from the one that the member reported before."""
    known = state.members.get(command.node_id)
    if known is None:
        return refused(state, Code.UNKNOWN, f"node {command.node_id} is no member")
    if known.configured_sharding is command.mode:
        return Effect(state)
    members = {**state.members, known.node_id: msgspec.structs.replace(known, configured_sharding=command.mode)}
    return Effect(msgspec.structs.replace(state, members=members, default_sharding=command.mode))


def report_databases(state: ControlState, command: ReportDatabases) -> Effect:
    """Record a higher number of databases. A plan then unshards the new ones."""
    if command.count <= state.databases_count:
        return Effect(state)
    return Effect(msgspec.structs.replace(state, databases_count=command.count))


def with_first_layout(state: ControlState, founder: Member, mode: Sharding, databases: int) -> ControlState:
    """Return the state of a new cluster with its founder's `cluster.sharding` in effect."""
    members = {founder.node_id: msgspec.structs.replace(founder, configured_sharding=mode)}
    state = msgspec.structs.replace(state, members={**state.members, **members}, default_sharding=mode, databases_count=databases)
    return msgspec.structs.replace(state, layout=desired_layout(state, state.ring, databases))


def with_new_store(state: ControlState, name: str) -> ControlState:
    """Return the state in which a store that was just created is unsharded if it is to be, also after the plan in progress."""
    if state.feature_level < EXPLICIT_SHARDING_LEVEL or not should_be_unsharded(state, name, state.ring):
        return state
    plan = state.plan
    if plan is not None:
        data = decode_plan(plan.data)
        plan = msgspec.structs.replace(plan, data=encode_plan(PlanData(data.target, _with_unsharded(data.layout, name))))
    return msgspec.structs.replace(state, layout=_with_unsharded(state.layout, name), plan=plan)


def _with_unsharded(layout: Layout, name: str) -> Layout:
    return Layout(tuple(sorted({*layout.unsharded, name})), layout.anchors)


def set_anchor(state: ControlState, command: SetAnchor) -> Effect:
    """Choose another anchor slot for a store, and so another primary."""
    owner = _anchor_owner(command.name)
    if not 0 <= command.slot < SLOTS:
        return refused(state, Code.INVALID, f"{command.slot} is not a slot")
    refusal = store_refusal(state, command.name)
    return refusal or with_sharding(state, msgspec.structs.replace(sharding_of(state, owner), anchor=command.slot))


def _anchor_owner(name: str) -> str:
    return _DEFAULT_STORE if is_numbered(name) else name


def store_refusal(state: ControlState, name: str) -> Effect | None:
    """Refuse a store that does not exist or whose sharding is fixed; None for any other."""
    if name not in state.stores and not is_numbered(name):
        return refused(state, Code.UNKNOWN, f"no such store: {name[:STORE_NAME_MAX_BYTES]!r}")
    return None if is_ring_store(state, name) else refused(state, Code.UNSUPPORTED, SHARDING_LEVEL_ERROR)


def with_sharding(state: ControlState, sharding: StoreSharding) -> Effect:
    """Record the choices for a store."""
    if sharding == sharding_of(state, sharding.name):
        return Effect(state)
    return Effect(msgspec.structs.replace(state, sharding={**state.sharding, sharding.name: sharding}))
