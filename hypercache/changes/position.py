"""How far a node's stream of units has come."""


class StreamPosition:
    """The replicator sets these numbers, and the compiled core reads them.

    Attributes:
        last: the position of the last units. Changes that are still in a journal leave with a later one.
        covering: the lowest position of a unit that has, or builds on, all changes that have left the journals.
    """

    __slots__ = ("covering", "last")

    def __init__(self, first: int) -> None:
        self.last = self.covering = first
