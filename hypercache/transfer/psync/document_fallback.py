"""Copies the JSON documents of a snapshot that the target has refused, if the import does not follow its source."""

from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING

from hypercache.transfer.rdb_file import Database
from hypercache.transfer.retry import call
from hypercache.transfer.scan import existing_dumps, key_entry

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from hypercache.transfer.connection import Connection
    from hypercache.transfer.rdb_file import Entry
    from hypercache.transfer.report import Report
    from hypercache.transfer.target import Target


def copy_as_text(source: Connection, keys: Collection[tuple[int, bytes]], target: Target, report: Report) -> None:
    """Copy documents as they are now. ``keys`` has the database and the name of each, and the report has already counted them."""
    size = 0

    def entries() -> Iterator[Entry]:
        nonlocal size
        for database, group in groupby(sorted(keys), itemgetter(0)):
            call(source, "SELECT", database)
            yield Database(database)
            for key, deadline, dump in existing_dumps(source, [[key for _, key in group]]):
                size += len(dump)
                yield key_entry(key, deadline, dump)

    report.counts["keys"] -= len(keys)
    report.note("the target cannot read some JSON documents of the snapshot, so they were read later with JSON.GET")
    target.load(entries(), lambda: size, lambda: report.progress(f"copying JSON documents of {source.name}", size, 0))
