"""What users were refused, as ACL LOG shows it: the last of this node."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.resp.commands.server.client import describe
from hypercache.resp.replies import array, bulk, described, double

if TYPE_CHECKING:
    from hypercache.resp.session import Session

_ALIKE_MS: Final = 60_000
_LOOKED_AT_COUNT: Final = 10
_CAPACITY_COUNT: Final = 128


class _Entry(msgspec.Struct):
    """Refusals that are alike: how many there were, and the last."""

    reason: str
    context: str
    name: bytes
    user: bytes
    since_ms: int
    client: str
    count: int = 1

    def is_like(self, other: _Entry) -> bool:
        mine, others = (self.reason, self.context, self.name, self.user), (other.reason, other.context, other.name, other.user)
        return mine == others and abs(self.since_ms - other.since_ms) <= _ALIKE_MS

    def shown(self, resp: int, now_ms: int) -> bytes:
        return described(
            resp,
            {
                "count": self.count,
                "reason": self.reason,
                "context": self.context,
                "object": bulk(self.name),
                "username": bulk(self.user),
                "age-seconds": double(resp, (now_ms - self.since_ms) / 1000),
                "client-info": self.client,
            },
        )


class Denials:
    """The last refusals."""

    def __init__(self) -> None:
        self._entries: list[_Entry] = []
        self.capacity = _CAPACITY_COUNT  # how many kinds are remembered (``acllog-max-len``)
        self.counts: Counter[str] = Counter()  # how many there were for each reason

    def add(self, session: Session, reason: str, name: bytes, user: bytes | None = None, context: str = "") -> None:
        """Record a refusal.

        ``reason`` is one of `hypercache.resp.acl.permissions`; ``name`` is that of the command, the key or the channel. ``user``
        defaults to
        the session's, and so does ``context``.
        """
        self.counts[reason] += 1
        client = session.server.clients.get(session.client_id)
        entry = _Entry(
            reason,
            context or ("multi" if session.transaction is not None else "toplevel"),
            name,
            session.account.name.encode() if user is None else user,
            session.keyspace.now_ms,
            "" if client is None else describe(client),
        )
        alike = next((each for each in self._entries[:_LOOKED_AT_COUNT] if each.is_like(entry)), None)
        if alike is not None:
            self._entries.remove(alike)
            entry.count += alike.count
        self._entries.insert(0, entry)
        del self._entries[self.capacity :]

    def shown(self, resp: int, now_ms: int, count: int) -> bytes:
        """Return the last as ACL LOG answers them."""
        return array([each.shown(resp, now_ms) for each in self._entries[:count]])

    def clear(self) -> None:
        """Forget all."""
        self._entries.clear()
