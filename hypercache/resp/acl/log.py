"""This node's recent ACL denials, for ACL LOG."""

from collections import Counter
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.masking import MASK
from hypercache.resp.acl._audit import DENIED
from hypercache.resp.acl.permissions import AUTH, CHANNEL, KEY
from hypercache.resp.acl.visibility import Subject, may_see
from hypercache.resp.commands.server.client import describe
from hypercache.resp.replies import array, bulk, described, double, mapping
from hypercache.resp.reply_scanner import elements, text_of

if TYPE_CHECKING:
    from hypercache.resp.session import Session

DEFAULT_COUNT: Final = 10
"""The entries that ACL LOG returns without a count."""

_GROUPING_WINDOW_MS: Final = 60_000
_GROUPING_SCAN_COUNT: Final = 10
_CAPACITY_COUNT: Final = 128


class _Entry(msgspec.Struct):
    """A group of similar denials: their count, and the details of the latest."""

    reason: str
    context: str
    name: bytes
    user: bytes
    since_ms: int
    client: str
    entry_id: int
    created_ms: int
    count: int = 1

    def is_similar(self, other: _Entry) -> bool:
        mine, others = (self.reason, self.context, self.name, self.user), (other.reason, other.context, other.name, other.user)
        return mine == others and abs(self.since_ms - other.since_ms) <= _GROUPING_WINDOW_MS

    def format(self, reader: Session) -> bytes:
        resp, now_ms = reader.resp, reader.keyspace.now_ms
        return described(
            resp,
            {
                "count": self.count,
                "reason": self.reason,
                "context": self.context,
                "object": bulk(_shown_name(reader, self.reason, self.name, self.user)),
                "username": bulk(self.user),
                "age-seconds": double(resp, (now_ms - self.since_ms) / 1000),
                "client-info": self.client,
                "entry-id": self.entry_id,
                "timestamp-created": self.created_ms,
                "timestamp-last-updated": self.since_ms,
            },
        )


def _shown_name(reader: Session, reason: str, name: bytes, user: bytes) -> bytes:
    """Return the object of a denial, or a mask if it is a key or channel of another user that the reader may not see."""
    if reason not in (KEY, CHANNEL) or user == reader.account.name.encode():
        return name
    subject = Subject("", (name,), has_channels=reason == CHANNEL)
    return name if may_see(reader.server, reader.account.permissions, subject) else MASK.encode()


def for_reader(reader: Session, entry: bytes) -> bytes:
    """Convert an entry of another process, which is in RESP2 and hides nothing."""
    parts = elements(entry)
    fields = dict(zip(parts[::2], parts[1::2], strict=True))
    age, reason, name, user = (text_of(fields[bulk(each)]) for each in (b"age-seconds", b"reason", b"object", b"username"))
    fields[bulk(b"age-seconds")] = double(reader.resp, float(age))
    fields[bulk(b"object")] = bulk(_shown_name(reader, reason.decode(), name, user))
    return mapping(reader.resp, list(fields.items()))


def last_updated_ms(entry: bytes) -> int:
    """Return the last field of an encoded entry."""
    return int(entry.rpartition(b":")[2])


class DenialLog:
    """Size-limited log of ACL denials, newest first."""

    def __init__(self) -> None:
        self._entries: list[_Entry] = []
        self._next_id = 0
        self.capacity = _CAPACITY_COUNT  # maximum number of entries (``acllog-max-len``)
        self.counts: Counter[str] = Counter()  # total denials per reason

    def add(self, session: Session, reason: str, name: bytes, user: bytes | None = None, context: str = "") -> None:
        """Record a denial.

        ``reason`` is a constant from `hypercache.resp.acl.permissions`. ``name`` is the command, key or channel. ``user`` and
        ``context`` default to those of the session.
        """
        self.counts[reason] += 1
        context = context or ("multi" if session.transaction is not None else "toplevel")
        if reason != AUTH:
            session.server.users.audit.record(session, DENIED, reason=reason, object=name, context=context.removeprefix("toplevel"))
        client = session.server.clients.get(session.client_id)
        entry = _Entry(
            reason,
            context,
            name,
            session.account.name.encode() if user is None else user,
            session.keyspace.now_ms,
            "" if client is None else describe(client),
            self._next_id,
            session.keyspace.now_ms,
        )
        similar = next((each for each in self._entries[:_GROUPING_SCAN_COUNT] if each.is_similar(entry)), None)
        if similar is not None:
            self._entries.remove(similar)
            entry.count, entry.entry_id, entry.created_ms = similar.count + 1, similar.entry_id, similar.created_ms
        else:
            self._next_id += 1
        self._entries.insert(0, entry)
        del self._entries[self.capacity :]

    def format(self, reader: Session, count: int) -> bytes:
        """Encode the newest ``count`` entries as the ACL LOG reply."""
        return array([each.format(reader) for each in self._entries[:count]])

    def clear(self) -> None:
        """Remove all entries."""
        self._entries.clear()
