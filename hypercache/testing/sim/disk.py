"""In-memory `hypercache.persistence.disk.Disk` that loses unsynced data in a crash and simulates disk errors."""

import errno
import os
from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.persistence.disk import SECTOR_BYTES, DeniedError
from hypercache.testing.sim.crashes import CrashPoints, SimulatedCrash

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

_NOTHING: Final = 1 << 62


class _Content:
    """A file's content, independent of its name (an inode)."""

    __slots__ = ("data", "durable", "high", "lost", "low")

    def __init__(self, data: bytes = b"") -> None:
        self.data = bytearray(data)  # as reads see it
        self.durable = bytearray(data)  # as stored on disk
        self.low, self.high = _NOTHING, 0
        self.lost = False  # set after a failed sync: the durable content never changes again

    def write(self, at: int, data: bytes) -> None:
        end = at + len(data)
        if at == len(self.data):
            self.data += data
        else:
            self.data[at:end] = data
        # The two copies may differ between `low` and `high`, and past the end of the shorter one.
        self.low = min(self.low, at)
        self.high = max(self.high, end)

    def truncate(self, size: int) -> None:
        del self.data[size:]
        self.low = min(self.low, size)
        self.high = max(self.high, len(self.durable))

    def sync(self) -> None:
        if self.lost or not self.high:
            return
        del self.durable[len(self.data) :]
        self.durable[self.low : self.high] = self.data[self.low : self.high]
        self.low, self.high = _NOTHING, 0

    def after_crash(self, random: random.Random, keep: float) -> bytes:
        """Return the content after a crash, with none, all, a prefix or random sectors of the unsynced data."""
        if self.lost or not self.high or random.random() >= keep:
            return bytes(self.durable)
        data, durable = self.data, self.durable
        how = random.randrange(3)
        if how == 0:
            return bytes(data)
        if how == 1 and len(data) > len(durable):
            return bytes(data[: random.randrange(len(durable), len(data) + 1)])
        kept = bytearray(durable)
        for start in range(self.low // SECTOR_BYTES * SECTOR_BYTES, min(self.high, len(data)), SECTOR_BYTES):
            if random.random() < 0.5:
                end = min(start + SECTOR_BYTES, len(data))
                kept += bytes(max(start - len(kept), 0))
                kept[start:end] = data[start:end]
        return bytes(kept)


class SimulatedDisk:
    """A directory in memory."""

    def __init__(self, points: CrashPoints | None = None, capacity: int | None = None) -> None:
        # Crash points before and after every change: ``"append log"`` before appending to ``log-…``, ``"append log done"`` after.
        # Likewise for create, open, sync, truncate, replace, remove and ``"sync directory"``.
        self.points = points or CrashPoints()
        self.capacity = capacity  # maximum total size of all files; None for no limit
        self.full = False  # whether all writes fail, even to preallocated space
        self.denied = 0  # errno with which access to files is denied; 0 to allow it
        self.fail_syncs = 0  # number of upcoming file syncs that raise EIO and freeze their file's durable content
        # Counters of appends and syncs.
        self.writes = self.syncs = 0
        self._dead = False
        self._names: dict[str, _Content] = {}
        self._durable_names: dict[str, _Content] = {}
        # Unsynced directory changes, in order.
        self._renamings: list[Callable[[dict[str, _Content]], None]] = []

    @property
    def path(self) -> str:
        """The name used in error messages."""
        return "simulated"

    # Reading

    def names(self) -> list[str]:
        """Return the names of the files."""
        self._require_alive()
        return list(self._names)

    def size(self, name: str) -> int:
        """Return a file's size in bytes."""
        return len(self._content(name).data)

    def read(self, name: str, offset: int, max_bytes: int) -> bytes:
        """Return up to ``max_bytes`` from ``offset`` on."""
        content = self._content(name)
        self._require_access(name)
        return bytes(content.data[offset : offset + max_bytes])

    # Changes

    def create(self, name: str, reserve_bytes: int = 0) -> SimulatedFile:
        """Create a file, truncating any existing one, and preallocate ``reserve_bytes`` if they fit."""
        kind = kind_of(name)
        self.reach(f"create {kind}")
        self._require_access(name)
        if self.full or self.room <= 0:
            raise _no_space()
        content = self._names.get(name)
        if content is None:
            content = self._names[name] = _Content()
            self._renamings.append(partial(_add, name, content))
        else:
            content.truncate(0)
        file = SimulatedFile(self, content, kind, 0)
        file.reserve(reserve_bytes)
        self.points.reach(f"create {kind} done")
        return file

    def open(self, name: str) -> SimulatedFile:
        """Open an existing file for appending."""
        kind = kind_of(name)
        self.reach(f"open {kind}")
        self._require_access(name)
        content = self._content(name)
        return SimulatedFile(self, content, kind, len(content.data))

    def replace(self, old: str, new: str) -> None:
        """Rename a file."""
        kind = kind_of(new)
        self.reach(f"replace {kind}")
        self._require_access(new)
        content = self._content(old)
        del self._names[old]
        self._names[new] = content
        self._renamings.append(partial(_rename, old, new, content))
        self.points.reach(f"replace {kind} done")

    def remove(self, name: str) -> None:
        """Remove a file."""
        kind = kind_of(name)
        self.reach(f"remove {kind}")
        self._require_access(name)
        self._content(name)
        del self._names[name]
        self._renamings.append(partial(_drop, name))
        self.points.reach(f"remove {kind} done")

    def sync(self) -> None:
        """Make directory changes durable."""
        self.reach("sync directory")
        self._durable_names = dict(self._names)
        self._renamings.clear()
        self.points.reach("sync directory done")

    # Fault injection

    @property
    def clean(self) -> bool:
        """Whether all existing files are fully durable, ignoring removed and temporary (``.part``) ones."""
        durable = self._durable_names
        for name, content in self._names.items():
            if (content.high or content.lost or durable.get(name) is not content) and not name.endswith(".part"):
                return False
        return True

    def crash(self, random: random.Random, *, keep: float = 0.5) -> SimulatedDisk:
        """Return the disk after a crash; unsynced data survives with probability ``keep``. This object becomes unusable."""
        self._dead = True
        names = dict(self._durable_names)
        if self._renamings and random.random() < keep:
            ordered = random.random() < 0.5
            upto = random.randrange(len(self._renamings) + 1)
            for at, change in enumerate(self._renamings):
                if at < upto if ordered else random.random() < 0.5:
                    change(names)
        survivor = SimulatedDisk(self.points, self.capacity)
        for name, content in names.items():
            survivor._names[name] = _Content(content.after_crash(random, keep))
        survivor._durable_names = dict(survivor._names)
        return survivor

    def damage(self, name: str, offset: int, flip: int = 1) -> None:
        """Flip bits of a byte, to simulate corruption."""
        content = self._content(name)
        content.data[offset] ^= flip
        content.durable[offset] ^= flip

    @property
    def room(self) -> int:
        """The free space in bytes."""
        if self.capacity is None:
            return _NOTHING
        return self.capacity - sum(len(content.data) for content in self._names.values())

    def _content(self, name: str) -> _Content:
        self._require_alive()
        content = self._names.get(name)
        if content is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), name)
        return content

    def reach(self, name: str) -> None:
        """Pass a crash point."""
        self._require_alive()
        self.points.reach(name)

    def _require_access(self, name: str) -> None:
        if self.denied:
            raise DeniedError(self.denied, os.strerror(self.denied), name)

    def _require_alive(self) -> None:
        if self._dead:
            raise SimulatedCrash("the node is dead")


class SimulatedFile:
    """A file open for appending."""

    __slots__ = ("_append", "_append_done", "_content", "_disk", "_end", "_kind", "_length", "_sync", "_sync_done")

    def __init__(self, disk: SimulatedDisk, content: _Content, kind: str, end: int) -> None:
        self._disk = disk
        self._content = content
        self._end = end
        # The preallocated length.
        self._length = end
        self._kind = kind
        self._append, self._append_done = f"append {kind}", f"append {kind} done"
        self._sync, self._sync_done = f"sync {kind}", f"sync {kind} done"

    def append(self, data: bytes) -> None:
        """Append data. On a full disk, write part of it and raise ENOSPC."""
        disk = self._disk
        disk.reach(self._append)
        content = self._content
        if disk.full or (disk.capacity is not None and self._end + len(data) - len(content.data) > disk.room):
            fits = len(data) // 2 if disk.full else disk.room
            content.write(self._end, data[: max(fits, 0)])
            raise _no_space()
        content.write(self._end, data)
        self._end += len(data)
        disk.writes += 1
        disk.points.reach(self._append_done)

    def sync(self) -> None:
        """Make the content durable."""
        disk = self._disk
        disk.reach(self._sync)
        if disk.fail_syncs:
            disk.fail_syncs -= 1
            self._content.lost = True
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        self._content.sync()
        disk.syncs += 1
        disk.points.reach(self._sync_done)

    def descriptor(self) -> None:
        """Return None: there is no real descriptor."""

    def truncate(self, size: int) -> None:
        """Truncate the file."""
        self._disk.reach(f"truncate {self._kind}")
        self._content.truncate(size)
        self._end = self._length = size
        self._disk.points.reach(f"truncate {self._kind} done")

    def reserve(self, size: int) -> None:
        """Extend the file with zeros, if they fit."""
        more = size - self._end
        if 0 < more <= self._disk.room:
            self._content.write(self._end, bytes(more))
            self._length = size

    def withdraw(self, size: int) -> None:
        """Discard appended data, but keep the preallocated length."""
        self._disk.reach(f"truncate {self._kind}")
        self._content.truncate(max(size, self._length))
        if self._length > size:
            self._content.write(size, bytes(self._length - size))
        self._end = size
        self._disk.points.reach(f"truncate {self._kind} done")

    def close(self) -> None:
        """Close the file."""


def kind_of(name: str) -> str:
    """Return a file's kind, without numbers: ``log`` for ``log-7.hc``, ``snapshot.part`` for ``snapshot-3-1.hc.part``."""
    return name.partition("-")[0].partition(".")[0] + (".part" if name.endswith(".part") else "")


def _add(name: str, content: _Content, names: dict[str, _Content]) -> None:
    names[name] = content


def _rename(old: str, new: str, content: _Content, names: dict[str, _Content]) -> None:
    if names.get(old) is content:
        del names[old]
    names[new] = content


def _drop(name: str, names: dict[str, _Content]) -> None:
    names.pop(name, None)


def _no_space() -> OSError:
    return OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
