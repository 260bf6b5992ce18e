"""Reduces the steps of a failed run."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


def fewest[Step](steps: Sequence[Step], fails: Callable[[tuple[Step, ...]], bool]) -> tuple[Step, ...]:
    """Return steps that still fail, and of which no single one can be left out. All ``steps`` together must fail.

    Later steps are tried first, because leaving them out does not change the events before them.
    """
    kept = tuple(steps)
    position, needed = len(kept), 0
    while needed < len(kept):
        position = (position - 1) % len(kept)
        others = kept[:position] + kept[position + 1 :]
        if fails(others):
            kept, needed = others, 0
        else:
            needed += 1
    return kept
