"""Filters the command logs, ACL LOG, MONITOR and the lists of hot keys by the permissions of the user who reads them."""

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.resp.placement import key_positions

if TYPE_CHECKING:
    from hypercache.resp.acl.permissions import Permissions
    from hypercache.resp.context import ServerContext
    from hypercache.resp.session import Session

_KEY_MAX_BYTES: Final = 1024
"""A log entry keeps no longer key. The command then counts as one that may concern any key."""


class Subject(msgspec.Struct, frozen=True):
    """The data that the arguments of a command reveal."""

    store: str  # the selected store; empty if it is unknown
    keys: tuple[bytes, ...] = ()  # empty if the arguments may concern any key of any store
    has_channels: bool = False


def subject_of(session: Session, request: list[bytes], shown_count: int) -> Subject:
    """Return the subject of the first ``shown_count`` words of a request."""
    entry, store = session.server.table.resolve(request), session.store.name
    if entry is None or entry.between_nodes or not entry.accepts(len(request)):
        return Subject(store)
    if entry.channels:
        return Subject(store, has_channels=True)
    if entry.runs_script or entry.databases is not None or (entry.reaches is not None and entry.reaches(request)):
        return Subject(store)
    keys = tuple(request[i] for i in key_positions(entry, request)[:shown_count])
    return Subject(store, keys if all(len(key) <= _KEY_MAX_BYTES for key in keys) else ())


def may_see(server: ServerContext, permissions: Permissions | None, subject: Subject) -> bool:
    """Return whether a user may select a subject's store, and read its keys."""
    if permissions is None:
        return True
    if subject.has_channels:
        return permissions.has_all_channels
    return _may_select(server, permissions, subject.store) and permissions.may_read(subject.store, subject.keys)


def _may_select(server: ServerContext, permissions: Permissions, store: str) -> bool:
    numbers, select = server.keyspace.numbers_of(store), server.table.named(b"select")
    if 0 in numbers:
        return True
    names = (store.encode(), *(b"%d" % each for each in numbers))
    return select is not None and any(permissions.denial(select, [b"select", name], store) is None for name in names)
