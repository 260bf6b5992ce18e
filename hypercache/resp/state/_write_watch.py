"""Stops an import at the first change by another client (docs/internals/import.md, "Other writers")."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.resp.execution.atomicity import selected_by
from hypercache.resp.metadata.traits import IS_BATCH, RUNS_TRANSACTION, SELECTS_STORE

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.context import ServerContext
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

IMPORTER_PREFIX: Final = "hypercache-import-"
"""The client name of `hypercache import` starts with this."""
_IMPORTER_PREFIX: Final = IMPORTER_PREFIX.encode()
WATCHDOG_NAME: Final = f"{IMPORTER_PREFIX}watchdog"
"""The client name of the leader while it cleans up after an import. A new import waits for that client."""

IMPORT_WATCH: Final = "import-watch"
"""A cluster-wide parameter with one of the following values."""
OFF: Final = "no"
WATCHING: Final = "yes"
WRITTEN: Final = "written"

_POLL_SECONDS: Final = 0.002


class WriteWatch:
    """The parameter `IMPORT_WATCH` of one member. The member that a client is connected to changes it to `WRITTEN`.

    A member that takes this value disconnects its importers, once their running commands have ended.
    The writes of other clients wait until all members have done so.
    """

    def __init__(self, server: ServerContext, clock: IReactorTime | None) -> None:
        self._server = server
        self._clock = clock
        self._importers: list[Session] = []  # those that have been stopped, until their connections close
        self.state = OFF
        self.is_on = False  # whether writes must wait: at `WATCHING`, and at `WRITTEN` until all members have that value
        # Saves and sends the new value. It gets a description of the writer.
        self.on_written: Callable[[str], None] = lambda writer: None

    def set_state(self, state: str) -> None:
        """Change `state` on this member. Raises ValueError for an unknown one."""
        if state.lower() not in (OFF, WATCHING, WRITTEN):
            raise ValueError(f"argument(s) must be one of the following: {OFF}, {WATCHING}, {WRITTEN}")
        self.state, before = state.lower(), self.state
        if self.state == before:
            return
        self._turn(is_on=self.state != OFF)
        if self.state == WRITTEN:
            self._stop_importers()

    def covers(self, session: Session) -> bool:
        """Return whether a session's commands must pass `delays`, which the compiled core does not call."""
        return _is_other_client(session) and bool(session.keyspace.numbers_of(session.store.name))

    def delays(self, session: Session, entry: Command) -> bool:
        """Return whether a command is a write of another client to a database, while `is_on`."""
        if not _is_other_client(session):
            return False
        is_numbered = bool(session.keyspace.numbers_of(session.store.name))
        if RUNS_TRANSACTION not in entry.traits or session.transaction is None or session.transaction.broken:
            return _writes_database(entry, is_numbered=is_numbered)
        for each, request in session.transaction.queued:
            if SELECTS_STORE in each.traits:
                store = selected_by(session, request[1])
                is_numbered = store is None or bool(session.keyspace.numbers_of(store.name))
            elif _writes_database(each, is_numbered=is_numbered):
                return True
        return False

    def stop_import(self, writer: str, done: Callable[[], None]) -> None:
        """Like `notice`, and call ``done`` once no command of the import can run any more."""
        self.notice(writer)
        if self.is_on:
            self._after_barrier(done)
        else:
            done()

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Call back in the next iteration. The wait of a command must not end while it is being started."""
        assert self._clock is not None, "only a running member has an import"
        self._clock.callLater(0, callback)

    def notice_store(self, name: str, writer: str) -> None:
        """Like `notice`, for a write to a store, which may not be a database."""
        if self.state == WATCHING and self._server.keyspace.numbers_of(name):
            self.notice(writer)

    def notice(self, writer: str) -> None:
        """Stop the import, if one is watching, for a write that is about to run and cannot wait."""
        if self.state == WATCHING:
            self.set_state(WRITTEN)
            self.on_written(writer)

    def after_importers(self, done: Callable[[], None]) -> None:
        """Call ``done`` once the importers that `WRITTEN` has stopped here have no command on the way to another node."""
        self._importers = [each for each in self._importers if not each.closing]
        if self._importers and self._clock is not None:
            self._clock.callLater(_POLL_SECONDS, self.after_importers, done)
        else:
            done()

    def _stop_importers(self) -> None:
        for client in [each for each in self._server.clients if each.session.name.startswith(_IMPORTER_PREFIX)]:
            self._importers.append(client.session)
            client.finish()
        self._after_barrier(lambda: None)

    def _after_barrier(self, resume: Callable[[], None]) -> None:
        barrier, announced = self._server.cluster.barrier, partial(self._on_announced, resume)
        if barrier is None or not barrier.has_peers:
            announced()
        else:
            self.after_importers(partial(barrier.wait_for_importers, announced))

    def _on_announced(self, resume: Callable[[], None]) -> None:
        self._turn(is_on=self.state == WATCHING)
        resume()

    def _turn(self, *, is_on: bool) -> None:
        if is_on != self.is_on:
            self.is_on = is_on
            self._server.choose_engine()
            for client in self._server.clients:
                client.refresh_session()


def _is_other_client(session: Session) -> bool:
    is_client = session.client_id and not (session.forwarded or session.scripted)
    return bool(is_client) and not session.name.startswith(_IMPORTER_PREFIX)


def _writes_database(entry: Command, *, is_numbered: bool) -> bool:
    """Return whether a command may change the keys of a database. ``is_numbered`` says whether the selected store is one."""
    changes_keys = entry.has_keys or entry.runs_script or entry.flushes or IS_BATCH in entry.traits or not entry.built_in
    return entry.may_write and (entry.flushes == "all" or entry.databases is not None or bool(changes_keys and is_numbered))
