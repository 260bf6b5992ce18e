"""Forms one cluster from nodes with identical settings (``cluster.bootstrap_expect``; consistency.md, rule 13).

In each round, a node without a cluster resolves the seed addresses and completes a handshake with all of them. If it meets a member
of a cluster, it joins. If all are waiting too, and there are enough, their ids are its *roster*, whose digest it sends in later
handshakes. The node with the lowest id founds the cluster once all nodes of its roster have sent that roster's digest.

A node that has sent a roster includes that roster's founder in all later ones, also after a restart. If two rosters share a node,
one of them therefore contains both founders, and its founder needs the consent of the other, which only a waiting node gives. A
majority of the addresses would not be enough: a node whose directory was wiped could belong to two majorities.
"""

from typing import TYPE_CHECKING, Any, Final

import xxhash
from twisted.internet.defer import CancelledError, Deferred, DeferredList, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from hypercache.cluster._limits import BOOTSTRAP_ROUND_SECONDS, SEED_REFRESH_SECONDS
from hypercache.cluster.nodes.history import History
from hypercache.errors import ConfigurationError
from hypercache.limits import JOIN_TIMEOUT_SECONDS
from hypercache.persistence.founders import Founders

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.nodes.membership import Membership
    from hypercache.config import ClusterSettings
    from hypercache.net.dialer import Dialer
    from hypercache.net.peers.factory import PeerLink
    from hypercache.wire.messages import Hello, HelloReply

_log = Logger()
_NO_ROSTER: Final = 1
"""The digest that a waiting node sends while it has no roster. Nodes that are not waiting send 0."""


def check_bootstrap(cluster: ClusterSettings) -> None:
    """Raise ConfigurationError if the expected nodes could never find each other."""
    expected = cluster.bootstrap_expect
    if expected > 1 and not cluster.join:
        raise ConfigurationError(f"cluster.bootstrap_expect = {expected} needs cluster.join: list all nodes, or a DNS name for all")
    if expected > cluster.max_nodes:
        raise ConfigurationError(f"cluster.bootstrap_expect = {expected} exceeds cluster.max_nodes = {cluster.max_nodes}")


class Bootstrap:
    """Finds or founds the node's cluster, and afterwards keeps its seed addresses up to date.

    ``resolve`` returns the IP addresses behind a seed address, with its port. ``found`` founds the cluster.
    """

    def __init__(
        self,
        settings: ClusterSettings,
        membership: Membership,
        directory: Path,
        *,
        dialer: Dialer,
        resolve: Callable[[str], Deferred[list[str]]],
        found: Callable[[], None],
        clock: IReactorTime,
    ) -> None:
        self._settings = settings
        self._membership = membership
        self._identity = membership.identity
        self._founders = Founders(directory)
        self._dialer = dialer
        self._resolve = resolve
        self._found = found
        self._clock = clock
        # The results of the current round: greetings and errors by dialled address, and the addresses of cluster members.
        self._greetings: dict[str, Hello | HelloReply] = {}
        self._errors: dict[str, str] = {}
        self._members: set[str] = set()
        self._reported = ""
        self._stopped = False
        self._running: Deferred[None] = Deferred()
        membership.greeted.subscribe(self._greeted)
        membership.roster = 0 if self._identity.clustered else _NO_ROSTER

    def start(self) -> None:
        """Start the rounds."""
        self._running = ensureDeferred(self._run())
        self._running.addErrback(lambda failure: failure.trap(CancelledError))

    def stop(self) -> None:
        """Stop the rounds."""
        self._stopped = True
        self._running.cancel()

    async def _run(self) -> None:
        membership = self._membership
        while not self._stopped:
            if not self._identity.cluster_id:
                await self._round()
            elif not membership.members or not all(each.has_direct_link for each in membership.members):
                # The members may all have restarted at other addresses.
                addresses = [address for each in (await self._resolve_seeds()).values() for address in each]
                membership.use_seeds(addresses)
            if not self._stopped:
                await deferLater(self._clock, SEED_REFRESH_SECONDS if self._identity.cluster_id else BOOTSTRAP_ROUND_SECONDS)

    async def _resolve_seeds(self) -> dict[str, list[str]]:
        seeds = self._settings.join
        lookups = [self._resolve(seed).addTimeout(JOIN_TIMEOUT_SECONDS, self._clock) for seed in seeds]
        results = await DeferredList(lookups, consumeErrors=True)
        return {seed: addresses if ok else [] for seed, (ok, addresses) in zip(seeds, results, strict=True)}

    async def _round(self) -> None:
        seeds = await self._resolve_seeds()
        if self._stopped:
            return
        self._greetings, self._errors = {}, {}
        addresses = {address for each in seeds.values() for address in each}
        await DeferredList([self._probe(address) for address in sorted(addresses)])
        if self._stopped or self._identity.cluster_id:
            return
        members, self._members = self._members, set()
        self._membership.use_seeds(members)
        if self._identity.clustered:
            # It has lost its log, and may only rejoin.
            return
        try:
            obstacle = "a cluster exists, and this node joins it" if members else self._missing(seeds) or self._adopt_roster()
        except ConfigurationError as error:
            obstacle = str(error)
        if not obstacle:
            self._found()
        elif obstacle != self._reported:
            self._reported = obstacle
            _log.info("waiting to form a cluster: {reason}", reason=obstacle)

    def _probe(self, address: str) -> Deferred[Any]:
        """Complete a handshake, which calls `_greeted`, and close the link. The Deferred never fails."""
        opening = ensureDeferred(self._dialer.open(address, 0, base_peer=False)).addTimeout(JOIN_TIMEOUT_SECONDS, self._clock)
        return opening.addCallbacks(
            lambda link: link.lose("the bootstrap handshake is complete"),
            lambda failure: self._errors.setdefault(address, failure.getErrorMessage()),
        )

    def _greeted(self, link: PeerLink, greeting: Hello | HelloReply) -> None:
        if self._identity.cluster_id:
            return
        if link.expected_peer is not None:
            self._greetings[link.expected_peer.address] = greeting
        if greeting.cluster_id:
            # A member that dials this node counts too, even if DNS does not list it.
            self._members.add(greeting.cluster_address if link.expected_peer is None else link.expected_peer.address)
            self._membership.use_seeds(self._members, keep=True)

    def _missing(self, seeds: dict[str, list[str]]) -> str:
        """Return why this round's nodes are not a roster; empty if they are."""
        for seed, addresses in seeds.items():
            if not addresses:
                return f"{seed} does not resolve"
            # A name may list each node under both IPv4 and IPv6, although the nodes listen on only one of them.
            families = {_is_ipv6(each) for each in addresses if each in self._greetings}
            for address in sorted(addresses):
                if address not in self._greetings and (not families or _is_ipv6(address) in families):
                    return f"every address in cluster.join must respond, and {address} does not: {self._errors.get(address)}"
        for address, greeting in sorted(self._greetings.items()):
            if not _digest_in(greeting):
                return f"the node at {address} has no cluster.bootstrap_expect, or has been a member of a cluster"
        nodes = self._nodes()
        if len(nodes) < self._settings.bootstrap_expect:
            return f"{len(nodes)} of {self._settings.bootstrap_expect} nodes found in cluster.join"
        for node_id, address in self._founders.addresses.items():
            # Another node at its address means that its directory was wiped.
            if node_id not in nodes and address not in nodes.values():
                return f"node {node_id} at {address} may have founded it; if that node is gone, remove {self._founders.path}"
        return ""

    def _adopt_roster(self) -> str:
        """Adopt this round's roster. Return why this node does not found the cluster now; empty if it does."""
        nodes, own = self._nodes(), self._identity.node_id
        founder = min(nodes)
        self._founders.add(founder, nodes[founder])
        self._membership.roster = digest = _digest(self._settings.bootstrap_expect, nodes)
        if founder != own:
            return f"node {founder} at {nodes[founder]} founds it"
        for address, greeting in sorted(self._greetings.items()):
            if greeting.node_id != own and _digest_in(greeting) != digest:
                return f"the node at {address} has not confirmed the same nodes and the same cluster.bootstrap_expect yet"
        return ""

    def _nodes(self) -> dict[int, str]:
        """Return the advertised addresses of this round's nodes, this one included, by id."""
        nodes = {each.node_id: each.cluster_address for each in self._greetings.values()}
        return nodes | {self._identity.node_id: self._membership.facts.cluster_address}


def _digest(expected: int, nodes: Iterable[int]) -> int:
    return max(xxhash.xxh64_intdigest(f"{expected} {sorted(nodes)}".encode()), _NO_ROSTER + 1)


def _digest_in(greeting: Hello | HelloReply) -> int:
    return History.from_nonce(greeting.nonce).founding


def _is_ipv6(address: str) -> bool:
    return address.startswith("[")
