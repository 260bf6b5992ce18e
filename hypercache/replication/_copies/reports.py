"""The members tell each other the histories of their copies, with CopyReport.

Two members that are in sync and follow their primaries need nothing from each other, so they report only over a new link and after
an election.
"""

from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from hypercache.errors import HyperCacheError
from hypercache.listeners import Listeners
from hypercache.replication._copies.table import EncodedCopies
from hypercache.replication._limits import ANTI_ENTROPY_RETRY_FIRST_SECONDS
from hypercache.wire.messages import CopyReport, CopyReportResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.errors import RequestError
    from hypercache.net.peers.factory import PeerContext, PeerLink
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.wire import Message

_PROGRESS_SECONDS: Final = 0.05
"""A node that catches up changes its copies with each sync. It reports that at most this often."""


class Report(NamedTuple):
    """The latest report of a member."""

    boot: int
    version: int  # its ring version
    is_settled: bool  # it is in sync, and all its copies are attached
    is_recipient_in_sync: bool  # in that ring version
    copies: EncodedCopies


class Reports:
    """Sends this node's reports, and keeps those of the members. ``encoded`` returns this node's copies.

    Attributes:
        by_node: the latest report of each member's current boot.
        received: called with a member's id after its report has changed or is gone.
    """

    def __init__(self, replicator: RingReplicator, encoded: Callable[[], bytes], *, clock: IReactorTime) -> None:
        self.by_node: dict[int, Report] = {}
        self.received: Listeners[[int]] = Listeners()
        self._replicator = replicator
        self._encoded = encoded
        self._clock = clock
        self._is_settled = True
        # Each state of this node's copies has a number. These are the latest, and the latest that all members need.
        self._latest = self._announced = 0
        self._sent: dict[int, int] = {}
        self._acknowledged: dict[int, int] = {}
        self._timer: Any = None
        replicator.linked.subscribe(self.link_up)

    def stop(self) -> None:
        """Send no more reports."""
        self._latest = 0
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def publish(self, *, is_settled: bool, is_news: bool = False, is_urgent: bool = True) -> None:
        """Report a change of this node's copies or ring. With ``is_news``, also the members that are settled get it."""
        self._latest += 1
        if is_news or not (is_settled and self._is_settled and self._announced):
            self._announced = self._latest
        self._is_settled = is_settled
        self._send_after(0 if is_urgent or is_settled else _PROGRESS_SECONDS)

    def handle(self, context: PeerContext, message: CopyReport) -> CopyReportResponse:
        """Record a member's report. Raises MalformedMessageError."""
        node_id, copies = context.node_id, EncodedCopies(message.copies)
        self.by_node[node_id] = Report(
            context.link.boot, message.ring_version, message.is_settled, message.is_recipient_in_sync, copies
        )
        self.received(node_id)
        if not message.is_settled:
            self._send(node_id)
        return CopyReportResponse()

    def reachable(self) -> list[Report]:
        """Return the reports of the linked members that are not settled."""
        return [each for node_id, each in self.by_node.items() if not each.is_settled and self._replicator.link_to(node_id)]

    def link_up(self, link: PeerLink) -> None:
        """Report over a new link, because the member may have restarted."""
        node_id = link.node_id
        self._sent.pop(node_id, None)
        self._acknowledged.pop(node_id, None)
        if node_id in self.by_node and self.by_node[node_id].boot != link.boot:
            del self.by_node[node_id]
            self.received(node_id)
        self._send_after(0)

    def _send_after(self, seconds: float) -> None:
        if self._timer is None or not self._timer.active():
            self._timer = self._clock.callLater(seconds, self._send_all) if self._latest else None
        elif self._timer.getTime() > self._clock.seconds() + seconds:
            self._timer.reset(seconds)

    def _send_all(self) -> None:
        self._timer = None
        for node_id in list(self._replicator.peers):
            self._send(node_id)

    def _send(self, node_id: int) -> None:
        """Send a member the latest report if it needs it. One is in flight at a time, because a large one can be overtaken."""
        link, committed, report = self._replicator.link_to(node_id), self._replicator.ring.view, self.by_node.get(node_id)
        is_live, sent = node_id in committed.live, self._sent.get(node_id, 0)
        needed = self._announced if is_live and (report is None or report.is_settled) else self._latest
        if link is None or not link.extended or not self._latest or sent >= needed or sent > self._acknowledged.get(node_id, 0):
            return
        try:
            message = CopyReport(committed.version, self._is_settled, is_live, self._encoded())
            link.ask(message, partial(self._on_response, node_id, self._latest))
        except HyperCacheError:
            self._send_after(ANTI_ENTROPY_RETRY_FIRST_SECONDS)
        else:
            self._sent[node_id] = self._latest

    def _on_response(self, node_id: int, sent: int, number: int, response: Message | RequestError) -> None:
        if self._sent.get(node_id) != sent:
            return
        if not isinstance(response, CopyReportResponse):
            self._sent[node_id] = self._acknowledged.get(node_id, 0)
            self._send_after(ANTI_ENTROPY_RETRY_FIRST_SECONDS)
            return
        self._acknowledged[node_id] = sent
        self._send(node_id)
