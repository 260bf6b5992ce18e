"""The client on whose behalf a session runs commands, for the audit log and the command logs."""

from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from hypercache.resp.session import Session


class ClientIdentity(msgspec.Struct, frozen=True):
    """A connection and its login. ``member`` is the name of the node or proxy that has the connection; empty for this one."""

    client_id: int
    address: str
    name: bytes
    user: str
    subject: str
    member: str = ""


OnIdentity = Callable[[ClientIdentity], None]


def identity_of(session: Session) -> ClientIdentity:
    """Return what a session itself knows about its client."""
    user = session.account.name if session.authenticated else ""
    return ClientIdentity(session.client_id, session.address, session.name, user, session.subject)


def identify(session: Session, done: OnIdentity, known: ClientIdentity | None = None) -> None:
    """Call ``done`` with the client of a session's current command: at once, or later if another member has to report it.

    ``known`` is an earlier result of `identity_of`, to use in place of the current one.
    """
    own = known or identity_of(session)
    if session.find_client is None:
        done(own)
    else:
        session.find_client(lambda found: done(found or own))
