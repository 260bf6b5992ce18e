"""Runs the commands of an importer, a connection with CLIENT IMPORT-SOURCE ON (docs/internals/import-mode.md).

The mode is a cluster-wide parameter that sets `Store.importing`. Replication, digests and persistence then treat expired records
as live, and the compiled core leaves them to Python. `Store.shows_expired` is set while an importer's command runs. A forwarded
Command has flag bit 4, and bypasses near caches.

All members of a ``raft`` store must remove the same keys, so they follow the log. The leader sets bit 7 in the kind of each entry
while its mode is on. An importer's command list has bit 6 in its protocol version.
"""

from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.resp.context import ServerContext
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

IMPORT_MODE: Final = "import-mode"
NOT_IMPORTING: Final = "ERR Server is not in import mode"
IMPORTER_BIT: Final = 0x40
"""Added to the protocol version of an importer's commands in the Raft log."""


@contextmanager
def visibility_of(session: Session) -> Iterator[None]:
    """Make expired keys and fields visible within the block, if the session is an importer's."""
    stores = session.keyspace.all_stores() if session.import_source else ()
    revealed = [store for store in stores if not store.shows_expired]
    for store in revealed:
        store.shows_expired = True
    try:
        yield
    finally:
        for store in revealed:
            store.shows_expired = False


def call_as_importer(session: Session, entry: Command, request: list[bytes]) -> bytes | None:
    """Run a command. Raises CommandError for a write after import mode has ended, because keys may have been removed since."""
    if not session.keyspace.importing:
        if "write" in entry.flags or entry.runs_script:
            raise CommandError(NOT_IMPORTING)
        return entry.function(session, request)
    with visibility_of(session):
        return entry.function(session, request)


def logged_protocol(session: Session) -> int:
    """Return the ``resp`` argument of `hypercache.resp.contracts.StoreLog.write` for a session's commands."""
    return session.resp | IMPORTER_BIT if session.import_source else session.resp


def importer_count(server: ServerContext) -> int:
    """Return the number of importers that are connected to this member; 0 outside import mode."""
    return sum(client.session.import_source for client in server.clients) if server.keyspace.importing else 0
