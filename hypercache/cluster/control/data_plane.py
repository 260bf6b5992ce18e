"""The interface through which the control plane queries and directs a node's stores."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from hypercache.cluster.control.plan_reports import PlanStats
    from hypercache.cluster_state.commands import MemberLevel, ReportCopies, ReportKeys, ReportStored
    from hypercache.cluster_state.state import Loss


class DataPlane:
    """A node's data as the control plane sees it. This base class describes a node that stores none."""

    def plan_stats(self, plan: int) -> PlanStats | None:
        """Return this node's progress on the rebalancing plan with this index; None if it is not known yet."""
        return 0, 0, 0, 0

    def is_in_sync(self) -> bool:
        """Return whether this boot of the node has all the data that the active ring assigns to it."""
        return True

    def is_fit(self) -> bool:
        """Return whether the node is eligible to be a primary."""
        return True

    def is_needed(self) -> bool:
        """Return whether some slots are not served unless this node is in sync."""
        return False

    def awaited_holders(self) -> Collection[int]:
        """Return the members that must keep their slots while they are down, because only they may have some writes."""
        return ()

    def copies_report(self) -> ReportCopies | None:
        """Return the report on this node's copies that an election waits for, if there is one."""
        return None

    def stored_report(self) -> ReportStored | None:
        """Return the report that the storage tier has this node's slots, if it does and an absence waits for that."""
        return None

    def late_replicas(self) -> Collection[int]:
        """Return the members that must cease to be in sync, because they delay the commit of this node's writes."""
        return ()

    def sick_members(self) -> Collection[int]:
        """Return the members that have a sick disk."""
        return ()

    def sick_step_down(self) -> MemberLevel | None:
        """Return the command with which the leader takes the slots from one of them, if others can take the slots."""
        return None

    def is_log_blocked(self) -> bool:
        """Return whether too many voters cannot write for an entry to be committed."""
        return False

    def data_since(self) -> int:
        """Return the first boot whose data this node has kept through all restarts; 0 for this boot."""
        return 0

    def loss_findings(self) -> tuple[Loss, ...]:
        """Return `MemberLevel.findings`, which only feature level 7 has."""
        return ()

    def keys_report(self) -> ReportKeys | None:
        """Return the command that records the stores with their first keys, if there are any."""
        return None

    def slot_counts(self) -> Mapping[int, int]:
        """Return the number of slots of each node in the active ring."""
        return {}

    def suspects_changed(self, suspects: frozenset[int]) -> None:
        """Handle a change of the suspected members. The set is empty unless this node is cut off from the majority."""
