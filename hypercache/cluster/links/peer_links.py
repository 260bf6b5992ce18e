"""The links to the other members, for components that are built before the node has any."""

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from hypercache.cluster.nodes.members import LinkWatcher
    from hypercache.net.peers.protocol import PeerLink


class LinkTable(Protocol):
    """Knows the link to each member (`hypercache.cluster.nodes.membership.Membership`)."""

    def links(self) -> list[PeerLink]:
        """Return the links to the reachable members."""

    def link_to(self, node_id: int) -> PeerLink | None:
        """Return the link to a member, or None if it is unreachable."""


class PeerLinks:
    """Looks links up, and notifies their observers. There are no links until the node joins."""

    def __init__(self) -> None:
        self._table: LinkTable | None = None
        self._watchers: list[LinkWatcher] = []

    def joined(self, table: LinkTable) -> None:
        """Use the member table, which exists from the time that the node knows its own addresses."""
        self._table = table

    def links(self) -> list[PeerLink]:
        """Return the links to the reachable members."""
        return [] if self._table is None else self._table.links()

    def link_to(self, node_id: int) -> PeerLink | None:
        """Return the link to a member, or None if it is unreachable."""
        return None if self._table is None else self._table.link_to(node_id)

    def watch(self, *watchers: LinkWatcher) -> None:
        """Register observers of the links. They are called in the order of registration. Call before the node joins."""
        self._watchers += watchers

    def link_up(self, link: PeerLink) -> None:
        """Notify the observers of a new link."""
        for watcher in self._watchers:
            watcher.link_up(link)

    def link_down(self, link: PeerLink) -> None:
        """Notify the observers of a lost link."""
        for watcher in self._watchers:
            watcher.link_down(link)

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Notify the observers of a replaced link."""
        for watcher in self._watchers:
            watcher.link_moved(old, new)
