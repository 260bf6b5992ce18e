"""The recent events of the cluster, as one member saw them: elections, failovers, joins and rebalancing."""

from collections import deque
from typing import TYPE_CHECKING, Any

from hypercache.admin.dashboard._limits import EVENTS_MAX_COUNT
from hypercache.cluster_state.state import MemberState, NodeKind
from hypercache.cluster_state.worker_ids import proxies_by_worker

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from hypercache.cluster_state.state import ControlState, Member


class EventLog:
    """Derives events from changes of the cluster state. An event has the same ``id`` on all members."""

    def __init__(self, node_id: int, boot: int, wall: Callable[[], float]) -> None:
        self._node_id = node_id
        self._boot = boot
        self._wall = wall
        self._term = 0
        self._events: deque[dict[str, Any]] = deque(maxlen=EVENTS_MAX_COUNT)

    def recent(self) -> list[dict[str, Any]]:
        """Return the events, oldest first."""
        return list(self._events)

    def leader_known(self, state: ControlState, leader: int, term: int) -> None:
        """Record an election if the term is new. ``leader`` is 0 for none."""
        if leader in state.members and term != self._term:
            self._term = term
            self._add(f"term {term}", "election", f"{state.name_of(leader)} is the leader in term {term}")

    def state_changed(self, before: ControlState, after: ControlState) -> None:
        """Record a change, unless it is replayed from before this boot, when its time is unknown."""
        own = after.members.get(self._node_id)
        if own is None or own.boot != self._boot or len(after.members.keys() - before.members.keys()) > 1:
            # Several new members at once come from a snapshot.
            return
        for kind, text in _changes(before, after):
            self._add(f"{after.version} {text}", kind, text)

    def _add(self, event_id: str, kind: str, text: str) -> None:
        self._events.append({"id": event_id, "time_ms": int(self._wall() * 1000), "kind": kind, "text": text})


def merge_events(logs: Iterable[list[dict[str, Any]]]) -> list[dict[str, Any]]:
    """Return the events of several members, newest first, each with the time at which it was first seen."""
    merged: dict[str, dict[str, Any]] = {}
    for event in sorted((event for log in logs for event in log), key=lambda event: event["time_ms"]):
        merged.setdefault(event["id"], event)
    return list(reversed(merged.values()))[:EVENTS_MAX_COUNT]


def _changes(before: ControlState, after: ControlState) -> Iterator[tuple[str, str]]:
    # Workers join and leave with their proxy, so only their failures are events.
    proxy_ids = {each.node_id for state in (before, after) for each in state.members.values() if each.node_type == NodeKind.PROXY}
    workers = proxies_by_worker(proxy_ids, proxy_ids).keys()
    for node_id, member in after.members.items():
        old = before.members.get(node_id)
        if node_id not in workers or (old is not None and MemberState.DOWN in (old.state, member.state)):
            yield from _member_changes(old, member, after)
    for node_id in before.members.keys() - after.members.keys() - workers:
        yield "membership", f"{before.name_of(node_id)} was removed"
    if after.plan is not None and after.plan != before.plan:
        yield "rebalancing", f"rebalancing started: {after.plan.reason}"
    elif after.plan is None and before.plan is not None:
        is_applied = (after.ring, after.layout) != (before.ring, before.layout)
        yield "rebalancing", f"rebalancing {'finished' if is_applied else 'ended without a change'}: {before.plan.reason}"
    for name in sorted(before.stores.keys() ^ after.stores.keys()):
        yield "store", f"store {name} was {'created' if name in after.stores else 'dropped'}"


def _member_changes(old: Member | None, new: Member, state: ControlState) -> Iterator[tuple[str, str]]:
    name = state.name_of(new.node_id)
    if old is None:
        yield "membership", f"{name} joined"
        return
    if old.boot and old.boot != new.boot:
        yield "membership", f"{name} restarted"
    if old.state is new.state:
        return
    if new.state is MemberState.DOWN:
        yield "failover", f"{name} is down" + ("; its slots fail over to live replicas" if state.in_ring(new.node_id) else "")
    else:
        yield "membership", f"{name} is {new.state}"
