"""The snapshots that share values with a store's table, and what they require of a writer (`hypercache.values._versions`)."""

import weakref
from functools import partial
from typing import TYPE_CHECKING, Any

from hypercache.values._versions import keep_versions, shallow_copy

if TYPE_CHECKING:
    from hypercache.core._compiled import Table
    from hypercache.values._versions import LargeValue


class OpenSnapshots:
    """Each snapshot counts once in `Table.copies` until it is freed, apart from the count that it keeps itself.

    A *frozen value* is a snapshot of one large value. It does not affect the others.
    """

    __slots__ = ("_copies", "_frozen", "_snapshots", "_table")

    def __init__(self, table: Table) -> None:
        self._table = table
        # A weak reference to each, and whether its reader uses `hypercache.values._versions.large_value`.
        self._snapshots: tuple[tuple[weakref.ref[Any], bool], ...] = ()
        self._frozen: dict[int, set[weakref.ref[LargeValue]]] = {}  # by the id of the stored object
        self._copies: dict[bytes, int] = {}  # by key, the id of a copy that no snapshot has

    def __len__(self) -> int:
        return len(self._alive()) + sum(map(len, self._frozen.values()))

    @property
    def saved_bytes(self) -> int:
        """The memory of the old records that only the snapshots still need."""
        return sum([each.saved_bytes for each, _ in self._alive()])

    def add(self, snapshot: object, *, reads_versions: bool) -> None:
        """Protect the table's values for a snapshot."""
        self._copies.clear()
        if all(each is not snapshot for each, _ in self._alive()):
            kept = [each for each in self._snapshots if each[0]() is not None]
            self._snapshots = (*kept, (weakref.ref(snapshot, partial(_release, self._table)), reads_versions))
            self._table.copies += 1

    def add_frozen(self, large: LargeValue) -> None:
        """Protect one value for a result of `hypercache.values._versions.frozen_value`."""
        self._copies.clear()
        references = self._frozen.setdefault(id(large.stored), set())
        if weakref.ref(large) not in references:
            references.add(weakref.ref(large, partial(self._release_frozen, large.stored)))
            self._table.copies += 1

    def _release_frozen(self, value: object, reference: weakref.ref[LargeValue]) -> None:
        self._frozen[id(value)].remove(reference)
        if not self._frozen[id(value)]:
            del self._frozen[id(value)]
        self._table.copies -= 1
        # The key may have been deleted.
        self._table.free_later(value)

    def include(self, other: OpenSnapshots) -> None:
        """Add the snapshots of another store, whose values are about to move here."""
        self._copies.clear()
        for snapshot, reads_versions in other._alive():
            self.add(snapshot, reads_versions=reads_versions)
        for identity in list(other._frozen):
            for large in other._frozen_of(identity):
                self.add_frozen(large)

    def writable(self, key: bytes, value: Any, *, moves: bool = False) -> Any:
        """Return a value or a copy of it, which may be changed in place. If it ``moves`` to another store, no snapshot has it."""
        if not self._table.copies:
            if self._copies:
                self._copies.clear()
            return value
        if value is None or type(value) is bytes or self._copies.get(key) == id(value):
            return value
        alive = self._alive() + [(each, True) for each in self._frozen_of(id(value))]
        if not alive and self._table.copies == len(self):
            # Only other values are frozen.
            return value
        if alive and not moves and all(flag for _, flag in alive) and keep_versions(value, [each for each, _ in alive]):
            return value
        value = shallow_copy(value)
        self._copies[key] = id(value)
        return value

    def _frozen_of(self, identity: int) -> list[LargeValue]:
        return [each for reference in list(self._frozen.get(identity, ())) if (each := reference()) is not None]

    def _alive(self) -> list[tuple[Any, bool]]:
        return [(each, flag) for reference, flag in self._snapshots if (each := reference()) is not None]


def _release(table: Table, _: object) -> None:
    table.copies -= 1
