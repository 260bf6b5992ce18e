"""Routing around a dead link: two cache nodes that cannot reach each other link through a third one that reaches both.

1. A node that has received nothing from a member for `RELAY_AFTER_SECONDS` sends PROBE through other members.
2. If the member responds, only the path is dead. The node opens a `Tunnel` through the relay that carried the response,
   and opens an ordinary link over it. Raft, leases, replication and forwarded commands use that link like any other.
3. The member's address is still dialled. A direct link replaces the relayed one (`Membership`).

A relay keeps no state for a tunnel, and forwards only between its direct links.
"""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, ensureDeferred, succeed
from twisted.logger import Logger

from hypercache.cluster._limits import RELAY_AFTER_HEARTBEATS_COUNT, RELAY_AFTER_SECONDS, RELAY_PIECE_BYTES, RELAY_PROBES_COUNT
from hypercache.cluster.links.tunnel import Tunnel
from hypercache.errors import HyperCacheError
from hypercache.net.addresses import RelayedAddress
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.wire import Capability, NodeType
from hypercache.wire.codes import RelayKind
from hypercache.wire.messages import Relay

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.cluster.nodes.members import Member
    from hypercache.cluster.nodes.membership import Membership
    from hypercache.net.peers.protocol import PeerLink

_log = Logger()
_HEAD_BYTES: Final = 64
"""Bytes reserved in a frame for the fields of Relay other than its data."""


class Relays:
    """Manages this node's tunnels and relays for other nodes. ``listener`` is the cluster port's protocol factory."""

    def __init__(self, membership: Membership, listener: Any, *, clock: IReactorTime, rng: random.Random, heartbeat: float) -> None:
        self._membership = membership
        self._listener = listener
        self._clock = clock
        self._rng = rng
        self._own_id = membership.identity.node_id
        self._heartbeat = heartbeat
        self._after = max(RELAY_AFTER_SECONDS, RELAY_AFTER_HEARTBEATS_COUNT * heartbeat)
        # By member: its link or None, and the time of the last change.
        self._links: dict[int, tuple[PeerLink | None, float]] = {}
        # By member and whether this node dialled: the tunnel's number, and the tunnel.
        self._tunnels: dict[tuple[int, bool], tuple[int, Tunnel]] = {}
        self._dialling: set[int] = set()
        # By the two ends, the smaller id first: when this node last relayed data for them.
        self._relayed_at: dict[tuple[int, int], float] = {}
        self._checking = PeriodicTask(self._check, clock)

    def start(self) -> None:
        """Start checking for unreachable members."""
        self._checking.start(self._heartbeat)

    def stop(self) -> None:
        """Stop opening tunnels. Open tunnels close with their links."""
        self._checking.stop()

    def dead_links(self) -> list[tuple[int, int, int]]:
        """Return both ends and the relay of each relayed link in which this node takes part."""
        own = self._own_id
        found = [(*ends, own) for ends in self._relayed_at]
        found += [(min(own, link.node_id), max(own, link.node_id), link.relay) for link in self._membership.links() if link.relay]
        return sorted(found)

    def link_down(self, link: PeerLink) -> None:
        """Close the tunnels that a lost link carried."""
        for _, tunnel in list(self._tunnels.values()):
            if tunnel.getPeer().relay == link.node_id:
                tunnel.abortConnection()

    def received(self, link: PeerLink, message: Relay) -> None:
        """Handle a Relay message from a member."""
        if not _can_carry(link):
            return
        if message.target != self._own_id:
            self._forward(link, message)
        elif message.kind == RelayKind.PROBE:
            # A link that has just been made or lost needs no tunnel: that would race with the direct connection.
            if self._is_steady(message.source):
                self._send(link.node_id, message.source, 0, RelayKind.PROBE_REPLY)
        elif message.kind == RelayKind.PROBE_REPLY:
            self._dial(link, message.source)
        elif message.kind == RelayKind.OPEN:
            self._accept(link, message)
        else:
            self._pass_to_tunnel(link, message)

    # Finding a relay

    def _check(self) -> None:
        now = self._clock.seconds()
        members = [member for member in self._membership.members if member.extended and member.node_type == NodeType.CACHE]
        known, self._links = self._links, {}
        for member in members:
            seen = known.get(member.node_id)
            self._links[member.node_id] = seen if seen is not None and seen[0] is member.link else (member.link, now)
        self._relayed_at = {ends: relayed_at for ends, relayed_at in self._relayed_at.items() if now - relayed_at < self._after}
        missing = [member.node_id for member in members if self._needs_tunnel(member)]
        if not missing:
            return
        relays = [each.node_id for each in members if each.link and _can_carry(each.link) and each.link.silence(now) <= self._after]
        for target in missing:
            for relay in self._rng.sample(relays, min(len(relays), RELAY_PROBES_COUNT)):
                self._send(relay, target, 0, RelayKind.PROBE)

    def _is_steady(self, node_id: int) -> bool:
        """Return True if a member has had the same link, or none, for a while."""
        seen = self._links.get(node_id)
        if seen is None or seen[0] is not self._membership.link_to(node_id):
            return False
        return bool(self._clock.seconds() - seen[1] >= self._after)

    def _needs_tunnel(self, member: Member) -> bool:
        if not member.address or member.node_id in self._dialling or self._membership.identity.duplicate:
            return False
        if member.link is None:
            return self._is_steady(member.node_id)
        return member.link.silence(self._clock.seconds()) > self._after

    # Tunnel endpoints

    def _dial(self, carrier: PeerLink, target: int) -> None:
        member = self._membership.member(target)
        if member is None or not self._checking.running or not self._needs_tunnel(member):
            return
        self._dialling.add(target)
        endpoint = _Endpoint(partial(self._connect, carrier, target))
        linking = ensureDeferred(self._membership.link_through(endpoint, member))
        linking.addBoth(self._dialled, target)

    def _connect(self, carrier: PeerLink, target: int, factory: Any) -> Any:
        number = self._rng.getrandbits(64)
        self._send(carrier.node_id, target, number, RelayKind.OPEN)
        return self._open(carrier, target, number, factory, dialled=True)

    def _dialled(self, failure: Failure | None, target: int) -> None:
        self._dialling.discard(target)
        if failure is not None:
            failure.trap(HyperCacheError)
            _log.debug("no relayed link to node {id}: {reason}", id=target, reason=failure.value)

    def _accept(self, carrier: PeerLink, message: Relay) -> None:
        known = self._checking.running and message.source in self._links
        if not known or self._open(carrier, message.source, message.tunnel, self._listener, dialled=False) is None:
            self._send(carrier.node_id, message.source, message.tunnel, RelayKind.CLOSE)

    def _open(self, carrier: PeerLink, peer: int, number: int, factory: Any, *, dialled: bool) -> Any:
        """Open a tunnel, replacing any earlier one, and connect a new protocol to it. Return the protocol, or None if refused."""
        key = peer, dialled
        if key in self._tunnels:
            self._tunnels[key][1].abortConnection()
        direct = carrier.transport.getPeer()
        address = RelayedAddress(getattr(direct, "host", ""), getattr(direct, "port", 0), carrier.node_id)
        protocol = factory.buildProtocol(address)
        if protocol is None:
            return None
        send = partial(self._send, carrier.node_id, peer, number)
        tunnel = Tunnel(address, self._clock, send, partial(self._tunnels.__delitem__, key))
        self._tunnels[key] = number, tunnel
        tunnel.protocol = protocol
        protocol.makeConnection(tunnel)
        return protocol

    def _pass_to_tunnel(self, carrier: PeerLink, message: Relay) -> None:
        for dialled in (True, False):
            number, tunnel = self._tunnels.get((message.source, dialled), (0, None))
            if tunnel is None or number != message.tunnel or tunnel.getPeer().relay != carrier.node_id:
                continue
            if message.kind == RelayKind.DATA:
                tunnel.data_received(message.offset, message.data)
            elif message.kind == RelayKind.ACK:
                tunnel.acknowledged(message.offset)
            elif message.kind == RelayKind.CLOSE:
                tunnel.peer_closed()
            return
        if message.kind == RelayKind.DATA:
            self._send(carrier.node_id, message.source, message.tunnel, RelayKind.CLOSE)

    def _send(self, relay: int, target: int, number: int, kind: RelayKind, offset: int = 0, data: bytes = b"") -> None:
        link = self._membership.link_to(relay)
        if link is not None and _can_carry(link):
            _send_in_fragments(link, Relay(kind, self._own_id, target, number, offset, data))

    # Relaying for other nodes

    def _forward(self, link: PeerLink, message: Relay) -> None:
        source, target = message.source, message.target
        if source != link.node_id or source == target:
            return
        onward = self._membership.link_to(target)
        if onward is not None and _can_carry(onward):
            _send_in_fragments(onward, message)
            if message.kind == RelayKind.DATA:
                self._relayed_at[min(source, target), max(source, target)] = self._clock.seconds()
        elif message.kind in (RelayKind.OPEN, RelayKind.DATA):
            link.send(Relay(RelayKind.CLOSE, target, source, message.tunnel, 0, b""))


class _Endpoint:
    """Client endpoint that connects at once; ``connect`` takes the factory and returns its protocol."""

    def __init__(self, connect: Callable[[Any], Any]) -> None:
        self._connect = connect

    def connect(self, factory: Any) -> Deferred[Any]:
        return succeed(self._connect(factory))


def _can_carry(link: PeerLink) -> bool:
    return bool(link.capabilities & Capability.RELAY) and not link.relay


def _send_in_fragments(link: PeerLink, message: Relay) -> None:
    """Send a message in as many frames as the link needs for its data."""
    size = min(RELAY_PIECE_BYTES, link.longest[Relay.TYPE] - _HEAD_BYTES)
    data = message.data
    for start in range(0, len(data) or 1, size):
        offset = (message.offset + start) % (1 << 64)
        link.send(Relay(message.kind, message.source, message.target, message.tunnel, offset, data[start : start + size]))
