"""The members' reports to the leader of the nodes that they suspect, and of those whose ports are closed."""

from typing import TYPE_CHECKING

from hypercache.cluster._limits import SUSPICION_REPORT_SECONDS
from hypercache.wire.messages import ClosedPorts, SuspectedNode, Suspicion

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster_state.state import ControlState
    from hypercache.wire.message import Message

_Kind = type[Suspicion | ClosedPorts]


class SuspicionReports:
    """Sends this node's reports, and keeps those of the others. The members repeat them every ``interval`` seconds.

    Attributes:
        sent_to: the leader that got this node's last reports; 0 for none.
    """

    def __init__(
        self,
        own_id: int,
        state: Callable[[], ControlState],
        *,
        clock: IReactorTime,
        send: Callable[[int, Message], None],
        interval: float,
    ) -> None:
        self.sent_to = 0
        self._own_id = own_id
        self._state = state
        self._clock = clock
        self._send = send
        # A report outlasts one or two lost successors.
        self._max_age = max(SUSPICION_REPORT_SECONDS, 3 * interval)
        self._sent: set[_Kind] = set()  # the kinds of this node's last reports that were not empty
        self._received: dict[tuple[_Kind, int], tuple[float, frozenset[int]]] = {}  # by kind and sender, the time and the nodes

    def send(self, leader: int, suspects: frozenset[int], closed_ports: frozenset[int]) -> None:
        """Report to the leader, if there is one. An empty report is sent only to withdraw the previous one."""
        self.sent_to = leader
        if not leader:
            return
        outdated, self._sent = self._sent, set()
        reports: dict[_Kind, frozenset[int]] = {Suspicion: suspects - {leader}, ClosedPorts: closed_ports - {leader}}
        for kind, nodes in reports.items():
            if nodes or kind in outdated:
                self._send(leader, kind(tuple(SuspectedNode(node) for node in sorted(nodes))))
            if nodes:
                self._sent.add(kind)

    def record(self, sender: int, message: Suspicion | ClosedPorts) -> frozenset[int]:
        """Record a member's report, and return the members that it names. A non-member's report is ignored."""
        members = self._state().members
        if sender not in members:
            return frozenset()
        nodes = frozenset(node.node_id for node in message.nodes if node.node_id in members)
        self._received[type(message), sender] = (self._clock.seconds(), nodes)
        return nodes

    def forget(self, sender: int) -> None:
        """Drop a member's reports."""
        self._received = {key: report for key, report in self._received.items() if key[1] != sender}

    def forget_non_members(self) -> None:
        """Drop the reports of the nodes that were removed."""
        members = self._state().members
        self._received = {key: report for key, report in self._received.items() if key[1] in members}

    def reporters(self, kind: _Kind, own: frozenset[int]) -> dict[int, frozenset[int]]:
        """Return each member that the unexpired reports of a kind name, with their senders. ``own`` is this node's report."""
        now, members = self._clock.seconds(), self._state().members
        reporters: dict[int, set[int]] = {}
        reports = {
            sender: nodes for (each, sender), (at, nodes) in self._received.items() if each is kind and now - at <= self._max_age
        }
        for sender, nodes in {**reports, self._own_id: own}.items():
            for node in nodes & members.keys():
                reporters.setdefault(node, set()).add(sender)
        return {node: frozenset(senders) for node, senders in reporters.items()}
