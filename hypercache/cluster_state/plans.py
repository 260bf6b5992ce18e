"""Rebalancing plans. A plan holds the target ring that will become the active ring (consistency.md, rule 12)."""

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.cluster_state.state import Layout, RingMember
from hypercache.errors import MalformedMessageError
from hypercache.limits import VNODES_MAX_COUNT
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from hypercache.cluster_state.state import ControlState

LASTING_PLANS_LEVEL: Final = 5
"""The feature level from which all reports on a plan name the ring version."""


class PlanData(msgspec.Struct, frozen=True):
    """The payload of a rebalancing plan."""

    target: tuple[RingMember, ...]  # the target ring, sorted by id; never empty
    layout: Layout = Layout()  # the target layout


def encode_plan(plan: PlanData) -> bytes:
    """Encode a plan as msgpack."""
    return msgspec.msgpack.encode(plan)


def decode_plan(data: bytes) -> PlanData:
    """Decode `hypercache.cluster_state.state.Plan.data`. Raises MalformedMessageError if it is corrupt or its ring is invalid."""
    try:
        plan = msgspec.msgpack.decode(data, type=PlanData)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise MalformedMessageError(f"a rebalancing plan is damaged: {error}") from None
    ids = [each.node_id for each in plan.target]
    if not ids or ids != sorted(set(ids)) or not all(0 < each.vnodes <= VNODES_MAX_COUNT for each in plan.target):
        raise MalformedMessageError("the target of a rebalancing plan is not a valid ring")
    if not all(0 <= slot < SLOTS for _, slot in plan.layout.anchors):
        raise MalformedMessageError("an anchor slot of a rebalancing plan is out of range")
    return plan


def reported_view(state: ControlState) -> int:
    """Return the ring version that a progress report must name to count; 0 if any does."""
    return state.ring_version if state.feature_level >= LASTING_PLANS_LEVEL else 0


def target_of(state: ControlState) -> tuple[RingMember, ...] | None:
    """Return the target ring of the current plan, or None if there is no plan."""
    return None if state.plan is None else decode_plan(state.plan.data).target


def target_layout_of(state: ControlState) -> Layout:
    """Return the layout after the current plan, or the active one if there is no plan."""
    return state.layout if state.plan is None else decode_plan(state.plan.data).layout
