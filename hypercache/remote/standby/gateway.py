"""The standby's node that a source node is connected to. It forwards each unit to the primaries, and joins their receipts."""

from collections import defaultdict
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

import msgspec
import xxhash
from msgspec.structs import replace
from twisted.internet.defer import Deferred, gatherResults

from hypercache.cluster_state._holders import by_holders
from hypercache.cluster_state.remotes import covered_stores, fewest_copies, losses_of
from hypercache.errors import MalformedMessageError, RemoteError
from hypercache.remote.messages import Incarnation, Part, Receipt
from hypercache.remote.standby.receiver import accepting_remote
from hypercache.remote.standby.split import split_section

if TYPE_CHECKING:
    from twisted.python.failure import Failure

    from hypercache.cluster_state.state import Remote
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.remote.local_cluster import LocalCluster
    from hypercache.remote.messages import Section, Unit


class _Session(msgspec.Struct):
    """The units of one link. They are all split by the same ring, or a slot's new primary could miss one."""

    session: int
    ring_version: int
    number: int = 1  # of the last unit
    previous: dict[int, int] = {}  # by node, the number of the last unit with a part for it


class Gateway:
    """Keeps nothing but the position of each link. The senders' windows limit what is in transit."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self._sessions: WeakKeyDictionary[PeerLink, _Session] = WeakKeyDictionary()

    def receive(self, link: PeerLink, unit: Unit) -> Receipt | Deferred[Receipt]:
        """Have a unit applied. Raises RemoteError, and so refuses the rest of its session."""
        cluster, session = self._cluster, self._sessions.pop(link, None)
        remote, version = accepting_remote(cluster, unit), cluster.ring.view.version
        if unit.number == 1:
            if unit.checkpoint < remote.checkpoint:
                raise RemoteError("the cluster state of a source node is outdated")
            self._sessions[link] = _Session(unit.session, version)
            return Receipt(cluster.now_ms(), incarnation=self._incarnation(remote, unit.known))
        if session is None or (session.session, session.number + 1, session.ring_version) != (unit.session, unit.number, version):
            raise RemoteError("the standby's ring is changing")
        parts = self._split(unit)
        self._sessions[link], session.number = session, unit.number
        requests = []
        for node_id, sections in sorted(parts.items(), key=lambda each: each[0] == cluster.ring.own_id):
            previous, session.previous[node_id] = session.previous.get(node_id, 0), unit.number
            requests.append(cluster.ask(node_id, Part(replace(unit, sections=sections), previous, version)))
        return gatherResults(requests, consumeErrors=True).addCallbacks(self._join, _first_error)

    def _split(self, unit: Unit) -> dict[int, list[Section]]:
        parts: dict[int, list[Section]] = defaultdict(list)
        for section in unit.sections:
            try:
                for node_id, part in split_section(section, *self._cluster.placement.primaries(section.store)).items():
                    parts[node_id].append(part)
            except MalformedMessageError as error:
                raise RemoteError(f"malformed unit: {error}") from None
        return parts

    def _join(self, receipts: list[Any]) -> Receipt:
        return Receipt(self._cluster.now_ms(), [finding for each in receipts for finding in each.findings])

    def _incarnation(self, remote: Remote, then: Incarnation | None) -> Incarnation:
        state = self._cluster.state()
        members = (state.members[each.node_id] for each in state.ring if each.node_id in state.members)
        boots = {each.node_id: each.boot if each.may_be_primary else 0 for each in members}
        placement = xxhash.xxh64_intdigest(msgspec.msgpack.encode((state.ring, state.layout))) or 1
        now = Incarnation(state.ring_version, losses_of(state, remote), boots, fewest_copies(state, remote), placement)
        return now if then is None else replace(now, interrupted=self._interrupted(remote, then, now))

    def _interrupted(self, remote: Remote, then: Incarnation, now: Incarnation) -> tuple[str, ...]:
        """Return the stores with a slot whose last replica in sync has failed between two incarnations."""
        state, view = self._cluster.state(), self._cluster.ring.view
        failed = {node_id for node_id, boot in then.boots.items() if boot not in (0, now.boots.get(node_id, boot))}
        names = covered_stores(state, remote, self._cluster.keyspace.databases) if failed else []
        if then.placement != now.placement:
            # It is unknown which slots those nodes had.
            return tuple(names)
        steady = {node_id for node_id, boot in then.boots.items() if boot} - failed
        groups = by_holders(state, names, lambda name: view.of(name).table).items()
        return tuple(name for holders, stores in groups if holders.held_by(failed) & ~holders.held_by(steady) for name in stores)


def _first_error(failure: Failure) -> Failure:
    first: Failure = failure.value.subFailure  # type: ignore[union-attr]
    return first
