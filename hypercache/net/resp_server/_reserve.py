"""The connections beyond ``max_clients``, through which an administrator can reach a full server."""

from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

from twisted.logger import Logger

from hypercache.net._limits import FULL_REPORTS_SECONDS, RESERVED_CLIENTS_COUNT, RESERVED_SILENCE_SECONDS
from hypercache.resp.execution._reserved import is_administrator, may_use_reserve
from hypercache.resp.sentinel import host_of

if TYPE_CHECKING:
    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.net.resp_server.protocol import ClientProtocol
    from hypercache.resp.table import Command

_log = Logger()
_HOLDERS_COUNT: Final = 3
_IDLE_MS: Final = 60_000


class Holder(NamedTuple):
    """The connections from one host."""

    host: str
    connections: int
    idle: int  # those without a command for a minute
    user: str  # the most frequent user, and its most frequent client name or library
    name: str


class _Place:
    """One reserved connection (`hypercache.resp.execution._reserved.Reservation`)."""

    def __init__(self, factory: ClientFactory, client: ClientProtocol) -> None:
        self.client = client
        self.host = host_of(client.session)
        self.has_administered = False  # whether it has sent a command with the flag ``admin``
        self.timer = factory.clock.callLater(RESERVED_SILENCE_SECONDS, self._check)
        self._factory = factory

    def admits(self, entry: Command) -> bool:
        if self._factory.reserve.promote(self.client):
            return True
        is_allowed = may_use_reserve(self.client.session, entry)
        self.has_administered = self.has_administered or (is_allowed and "admin" in entry.flags)
        return is_allowed

    def refuse(self) -> None:
        self._factory.refused(self.client)

    def _check(self) -> None:
        """Reject a connection that is silent, or has logged in as an ordinary user."""
        client, session = self.client, self.client.session
        may_stay = client.has_read and (not session.authenticated or is_administrator(session))
        if not (self._factory.reserve.promote(client) or may_stay):
            client.reject()


class Reserve:
    """Holds up to `RESERVED_CLIENTS_COUNT` connections. A new one always gets a place, so a leak cannot occupy them all."""

    def __init__(self, factory: ClientFactory) -> None:
        self._factory = factory
        self._places: dict[ClientProtocol, _Place] = {}  # oldest first
        self._quiet_until = 0.0

    def __len__(self) -> int:
        return len(self._places)

    @property
    def ordinary_count(self) -> int:
        """The number of connections that count towards ``max_clients``."""
        return len(self._factory.clients) - len(self._places)

    @property
    def is_needed(self) -> bool:
        """Whether ``max_clients`` is reached, or the connections take more memory than the process has."""
        return self.ordinary_count >= min(self._factory.limits.max_clients, self._factory.memory.clients_max)

    def add(self, client: ClientProtocol) -> None:
        """Give a place to a listed connection.

        If none is free, reject the oldest connection of the host that has the most. Those that have administered go last.
        """
        displaced = None
        if len(self._places) >= RESERVED_CLIENTS_COUNT:
            counts = Counter(place.host for place in self._places.values())
            displaced = min(self._places.values(), key=lambda place: (place.has_administered, -counts[place.host]))
        client.session.reservation = self._places[client] = _Place(self._factory, client)
        if displaced is not None:
            displaced.client.reject()
        self._report()

    def promote(self, client: ClientProtocol) -> bool:
        """Make a reserved connection an ordinary one if there is room for it. Return whether there is."""
        if self.is_needed:
            return False
        self.remove(client)
        return True

    def remove(self, client: ClientProtocol) -> None:
        """Free a connection's place, if it has one."""
        place = self._places.pop(client, None)
        if place is not None:
            client.session.reservation = None
            if place.timer.active():
                place.timer.cancel()

    def holders(self) -> list[Holder]:
        """Return the hosts with the most ordinary connections."""
        by_host: dict[str, list[ClientProtocol]] = {}
        for client in self._factory:
            if client not in self._places:
                by_host.setdefault(host_of(client.session), []).append(client)
        idle_since_ms = self._factory.wall() * 1000 - _IDLE_MS
        holders = []
        for host, clients in sorted(by_host.items(), key=lambda item: -len(item[1]))[:_HOLDERS_COUNT]:
            names = Counter((each.session.account.name, each.session.name or each.session.library_name) for each in clients)
            (user, name), _ = names.most_common(1)[0]
            idle = sum(each.is_idle_since(idle_since_ms) for each in clients)
            holders.append(Holder(host, len(clients), idle, user, name.decode(errors="replace")))
        return holders

    def _report(self) -> None:
        now = self._factory.clock.seconds()
        if now < self._quiet_until:
            return
        self._quiet_until = now + FULL_REPORTS_SECONDS
        limit = self._factory.limits.max_clients
        _log.warn(
            "max number of clients reached ({limit}), so only administrators can connect: {holders}",
            limit=f"resp.max_clients = {limit}" if self.ordinary_count >= limit else "memory.limit",
            holders="; ".join(
                f"{each.host} has {each.connections} ({each.idle} idle, mostly user={each.user} name={each.name:.64})"
                for each in self.holders()
            ),
        )
