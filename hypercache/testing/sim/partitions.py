"""Network partitions between simulated nodes."""

from collections.abc import Iterable


class Partitions:
    """The set of blocked directed links."""

    def __init__(self) -> None:
        self.cut: set[tuple[int, int]] = set()  # blocked (sender, receiver) pairs

    def is_cut(self, sender: int, receiver: int) -> bool:
        """Return whether messages from ``sender`` to ``receiver`` are blocked."""
        return bool(self.cut) and (sender, receiver) in self.cut

    def separate(self, some: Iterable[int], others: Iterable[int], *, one_way: bool = False) -> list[tuple[int, int]]:
        """Partition two groups; ``one_way`` blocks only traffic from the first. Returns the newly blocked pairs."""
        pairs = [(here, there) for here in some for there in others if here != there]
        if not one_way:
            pairs += [(there, here) for here, there in pairs]
        return self.separate_pairs(pairs)

    def separate_pairs(self, pairs: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
        """Block some pairs. Returns the newly blocked ones."""
        new = [pair for pair in pairs if pair not in self.cut]
        self.cut.update(new)
        return new

    def heal_pairs(self, pairs: Iterable[tuple[int, int]]) -> None:
        """Unblock some pairs."""
        self.cut.difference_update(pairs)
