"""Disks of the nodes on a `Network` that can be full, slow or hung. The files are real."""

import errno
import os
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any

from hypercache.persistence.disk import DirectoryDisk

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

LATENCY_SECONDS = 0.001


class FaultyDisk:
    """The disk of one log. ``fault`` is empty, "full", "hung" or "slow"."""

    def __init__(self, clock: Any) -> None:
        self.fault = ""
        self.slow_seconds = 1.5
        self.clock = clock

    def open(self, directory: Path) -> DirectoryDisk:
        return _Directory(directory, self)

    def journals(self, reactor: Any = None) -> tuple[Any, Any]:
        return _Journal(self), _Journal(self)


class _Directory(DirectoryDisk):
    def __init__(self, directory: Path, disk: FaultyDisk) -> None:
        super().__init__(directory)
        self._disk = disk

    def create(self, name: str, reserve_bytes: int = 0) -> Any:
        return _File(super().create(name, reserve_bytes), self._disk)

    def open(self, name: str) -> Any:
        return _File(super().open(name), self._disk)

    def sync(self) -> None:
        """Do nothing, as `_File.sync`."""


class _File:
    def __init__(self, file: Any, disk: FaultyDisk) -> None:
        self._file, self._disk = file, disk

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)

    def sync(self) -> None:
        """Do nothing: no test loses the page cache."""

    def append(self, data: bytes) -> None:
        if self._disk.fault == "full":
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._file.append(data)


class _Journal:
    """Runs one job after the other."""

    def __init__(self, disk: FaultyDisk) -> None:
        self._disk = disk
        self._jobs: deque[tuple[Callable[[], Any], Callable[[Any, BaseException | None], None]]] = deque()

    def run(self, work: Callable[[], Any], done: Callable[[Any, BaseException | None], None]) -> None:
        self._jobs.append((work, done))
        if len(self._jobs) == 1:
            self._schedule()

    def write(self, storage: Any, batch: Any, done: Callable[[Any, BaseException | None], None]) -> None:
        self.run(partial(storage.write, batch), done)

    def stop(self) -> None:
        self._jobs.clear()

    def _schedule(self) -> None:
        disk = self._disk
        disk.clock.callLater(disk.slow_seconds if disk.fault == "slow" else LATENCY_SECONDS, self._work)

    def _work(self) -> None:
        if self._disk.fault == "hung":
            self._schedule()
            return
        jobs, self._jobs = self._jobs, deque()
        for work, done in jobs:
            try:
                result = work()
            except Exception as error:
                done(None, error)
            else:
                done(result, None)
