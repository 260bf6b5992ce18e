"""The wait of a consumer that may get only committed changes (docs/internals/replication.md, "Commits").

Such a consumer reads its records first and then waits. If it waited first, later writes would be uncommitted again by then.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.store import Store


def await_commit(stores: Iterable[Store], done: Callable[[bool], object]) -> bool:
    """Return whether what was read from some stores must not leave this node yet. If so, ``done`` later gets whether it may."""
    tables = [store.table for store in stores if store.table.awaits_commit]
    commits = tables[0].commits if tables else None
    if commits is None or not (position := max(map(commits.position_for, tables))):
        return False
    commits.hold(position, done)
    return True
