"""Between whom anything gets through."""

from __future__ import annotations

from collections.abc import Iterable


class Ways:
    """The ways between nodes, each for one direction."""

    def __init__(self) -> None:
        self.cut: set[tuple[int, int]] = set()  # directed pairs (sender, receiver) between which nothing passes

    def is_cut(self, sender: int, receiver: int) -> bool:
        """Whether nothing that one sends reaches the other."""
        return bool(self.cut) and (sender, receiver) in self.cut

    def separate(self, some: Iterable[int], others: Iterable[int], *, one_way: bool = False) -> list[tuple[int, int]]:
        """Cut the links between two groups; ``one_way`` cuts only those from the first. Returns the new pairs, for `mend`."""
        pairs = [(here, there) for here in some for there in others if here != there]
        if not one_way:
            pairs += [(there, here) for here, there in pairs]
        new = [pair for pair in pairs if pair not in self.cut]
        self.cut.update(new)
        return new

    def mend(self, pairs: Iterable[tuple[int, int]]) -> None:
        """Let messages pass again."""
        self.cut.difference_update(pairs)
