"""Log of recent commands on large values. A replica that has the previous value needs only these commands (a delta)."""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import TYPE_CHECKING

import msgspec

from hypercache.limits import OPERATION_LOG_KEY_MAX_BYTES, OPERATION_LOG_KEY_MAX_COUNT, OPERATION_LOG_MAX_BYTES, request_size

if TYPE_CHECKING:
    from collections.abc import Sequence

_ENTRY_BYTES = 200


class LoggedOperation(msgspec.Struct, frozen=True, gc=False):
    """One change of a large value."""

    follows: int  # the record's stamp before the change
    stamp: int  # its stamp after the change
    command: tuple[bytes, ...]  # reproduces the change on any replica; empty if only the deadline changed
    size: int  # approximate size in bytes


class OperationLog:
    """For each key, the chain of changes that led to its current record. At the size limits the oldest are dropped.

    Overwriting a key needs no notification: the chain then simply no longer ends at the key's stamp.
    """

    __slots__ = ("_by_key", "_sizes", "_used_bytes")

    def __init__(self) -> None:
        # The most recently changed key is last.
        self._by_key: OrderedDict[bytes, deque[LoggedOperation]] = OrderedDict()
        self._sizes: dict[bytes, int] = {}
        self._used_bytes = 0

    def __len__(self) -> int:
        return len(self._by_key)

    def note(self, key: bytes, follows: int, stamp: int, command: Sequence[bytes]) -> None:
        """Append a change.

        ``follows`` is the key's previous stamp. ``command`` reproduces the change on any replica; it is empty if only the deadline
        changed.
        """
        chain = self._by_key.pop(key, None)
        size = self._sizes.pop(key, 0)
        self._used_bytes -= size
        if chain is None or chain[-1].stamp != follows:
            chain, size = deque(), 0
        added = LoggedOperation(follows, stamp, tuple(command), request_size(command) + _ENTRY_BYTES)
        chain.append(added)
        size += added.size
        while size > OPERATION_LOG_KEY_MAX_BYTES or len(chain) > OPERATION_LOG_KEY_MAX_COUNT:
            size -= chain.popleft().size
        if not chain:
            return
        self._by_key[key] = chain
        self._sizes[key] = size
        self._used_bytes += size
        while self._used_bytes > OPERATION_LOG_MAX_BYTES:
            oldest, _ = self._by_key.popitem(last=False)
            self._used_bytes -= self._sizes.pop(oldest)

    def leads_to(self, key: bytes, stamp: int) -> bool:
        """Return True if the key's last logged change has this stamp."""
        chain = self._by_key.get(key)
        return chain is not None and chain[-1].stamp == stamp

    def since(self, key: bytes, follows: int, stamp: int) -> list[tuple[bytes, ...]] | None:
        """Return the commands between two stamps of a key, or None if some are no longer logged."""
        steps = self.steps(key, follows, stamp)
        return None if steps is None else [each.command for each in steps if each.command]

    def steps(self, key: bytes, follows: int, stamp: int) -> list[LoggedOperation] | None:
        """Return the changes between two stamps of a key, or None if some are no longer logged."""
        chain = self._by_key.get(key)
        if chain is None or chain[-1].stamp != stamp:
            return None
        steps: list[LoggedOperation] = []
        for each in reversed(chain):
            steps.append(each)
            if each.follows == follows:
                steps.reverse()
                return steps
        return None

    def clear(self) -> None:
        """Drop all entries."""
        self._by_key.clear()
        self._sizes.clear()
        self._used_bytes = 0
