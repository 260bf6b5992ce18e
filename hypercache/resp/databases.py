"""Maps database numbers to named stores, for clients that can select a store only by number."""

from typing import TYPE_CHECKING

from hypercache.resp.execution.refusing_log import RefusingLog

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.resp.context import ServerContext
    from hypercache.resp.session import Session

    Done = Callable[[bytes], None]


class _MissingStoreLog(RefusingLog):
    """The log of a database whose store does not exist. Clients retry LOADING, and a starting node does not know the stores yet."""

    def __init__(self, name: str) -> None:
        super().__init__(f"LOADING no such store '{name}' yet, and this database is mapped to it; see HYPERCACHE.STORE CREATE")


class DatabaseMap:
    """Applies ``resp.stores`` and HYPERCACHE.STORE MAP to the keyspace and to open connections.

    Attributes:
        configured: store names by number, from the settings. The cluster's mapping of a number overrides them.
    """

    def __init__(self, server: ServerContext) -> None:
        self.configured: Mapping[int, str] = {}
        self._changing: set[Session] = set()
        self._server = server

    def change(self, session: Session, start: Callable[[Done], None], done: Done) -> None:
        """Run a command that may change what a number selects. Its connection stays open, although it has a command in flight."""

        def on_reply(reply: bytes) -> None:
            self._changing.discard(session)
            done(reply)

        self._changing.add(session)
        start(on_reply)

    def update(self, committed: Mapping[int, str]) -> None:
        """Apply the cluster's mapping, after it or the set of stores has changed.

        A connection follows its database number to the new store. It is closed instead if it has started something in the old one.
        """
        server, keyspace = self._server, self._server.keyspace
        mapped = {number: name for number, name in {**self.configured, **committed}.items() if number < keyspace.databases}
        if not (mapped or keyspace.mapped):
            return
        numbers = [(client, _number_of(client.session)) for client in server.clients]
        keyspace.map_databases(mapped, _MissingStoreLog)
        server.channels.forget()
        for client, number in numbers:
            session, store = client.session, keyspace.by_index(number)
            if store is None:
                # The user's database rules may now allow or forbid a store that was selected by name.
                client.refresh_session()
            elif store is not session.store and self._has_started(session, is_stalled=client.is_stalled):
                client.kill()
            else:
                session.use_database(number, store)
                client.refresh_session()

    def _has_started(self, session: Session, *, is_stalled: bool) -> bool:
        """Return True if a connection has commands in flight, a transaction or cached keys in its store."""
        if isinstance(session.store.log, _MissingStoreLog):
            return False
        if is_stalled and session not in self._changing:
            return True
        return session.transaction is not None or bool(session.watched) or session.tracking is not None


def _number_of(session: Session) -> int:
    """Return the database number that a connection has selected, or -1 if it selected a store by name."""
    if session.mapped_number >= 0:
        return session.mapped_number
    number = session.keyspace.index_of(session.store)
    return -1 if number in session.keyspace.mapped else number
