"""The resources of this process, and the limits that the operating system sets for them."""

import os
import resource
import shutil
from contextlib import suppress
from pathlib import Path, PurePosixPath


def system_memory() -> int:
    """Return the machine's memory in bytes."""
    return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")


def cgroup_memory_limit(root: Path = Path("/")) -> int:
    """Return the lowest memory limit of this process's cgroup and its ancestors, in bytes; 0 if none is below the machine's."""
    limits = []
    with suppress(OSError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            if controllers and "memory" not in controllers.split(","):
                continue
            # Only version 1 names its controllers.
            name = "memory.limit_in_bytes" if controllers else "memory.max"
            group = PurePosixPath(path.lstrip("/"))
            for each in (group, *group.parents):
                with suppress(OSError, ValueError):
                    limits.append(int((root / "sys/fs/cgroup" / controllers / each / name).read_text()))
    return min((limit for limit in limits if limit < system_memory()), default=0)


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
