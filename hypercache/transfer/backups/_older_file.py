"""Keeps a backup or an export of an emptied cluster from replacing a file that may be the only copy of its keys."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, BinaryIO

from hypercache.errors import TransferError
from hypercache.transfer._limits import SHRINKAGE_FACTOR
from hypercache.transfer.backups.locations import reading, size_of
from hypercache.transfer.rdb_file import Key, KeyCommands, RdbReader, Unsupported

if TYPE_CHECKING:
    from hypercache.transfer.backups.locations import Location


def require_replaceable(path: Location, new: BinaryIO, keys: int) -> None:
    """Raise TransferError if a location has many times more than the ``keys`` of the file that is about to replace it."""
    size = size_of(path)
    # Reading the older file takes long, so its size must give a reason for it.
    if size and (not keys or size > 2 * new.tell()) and (older := _key_count(path)) > SHRINKAGE_FACTOR * keys:
        raise TransferError(
            f"{path} has {older:,} keys and the cluster {keys:,}, so the file may be the only copy; "
            "give a new name, or pass --replace to overwrite it"
        )


def _key_count(path: Location) -> int:
    """Count the keys that can be read, also expired ones."""
    count = 0
    with suppress(TransferError, OSError), reading(path) as file:
        for entry in RdbReader(file.read, str(path)).entries(now_ms=0):
            count += entry.count if isinstance(entry, KeyCommands) else isinstance(entry, Key | Unsupported)
    return count
