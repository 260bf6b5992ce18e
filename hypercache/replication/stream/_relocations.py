"""The moves and swaps that a member gets at the start of a unit (`hypercache.store._relocation`).

Changes to a moved key that the member was not sent yet precede the move as a delta. In a swap they are named as *outdated* keys:
the member removes them, and gets them in full afterwards. The checksum of a swap leaves out the outdated keys, and those that
expire within 60 s. A replica's backlog does not cover a swap.

The origin of a swap's floor has all bits set. That tells it from the floor of a flush, which replicas of a sharded store pass on.
"""

from typing import TYPE_CHECKING, NamedTuple

from hypercache.changes._relocation_codec import SWAP, move_message, swap_message
from hypercache.wire import Operation
from hypercache.wire.messages import ReplicateData

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.changes._relocation_codec import Side
    from hypercache.store import Store
    from hypercache.store._relocation import Move, Swap


class Step(NamedTuple):
    """A part of a unit, without its request number."""

    message: ReplicateData
    stamp: int
    follows: int = 0


class Relocations:
    """The relocations for one unit. They precede the current records of its keys.

    Attributes:
        steps: the swaps, and then the moves.
        stores: all stores that the steps name.
        swapped: those of the swaps. If the steps are dropped, the member needs all their keys.
        placed: by store name and key, the stamp that a move gives a record. That version need not be sent.
    """

    def __init__(self) -> None:
        self.steps: list[Step] = []
        self.stores: set[Store] = set()
        self.swapped: set[Store] = set()
        self.placed: dict[tuple[str, bytes], int] = {}

    def add_move(self, move: Move, base: int) -> bool:
        """Add a move for a member that has the source at the stamp ``base``. Return False if it needs the whole value."""
        source, key = move.source, move.key
        if base != move.follows:
            commands = source.operation_log.commands_since(key, base, move.follows)
            if commands is None or len(commands) >= source.table.size_of(key) // 2:
                return False
            self.steps.append(Step(ReplicateData(Operation.APPLY, 0, source.name, key, commands), move.follows, base))
        self.steps.append(Step(move_message(move), move.stamp, move.follows))
        self.stores |= {source, move.target}
        self.placed[move.target.name, move.new_key] = move.stamp
        return True

    def add_swap(self, swap: Swap, sides: Sequence[Side]) -> int:
        """Add a swap, and return the size of its message. The keys of earlier moves are still queued, and are sent in full."""
        self.steps = [each for each in self.steps if each.message.operation == SWAP]
        self.steps.append(Step(swap_message(swap, sides), swap.floor))
        self.placed.clear()
        self.stores.update(swap.stores)
        self.swapped.update(swap.stores)
        return len(self.steps[-1].message.value)
