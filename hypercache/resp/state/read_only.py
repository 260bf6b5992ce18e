"""Makes stores read-only and writable again, at a point where no command is halfway done."""

from typing import TYPE_CHECKING

from hypercache.resp._limits import DEMOTION_SECONDS
from hypercache.resp.sentinel_events import EVENT_CHANNELS

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hypercache.resp.context import ServerContext
    from hypercache.resp.session import Session


class ReadOnlyStores:
    """The switch for a node's read-only stores (docs/internals/consistency.md, "Read-only stores").

    Attributes:
        is_applied: whether the last `update` is in force. No write that began earlier can then change a read-only store.
    """

    def __init__(self, server: ServerContext, clock: IReactorTime | None = None) -> None:
        self._server = server
        self._clock = clock
        self._earlier_clients: set[int] = set()  # the ids of those that may have connected to write
        self._timer: IDelayedCall | None = None
        self._refusal_of: Callable[[str], str] | None = None
        self.is_applied = True

    def update(self, refusal_of: Callable[[str], str] | None) -> None:
        """Set which of the current and future stores are read-only. A suspended script ends first.

        ``refusal_of`` gets a store's name, and returns the error for its writes (``READONLY …``), or "" if it is writable. None
        makes all stores writable. Call this again when its results change.
        """
        self._refusal_of, self.is_applied = refusal_of, False
        if not self._server.scheduler.suspended:
            self.apply_pending()

    def apply_pending(self) -> None:
        """Put the last `update` in force, unless it is already. No command may be running."""
        if self.is_applied:
            return
        self.is_applied = True
        stores = self._server.keyspace.refuse_writes(self._refusal_of)
        if stores and self._server.waiting is not None:
            self._server.waiting.refuse_writers(stores)

    # The clients of a former source

    def note_demotion(self) -> None:
        """Note that the clients so far may have taken this cluster for the source, and so may those of the next moment."""
        self._earlier_clients = {each.session.client_id for each in self._server.clients}
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        if self._clock is not None:
            self._timer = self._clock.callLater(DEMOTION_SECONDS, self._close_subscribers)

    def is_earlier_client(self, session: Session) -> bool:
        """Return whether a client connected before the latest demotion."""
        return session.client_id in self._earlier_clients and not (session.forwarded or session.clustered)

    def note_refusal(self, session: Session) -> None:
        """Close a client that has taken this cluster for the source, once it has the error for a write."""
        if session.forwarded or session.clustered:
            return
        server = self._server
        server.sentinel.note_writer(session)
        is_misdirected = server.channels.has_sentinel_clients and server.sentinel.may_be_misdirected(session)
        if self._clock is not None and (is_misdirected or (self.is_earlier_client(session) and self._has_reconnecting_clients)):
            self._earlier_clients.discard(session.client_id)
            self._clock.callLater(0, self._finish, session.client_id)

    @property
    def _has_reconnecting_clients(self) -> bool:
        """Whether there have been Sentinel clients or queue workers. They look for the source only if a connection ends."""
        server = self._server
        return server.channels.has_sentinel_clients or (server.waiting is not None and server.waiting.has_workers)

    def _close_subscribers(self) -> None:
        """Make subscribers follow the publishers. Those of Sentinel's events stay."""
        sessions = [each.session for each in self._server.clients]
        self._earlier_clients = {each.client_id for each in sessions}
        for session in filter(self.is_earlier_client, sessions) if self._has_reconnecting_clients else ():
            if session.store.write_refusal and session.channels and not any(name in EVENT_CHANNELS for _, name in session.channels):
                self._finish(session.client_id)

    def _finish(self, client_id: int) -> None:
        if (client := self._server.clients.get(client_id)) is not None:
            client.finish()
