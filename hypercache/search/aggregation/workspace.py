"""The memory that aggregations use on one node: the budgets of those that run, and the cursors."""

import math
from collections import deque
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from hypercache.commands import CommandError
from hypercache.search.aggregation.limits import (
    AGGREGATION_MAX_BYTES,
    AGGREGATIONS_MAX_BYTES,
    CURSOR_CHANGES_MAX_COUNT,
    CURSORS_MAX_BYTES,
    CURSORS_MAX_COUNT,
    PROCESSED_MAX_BYTES,
    ROW_MAX_BYTES,
    ROWS_MAX_COUNT,
)
from hypercache.search.limits import STEP_COMPARISONS_COUNT, STEP_KEYS_COUNT
from hypercache.search.postings import clear_in_steps

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from hypercache.commands import Session

_T = TypeVar("_T")

# Copying this much costs about as much as one comparison.
BYTES_PER_COMPARISON: Final = 64
# The approximate size of a bytes object with its slot in a list.
_ENCODED_ROW_BYTES: Final = 48


class Pool:
    """The memory that several aggregations have reserved."""

    def __init__(self) -> None:
        self.reserved_bytes = 0


# It belongs to the process, because it covers all stores, and a proxy has no state of plug-ins.
_POOL: Final = Pool()


class Budget:
    """Counts the memory and the work of one aggregation. Its methods raise CommandError at a limit."""

    def __init__(self, pool: Pool | None = None, session: Session | None = None) -> None:
        self._session = session
        self._pool = pool or Pool()
        self.reserved_bytes = 0  # a little more than its peak
        self.containers: list[list[Any] | dict[Any, Any]] = []  # those that may have many rows or groups
        self.kept_bytes = 0  # sorted rows, groups and encoded results
        self.batch_bytes = 0  # the values that were read or computed for the current batch of rows
        self.processed_bytes = 0  # by the current step for the current row
        self.work = 0  # comparisons since the last yield

    def keep(self, size: int) -> None:
        """Count memory that outlasts the batch, or release it with a negative size."""
        self.kept_bytes += size
        self.work += max(size, 0) // BYTES_PER_COMPARISON
        self.check_room(0)

    def hold(self, size: int) -> None:
        """Count memory of the current batch."""
        self.batch_bytes += size
        self.work += size // BYTES_PER_COMPARISON
        self.check_room(0)

    def check_room(self, size: int) -> None:
        """Check that this much more memory may be used."""
        needed = self.kept_bytes + self.batch_bytes + size
        if needed <= self.reserved_bytes:
            return
        if needed > AGGREGATION_MAX_BYTES:
            raise CommandError(f"ERR an aggregation can hold at most {AGGREGATION_MAX_BYTES} bytes on a node")
        more = min(needed + needed // 16, AGGREGATION_MAX_BYTES) - self.reserved_bytes
        if self._pool.reserved_bytes + more > AGGREGATIONS_MAX_BYTES:
            limit = f"at most {AGGREGATIONS_MAX_BYTES} bytes on a node or proxy"
            raise CommandError(f"ERR concurrent aggregations can hold {limit}: try again later")
        if self._session is not None:
            # Rows are copied when they are encoded.
            self._session.server.admission.memory.require(needed, self._session.store)
        self._pool.reserved_bytes += more
        self.reserved_bytes += more

    def process(self, size: int) -> None:
        """Count the bytes that a step is about to read or build for the current row."""
        self.processed_bytes += size
        self.work += size // BYTES_PER_COMPARISON
        if self.processed_bytes > PROCESSED_MAX_BYTES:
            raise CommandError(f"ERR a step can process at most {PROCESSED_MAX_BYTES} bytes of strings and lists for a row")

    def spend(self, comparisons: int) -> bool:
        """Count work, and return whether the caller must yield."""
        self.work += comparisons
        if self.work < STEP_COMPARISONS_COUNT:
            return False
        self.work = 0
        return True


def drain[T](items: list[T]) -> Iterator[T]:
    """Remove and yield each item. Freeing a long list of rows at once would block the event loop."""
    items.reverse()
    while items:
        yield items.pop()


def truncate(items: list[Any], count: int) -> Iterator[None]:
    """Free all but the first items, in steps."""
    while len(items) > count + STEP_KEYS_COUNT:
        del items[-STEP_KEYS_COUNT:]
        yield
    del items[count:]


def check_row_count(count: int) -> None:
    """Raise CommandError if an aggregation holds too many rows or groups."""
    if count > ROWS_MAX_COUNT:
        raise CommandError(f"ERR an aggregation can hold at most {ROWS_MAX_COUNT} rows or groups")


def check_row_size(size: int) -> None:
    """Raise CommandError if a row or a partial group is too large to send."""
    if size > ROW_MAX_BYTES:
        raise CommandError(f"ERR a row of an aggregation can have at most {ROW_MAX_BYTES} bytes")


class Cursor(msgspec.Struct):
    """The rest of a result: either its rows, or the aggregation that computes those from the key ``start`` on."""

    user: str
    read_count: int
    idle_seconds: float
    rows: list[bytes] = []  # the properties of each, as MessagePack
    aggregation: bytes = b""  # as MessagePack
    start: bytes = b""
    version: int = 0  # the number of reads

    def size(self) -> int:
        """Return the approximate bytes."""
        return len(self.aggregation) + len(self.start) + size_of_encoded(self.rows)


def size_of_encoded(rows: list[bytes]) -> int:
    """Return the approximate bytes of `Cursor.rows`."""
    return sum(map(len, rows)) + _ENCODED_ROW_BYTES * len(rows)


class Progress(msgspec.Struct):
    """A read or a deletion of a cursor."""

    token: int  # random, so that it differs from a concurrent read of the same rows
    version: int | None = None  # the `Cursor.version` that was read; None for any
    count: int = 0  # the `Cursor.rows` that were read
    start: bytes | None = None  # the new `Cursor.start`; None ends the cursor


class _Entry(msgspec.Struct):
    cursor: Cursor
    size: int
    deadline: float


class Workspace:
    """The running aggregations and the cursors of one index."""

    def __init__(self) -> None:
        self._budgets: list[Budget] = []
        self._entries: dict[int, _Entry] = {}
        self._tokens: deque[int] = deque(maxlen=CURSOR_CHANGES_MAX_COUNT)  # of the latest `Progress` that was applied
        self._cursor_bytes = 0
        self._next_deadline = math.inf  # no cursor expires earlier

    def used_bytes(self) -> int:
        """Return the approximate size. The node calls this periodically, so it also removes the expired cursors."""
        self._expire()
        return self._cursor_bytes + sum(each.kept_bytes + each.batch_bytes for each in self._budgets)

    def count_cursors(self) -> int:
        """Return the number of open cursors."""
        self._expire()
        return len(self._entries)

    def run(self, session: Session, compute: Callable[[Budget], Generator[None, None, _T]]) -> Generator[None, None, _T]:
        """Run an aggregation, and count its memory while it runs. If it fails, free its rows in steps."""
        budget = Budget(_POOL, session)
        self._budgets.append(budget)
        try:
            return (yield from compute(budget))
        except CommandError:
            for each in budget.containers:
                yield from truncate(each, 0) if isinstance(each, list) else clear_in_steps(each)
            raise
        finally:
            budget.containers.clear()  # reducers refer to the budget, which would be a cycle
            self._budgets.remove(budget)
            _POOL.reserved_bytes -= budget.reserved_bytes

    def add(self, number: int, cursor: Cursor) -> None:
        """Keep a cursor. Raises CommandError at a limit."""
        self.remove(number)
        self._expire()
        entry = self._entries[number] = _Entry(cursor, 0, monotonic() + cursor.idle_seconds)
        self._next_deadline = min(self._next_deadline, entry.deadline)
        self._grow(number, cursor.size())

    def append(self, number: int, rows: list[bytes]) -> None:
        """Add rows to a cursor. At a limit, it removes the cursor and raises CommandError."""
        self._entries[number].cursor.rows += rows
        self._grow(number, size_of_encoded(rows))

    def find(self, number: int, user: str) -> Cursor | None:
        """Return a user's cursor, and restart its idle time."""
        self._expire()
        entry = self._entries.get(number)
        if entry is None or entry.cursor.user != user:
            return None
        entry.deadline = monotonic() + entry.cursor.idle_seconds
        return entry.cursor

    def advance(self, number: int, user: str, progress: Progress) -> bool:
        """Apply ``progress`` unless another read was first. Return whether this call or an earlier one has applied it."""
        cursor = self.find(number, user)
        if cursor is None or progress.version not in (None, cursor.version):
            return progress.token in self._tokens
        self._tokens.append(progress.token)
        if progress.start is None:
            self.remove(number)
            return True
        freed = size_of_encoded(cursor.rows[: progress.count]) + len(cursor.start) - len(progress.start)
        del cursor.rows[: progress.count]
        cursor.start = progress.start
        cursor.version += 1
        self._entries[number].size -= freed
        self._cursor_bytes -= freed
        return True

    def remove(self, number: int) -> None:
        """Remove a cursor if it exists."""
        if (entry := self._entries.pop(number, None)) is not None:
            self._cursor_bytes -= entry.size

    def _grow(self, number: int, size: int) -> None:
        self._entries[number].size += size
        self._cursor_bytes += size
        if len(self._entries) > CURSORS_MAX_COUNT or self._cursor_bytes > CURSORS_MAX_BYTES:
            self.remove(number)
            limits = f"{CURSORS_MAX_COUNT} cursors with {CURSORS_MAX_BYTES} bytes"
            raise CommandError(f"ERR Too many cursors allocated for index: a node keeps at most {limits}")

    def _expire(self) -> None:
        if self._entries and (now := monotonic()) >= self._next_deadline:
            for number in [number for number, entry in self._entries.items() if entry.deadline <= now]:
                self.remove(number)
            self._next_deadline = min((each.deadline for each in self._entries.values()), default=math.inf)
