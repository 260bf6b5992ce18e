"""The segments of the log of a node's own stores (docs/internals/durability.md).

What is appended becomes durable with the next `sync`; how often that comes is for who appends to say.
"""

from __future__ import annotations

import re
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from hypercache.errors import StorageError
from hypercache.limits import RAFT_LOOP_WRITE_MAX_BYTES
from hypercache.persistence.raft.records import BATCH_END_BYTES
from hypercache.persistence.segments import SegmentedLog, segment_name
from hypercache.persistence.stores.records import END, FORMAT, SEGMENT
from hypercache.wire.messages import LogBatch, StoreFile

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from hypercache.persistence.disk import Disk
    from hypercache.persistence.manifest import Manifest

NO: Final = 0
EVERYSEC: Final = 1
ALWAYS: Final = 2
"""What is promised of the log, as its files say it."""

FSYNC: Final = {"no": NO, "everysec": EVERYSEC, "always": ALWAYS}
PART_NAME: Final = "snapshot.part"
_SNAPSHOT: Final = re.compile(r"snapshot-(\d{10,})\.hc")


def snapshot_name(number: int) -> str:
    """Return the name of the snapshot that the segments from ``number`` on follow."""
    return f"snapshot-{number:010d}.hc"


def snapshot_numbers(names: Iterable[str]) -> list[int]:
    """Return the numbers of the snapshots among file names, ascending."""
    return sorted(int(found[1]) for name in names if (found := _SNAPSHOT.fullmatch(name)))


class StoreSegments(SegmentedLog):
    """The segments of the log of a node's own stores. Of each it knows how long it is.

    One call is made at a time, by whatever thread; `append` and `append_unsynced` do not wait for the disk. Whatever raises a
    StorageError that is no DiskFullError leaves the disk in a state that is not known.
    """

    def __init__(
        self,
        disk: Disk,
        node_id: int,
        boot: int,
        *,
        fsync: int,
        segment_bytes: int,
        found: Iterable[tuple[int, int]] = (),
        next_number: int = 1,
        manifest: Manifest | None = None,
    ) -> None:
        super().__init__(disk, segment_bytes, found)
        self._node_id = node_id
        self._boot = boot
        self._fsync = fsync
        self._next = next_number
        self._manifest = manifest
        # How much of the last one is durable: what the end of each batch says.
        self._durable = 0
        self.size = sum(self._segments.values())  # how long all are together, in bytes
        self.written = 0  # how many bytes were appended since the start

    @property
    def path(self) -> str:
        """The directory."""
        return self._disk.path

    @property
    def is_synced(self) -> bool:
        """Whether all that was appended is durable."""
        return self._durable == self.end

    def begin(self, hlc: int) -> int:
        """Begin another one at a reading of the node's clock; all before is durable then. Return its number.

        Raises DiskFullError: it does not fit; the one before remains the last.
        """
        number = self._next
        head = self._mark(SEGMENT, number, hlc) + LogBatch(0).encode_frame()
        with self._failing():
            self._follow(number, head, len(head))
            self._next = number + 1
            self._durable = len(head)
            self.size += len(head)
            self._name_files(self._disk.size(self.name))
        return number

    def has_room(self, size: int) -> bool:
        """Whether a batch of so many bytes belongs into the last one."""
        return super().has_room(size + BATCH_END_BYTES)

    def append(self, batch: bytes) -> int | None:
        """Append a batch, into the page cache alone, where that takes no time.

        Returns the descriptor of the file that must be made durable, before anything else is done; `synced` is called then. None
        where `write` must do it all. Raises DiskFullError: it does not fit; nothing of it is there.
        """
        descriptor = self._opened.descriptor()
        if descriptor is None or len(batch) > RAFT_LOOP_WRITE_MAX_BYTES:
            return None
        self.append_unsynced(batch)
        return descriptor

    def synced(self, error: BaseException | None) -> None:
        """Take note that what was appended is durable, or why it is not. Raises StorageError where there was an error."""
        if error is not None:
            raise self._failed(error) from error
        self._durable = self.end

    def write(self, batch: bytes) -> None:
        """Append a batch and make it durable. Raises DiskFullError: it does not fit; nothing of it is there."""
        self.append_unsynced(batch)
        self.sync()

    def append_unsynced(self, batch: bytes) -> None:
        """Append a batch and make nothing durable. Raises DiskFullError: it does not fit; nothing of it is there."""
        data = batch + LogBatch(self._durable).encode_frame()
        with self._failing():
            full = self._add(data)
            if full is not None:
                # What was cut off must not come back behind what is appended next.
                self._opened.sync()
                self._durable = self.end
                self._refuse(full, f"{self.name} cannot grow")
        self.size += len(data)
        self.written += len(data)

    def sync(self) -> None:
        """Make all that was appended durable."""
        with self._failing():
            self._opened.sync()
        self._durable = self.end

    def drop_before(self, number: int) -> None:
        """Remove the segments before that number: a snapshot holds what they say. What is denied now is done next time."""
        before = sum(self._segments.values())
        with self._failing():
            super().drop_before(number)
        self.size -= before - sum(self._segments.values())

    def close(self, hlc: int, *, whole: bool = True) -> None:
        """End the log, durably. No other call may follow.

        ``whole``: whether it holds all that was ever said, which is noted. Raises DiskFullError: there is no room to note it; all
        that was appended is durable.
        """
        file = self._file
        if file is None:
            return
        end = self._mark(END, self.number, hlc) + LogBatch(self.end).encode_frame()
        try:
            with self._failing():
                # First what was said, then that it was all. It is cut only where nobody would miss what is cut off.
                file.sync()
                if self._name_files(self.end):
                    file.truncate(self.end)
                file.sync()
                if whole:
                    full = self._add(end)
                    file.sync()
                    if full is not None:
                        self._refuse(full, f"{self.name} cannot be ended")
                    self._name_files(self.end)
        finally:
            self._file = None
            file.close()

    def _mark(self, kind: int, number: int, hlc: int) -> bytes:
        return StoreFile(kind, self._fsync, FORMAT, self._node_id, self._boot, number, hlc).encode_frame()

    def _finish(self) -> None:
        super()._finish()
        if self._file is not None:
            self._durable = self._segments[self.number] = self.end

    def _name_files(self, last_bytes: int) -> bool:
        """Have it written down which files there are, and how long the last one is at least; return whether it is."""
        if self._manifest is None:
            return True
        sizes = {**self._segments, self.number: last_bytes}
        return self._manifest.keep(log={segment_name(number): size for number, size in sizes.items()})

    @contextmanager
    def _failing(self) -> Iterator[None]:
        """Tell what the disk has failed to do."""
        try:
            yield
        except OSError as error:
            raise self._failed(error) from error

    def _failed(self, error: BaseException) -> StorageError:
        return StorageError(f"{self._disk.path} failed ({error}): what it holds is not known, and this process must end")
