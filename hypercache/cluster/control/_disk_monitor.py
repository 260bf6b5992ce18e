"""Shares the state of this node's disks with the other cache nodes, and acts on theirs (docs/internals/disk-faults.md).

Reports are not in the Raft log, which may be the thing that cannot be written.
"""

from contextlib import suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from twisted.logger import Logger

from hypercache.cluster_state._sick_disks import Disks, blocking_voters, is_needed, may_resign, may_step_down
from hypercache.cluster_state.commands import MemberLevel
from hypercache.errors import HyperCacheError
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.persistence._disk_watch import DiskState
from hypercache.serving import Event
from hypercache.serving.reasons import VIEW_UNCONFIRMED
from hypercache.wire import NodeType
from hypercache.wire.messages import DiskReport

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.control.control_plane import ControlPlane
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.persistence._disk_watch import WatchedDisk
    from hypercache.replication.ring_view import RingView
    from hypercache.serving import Serving

_log = Logger()
_HEALTHY: Final = DiskReport(DiskState.HEALTHY, DiskState.HEALTHY)
_REPEAT_SECONDS: Final = 0.4
_VALID_SECONDS: Final = 2.0
_INQUIRY_SECONDS: Final = 0.5
"""After a node has reported a sick disk, the others have this long to test their own and to report them."""

_BLOCKED_SECONDS: Final = 3.0
"""Writes to raft stores wait so long for a blocked log before they are refused, so that one long fsync fails none."""

_RESIGN_RETRY_SECONDS: Final = 5.0
_BEHIND_SECONDS: Final = 1.0
"""A node with a sick disk holds its slots if it has not reached the end of the log for this long. Its successor waits longer
for it to resign (`TAKEOVER_SILENCE_SECONDS`)."""


class _Known(NamedTuple):
    report: DiskReport
    at: float
    sick_since: float  # infinity if no disk is sick


class DiskMonitor:
    """Watches the disks of a cache node.

    Args:
        links: returns the links to the members.
        doubt_view: holds the commands on this node's slots until it has read the Raft log.
    """

    def __init__(
        self,
        control: ControlPlane,
        ring: RingView,
        serving: Serving,
        *,
        links: Callable[[], Iterable[PeerLink]],
        doubt_view: Callable[[], None],
        clock: IReactorTime,
    ) -> None:
        self._control = control
        self._ring = ring
        self._serving = serving
        self._links = links
        self._doubt_view = doubt_view
        self._clock = clock
        self._own_id = ring.own_id
        self._raft_disk: WatchedDisk | None = None
        self._data_disk: WatchedDisk | None = None
        self._known: dict[int, _Known] = {}  # by member, also this one; only the reports that are not `_HEALTHY`
        self._faults = ""
        self._is_quiet = True  # whether the last `tick` knew of no fault
        self._resigned_at = -inf
        self._blocked_since = inf  # since when too few voters can write
        self._read_at = inf  # when the last successful read of the log began; infinity while the disks work
        self._is_reading = self._has_doubted = False

    def handler(self) -> OneWayHandler:
        """Return the handler of DiskReport."""
        return OneWayHandler(DiskReport, lambda link, report: self._record(link.node_id, report))

    def watch_data(self, disk: WatchedDisk | None) -> None:
        """Watch the disk of the stores' log or of the write-behind queue, if the node has one."""
        self._data_disk = self._watched(disk)

    def _watched(self, disk: WatchedDisk | None) -> WatchedDisk | None:
        if disk is not None:
            disk.watch.changed.subscribe(self._report)
        return disk

    def _own_disks(self) -> list[WatchedDisk]:
        return [each for each in (self._raft_disk, self._data_disk) if each is not None]

    # Decisions

    def sick_members(self) -> list[int]:
        """Return the members that have a sick disk."""
        return [node_id for node_id, known in self._known.items() if known.sick_since < inf]

    def step_down(self) -> MemberLevel | None:
        """Return the command that takes the slots from a member with a sick disk, if others can take them and keep serving."""
        state = self._control.state
        for node_id in filter(self._is_confirmed_sick, sorted(self._known.keys() & state.members.keys())):
            is_dispensable = self._control.reaches(node_id) and not self._ring.needs(node_id, state)
            if is_dispensable and may_step_down(state, self._ring.view.table.orders, self._disks(), node_id):
                return MemberLevel(node_id, state.members[node_id].boot, level=False)
        return None

    def stays_out_of_sync(self) -> bool:
        """Return whether this node must not take its slots back yet."""
        if not self._faults:
            return False
        state = self._control.state
        return not (is_needed(state, self._ring.view.table.orders, self._own_id) or self._ring.needs(self._own_id, state))

    @property
    def is_log_blocked(self) -> bool:
        """Whether too many voters cannot write for an entry to be committed."""
        return self._blocked_since < inf

    def _is_confirmed_sick(self, node_id: int) -> bool:
        return node_id in self._known and self._clock.seconds() - self._known[node_id].sick_since >= _INQUIRY_SECONDS

    def _disks(self) -> Disks:
        members = self._control.state.members.values()
        reached = {self._own_id, *(each.node_id for each in members if each.may_vote and self._control.reaches(each.node_id))}
        reports = {node_id: self._report_of(node_id) for node_id in reached}
        return Disks(
            reached=frozenset(reached),
            healthy=frozenset(node_id for node_id, report in reports.items() if report == _HEALTHY),
            fast_logs=frozenset(node_id for node_id, report in reports.items() if report.raft == DiskState.HEALTHY),
            blocked_logs=frozenset(node_id for node_id, report in reports.items() if report.raft == DiskState.BLOCKED),
        )

    def _report_of(self, node_id: int) -> DiskReport:
        return self._known[node_id].report if node_id in self._known else _HEALTHY

    # Reports

    def _report(self) -> None:
        """Send the state of this node's disks if it has changed, or is due again. A mere doubt matters only if a node is sick."""
        raft, data = (DiskState.HEALTHY if each is None else each.watch.state for each in (self._raft_disk, self._data_disk))
        report = DiskReport(raft, data) if max(raft, data) >= DiskState.SICK or self.sick_members() else _HEALTHY
        known = self._known.get(self._own_id)
        if report != self._report_of(self._own_id) or (known is not None and self._clock.seconds() - known.at >= _REPEAT_SECONDS):
            for link in self._links():
                if link.greeting is not None and link.greeting.node_type == NodeType.CACHE:
                    with suppress(HyperCacheError):
                        link.send(report)
            self._record(self._own_id, report)

    def _record(self, node_id: int, report: DiskReport) -> None:
        now, before = self._clock.seconds(), self._known.pop(node_id, None)
        sick_since = inf if before is None else before.sick_since
        is_sick = max(report.raft, report.data) >= DiskState.SICK
        if report != _HEALTHY:
            self._known[node_id] = _Known(report, now, min(now, sick_since) if is_sick else inf)
        if is_sick and sick_since == inf:
            # The same cause may have hit a disk that has had no write since.
            self._clock.callLater(0, self._probe)

    def _probe(self) -> None:
        for disk in self._own_disks():
            disk.watch.probe()

    # Actions

    def tick(self) -> None:
        """Repeat this node's report, and act on all reports. Call it at least twice per second."""
        self._raft_disk = self._raft_disk or self._watched(self._control.watched_disk())
        self._report()
        if self._is_quiet and not self._known:
            return
        now = self._clock.seconds()
        self._known = {node_id: known for node_id, known in self._known.items() if now - known.at <= _VALID_SECONDS}
        self._is_quiet = not self._known
        disks = self._disks()
        self._explain(disks)
        self._check_view()
        if self._control.leads and self._is_confirmed_sick(self._own_id):
            self._resign(disks)
        if self._data_disk is not None and self._data_disk.watch.state is DiskState.BLOCKED and self._is_replaced():
            # Their clients can continue at the new primaries, and a link with too many unanswered requests is not read.
            self._data_disk.abandon_waiters()

    def _is_replaced(self) -> bool:
        return not self._ring.is_in_sync and self.stays_out_of_sync()

    def _explain(self, disks: Disks) -> None:
        """Report the faults to the log and to `Serving`."""
        state, record = self._control.state, partial(self._serving.record, now=self._clock.seconds())
        faults = ", and ".join(f"the disk of {each.directory} {each.watch.fault}" for each in self._own_disks() if each.watch.fault)
        if faults and faults != self._faults:
            _log.error("{faults}; this node gives up its slots and the Raft leadership if other nodes can take them", faults=faults)
        elif self._faults and not faults:
            _log.info("the disks of this node work again")
        self._faults = faults
        if not faults:
            record(Event.DISKS_WORK)
        else:
            # A load balancer must keep a node for the reads.
            has_working_node = any(node_id not in self.sick_members() for node_id in disks.reached)
            record(Event.DISK_FAILED if has_working_node else Event.ALL_DISKS_FAILED, detail=faults)
        blocking = blocking_voters(state, disks)
        now = self._clock.seconds()
        self._blocked_since = min(self._blocked_since, now) if blocking else inf
        has_lasted = now - self._blocked_since >= _BLOCKED_SECONDS
        record(Event.LOG_BLOCKED if has_lasted else Event.LOG_WRITABLE, detail=state.format_nodes(*blocking))

    def _resign(self, disks: Disks) -> None:
        now = self._clock.seconds()
        if now - self._resigned_at >= _RESIGN_RETRY_SECONDS and may_resign(self._control.state, disks) and not self.step_down():
            self._resigned_at = now
            self._control.resign()

    def _check_view(self) -> None:
        """Stop serving if this node may have missed its own step-down. The leader sends it only so much that it cannot write."""
        now = self._clock.seconds()
        if not self._faults or self._control.is_only_member:
            self._read_at, self._has_doubted = inf, False
            return
        self._read_at = min(self._read_at, now)
        is_behind = now - self._read_at > _BEHIND_SECONDS and not self._serving.is_set(VIEW_UNCONFIRMED)
        if is_behind and (self._control.leader or not self._has_doubted):
            self._has_doubted = True
            self._doubt_view()
        if not self._is_reading:
            self._is_reading = True
            self._control.read().addBoth(self._has_read, now)

    def _has_read(self, failure: object, began: float) -> None:
        self._is_reading = False
        if failure is None and self._read_at < inf:
            self._read_at, self._has_doubted = began, False
