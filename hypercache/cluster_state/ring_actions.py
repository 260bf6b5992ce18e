"""Pure functions that decide when the leader starts, aborts or completes a rebalancing plan (consistency.md, rules 6 and 12).

Progress reports are soft state. Nodes repeat them, so a new leader has them all after one heartbeat, and a plan survives leader
changes.
"""

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING

import msgspec

from hypercache.cluster_state.commands import BeginPlan, EndPlan
from hypercache.cluster_state.plans import PlanData, encode_plan, reported_view, target_layout_of, target_of
from hypercache.cluster_state.sharding import changed_stores, desired_layout, is_held_by_all, is_ring_store
from hypercache.cluster_state.state import MemberState, RingMember
from hypercache.cluster_state.zones import supports_zones, with_zones
from hypercache.limits import DATABASES_COUNT, MEMBER_TEXT_MAX_BYTES

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.cluster_state.state import ControlState, Layout, Member


class PlanProgress(msgspec.Struct, frozen=True):
    """One node's progress on a rebalancing plan."""

    plan: int  # the plan's index
    boot: int  # the reporting node's boot number
    slots_done: int = 0  # gained slots that it has received completely
    slots_total: int = 0  # the slots that it gains
    records: int = 0  # records received for those slots
    bytes: int = 0  # bytes of those records
    view: int = 0  # the ring version that the report refers to (`hypercache.cluster_state.plans.reported_view`)

    @property
    def is_done(self) -> bool:
        """Whether the node has received all slots that it gains."""
        return self.slots_done >= self.slots_total


class RingView(msgspec.Struct, frozen=True):
    """The leader's view of the nodes that own slots or could own them."""

    reachable: Collection[int]  # the members that are linked and not suspected
    # How long the leader has seen each member down or rejoining. Other members are absent.
    down_seconds: Mapping[int, float]
    out_after_seconds: float  # a node that is unavailable this long loses its slots
    progress: Mapping[int, PlanProgress]  # recent progress reports
    databases: int = DATABASES_COUNT  # the number of numbered stores
    awaited: Collection[int] = frozenset()  # the members that slots wait for; they never lose their slots by being down


def next_ring_action(state: ControlState, view: RingView) -> BeginPlan | EndPlan | None:
    """Return the next action for the ring, or None if there is nothing to do yet."""
    target = target_of(state)
    if target is None:
        return _begin(state, view)
    assert state.plan is not None
    layout = target_layout_of(state)
    if layout != desired_layout(state, target, view.databases):
        return EndPlan(state.plan.index, done=False)
    if target == state.ring and _moves_no_data(state, layout):
        return _end_switch(state, view)
    if _is_lost(state, view, target) or (target != state.ring and _urgent_switch(state, view) is not None):
        return EndPlan(state.plan.index, done=False)
    return _end(state, view, target)


def desired_ring(state: ControlState, view: RingView) -> tuple[RingMember, ...]:
    """Return the desired ring: the current nodes that may stay, plus those ready to join. It is never empty."""
    wanted = tuple(
        RingMember(node_id, member.vnodes)
        for node_id, member in sorted(state.members.items())
        if member.may_own_slots and (_stays(view, member) if state.in_ring(node_id) else _may_join(view, member))
    )
    return with_zones(state, wanted) or state.ring


def _stays(view: RingView, member: Member) -> bool:
    """Return True if a node in the ring keeps its slots. The grace period keeps a restart from moving data."""
    return member.node_id in view.awaited or view.down_seconds.get(member.node_id, 0.0) < view.out_after_seconds


def _may_join(view: RingView, member: Member) -> bool:
    return member.state is MemberState.UP and member.node_id in view.reachable


def _begin(state: ControlState, view: RingView) -> BeginPlan | None:
    switch = _urgent_switch(state, view)
    if switch is not None:
        return BeginPlan(_reason(state, state.ring, switch), encode_plan(PlanData(state.ring, switch)))
    wanted = desired_ring(state, view)
    layout = desired_layout(state, wanted, view.databases)
    if (wanted, layout) == (state.ring, state.layout):
        return None
    # Wait until an unavailable node returns or is out. A plan with it would be aborted, and one without it may move data
    # needlessly.
    if not all(_may_join(view, state.members[each.node_id]) for each in wanted):
        return None
    return BeginPlan(_reason(state, wanted, layout), encode_plan(PlanData(wanted, layout)))


def _urgent_switch(state: ControlState, view: RingView) -> Layout | None:
    """Return the desired layout if it differs from the active one but moves no data.

    Such a switch is quick and commands may wait for it, so it precedes ring changes and does not wait for nodes that are down.
    """
    layout = desired_layout(state, state.ring, view.databases)
    return layout if layout != state.layout and _moves_no_data(state, layout) else None


def _moves_no_data(state: ControlState, layout: Layout) -> bool:
    """Return True if a switch to a layout changes only primaries. A store that was dropped has no data."""
    changed = (name for name in changed_stores(state.layout, layout) if is_ring_store(state, name))
    return all(is_held_by_all(state, name, state.ring) for name in changed)


def _end_switch(state: ControlState, view: RingView) -> EndPlan | None:
    """Return the command that completes a plan that moves no data, once the new primaries have compared their slots."""
    assert state.plan is not None
    return EndPlan(state.plan.index, done=True) if all(_is_ready(state, view, each.node_id) for each in state.ring) else None


def _is_lost(state: ControlState, view: RingView, target: Sequence[RingMember]) -> bool:
    """Return True if a plan is obsolete: a target node is lost or must leave, or a node that it removes is wanted again."""
    if any(each.zone for each in target) and not supports_zones(state):
        return True
    members = state.members
    for each in target:
        member = members.get(each.node_id)
        if member is None or not member.may_own_slots or not (member.is_alive or _is_awaited(state, view, member)):
            return True
    kept = {each.node_id for each in target}
    # Each new leader restarts the down timers, so a node counts as back only if it is alive.
    wanted = (each.node_id for each in desired_ring(state, view) if each.node_id in members)
    back = (node_id for node_id in wanted if members[node_id].is_alive or node_id in view.awaited)
    return any(state.in_ring(node_id) and node_id not in kept for node_id in back)


def _is_awaited(state: ControlState, view: RingView, member: Member) -> bool:
    """Return True if a plan continues while a target node is down, so that the other nodes keep what they have copied.

    A new node is not awaited, because the next plan can begin without it at once.
    """
    return state.in_ring(member.node_id) and _stays(view, member)


def _end(state: ControlState, view: RingView, target: Sequence[RingMember]) -> EndPlan | None:
    """Return the command that completes the plan, once all target nodes have both their gained and their previous slots."""
    plan = state.plan
    assert plan is not None
    synced = []
    for each in target:
        member = state.members[each.node_id]
        if not (member.is_alive and _is_ready(state, view, each.node_id)):
            return None
        # The node has its gained slots. A node of the active ring reports its previous slots separately (`MemberLevel`).
        if state.in_ring(each.node_id) and not member.is_in_sync:
            return None
        synced.append((member.node_id, member.boot))
    return EndPlan(plan.index, done=True, level=tuple(synced), view=state.ring_version)


def _is_ready(state: ControlState, view: RingView, node_id: int) -> bool:
    """Return True if a node recently reported that its share of the plan is done. A dead node need not report."""
    member, plan = state.members.get(node_id), state.plan
    if member is None or not member.is_alive:
        return True
    progress = view.progress.get(node_id)
    # A report from an earlier boot or another ring version does not count.
    if plan is None or progress is None or (progress.plan, progress.boot) != (plan.index, member.boot):
        return False
    return progress.is_done and reported_view(state) in (0, progress.view)


def _reason(state: ControlState, wanted: Sequence[RingMember], layout: Layout) -> str:
    """Describe the purpose of a plan for operators."""
    before = {each.node_id: each.vnodes for each in state.ring}
    after = {each.node_id: each.vnodes for each in wanted}
    parts = [f"{state.name_of(node_id)} joins" for node_id in after if node_id not in before]
    parts += [f"{state.name_of(node_id)} {_why_removed(state, node_id)}" for node_id in before if node_id not in after]
    parts += [
        f"{state.name_of(node_id)} has weight {vnodes} instead of {before[node_id]}"
        for node_id, vnodes in after.items()
        if before.get(node_id, vnodes) != vnodes
    ]
    if not parts and tuple(wanted) != state.ring:
        parts.append("the zones have changed")
    active = state.layout
    parts += [f"store {name} is unsharded" for name in layout.unsharded if name not in active.unsharded]
    parts += [f"store {name} is sharded" for name in active.unsharded if name not in layout.unsharded]
    parts += [f"store {name} gets another primary" for name in sorted(dict({*layout.anchors} ^ {*active.anchors}))]
    return ", ".join(parts).encode()[:MEMBER_TEXT_MAX_BYTES].decode(errors="ignore")


def _why_removed(state: ControlState, node_id: int) -> str:
    member = state.members.get(node_id)
    if member is None:
        return "was removed"
    if member.state is MemberState.LEAVING:
        return "leaves"
    return "is drained" if member.may_vote and not member.vnodes else "is out"
