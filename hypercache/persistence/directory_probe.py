"""Read-only probe that finds which node owns the data in a data directory."""

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from hypercache.persistence.disk import DirectoryDisk, Disk
from hypercache.persistence.raft.records import BadRecord, read_records
from hypercache.persistence.segments import segment_name, segment_numbers
from hypercache.persistence.stores.records import StoreReader
from hypercache.persistence.stores.segments import snapshot_name, snapshot_numbers
from hypercache.wire.messages import LogSegment, StoreFile

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


LOG_DIRECTORY: Final = "raft"
"""Subdirectory for the Raft log."""

STORES_DIRECTORY: Final = "stores"
"""Subdirectory for the stores' logs and snapshots."""


def owner_of(data_dir: Path) -> tuple[int, int] | None:
    """Return the node id and cluster id (0 if unknown) of the data, or None if there is no data.

    Raises OSError if the directory cannot be read.
    """
    disk = _disk_at(data_dir / LOG_DIRECTORY)
    if disk is not None:
        for number in reversed(segment_numbers(disk.names())):
            with suppress(BadRecord, StopIteration):
                _, head = next(read_records(disk, segment_name(number)))
                if isinstance(head, LogSegment):
                    return head.node_id, head.cluster_id
    return next(((found.node_id, 0) for found in _stored(data_dir) if isinstance(found, StoreFile)), None)


def _stored(data_dir: Path) -> Iterator[object]:
    """Yield the records of all store files, up to the first unreadable one in each."""
    disk = _disk_at(data_dir / STORES_DIRECTORY)
    if disk is None:
        return
    names = disk.names()
    for name in (*map(snapshot_name, snapshot_numbers(names)), *map(segment_name, segment_numbers(names))):
        with suppress(BadRecord):
            yield from (found for _, found in StoreReader(disk, name))


def _disk_at(directory: Path) -> Disk | None:
    """Open a directory if it exists, without creating it."""
    return DirectoryDisk(directory) if directory.is_dir() else None
