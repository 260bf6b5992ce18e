"""The client's view of the cluster: the slot map and one link per server."""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, DeferredList
from twisted.logger import Logger

from hypercache.client.link import Link
from hypercache.client.servers import Address, display_address
from hypercache.client.topology import parse_client_addresses, parse_slots
from hypercache.errors import CommandError
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterator

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.client.command_info import CommandTable
    from hypercache.client.connection import Connection
    from hypercache.client.connector import Connector

_REFRESH_SECONDS: Final = 0.1
_log = Logger()


class Cluster:
    """Slot map and server links, as last reported by the cluster.

    One server at a time is the *default server*: the first reachable one among the seeds and the discovered servers. It provides
    the slot map and receives all requests that do not belong to a single slot.
    """

    def __init__(
        self,
        seeds: tuple[Address, ...],
        connector: Connector,
        command_table: CommandTable,
        clock: IReactorTime,
        rng: random.Random,
        *,
        on_connect: Callable[[Connection], None],
        # Called when routing may have changed. The argument is True if a connection was lost.
        on_change: Callable[[bool], None],
        tracks: bool,
    ) -> None:
        self._seeds = seeds
        self.candidates = seeds  # candidates for the default server
        self._last_failed: Address | None = None
        self._connector = connector
        self._command_table = command_table
        self._clock = clock
        self._rng = rng
        self._on_connect = on_connect  # called with each new connection
        self._on_change = on_change
        self._tracks = tracks  # whether connections enable CLIENT TRACKING
        self._links: dict[Address, Link] = {}
        self._timer: Any = None
        self._last_refresh = clock.seconds() - _REFRESH_SECONDS
        self.default_link = Link(
            seeds[0], self._open_default, clock, rng, self._on_link_change
        )  # link to the current default server
        self.owners = [self.default_link] * SLOTS  # link to the primary of each slot
        self.is_sharded = False  # whether the slots are, or may soon be, spread over several servers
        self.is_known = False  # whether a slot map has been received

    def links(self) -> Iterator[Link]:
        """Yield all links, including disconnected ones."""
        yield self.default_link
        yield from self._links.values()

    def link_to(self, address: Address) -> Link:
        """Return the link to a server, creating it if necessary."""
        if address == self.default_link.address:
            return self.default_link
        link = self._links.get(address)
        if link is None:
            open_ = partial(self._connector.open, address, tracks=self._tracks)
            link = self._links[address] = Link(address, open_, self._clock, self._rng, self._on_link_change)
        return link

    def move(self, slot: int, address: Address) -> None:
        """Apply a MOVED redirect and schedule a refresh of the slot map."""
        self.owners[slot] = self.link_to(address)
        self.is_sharded = True
        self.refresh()

    def refresh(self) -> None:
        """Schedule a rate-limited refresh of the slot map."""
        if self._timer is None:
            delay = self._last_refresh + _REFRESH_SECONDS - self._clock.seconds()
            self._timer = self._clock.callLater(max(0.0, delay), self._query_topology)

    def close(self) -> list[Connection]:
        """Stop connecting and return the open connections."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        return [connection for link in self.links() for connection in link.close()]

    def _open_default(self) -> Deferred[Connection]:
        # Try the server that just failed last.
        return self._connector.open_first(
            sorted(self.candidates, key=lambda address: address == self._last_failed), tracks=self._tracks
        )

    def _on_link_change(self, link: Link) -> None:
        if link.connection is not None:
            self._on_connect(link.connection)
            if link is self.default_link:
                self.refresh()
        elif link is self.default_link:
            self._last_failed = link.address
        else:
            if link.last_error is not None:
                _log.debug(
                    "routing an unreachable server's keys through {via}: {error}",
                    via=display_address(self.default_link.address),
                    error=link.last_error,
                )
            self.refresh()
        self._on_change(link.connection is None)

    def _query_topology(self) -> None:
        self._timer = None
        connection = self.default_link.connection
        if connection is None:
            # The refresh is repeated once the link is connected.
            self.default_link.ensure_connected()
            return
        self._last_refresh = self._clock.seconds()
        slots = connection.request("HYPERCACHE.CLUSTER", "SLOTS").addErrback(_query_cluster_slots, connection)
        requests = [slots, connection.request("HYPERCACHE.NODE", "LIST")]
        if not self.is_known:
            requests.append(connection.request("COMMAND"))
        DeferredList(requests, consumeErrors=True).addCallback(self._apply_topology)

    def _apply_topology(self, outcomes: Any) -> None:
        """Update the slot map, the server list and the command table from the replies to `_query_topology`."""
        (is_cluster, slots), (is_hypercache, nodes), *command_outcomes = outcomes
        source = self.default_link.address
        if not is_cluster and (not slots.check(CommandError) or slots.value.line.startswith("LOADING")):
            # The connection was lost or the server is still loading: retry.
            self.refresh()
            return
        owners = parse_slots(slots, source) if is_cluster else [source]
        links = {address: self.default_link if address is None else self.link_to(address) for address in dict.fromkeys(owners)}
        self.is_sharded = set(links.values()) != {self.default_link}
        self.owners = [links[address] for address in owners] if self.is_sharded else [self.default_link] * SLOTS
        for succeeded, commands in command_outcomes:
            self._command_table.load(commands if succeeded else ())
        self.is_known = True
        if self.is_sharded:
            others = parse_client_addresses(nodes) if is_hypercache else [address for address in links if address is not None]
            self.candidates = tuple(dict.fromkeys((*self._seeds, *others)))
        for address, link in list(self._links.items()):
            if link not in links.values() and (link.connection is None or link.connection.is_idle):
                del self._links[address]
                for connection in link.close():
                    connection.close()
        self._on_change(False)


def _query_cluster_slots(failure: Failure, connection: Connection) -> Deferred[Any]:
    """Ask a server without HYPERCACHE.CLUSTER, such as a node of a Redis Cluster or of release 0.7.0."""
    failure.trap(CommandError)
    return connection.request("CLUSTER", "SLOTS")
