"""A cache node's part in reporting the slots that have lost their copies (docs/internals/control-plane.md)."""

from functools import reduce
from operator import or_
from typing import TYPE_CHECKING, Any, Final

from twisted.logger import Logger

from hypercache.admin._losses import LossMessage, loss_messages
from hypercache.cluster_state.commands import ReportKeys
from hypercache.cluster_state.sharding import is_ring_store
from hypercache.cluster_state.state import LossKind
from hypercache.limits import LOSS_REPORT_SECONDS, LOSS_WARNING_SECONDS
from hypercache.listeners import Listeners
from hypercache.slots import SLOTS, from_bitmap, without

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from hypercache.cluster_state.state import ControlState, Loss
    from hypercache.replication.ring_view import RingView
    from hypercache.ring import View
    from hypercache.store import Keyspace

_log = Logger()
_LOG_DELAY_MAX_SECONDS: Final = 2.0
"""The log waits this long for the other members that are catching up, because their reports complete the counts of lost slots."""
_FIELDS: Final = {LossKind.TOTAL: "lost_slots", LossKind.PARTIAL: "outdated_slots"}


class LossMonitor:
    """Supplies this node's reports to the cluster state, and logs and shows the losses.

    Args:
        has_unused_files: returns whether this boot has found saved keys, and has not loaded them.
        mode: the node's ``persistence.mode``. With a storage tier, lost copies are no lost data, and only waits are shown.

    Attributes:
        report_due: called while `keys_report` has a command.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        ring: RingView,
        *,
        boot: int,
        state: Callable[[], ControlState],
        has_unused_files: Callable[[], bool],
        mode: str,
        wall: Callable[[], float],
    ) -> None:
        self.report_due: Listeners[[]] = Listeners()
        self._keyspace = keyspace
        self._ring = ring
        self._boot = boot
        self._state = state
        self._has_unused_files = has_unused_files
        self._mode = mode
        self._expected: set[int] = set()  # `Loss.when_ms` of the losses up to an ordinary restart without persistence
        self._wall = wall
        self._was_in_sync = False  # in this boot
        self._logged: set[LossMessage] = set()
        self._unlogged_since: float | None = None  # when the losses may first have changed since they were logged

    # Reports to the cluster state

    def keys_report(self) -> ReportKeys | None:
        """Return the command that records the stores with their first keys, if there are any."""
        state = self._state()
        filled = (name for name, store in self._keyspace.stores.items() if store.count)
        names = sorted(name for name in filled if name not in state.used_stores and is_ring_store(state, name))
        return ReportKeys(tuple(names)) if names else None

    def maintain(self) -> None:
        """Log new losses, and report new stores with keys. Call it often: a loss before that report is not shown."""
        if self._unlogged_since is not None:
            self._log_new_losses(self._unlogged_since)
        if self._ring.is_in_sync and self.keys_report() is not None:
            self.report_due()

    # Reports to the operator

    def applied(self, after: ControlState) -> None:
        """Follow a change of the cluster state, after the ring has."""
        own = after.members.get(self._ring.own_id)
        if own is None or own.boot != self._boot:
            # It is replaying its log.
            return
        if own.is_in_sync and not self._was_in_sync and self._mode == "none" and not self._has_unused_files():
            self._expected = {each.when_ms for each in after.losses if _is_of_single_node(after, each)}
        self._was_in_sync |= own.is_in_sync
        if self._unlogged_since is None and (after.losses or after.awaited_copies or self._logged):
            self._unlogged_since = self._wall()

    def _log_new_losses(self, since: float) -> None:
        now = self._wall()
        if self._ring.view.syncing & self._state().absences.keys() and 0 <= now - since < _LOG_DELAY_MAX_SECONDS:
            return
        messages = [each for each in loss_messages(self.stats()) if not each.at or each.at > now - LOSS_WARNING_SECONDS]
        logged, self._logged, self._unlogged_since = self._logged, set(messages), None
        for each in messages:
            if each not in logged:
                log = _log.info if each.is_expected else _log.warn
                log("{text}; {advice}", text=each.text, advice=each.advice)

    def stats(self) -> dict[str, dict[str, Any]]:
        """Return the section ``losses`` of `/stats`: what each store has lost, and which nodes it waits for."""
        state, oldest_ms = self._state(), (self._wall() - LOSS_REPORT_SECONDS) * 1000
        by_store: dict[str, list[Loss]] = {name: [] for name in self._keyspace.stores}
        for each in state.losses if self._mode != "storage" else ():
            for name in each.reported if each.when_ms > oldest_ms else ():
                by_store.setdefault(name, []).append(each)
        view = self._ring.view
        names = (name for name in sorted({*by_store, *view.waits}) if is_ring_store(state, name))
        return {name: _row(by_store.get(name, []), self._expected) | _waiting_row(view, name) for name in names}


def _is_of_single_node(state: ControlState, loss: Loss) -> bool:
    """Return whether all slots were lost, and only one node of the ring was a member then."""
    members = (state.members.get(each.node_id) for each in state.ring)
    earlier = sum(each is None or not 0 < loss.index < each.since_index for each in members)
    return earlier == 1 and from_bitmap(loss.slots).bit_count() == SLOTS


def _row(losses: list[Loss], expected: Collection[int]) -> dict[str, Any]:
    restarted_ms = max((each.when_ms for each in losses if each.when_ms in expected), default=0)
    unexpected = [each for each in losses if each.when_ms not in expected]
    lost_ms = max((each.when_ms for each in unexpected), default=0)
    if lost_ms:
        losses, restarted_ms = unexpected, 0
    slots = {kind: _union(each for each in losses if each.kind is kind) for kind in _FIELDS}
    slots[LossKind.PARTIAL] = without(slots[LossKind.PARTIAL], slots[LossKind.TOTAL])
    return {
        **{field: slots[kind].bit_count() for kind, field in _FIELDS.items()},
        "awaiting_slots": 0,
        "lost_at": lost_ms // 1000,
        "restarted_at": restarted_ms // 1000,
        "awaited": [],
        "is_recorded": any(each.index for each in losses),  # 0.7.0 reads it
    }


def _waiting_row(view: View, store: str) -> dict[str, Any]:
    """Return the fields that differ while slots of a store are not served, because they wait for holders that are down."""
    stalled = view.stalled_slots(store)
    if not stalled:
        return {}
    names = {each.name for each in view.waits[store] if int.from_bytes(each.slots) & stalled}
    return {"awaiting_slots": stalled.bit_count(), "awaited": sorted(names), "is_waiting": True}


def _union(losses: Iterable[Loss]) -> int:
    return reduce(or_, (from_bitmap(each.slots) for each in losses), 0)
