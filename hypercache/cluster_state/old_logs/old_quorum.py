"""The `quorum` stores of feature levels below 8, which had a protocol of their own.

They were always sharded, never evicted, and were flushed by an entry. Only members of 0.7.0 and earlier create and serve them, so a
cluster that has one raises itself to level 8 before this release serves (`hypercache.cluster.control.level_raise`).

Each of their writes is only on a majority of the copies. So they stay *unmerged* after the raise, until all nodes of the ring have
been in sync once. A node keeps all their tombstones meanwhile, and begins their histories so that no copy replaces another.
"""

from typing import TYPE_CHECKING

from msgspec.structs import replace

from hypercache.cluster_state.commands import Code, CreateStore, MemberLevel, SetStoreLimits
from hypercache.cluster_state.effects import Effect, refused
from hypercache.cluster_state.metadata import without_entries
from hypercache.cluster_state.plans import PlanData, decode_plan, encode_plan
from hypercache.cluster_state.state import Level, Sharding, StoreSharding
from hypercache.releases import COMMITS_LEVEL

if TYPE_CHECKING:
    from collections.abc import Container

    from hypercache.cluster_state.commands import AcceptLoss, Command, EmptyStore
    from hypercache.cluster_state.state import ControlState, Layout, StoreDefinition


def stores(state: ControlState) -> dict[str, StoreDefinition]:
    """Return the old `quorum` stores by name."""
    if state.feature_level >= COMMITS_LEVEL:
        return {}
    return {name: each for name, each in state.stores.items() if each.level is Level.QUORUM}


# Entries below level 8


def refusal(state: ControlState, command: Command) -> Effect | None:
    """Refuse an option that an old `quorum` store lacks; None for any other command."""
    if isinstance(command, CreateStore):
        lacks = command.level == Level.QUORUM and (command.eviction != "none" or bool(command.resolver))
    elif isinstance(command, SetStoreLimits):
        lacks = command.name in stores(state) and command.eviction not in (None, "none")
    else:
        return None
    if not lacks or state.feature_level >= COMMITS_LEVEL:
        return None
    return refused(state, Code.UNSUPPORTED, f"below feature level {COMMITS_LEVEL}, a quorum store has no EVICTION and no CONFLICT")


def accept_loss(state: ControlState, command: AcceptLoss, index: int) -> Effect | None:
    """Accept the surviving data of a store as complete; None unless it is an old `quorum` store."""
    known = stores(state).get(command.name)
    return None if known is None else _with_store(state, replace(known, accepted_index=index))


def empty_store(state: ControlState, command: EmptyStore, index: int) -> Effect:
    """Empty a store, as if this entry had created it. The files of each node name the entry that created their records."""
    known = stores(state).get(command.name)
    if known is None:
        return refused(state, Code.INVALID, f"an entry empties only a quorum store below feature level {COMMITS_LEVEL}")
    return _with_store(without_entries(state, (known.name,), flushed=True), replace(known, created_index=index))


def _with_store(state: ControlState, store: StoreDefinition) -> Effect:
    return Effect(replace(state, stores={**state.stores, store.name: store}))


# The raise, and the merge after it


def end(state: ControlState) -> ControlState:
    """Return the state in which the old `quorum` stores are sharded by choice, and the `async` ones have the level `quorum`."""
    old = stores(state)
    raised = {name: each if each.level is Level.RAFT else replace(each, level=Level.QUORUM) for name, each in state.stores.items()}
    state = replace(state, stores=raised)
    if not old:
        return state
    # A layout may still name a dropped store that had the name of one.
    plan = state.plan
    if plan is not None:
        data = decode_plan(plan.data)
        plan = replace(plan, data=encode_plan(PlanData(data.target, _with_sharded(data.layout, old))))
    return replace(
        state,
        sharding={**state.sharding, **{name: StoreSharding(name, Sharding.ON) for name in old}},
        layout=_with_sharded(state.layout, old),
        plan=plan,
        former_rings=tuple(replace(each, layout=_with_sharded(each.layout, old)) for each in state.former_rings),
        unmerged_stores=tuple(sorted(old)),
        unmerged_nodes=tuple(each.node_id for each in state.ring),
    )


def _with_sharded(layout: Layout, names: Container[str]) -> Layout:
    return replace(layout, unsharded=tuple(name for name in layout.unsharded if name not in names))


def track(before: ControlState, after: ControlState, command: Command) -> ControlState:
    """Return the state after a command, without the unmerged nodes that have got in sync or have left the ring."""
    if after is before or not after.unmerged_nodes:
        return after
    merged = command.node_id if isinstance(command, MemberLevel) and command.level else 0
    nodes = tuple(each for each in after.unmerged_nodes if each != merged and after.in_ring(each))
    return replace(after, unmerged_nodes=nodes, unmerged_stores=after.unmerged_stores if nodes else ())
