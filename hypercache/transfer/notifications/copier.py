"""Makes keys and functions of the target equal to those of the source.

A merge remembers a hash of each key that it has imported, and deletes only those keys. Otherwise tracking would delete a key of
the same name in another database.
"""

import re
import time
from collections import Counter, defaultdict
from typing import TYPE_CHECKING, Final

from hypercache.errors import TransferError
from hypercache.transfer._limits import IMPORT_LARGE_KEY_BYTES, IMPORT_MERGED_MAX_COUNT
from hypercache.transfer.connection import pack
from hypercache.transfer.notifications.budget import ReadBudget
from hypercache.transfer.notifications.subscription import ANY_DATABASE
from hypercache.transfer.rdb_file import Database
from hypercache.transfer.retry import call
from hypercache.transfer.scan import BatchLimit, key_entry, read_dumps, read_libraries

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from hypercache.transfer.notifications.primaries import Primaries, Primary
    from hypercache.transfer.notifications.subscription import DatabaseKey
    from hypercache.transfer.rdb_file import Entry, Library
    from hypercache.transfer.report import Report
    from hypercache.transfer.target import Target

_STREAM_TYPES: Final = frozenset((15, 19, 21, 26, 27))
_LIBRARY_NAME: Final = re.compile(rb"""name=["']?(\w+)""", re.IGNORECASE)


class Copier:
    """Writes the current state of keys. That is safe to repeat, so each call returns once the target has confirmed it."""

    def __init__(self, target: Target, report: Report) -> None:
        self._target = target
        self._report = report
        self._libraries: set[Library] = set()  # those that have been loaded
        self._merged: defaultdict[int, set[int]] = defaultdict(set)  # in a merge: the hashes of the imported keys, by database
        self._limits: defaultdict[int, BatchLimit] = defaultdict(BatchLimit)  # by database
        self._missing: list[DatabaseKey] = []
        self._failure: TransferError | None = None
        self._read_bytes = 0
        self._read_seconds = 0.0
        self.databases: set[int] = set()  # those in which either side may have keys of the import
        self.streams: set[DatabaseKey] = set()
        self.budget = ReadBudget()

    def resolve(self, primaries: Primaries, keys: list[DatabaseKey]) -> list[DatabaseKey]:
        """Return the keys that notifications may stand for. Call it after they have arrived, when their databases have keys."""
        if keys:
            self.databases.update(primaries.key_counts())
        found = [key for key in keys if key[0] in self.databases]
        return found + [(number, key) for number in self.databases for database, key in keys if database == ANY_DATABASE]

    def copy(self, primaries: Primaries, keys: list[DatabaseKey], counter: str = "keys copied again") -> float:
        """Copy keys, and delete those that the source lacks. Return for how many seconds the source was read."""
        if not keys:
            return 0.0
        counts, self._missing, self._read_seconds = self._report.counts, [], 0.0
        before = counts["keys"]
        self._target.load(self._entries(primaries, keys), lambda: self._read_bytes, lambda: None)
        if self._missing:
            # The load has ended with a confirmation. So these keys are not those of another client.
            self._target.retry(self._delete)
        copied, counts["keys"] = counts["keys"] - before, before
        counts[counter] += copied
        if failure := self._failure:
            self._failure = None
            raise failure
        if sum(map(len, self._merged.values())) > IMPORT_MERGED_MAX_COUNT:
            raise too_many_to_merge()
        return self._read_seconds

    def key_counts(self) -> Counter[int]:
        """Return the number of imported keys by database. As at the source, it includes expired keys until they are removed."""
        if self._target.merges:
            return Counter({database: len(keys) for database, keys in self._merged.items()})

        def count(database: int) -> int:
            self._target.loader.select(database)
            return int(call(self._target.connection, "DBSIZE"))

        return self._target.retry(lambda: Counter({database: count(database) for database in self.databases}))

    def copy_functions(self, primaries: Primaries) -> None:
        """Load the source's function libraries, and delete those that it no longer has."""
        libraries = {each for primary in primaries.all for each in read_libraries(primary.connection, self._report)}

        def delete() -> None:
            for library in self._libraries - libraries:
                if name := _LIBRARY_NAME.search(library.code):
                    self._target.connection.attempt("FUNCTION", "DELETE", name[1])

        if libraries != self._libraries:
            self._target.retry(delete)
            self._report.counts["function libraries"] = 0
            self._target.load(libraries, lambda: 0, lambda: None)
            self._libraries = libraries

    def on_emptied(self) -> None:
        """Forget the keys, because the import starts again. Its functions remain."""
        self.databases, self.streams, self.budget = set(), set(), ReadBudget()
        self._report.counts["function libraries"] = len(self._libraries)

    def _entries(self, primaries: Primaries, keys: Iterable[DatabaseKey]) -> Iterator[Entry]:
        by_database: defaultdict[int, list[bytes]] = defaultdict(list)
        for database, key in keys:
            by_database[database].append(key)
        self.databases.update(by_database)
        try:
            for database, names in by_database.items():
                yield Database(database)
                for primary, owned in primaries.by_owner(names).items():
                    for batch in self._limits[database].split(owned):
                        yield from self._read(primary, database, batch)
        except TransferError as error:
            # The target must first answer what has been sent.
            self._failure = error

    def _read(self, primary: Primary, database: int, keys: Sequence[bytes]) -> Iterator[Entry]:
        primary.select(database)
        began = time.monotonic()
        dumps = read_dumps(primary.connection, keys, primary.deadlines)
        now, size = time.monotonic(), sum(len(dump) for _, _, dump in dumps if dump)
        self._limits[database].record(dump for _, _, dump in dumps)
        self._read_seconds += now - began
        self._read_bytes += size
        merged = self._merged[database] if self._target.merges else None
        for key, deadline, dump in dumps:
            if dump is None:
                self.streams.discard((database, key))
                # The target may have a key of its own with that name.
                if merged is None or hash(key) in merged:
                    self._missing.append((database, key))
                continue
            if dump[0] in _STREAM_TYPES:
                self.streams.add((database, key))
            if len(dump) >= IMPORT_LARGE_KEY_BYTES:
                self.budget.on_read((database, key), len(dump), (now - began) * len(dump) / size, now)
            if merged is not None:
                merged.add(hash(key))
            yield key_entry(key, deadline, dump)

    def _delete(self) -> None:
        for database, key in self._missing:
            self._target.loader.select(database)
            self._target.loader.add(pack(b"DEL", key))
            self._merged[database].discard(hash(key))
        self._target.confirm()


def too_many_to_merge() -> TransferError:
    """Return the error for a merge whose keys the importer cannot remember."""
    return TransferError(
        f"without PSYNC, --merge --follow is limited to {IMPORT_MERGED_MAX_COUNT:,} keys; import into an empty cluster"
    )
