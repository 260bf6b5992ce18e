"""Which server a client asks: the primary of a key's slot, or a door that answers for all keys."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, DeferredList
from twisted.logger import Logger

from hypercache.client.link import Link
from hypercache.client.servers import Address, shown
from hypercache.client.topology import doors_in, slots_in
from hypercache.errors import CommandError
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterator

    from hypercache.client.command_info import Rules
    from hypercache.client.connection import Connection
    from hypercache.client.connector import Dialler

_REFRESH_SECONDS: Final = 0.1
_log = Logger()


class Cluster:
    """The servers, as far as one of them has told.

    One *door* is used at a time: the first reachable server of those that the program has named and those learnt since. It is asked
    for the slot map, and for whatever belongs to no single slot.
    """

    def __init__(
        self,
        seeds: tuple[Address, ...],
        dialler: Dialler,
        rules: Rules,
        clock: Any,
        rng: random.Random,
        *,
        made: Callable[[Connection], None],
        # Called when requests may find another way than before, and with whether a connection was lost.
        changed: Callable[[bool], None],
        tracks: bool,
    ) -> None:
        self._seeds = seeds
        self.doors = seeds  # the servers that may be one
        self._left: Address | None = None
        self._dialler = dialler
        self._rules = rules
        self._clock = clock
        self._rng = rng
        self._made = made  # called with each new connection
        self._told = changed
        self._tracks = tracks  # whether servers are to tell which keys change that were read
        self._links: dict[Address, Link] = {}
        self._timer: Any = None
        self._asked = clock.seconds() - _REFRESH_SECONDS
        self.door = Link(seeds[0], self._open_door, clock, rng, self._changed)  # the link to the one that is
        self.owners = [self.door] * SLOTS  # the link to ask, by slot
        self.is_divided = False  # whether the slots lie on several servers, or may do so soon
        self.is_known = False  # whether a server has said how they lie

    def links(self) -> Iterator[Link]:
        """Yield all links, those that are down too."""
        yield self.door
        yield from self._links.values()

    def link_to(self, address: Address) -> Link:
        """Return the link to a server."""
        if address == self.door.address:
            return self.door
        link = self._links.get(address)
        if link is None:
            open_ = partial(self._dialler.open, address, tracks=self._tracks)
            link = self._links[address] = Link(address, open_, self._clock, self._rng, self._changed)
        return link

    def move(self, slot: int, address: Address) -> None:
        """Take a server's word for who holds a slot, and ask how the others lie."""
        self.owners[slot] = self.link_to(address)
        self.is_divided = True
        self.refresh()

    def refresh(self) -> None:
        """Ask how the slots lie, soon."""
        if self._timer is None:
            pause = self._asked + _REFRESH_SECONDS - self._clock.seconds()
            self._timer = self._clock.callLater(max(0.0, pause), self._ask)

    def close(self) -> list[Connection]:
        """Make no more connections; return those that there are."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        return [connection for link in self.links() for connection in link.close()]

    def _open_door(self) -> Deferred[Connection]:
        # The one that was lost is tried last.
        return self._dialler.open_first(sorted(self.doors, key=lambda address: address == self._left), tracks=self._tracks)

    def _changed(self, link: Link) -> None:
        if link.connection is not None:
            self._made(link.connection)
            if link is self.door:
                self.refresh()
        elif link is self.door:
            self._left = link.address
        else:
            if link.fault is not None:
                _log.debug("its keys are asked for through {door}: {fault}", door=shown(self.door.address), fault=link.fault)
            self.refresh()
        self._told(link.connection is None)

    def _ask(self) -> None:
        self._timer = None
        connection = self.door.connection
        if connection is None:
            # It is asked when there is one.
            self.door.want()
            return
        self._asked = self._clock.seconds()
        asked = [connection.request("CLUSTER", "SLOTS"), connection.request("HYPERCACHE.NODE", "LIST")]
        if not self.is_known:
            asked.append(connection.request("COMMAND"))
        DeferredList(asked, consumeErrors=True).addCallback(self._learn)

    def _learn(self, outcomes: Any) -> None:
        """Take the answers: how the slots lie, and who answers for all of them."""
        (is_cluster, slots), (is_ours, nodes), *told = outcomes
        at = self.door.address
        if not is_cluster and (not slots.check(CommandError) or slots.value.line.startswith("LOADING")):
            # It is asked again when it, or another one, can answer.
            self.refresh()
            return
        owners = slots_in(slots, at) if is_cluster else [at]
        links = {address: self.door if address is None else self.link_to(address) for address in dict.fromkeys(owners)}
        self.is_divided = set(links.values()) != {self.door}
        self.owners = [links[address] for address in owners] if self.is_divided else [self.door] * SLOTS
        for does_tell, commands in told:
            self._rules.learn(commands if does_tell else ())
        self.is_known = True
        if self.is_divided:
            others = doors_in(nodes) if is_ours else [address for address in links if address is not None]
            self.doors = tuple(dict.fromkeys((*self._seeds, *others)))
        for address, link in list(self._links.items()):
            if link not in links.values() and (link.connection is None or link.connection.is_idle):
                del self._links[address]
                for connection in link.close():
                    connection.close()
        self._told(False)
