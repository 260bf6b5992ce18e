"""Composes the replication stream of one replica from units, and measures its lag. It does no I/O."""

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.external_replicas.backlog import Backlog
from hypercache.store.operation_log import encoded_command

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from hypercache.external_replicas.outbound.merger import Unit

_FIRST_OFFSET: Final = 1
"""The offset of a full copy. The stream may await its acknowledgement, and some clients, such as RedisShake, send none for 0."""

_MULTI: Final = encoded_command([b"MULTI"])
_EXEC: Final = encoded_command([b"EXEC"])
_FLUSH: Final = encoded_command([b"FLUSHDB", b"ASYNC"])
_PING: Final = encoded_command([b"PING"])
_GETACK: Final = encoded_command([b"REPLCONF", b"GETACK", b"*"])
_MARKS_MAX_COUNT: Final = 10_000
"""Beyond this many, further changes extend the last mark."""


class _Mark(NamedTuple):
    """Changes that the replica has not acknowledged."""

    end: int  # the offset after them
    since: float  # the time of the oldest
    key_count: int


class ReplicationStream:
    """``names`` has the store of each database number, and ``libraries`` the code of those that the full copy has, by name."""

    def __init__(self, names: Sequence[str], libraries: Mapping[str, bytes], backlog_bytes: int) -> None:
        self.backlog = Backlog(backlog_bytes, _FIRST_OFFSET)
        self.acknowledged = 0
        self.indexes: Mapping[bytes, Sequence[bytes]] = {}  # those that the replica has, as for `set_indexes`
        self._selects: dict[str, list[bytes]] = {}
        for number, name in enumerate(names):
            self._selects.setdefault(name, []).append(encoded_command([b"SELECT", b"%d" % number]))
        self._names = names
        # The stores of which the replica may have keys. If it lacks another one's database, it would flush the selected one.
        self._used: set[str] = set()
        self._libraries = libraries
        self._marks: deque[_Mark] = deque()
        self._asked = 0  # the offset of the last request for an acknowledgement

    @property
    def lag_bytes(self) -> int:
        """The bytes up to the last change that the replica has not acknowledged."""
        return self._marks[-1].end - self.acknowledged if self._marks else 0

    @property
    def pending_keys(self) -> int:
        """The number of changed keys in them."""
        return sum(each.key_count for each in self._marks)

    @property
    def pending_since(self) -> float | None:
        """The time of the oldest change in them."""
        return min((each.since for each in self._marks), default=None)

    def note_copied(self, database: int) -> None:
        """Record that the full copy has keys of a database."""
        self._used.add(self._names[database])

    def add_unit(self, unit: Unit) -> None:
        """Add a unit as one transaction."""
        append = self.backlog.append
        append(_MULTI)
        for name in filter(self._used.__contains__, unit.flushed):
            for select in self._selects[name]:
                append(select + _FLUSH)
            self.indexes = {}  # Redis drops them at the flush of any database
        self._used.update(unit.sections)
        for name, sections in unit.sections.items():
            for select in self._selects[name]:
                for data in (select, *sections):
                    append(data)
        append(_EXEC)
        self._mark(unit.since, unit.key_count)

    def set_libraries(self, libraries: Mapping[str, bytes], now: float) -> None:
        """Add the commands that give the replica these libraries."""
        before, self._libraries = self._libraries, libraries
        # A function may move between libraries, so all old ones go first.
        commands = [(b"FUNCTION", b"DELETE", name.encode()) for name, code in before.items() if libraries.get(name) != code]
        commands += [(b"FUNCTION", b"LOAD", code) for name, code in libraries.items() if before.get(name) != code]
        self._add_transaction(commands, now)

    def set_indexes(self, indexes: Mapping[bytes, Sequence[bytes]], now: float) -> None:
        """Add the commands that give database 0 of the replica these indexes. Each has the other arguments of FT.CREATE."""
        before, self.indexes = self.indexes, indexes
        commands: list[Sequence[bytes]] = [(b"FT.DROPINDEX", name) for name in before if indexes.get(name) != before[name]]
        commands += [(b"FT.CREATE", name, *arguments) for name, arguments in indexes.items() if before.get(name) != arguments]
        if commands:
            self._add_transaction([(b"SELECT", b"0"), *commands], now)

    def _add_transaction(self, commands: Sequence[Sequence[bytes]], now: float) -> None:
        if commands:
            self.backlog.append(b"".join([_MULTI, *map(encoded_command, commands), _EXEC]))
            self._mark(now, 0)

    def add_ping(self) -> None:
        """Keep an idle connection alive."""
        if self.backlog.end == self.backlog.sent:
            self.backlog.append(_PING)

    def ask_for_ack(self) -> None:
        """Ask for an acknowledgement of the changes, unless one is on its way. Otherwise it would take up to 1 s."""
        if self._marks and self._asked <= self.acknowledged:
            self._asked = self.backlog.end
            self.backlog.append(_GETACK)

    def acknowledge(self, offset: int) -> None:
        """Record that the replica has applied the stream up to an offset."""
        self.acknowledged = max(0, min(offset, self.backlog.sent))
        while self._marks and self._marks[0].end <= self.acknowledged:
            self._marks.popleft()

    def rewind(self, offset: int, now: float) -> None:
        """Continue from an offset that the backlog reaches."""
        if offset < self.acknowledged:
            # It has restarted from an older file.
            self._marks.appendleft(_Mark(self.acknowledged, now, 0))
        self.backlog.rewind(offset)
        self.acknowledge(offset)

    def _mark(self, since: float, key_count: int) -> None:
        if len(self._marks) >= _MARKS_MAX_COUNT:
            last = self._marks.pop()
            since, key_count = min(since, last.since), key_count + last.key_count
        self._marks.append(_Mark(self.backlog.end, since, key_count))
