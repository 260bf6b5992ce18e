"""A conflict resolver: what is kept where both sides of a partition have written a key."""

from __future__ import annotations

from twisted.plugin import IPlugin
from zope.interface import implementer

from hypercache.changes.version_vectors import Version
from hypercache.interfaces import IConflictResolver


@implementer(IPlugin, IConflictResolver)
class AllLines:
    """``all-lines``: keeps each line that either side has, so that nothing that was added is lost."""

    name = "all-lines"

    def resolve(self, store: str, key: bytes, earlier: Version, later: Version) -> Version:
        """Return both sides' lines in order, until the later deadline; a deletion gives way to a write."""
        if earlier.value is None or later.value is None:
            return later if earlier.value is None else earlier
        lines = {*earlier.value.splitlines(), *later.value.splitlines()}
        forever = not (earlier.deadline and later.deadline)
        return Version(b"\n".join(sorted(lines)), 0 if forever else max(earlier.deadline, later.deadline))
