"""What a rebalancing plan holds: the ring that is to be the active one (consistency.md, rule 12)."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from hypercache.cluster_state.state import RingMember
from hypercache.errors import MalformedMessageError
from hypercache.limits import VNODES_MAX_COUNT

if TYPE_CHECKING:
    from hypercache.cluster_state.state import ControlState


class PlanData(msgspec.Struct, frozen=True):
    """A plan."""

    target: tuple[RingMember, ...]  # the ring that it leads to, by id; never empty


def encode_plan(plan: PlanData) -> bytes:
    """Return a plan as msgpack."""
    return msgspec.msgpack.encode(plan)


def decode_plan(data: bytes) -> PlanData:
    """Return the plan in `hypercache.cluster_state.state.Plan.data`. Raises MalformedMessageError if it is damaged or no ring."""
    try:
        plan = msgspec.msgpack.decode(data, type=PlanData)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise MalformedMessageError(f"a rebalancing plan is damaged: {error}") from None
    ids = [each.node_id for each in plan.target]
    if not ids or ids != sorted(set(ids)) or not all(0 < each.vnodes <= VNODES_MAX_COUNT for each in plan.target):
        raise MalformedMessageError("the target of a rebalancing plan is no ring")
    return plan


def target_of(state: ControlState) -> tuple[RingMember, ...] | None:
    """Return the ring that the plan which is under way leads to; None where none is."""
    return None if state.plan is None else decode_plan(state.plan.data).target
