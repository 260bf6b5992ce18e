"""The servers whose data an import copies: a single one, or the primaries of a Redis Cluster."""

import threading
from contextlib import suppress
from typing import TYPE_CHECKING

from hypercache.errors import TransferError
from hypercache.transfer.connection import Connection, ConnectionLostError
from hypercache.transfer.psync.source import SlotsLostError, Source, cluster_nodes
from hypercache.transfer.retry import attempts

if TYPE_CHECKING:
    from hypercache.client.servers import Address
    from hypercache.transfer.connection import Server
    from hypercache.transfer.psync.source import ClusterNode


class Topology:
    """Keeps a `Source` for each shard that has slots. ``address`` is that of any node. Call `close` when done."""

    def __init__(self, server: Server, address: Address) -> None:
        self._server = server
        self.addresses = [address]  # of all known nodes
        self.sources: list[Source] = []
        self.arrived = threading.Event()  # set when a stream has more bytes

    def close(self) -> None:
        """Close and forget all sources."""
        for each in self.sources:
            each.close()
        self.sources = []

    def find(self, node: Connection, *, allows_open_slots: bool) -> None:
        """Replace the sources by those that a node names."""
        self.close()
        if node.info("cluster").get("cluster_enabled") != "1":
            self._add(node.address, "")
            return
        nodes = cluster_nodes(node)
        self.addresses = [each.address for each in nodes]
        for primary in sorted(each for each in nodes if each.ranges):
            self._add(primary.address, primary.ranges)
        # A primary knows its own slots first, and may know of a new node.
        for each in self.sources:
            for other in each.nodes:
                if other.ranges and self._is_new(other):
                    self._add(other.address, other.ranges)
        if not self.sources:
            raise TransferError(f"no node in the cluster of {node.name} has slots")
        if not allows_open_slots and (moving := next((each for each in self.sources if each.has_open_slots), None)):
            raise TransferError(f"slots are moving to or from {moving.name}; finish the resharding first, or pass --follow")

    def find_again(self, *, allows_open_slots: bool) -> None:
        """Call `find` with one known node after the other, until it succeeds."""
        addresses = list(dict.fromkeys([*(each.connection.address for each in self.sources), *self.addresses]))
        for number, is_last in enumerate(attempts()):
            try:
                with Connection(self._server, addresses[number % len(addresses)]) as node:
                    self.find(node, allows_open_slots=allows_open_slots)
                return
            except TransferError:
                if is_last:
                    raise

    def keep_only(self, address: Address) -> None:
        """Replace the sources by one server."""
        slots = next((each.slots for each in self.sources if each.connection.address == address), "")
        self.close()
        self._add(address, slots)

    def join(self, node: ClusterNode) -> Source | None:
        """Connect to a new primary. Return None if its shard is known, or if the other nodes' reports may be outdated."""
        if not self._is_new(node):
            return None
        try:
            source = self._add(node.address, node.ranges)
        except ConnectionLostError:
            return None
        self.addresses = list(dict.fromkeys([*self.addresses, node.address]))
        return source

    def remove(self, source: Source) -> None:
        """Close and forget a source."""
        source.close()
        self.sources.remove(source)

    def latest_offsets(self, *, must_reach: bool) -> dict[Source, int]:
        """Ask each primary for its slots, and return the `Source.latest_offset` of those that have some."""
        latest = {}
        for source in self.sources:
            with suppress(SlotsLostError):
                latest[source] = source.latest_offset(must_reach=must_reach)
        return latest

    def histories(self) -> dict[str, set[str]]:
        """Return each `Source.history`, by slots."""
        return {each.slots: each.history() for each in self.sources}

    def _add(self, address: Address, slots: str) -> Source | None:
        """Connect to a server. Return None if it is in a cluster and no longer has slots."""
        addresses = list(dict.fromkeys([address, *self.addresses])) if slots else [address]
        source = Source(self._server, addresses, slots, self.arrived)
        self.sources.append(source)
        try:
            source.check_slots()
        except SlotsLostError:
            self.remove(source)
            return None
        return source

    def _is_new(self, node: ClusterNode) -> bool:
        return not any(node.node_id in each.members for each in self.sources)
