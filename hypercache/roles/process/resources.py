"""The resources of this process, and the limits that the operating system sets for them."""

import os
import resource
import shutil
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator


def system_memory() -> int:
    """Return the machine's memory in bytes."""
    return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")


def cgroup_memory_limit(root: Path = Path("/"), *, last: int = 0) -> int:
    """Return the lowest memory limit of this process's cgroup and its ancestors, in bytes; 0 if none is below the machine's.

    ``memory.high`` counts too, because the kernel stalls a process above it. The result is ``last`` if the files cannot be read
    now, as for lack of descriptors.
    """
    try:
        texts = [_text_of(file) for file in _limit_files(root)]
    except OSError:
        return last
    return min([int(text) for text in texts if text.isdecimal() and int(text) < system_memory()], default=0)


def _limit_files(root: Path) -> Iterator[str]:
    for line in _text_of(f"{root}/proc/self/cgroup").splitlines():
        _, controllers, group = line.split(":", 2)
        if controllers and "memory" not in controllers.split(","):
            continue
        # Only version 1 names its controllers.
        names = ("memory.limit_in_bytes",) if controllers else ("memory.max", "memory.high")
        folder = f"{root}/sys/fs/cgroup/{controllers}"
        for part in group.rstrip("/").split("/"):
            folder += f"/{part}"
            yield from (f"{folder}/{name}" for name in names)


def _text_of(file: str) -> str:
    """Return the content of a file; empty if this process has no such file."""
    try:
        with open(file, "rb", buffering=0) as opened:  # noqa: PTH123 - a node reads these files several times per second
            return os.fsdecode(opened.readall()).strip()
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return ""


def resident_bytes() -> int:
    """Return the resident set size, or 0 if it is unavailable."""
    return _statm_bytes(1)


def shared_bytes() -> int:
    """Return the part of the resident set that is backed by files, or 0 if it is unavailable."""
    return _statm_bytes(2)


def _statm_bytes(field: int) -> int:
    try:
        # Unbuffered and binary: a buffer and a decoder take four times as long as the read.
        with open("/proc/self/statm", "rb", buffering=0) as file:  # noqa: PTH123
            return int(file.read(256).split()[field]) * os.sysconf("SC_PAGE_SIZE")
    except OSError, ValueError:
        return 0


def open_files_limit() -> int:
    """Return the soft limit on open files."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def disk_space(directory: str) -> dict[str, int]:
    """Return the free and total bytes of a directory's file system; both 0 if it is unavailable."""
    try:
        usage = shutil.disk_usage(directory)
    except OSError:
        return {"free": 0, "total": 0}
    return {"free": usage.free, "total": usage.total}
