"""Finds the ranges in which a document's new text differs from the old, so that only those are replicated."""

from collections.abc import Callable
from typing import Final

from hypercache.commands import Blob

RANGES_MAX: Final = 16
"""Further changes are joined, together with the text between them."""

_ANCHOR_BYTES: Final = 128
_SPLIT_BYTES_MIN: Final = 512
_SHIFT_BYTES_MAX: Final = 4096
"""How far an anchor is searched beyond the shift that the change of length explains."""

_Range = tuple[int, int, int, int]
"""The start and the end in the old text, and those in the new."""


def _common_length(limit: int, is_equal: Callable[[int, int], bool]) -> int:
    """Return the length of the longest equal range from 0, by bisection. Each byte is compared about once."""
    low, high = 0, limit
    while low < high:
        middle = (low + high + 1) // 2
        if is_equal(low, middle):
            low = middle
        else:
            high = middle - 1
    return low


def _trimmed(old: bytes, new: bytes, part: _Range) -> _Range:
    """Remove the common prefix and suffix from a range."""
    start, end, new_start, new_end = part
    view, shorter = memoryview(new), min(end - start, new_end - new_start)
    head = _common_length(shorter, lambda low, high: old.startswith(view[new_start + low : new_start + high], start + low))
    tail = _common_length(shorter - head, lambda low, high: old.startswith(view[new_end - high : new_end - low], end - high))
    return start + head, end - tail, new_start + head, new_end - tail


def _halves(old: bytes, new: bytes, part: _Range) -> list[_Range]:
    """Split a range at an *anchor*: text in the middle of the old range that the new one has too. Empty if there is none."""
    start, end, new_start, new_end = part
    if min(end - start, new_end - new_start) < _SPLIT_BYTES_MIN:
        return []
    middle = (start + end) // 2
    anchor = old[middle : middle + _ANCHOR_BYTES]
    # Its positions if the length changes only after it, or only before it.
    low, high = sorted((new_start + middle - start, new_end - end + middle))
    for margin in (0, _ANCHOR_BYTES, _SHIFT_BYTES_MAX):
        found = new.find(anchor, max(new_start, low - margin), min(new_end, high + margin + _ANCHOR_BYTES))
        if found >= 0:
            return [(start, middle, new_start, found), (middle, end, found, new_end)]
    return []


def write_differences(blob: Blob, old: bytes, new: bytes) -> None:
    """Change a blob from the old text to the new."""
    pending, ranges = [(0, len(old), 0, len(new))], []
    for part in pending:
        part = _trimmed(old, new, part)
        # Each split adds two entries, and one range.
        if len(pending) < 2 * RANGES_MAX - 1 and (halves := _halves(old, new, part)):
            pending += halves
        else:
            ranges.append(part)
    # From the end, so that the old offsets stay valid. Writes come last, because a splice after one resends the rest of the blob.
    for start, end, new_start, new_end in sorted(ranges, reverse=True):
        if end - start != new_end - new_start:
            blob.splice(start, end - start, new[new_start:new_end])
    for start, end, new_start, new_end in ranges:
        if end - start == new_end - new_start:
            blob.write(new_start, new[new_start:new_end])
