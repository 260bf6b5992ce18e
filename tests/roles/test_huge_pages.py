"""Huge pages are requested only for memory that is almost fully resident."""

from pathlib import Path
from typing import TYPE_CHECKING

from hypercache.limits import MIB
from hypercache.roles.process import huge_pages
from hypercache.roles.process.huge_pages import dense_pages, use_huge_pages

if TYPE_CHECKING:
    import pytest

PAGE = 2 * MIB


def mapping(begin: int, size: int, resident: int, rest: str = "rw-p 00000000 00:00 0 ") -> str:
    return f"{begin:x}-{begin + size:x} {rest}\nSize: {size >> 10} kB\nRss:   {resident >> 10} kB\nVmFlags: rd wr\n"


def test_full_pages_of_resident_anonymous_memory_are_selected() -> None:
    mappings = [
        mapping(PAGE + 4096, 3 * PAGE, 3 * PAGE, "rw-p 00000000 00:00 0       [heap]"),
        mapping(10 * PAGE, 4 * PAGE, 8192),
        mapping(20 * PAGE, PAGE, PAGE, "rw-p 00000000 fe:00 1234       /usr/lib/libc.so.6"),
        mapping(30 * PAGE, PAGE, PAGE, "rw-p 00000000 00:00 0       [stack]"),
        mapping(40 * PAGE, PAGE, PAGE - 4096),
    ]
    assert dense_pages("".join(mappings), PAGE) == [2 * PAGE, 3 * PAGE, 40 * PAGE]


def test_page_count_is_limited_so_large_data_does_not_delay_start_up() -> None:
    assert len(dense_pages(mapping(PAGE, 4096 * MIB, 4096 * MIB), PAGE)) == 32


def test_smaps_of_this_kernel_is_parsed() -> None:
    assert dense_pages(Path("/proc/self/smaps").read_text(errors="replace"), PAGE)


def test_none_are_requested_if_disabled_or_unsupported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    requested: list[int] = []
    monkeypatch.setattr(huge_pages, "_SETTINGS", tmp_path)
    monkeypatch.setattr(huge_pages, "dense_pages", lambda _, size: requested.append(size) or [])
    use_huge_pages()
    (tmp_path / "hpage_pmd_size").write_text(f"{PAGE}\n")
    for setting in ("always madvise [never]\n", "always [madvise] never\n"):
        (tmp_path / "enabled").write_text(setting)
        use_huge_pages()
    assert requested == [PAGE]
