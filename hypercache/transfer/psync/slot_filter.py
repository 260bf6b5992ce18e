"""Separates what a primary of a Redis Cluster sends for its own slots from what it sends for slots that are moving."""

from itertools import groupby
from typing import TYPE_CHECKING, Final

from hypercache.slots import SLOTS, slot_of
from hypercache.transfer._limits import RECOPY_MAX_COUNT
from hypercache.transfer.checkpoint import StartOverError
from hypercache.transfer.connection import CommandParser, pack
from hypercache.transfer.rdb_file import Database, Key, KeyCommands, Unsupported
from hypercache.transfer.replay import WITHOUT_KEYS, other_databases

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from hypercache.transfer.rdb_file import Entry
    from hypercache.transfer.replay import Change, Command

SLOT_COMMANDS: Final = frozenset((b"CLUSTER", b"TRIMSLOTS", b"SFLUSH"))
"""Commands that concern slots instead of keys. The target never gets them."""

_FIRST_KEY: Final = {
    **dict.fromkeys((b"BITOP", b"XGROUP", b"MSETEX", b"LMPOP", b"ZMPOP", b"PFDEBUG"), 2),
    **dict.fromkeys((b"EVAL", b"EVALSHA"), 3),
    **dict.fromkeys(WITHOUT_KEYS, 0),
}
"""The position of a replicated command's first key, unless it is 1."""
_SEARCH_PREFIXES: Final = (b"FT.", b"_FT.")


def parse_slots(text: str) -> set[int]:
    """Return the slots of a line of CLUSTER NODES, without the marks of migrations."""
    ranges = (each.split("-") for each in text.split() if not each.startswith("["))
    return {slot for ends in ranges for slot in range(int(ends[0]), int(ends[-1]) + 1)}


def slot_ranges(slots: Iterable[int]) -> list[tuple[int, int]]:
    """Return the first and last slot of each run of consecutive slots."""
    runs = (list(run) for _, run in groupby(enumerate(sorted(slots)), lambda pair: pair[1] - pair[0]))
    return [(run[0][1], run[-1][1]) for run in runs]


def format_slots(slots: Iterable[int]) -> str:
    """Return slots as CLUSTER NODES lists them."""
    return " ".join(str(first) if first == last else f"{first}-{last}" for first, last in slot_ranges(slots))


def slot_of_command(command: Command) -> int | None:
    """Return the slot of a replicated command's keys; None if it has none."""
    index = _FIRST_KEY.get(command[0], 1)
    if not 0 < index < len(command) or command[0].startswith(_SEARCH_PREFIXES) or (index == 3 and command[2] == b"0"):
        return None
    return slot_of(command[index])


def emptied_slots(command: Command) -> set[int]:
    """Return the slots whose keys one of the `SLOT_COMMANDS` deletes."""
    numbers = [int(each) for each in command[1:] if each.isdigit()]
    if command[0] == b"CLUSTER":
        return set(numbers) if command[1].upper() == b"FLUSHSLOT" else set()
    # TRIMSLOTS RANGES count first last ...; SFLUSH first last ...
    ends = numbers[len(numbers) % 2 :]
    return {slot for first, last in zip(ends[::2], ends[1::2], strict=True) for slot in range(first, last + 1)}


class SlotFilter:
    """Knows the slots in which the target mirrors one primary. Of its keys in other slots, the *foreign* keys, it keeps the names.

    Args:
        unnamed: slots in which the primary has foreign keys whose names only an earlier run knew.
    """

    def __init__(self, slots: set[int], unnamed: Iterable[int] = ()) -> None:
        self.slots = slots
        self.text = format_slots(slots)
        self.foreign_count = 0
        self._unnamed = set(unnamed)
        self._foreign: dict[int, set[tuple[int, bytes]]] = {}  # by slot, with their databases; a superset

    @property
    def foreign_slots(self) -> str:
        """The slots that have foreign keys."""
        return format_slots(self._unnamed.union(slot for slot, keys in self._foreign.items() if keys))

    def acquire(self, slots: set[int]) -> list[tuple[int, bytes]]:
        """Add slots, and return their keys, which are no longer foreign. Raises StartOverError if those are not known."""
        if not self._unnamed.isdisjoint(slots):
            raise StartOverError("slots of the source began to move before the import was resumed")
        self.slots |= slots
        self.text = format_slots(self.slots)
        return self.forget(slots)

    def release(self, slots: set[int]) -> None:
        """Remove slots."""
        self.slots -= slots
        self.text = format_slots(self.slots)

    def forget(self, slots: set[int]) -> list[tuple[int, bytes]]:
        """Remove and return the foreign keys of slots."""
        keys = [key for slot in slots for key in self._foreign.pop(slot, ())]
        self._unnamed -= slots
        self.foreign_count -= len(keys)
        return keys

    def hold(self, database: int, key: bytes) -> None:
        """Record a foreign key. Raises StartOverError if there are too many."""
        keys = self._foreign.setdefault(slot_of(key), set())
        self.foreign_count += (database, key) not in keys
        keys.add((database, key))
        if self.foreign_count > RECOPY_MAX_COUNT:
            raise StartOverError(f"over {RECOPY_MAX_COUNT:,} keys are moving to one primary of the source")

    def admits(self, change: Change, *, is_certain: bool = True) -> bool:
        """Return whether the target gets a change, or else record its keys. ``is_certain`` says whether it has taken effect."""
        database, command = change
        slot = slot_of_command(command)
        if slot is None or slot in self.slots:
            return True
        if command[0] in (b"DEL", b"UNLINK") and is_certain:
            keys = self._foreign.get(slot, set())
            before = len(keys)
            keys.difference_update((database, key) for key in command[1:])
            self.foreign_count -= before - len(keys)
            return False
        # All keys of a command have the same slot.
        for key in [each for each in command[1:] if slot_of(each) == slot]:
            for number in (database, *other_databases(command)):
                self.hold(number, key)
        return False

    def own_entries(self, entries: Iterable[Entry]) -> Iterator[Entry]:
        """Yield the entries of a snapshot, and record its foreign keys instead."""
        database = 0
        for entry in entries:
            if isinstance(entry, Database):
                database = entry.number
            if isinstance(entry, Key | Unsupported) and slot_of(entry.name) not in self.slots:
                self.hold(database, entry.name)
            elif isinstance(entry, KeyCommands) and len(self.slots) < SLOTS:
                yield self._own_commands(database, entry)
            else:
                yield entry

    def _own_commands(self, database: int, entry: KeyCommands) -> KeyCommands:
        commands = CommandParser().parse(entry.commands)
        own = [each for each in commands if slot_of(each[1]) in self.slots or self.admits((database, each))]
        return entry if len(own) == len(commands) else KeyCommands(b"".join([pack(*each) for each in own]), len(own), entry.expired)
