"""Joins the progress of a source's nodes, and turns it into the rows of STATUS."""

from typing import TYPE_CHECKING, Final

from hypercache.cluster_state.remotes import covered_stores, hold_reason, uncopied_stores
from hypercache.cluster_state.sharding import is_numbered
from hypercache.remote.messages import StoreProgress, Summary
from hypercache.resp.remotes import FULL, HELD, IN_SYNC, NOT_COPIED, OFFLINE, SYNCING, RemoteReport
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.cluster_state.state import ControlState, Remote
    from hypercache.remote.messages import NodeReport

_SEVERITY: Final = ("", OFFLINE, FULL, HELD)


def join_reports(state: ControlState, remote: Remote, databases: int, reports: Mapping[int, NodeReport | None]) -> Summary:
    """Return the progress of a whole source. It has a time only if the reports account for each slot once."""
    joined = Summary(remote.epoch, number=max((each.number for each in reports.values() if each is not None), default=0))
    if reason := hold_reason(state, remote):
        joined.state, joined.reason = HELD, reason
        return joined
    current = [each for each in reports.values() if each is not None and each.ring_version == state.ring_version]
    current = [each for each in current if each.summary is not None and each.summary.epoch == remote.epoch]
    summaries = [each.summary for each in current if each.summary is not None]
    for summary in summaries:
        if _SEVERITY.index(summary.state) > _SEVERITY.index(joined.state):
            joined.state, joined.reason = summary.state, summary.reason
        for name, own in summary.stores.items():
            total = joined.stores.setdefault(name, StoreProgress())
            total.lag_ms = max(total.lag_ms, own.lag_ms)
            total.lag_keys += own.lag_keys
            total.syncing_slots += own.syncing_slots
            total.sent_bytes += own.sent_bytes
            total.is_used |= own.is_used
    joined.is_void = any(each.is_void for each in summaries)
    losses = {each.standby_losses for each in summaries} - {None}
    joined.is_covered = sum(each.slots for each in current) == SLOTS * len(covered_stores(state, remote, databases))
    if joined.is_covered and len(losses) == 1:
        joined.complete_ms, joined.standby_losses = min(each.complete_ms for each in summaries), losses.pop()
    for node_id, each in reports.items():
        if each is not None and not each.address and not joined.state:
            joined.state, joined.reason = OFFLINE, f"{state.name_of(node_id)} of the source has no remote.listen"
    return joined


def rows_of(
    state: ControlState, remote: Remote, databases: int, summary: Summary, *, complete_ms: int, age_ms: int, blocked: str = ""
) -> list[RemoteReport]:
    """Describe each store of a remote. ``complete_ms`` is the latest that is known, and ``age_ms`` the time without progress."""
    names, rows = covered_stores(state, remote, databases), []
    # That copy ends when both clusters know that it is complete.
    is_first_copy = remote.epoch == 1 and not (complete_ms or remote.complete_ms)
    for name in names:
        progress = summary.stores.get(name, StoreProgress())
        if is_numbered(name) and not (remote.stores or name == "default" or progress.is_used or progress.lag_keys):
            continue
        is_syncing = progress.syncing_slots or not summary.is_covered or is_first_copy
        # A node that reports nothing, or has yet to compare its slots, cannot say how far behind they are.
        lag_ms = max(progress.lag_ms, 1, age_ms) if is_syncing else progress.lag_ms
        if name == "default" and not is_syncing:
            # It stands for the numbered stores without a row, which may still have keys at the standby.
            is_syncing = any(each.syncing_slots for other, each in summary.stores.items() if is_numbered(other))
        rows.append(
            RemoteReport(
                remote.name,
                name,
                str(remote.role),
                summary.state or (SYNCING if is_syncing else IN_SYNC),
                summary.reason,
                remote.epoch,
                lag_ms,
                progress.lag_keys,
                progress.syncing_slots,
                progress.sent_bytes,
                complete_ms,
                "" if summary.state == OFFLINE else blocked,
            )
        )
    reasons = {} if rows else dict.fromkeys(remote.stores, summary.reason or "none of its stores exists")
    reasons |= {name: f"at the other cluster, {reason}" for name, reason in remote.peer_uncopied if name not in names}
    reasons |= dict(uncopied_stores(state, remote))
    return rows + [
        RemoteReport(remote.name, name, str(remote.role), NOT_COPIED, reasons[name], remote.epoch) for name in sorted(reasons)
    ]
