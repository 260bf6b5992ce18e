"""Huge pages for the interpreter's own memory.

A node that is woken for one message touches code and objects on hundreds of pages, and finds none of them in the processor's
translation buffer; in a virtual machine each miss takes two walks. With huge pages a Raft write costs a tenth less.
"""

from __future__ import annotations

import ctypes
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

_SETTINGS: Final = Path("/sys/kernel/mm/transparent_hugepage")
_MAPPING: Final = re.compile(r"^(\w+)-(\w+) rw-p 0+ 00:00 0 +(?:\[heap\])?\n(?:.+\n)*?Rss: +(\d+) kB", re.MULTILINE)
_MADV_COLLAPSE: Final = 25
"""madvise(2), from Linux 6.1 on; it changes nothing of how later memory is had."""

_MOST_BYTES: Final = 64 << 20
"""More than the interpreter has at a start: what is beyond are records, whose copying would hold the start up."""

_RESIDENT_SHARE: Final = 0.75


def dense_pages(mappings: str, page_bytes: int) -> list[int]:
    """Return where huge pages can begin in anonymous memory that is mostly resident; ``mappings`` is as /proc/self/smaps."""
    pages: list[int] = []
    for first, behind, resident_kib in _MAPPING.findall(mappings):
        begin, end = int(first, 16), int(behind, 16)
        if int(resident_kib) * 1024 >= _RESIDENT_SHARE * (end - begin):
            pages += range(begin + -begin % page_bytes, end - page_bytes + 1, page_bytes)
    return pages[: _MOST_BYTES // page_bytes]


def use_huge_pages() -> None:
    """Have the kernel put what the process holds by now into huge pages, unless it cannot, or is set never to use any."""
    with suppress(OSError, ValueError):
        if "[never]" in (_SETTINGS / "enabled").read_text():
            return
        page_bytes = int((_SETTINGS / "hpage_pmd_size").read_text())
        advise = ctypes.CDLL(None).madvise
        for page in dense_pages(Path("/proc/self/smaps").read_text(errors="replace"), page_bytes):
            if advise(ctypes.c_void_p(page), ctypes.c_size_t(page_bytes), _MADV_COLLAPSE):
                # Where memory is fragmented each try takes long.
                return
