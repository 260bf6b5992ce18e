"""Keeps a copy of a data directory away from the cluster that it was copied from (consistency.md, rule 13).

A copy has the ids, keys and addresses of the original, and differs only in ``cluster.join``. So a member that starts with other
seeds assumes that it is at a new *site*, and increases its site number. Nodes link only within a site, and above site 0 they dial
only addresses that they have learned there. A node returns to an earlier site if its seeds lead to a member there, or if it has
kept its address and a member reaches it. Copies that find only each other stay at the new site, and so does a cluster that has
moved as a whole.

The number is in the nonce of Hello, in the byte that earlier releases read as "has had other members". A new node takes the
number of the member that admits it. A proxy or storage node that has just started takes that of its seeds.
"""

from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from twisted.logger import Logger

from hypercache.cluster.nodes.history import site_in
from hypercache.listeners import Listeners
from hypercache.net.addresses import format_address, parse_address
from hypercache.persistence._site_file import HIGHEST_SITE, SavedSite
from hypercache.wire import NodeType

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.cluster.nodes.members import NodeFacts
    from hypercache.persistence._site_file import SiteFile
    from hypercache.persistence.identity import Identity
    from hypercache.wire.messages import Hello, HelloReply

_log = Logger()
_ADDRESSES_MAX_COUNT: Final = 1024
"""Beyond this, the address that was learned first is forgotten, until a member reports it again."""

_AT_LATER_SITE: Final = (
    "it runs on a copy of this cluster's data with another cluster.join, or the cluster has moved without this node; "
    "in that case, restart this node with the cluster.join of the others"
)
_AT_EARLIER_SITE: Final = "cluster.join of this node has changed, and has not led to that node's cluster"


class Site:
    """The site of a node. Without a file, the node is always at site 0."""

    def __init__(self, identity: Identity, file: SiteFile | None, join: Iterable[str] = ()) -> None:
        self.number = 0
        self.changed: Listeners[[]] = Listeners()  # called when `number` has changed after the start
        self._identity = identity
        self._file = file
        self._join = tuple(sorted({format_address(*parse_address(each)) for each in join}))
        self._saved: SavedSite | None = None
        self._addresses: dict[str, None] = {}
        self._own = ""  # this node's cluster address
        # The members' former addresses by id, while the seeds are new, this node has kept its address, and it has not linked yet.
        self._former: Mapping[int, str] | None = None
        self._follows_seeds = False  # a proxy or storage node knows no members at its start, so its seeds decide

    def start(self, facts: NodeFacts, recorded: Callable[[], Mapping[int, str]]) -> None:
        """Decide at which site this node starts. ``recorded`` returns the members' addresses in its Raft log, by id.

        Raises ConfigurationError if the file is unreadable.
        """
        if self._file is None:
            return
        self._own, self._follows_seeds = facts.cluster_address, facts.node_type != NodeType.CACHE
        if self._identity.cluster_id:
            self._saved = self._file.load()
            self._set(self._saved_number)
            if self._has_other_seeds(recorded):
                self._set(min(self.number + 1, HIGHEST_SITE))
                _log.warn(
                    "the data directory was last used with {what}, so it may be a copy: this node links only to the members that "
                    "cluster.join leads to, or that reach it at its former address. If it is the original and finds none, list a "
                    "running member in cluster.join. If it is a copy, start copies of most other nodes too, or run hypercache "
                    "recover on it",
                    what="another address" if self._saved is None else f"cluster.join = {list(self._saved.join)}",
                )
                return
        self._save()

    def _has_other_seeds(self, recorded: Callable[[], Mapping[int, str]]) -> bool:
        saved, seeds = self._saved, set(self._join)
        if saved is not None and (saved.join == self._join or seeds.intersection(saved.join)):
            return False
        addresses, own_id = recorded(), self._identity.node_id
        former = {node_id: address for node_id, address in addresses.items() if self.has(address)}
        if seeds.intersection(former.values()):
            return False
        if saved is None:
            # Releases up to 0.6.0 do not record their seeds, so the address stands in for them. But it is normal for a node that
            # advertises an IP address and finds its cluster by name to get a new one.
            is_pod = _is_numeric(self._own) and not all(map(_is_numeric, seeds))
            return self._identity.clustered and bool(seeds) and addresses.get(own_id, self._own) != self._own and not is_pod
        if saved.address != self._own:
            return True
        # No member could confirm the seeds of a single node.
        if not (seeds and self._identity.clustered):
            return False
        self._former = {node_id: address for node_id, address in former.items() if node_id != own_id}
        return True

    def has(self, address: str) -> bool:
        """Return whether a member's address belongs to this site, so that nodes and clients may connect to it."""
        return not self.number or address in self._addresses

    def may_dial(self, address: str) -> bool:
        """Return whether to dial a member's address. A node that has kept its own looks for members that have new seeds too."""
        return self.has(address) or (self._former is not None and address in self._former.values())

    def meet(self, greeting: Hello | HelloReply, *, dialled: bool, is_seed: bool) -> str | None:
        """Compare sites with an authenticated peer, and change to its site if this node belongs there.

        ``is_seed`` means that this node has dialled one of its seeds. Returns why not to link, or None.
        """
        if not (greeting.cluster_id and self._identity.cluster_id):
            return None
        theirs = site_in(greeting.nonce)
        if self._former is not None:
            if theirs == self._saved_number and not dialled:
                # A copy can advertise the address of the original, but the members do not reach it there.
                self._change(theirs)
                return "this node returns to its site"
            if theirs == self.number and self._former.get(greeting.node_id) == greeting.cluster_address:
                # Both have new seeds, but neither has moved.
                self._change(self._saved_number)
                return "both nodes return to their site"
        if theirs < self.number:
            # Any other address may have passed from a copy to a member of the original cluster.
            if not is_seed:
                return _AT_EARLIER_SITE
            self._change(theirs)
        elif theirs > self.number and dialled:
            if self._follows_seeds:
                self._change(theirs)
            return _AT_LATER_SITE
        return None

    def join(self, greeting: Hello | HelloReply | None) -> None:
        """Durably take the site of the member that has admitted this node."""
        number = 0 if greeting is None else site_in(greeting.nonce)
        if number != self.number:
            self._change(number)
        self._save()

    def linked(self, address: str) -> None:
        """Durably settle at this site, because a member is linked."""
        self._former, self._follows_seeds = None, False
        self.learn((address,))

    def learn(self, addresses: Iterable[str]) -> None:
        """Durably record the addresses that a linked member uses."""
        if self.number:
            known = self._addresses | dict.fromkeys(filter(None, addresses))
            self._addresses = dict.fromkeys(list(known)[-_ADDRESSES_MAX_COUNT:])
        self._save()

    @property
    def _saved_number(self) -> int:
        return 0 if self._saved is None else self._saved.number

    def _set(self, number: int) -> None:
        saved = self._saved
        self.number = number
        self._addresses = dict.fromkeys(saved.addresses if saved is not None and saved.number == number else ())

    def _change(self, number: int) -> None:
        _log.info("this node is at site {number} of the cluster", number=number)
        self._former = None
        self._set(number)
        self.changed()

    def _save(self) -> None:
        current = SavedSite(self.number, self._join, self._own, tuple(self._addresses))
        if self._file is not None and current != self._saved:
            self._saved = current
            self._file.save(current)


def _is_numeric(address: str) -> bool:
    """Return whether the host in ``HOST:PORT`` is an IP address."""
    try:
        ip_address(address.rpartition(":")[0].strip("[]"))
    except ValueError:
        return False
    return True
