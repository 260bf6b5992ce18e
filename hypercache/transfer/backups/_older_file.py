"""Keeps a backup or an export of an emptied cluster from replacing a file that may be the only copy of its keys."""

import time
from contextlib import suppress
from typing import TYPE_CHECKING, BinaryIO

from hypercache.errors import MalformedMessageError, TransferError
from hypercache.transfer._limits import SHRINKAGE_FACTOR
from hypercache.transfer.backups.locations import reading, size_of
from hypercache.transfer.rdb_file import Key, KeyCommands, RdbReader, Unsupported
from hypercache.values import rdb
from hypercache.values.expiring_hashes import has_field_ttls

if TYPE_CHECKING:
    from hypercache.transfer.backups.locations import Location


def require_replaceable(path: Location, new: BinaryIO, keys: int) -> None:
    """Raise TransferError if a location has many times more live keys than the ``keys`` of the file that replaces it."""
    size = size_of(path)
    # Reading the older file takes long, so its size must give a reason for it.
    if size and (not keys or size > 2 * new.tell()) and (older := _key_count(path)) > SHRINKAGE_FACTOR * keys:
        raise TransferError(
            f"{path} has {older:,} keys and the cluster {keys:,}, so the file may be the only copy; "
            "give a new name, or pass --replace to overwrite it"
        )


def _key_count(path: Location) -> int:
    """Count the keys that can be read, and have not expired."""
    count, now_ms = 0, int(time.time() * 1000)
    with suppress(TransferError, OSError), reading(path) as file:
        for entry in RdbReader(file.read, str(path), reads_modules=True).entries(now_ms=now_ms):
            if isinstance(entry, KeyCommands):
                count += entry.count
            elif isinstance(entry, Unsupported) or (isinstance(entry, Key) and not _has_expired(entry, now_ms)):
                count += 1
    return count


def _has_expired(key: Key, now_ms: int) -> bool:
    if 0 < key.deadline <= now_ms:
        return True
    if key.value[0] >= rdb.FIRST_RECENT_TYPE:
        # A hash ends with its last field.
        with suppress(MalformedMessageError):
            value = rdb.restore(key.dump())
            return has_field_ttls(value) and value.count_due(now_ms) == len(value)
    return False
