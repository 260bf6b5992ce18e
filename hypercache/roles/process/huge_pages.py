"""Transparent huge pages for the interpreter's own memory.

A node that wakes up for one message touches code and objects on hundreds of pages, and misses the TLB for all of them. In a virtual
machine each miss takes two page walks. Huge pages reduce the cost of a Raft write by 10 %.
"""

import ctypes
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

_SETTINGS: Final = Path("/sys/kernel/mm/transparent_hugepage")
_MAPPING: Final = re.compile(r"^(\w+)-(\w+) rw-p 0+ 00:00 0 +(?:\[heap\])?\n(?:.+\n)*?Rss: +(\d+) kB", re.MULTILINE)
_MADV_COLLAPSE: Final = 25
"""madvise(2), since Linux 6.1. It does not affect later allocations."""

_MAX_BYTES: Final = 64 << 20
"""More than the interpreter uses at start-up. The rest is records, and copying them would delay the start."""

_RESIDENT_SHARE: Final = 0.75


def dense_pages(mappings: str, page_bytes: int) -> list[int]:
    """Return the huge-page-aligned addresses in mostly resident anonymous memory. ``mappings`` is /proc/self/smaps."""
    pages: list[int] = []
    for first, last, resident_kib in _MAPPING.findall(mappings):
        begin, end = int(first, 16), int(last, 16)
        if int(resident_kib) * 1024 >= _RESIDENT_SHARE * (end - begin):
            pages += range(begin + -begin % page_bytes, end - page_bytes + 1, page_bytes)
    return pages[: _MAX_BYTES // page_bytes]


def use_huge_pages() -> None:
    """Ask the kernel to collapse the process's current memory into huge pages, unless they are unavailable or disabled."""
    with suppress(OSError, ValueError):
        if "[never]" in (_SETTINGS / "enabled").read_text():
            return
        page_bytes = int((_SETTINGS / "hpage_pmd_size").read_text())
        advise = ctypes.CDLL(None).madvise
        for page in dense_pages(Path("/proc/self/smaps").read_text(errors="replace"), page_bytes):
            if advise(ctypes.c_void_p(page), ctypes.c_size_t(page_bytes), _MADV_COLLAPSE):
                # Each attempt is slow if memory is fragmented.
                return
