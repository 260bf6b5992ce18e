"""Estimates how long an observer needs for the changed keys that wait for it."""

from typing import TYPE_CHECKING, Final

from hypercache.limits import KIB, MIB
from hypercache.store_plugins._limits import CHANGED_KEYS_LAG_SECONDS, CHANGED_KEYS_STALL_SECONDS

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.resp.session import Session

_KEY_BYTES: Final = 1 * KIB
"""The fixed cost of a key, as the size of a value that costs as much."""
_VALUE_MAX_BYTES: Final = 4 * MIB
"""A larger value counts as this size, because the observer may read only a part of it."""
_FIRST_KEY_SECONDS: Final = 0.001
"""The assumed cost of a small key until the observer has been timed."""
_BYTE_MIN_SECONDS: Final = 20e-9
"""The lowest assumed cost. It limits the error if cheap values are followed by expensive ones."""
_DECAY: Final = 0.75
"""The weight that the earlier measurements keep at each new one."""
_CREDIT_SHARE: Final = 1 / 8
"""The part of the observer's time that writers get while the backlog is full. They are not its only source, so they must not wait
until it is gone. A node gets the writes of all primaries whose replica it is, so their parts must add up to less than 1."""


class Backlog:
    """The work that waits for one subscription: the size of its changed keys, times the measured cost of a byte.

    Attributes:
        store: the store's name.
        prefixes: the subscription's prefixes.
        credit: the seconds of work that writers may add although the backlog is full.
        promised: the seconds of work in admitted writes that have not reached the table yet.
        waiter_count: the number of writes that wait for this backlog.
        script_callers: the sessions whose scripts have written its keys while writers had to wait.
    """

    def __init__(self, store: str, prefixes: tuple[bytes, ...]) -> None:
        self.store: Final = store
        self.prefixes: Final = prefixes
        self.credit = self.promised = 0.0
        self.waiter_count = 0
        self.script_callers: set[Session] = set()
        self._sizes: dict[bytes, int] = {}
        self._bytes = 0  # the sum of `_sizes`
        # The unfinished call of the observer: the size of its keys, and its time so far.
        self._call_bytes, self._call_seconds = 0, 0.0
        # The decaying sums of the finished calls, and the resulting cost of a byte.
        self._timed_bytes, self._timed_seconds = float(_KEY_BYTES), _FIRST_KEY_SECONDS
        self._byte_seconds = _FIRST_KEY_SECONDS / _KEY_BYTES

    @property
    def seconds(self) -> float:
        """The estimated time that the observer needs to catch up."""
        return (self._bytes + self._call_bytes) * self._byte_seconds

    @property
    def is_full(self) -> bool:
        """Whether writers must be slowed down. That would not help an observer whose call does not end."""
        return self.seconds + self.promised > CHANGED_KEYS_LAG_SECONDS and self._call_seconds < CHANGED_KEYS_STALL_SECONDS

    @property
    def has_room(self) -> bool:
        """Whether a waiting write may run."""
        return self.credit > 0 or not self.is_full

    def add(self, key: bytes, size: int) -> float:
        """Count a changed key whose record has ``size`` bytes. Returns the seconds that this adds."""
        size = _KEY_BYTES + min(size, _VALUE_MAX_BYTES)
        added = size - self._sizes.get(key, 0)
        self._sizes[key] = size
        self._bytes += added
        return added * self._byte_seconds

    def promise(self, count: int, size: int) -> None:
        """Count writes with ``size`` bytes in all that will reach the table later."""
        seconds = min((count * _KEY_BYTES + size) * self._byte_seconds, CHANGED_KEYS_LAG_SECONDS)
        self.promised += seconds
        self.credit -= seconds

    def begin_call(self, keys: Iterable[bytes]) -> None:
        """Note that the observer gets these keys now."""
        for key in keys:
            size = self._sizes.pop(key, 0)
            self._bytes -= size
            self._call_bytes += size or _KEY_BYTES
        if not self._sizes:
            # An emptied dict keeps its memory.
            self._sizes = {}

    def spend(self, seconds: float, *, has_ended: bool) -> None:
        """Record a step of the observer's call. Only calls with changed keys are measured, not those of a scan."""
        self._call_seconds += seconds
        if has_ended:
            if self._call_bytes:
                self._timed_bytes = self._timed_bytes * _DECAY + self._call_bytes
                self._timed_seconds = self._timed_seconds * _DECAY + self._call_seconds
                self._byte_seconds = max(self._timed_seconds / self._timed_bytes, _BYTE_MIN_SECONDS)
            self._call_bytes, self._call_seconds = 0, 0.0
        self.credit = min(self.credit + seconds * _CREDIT_SHARE, CHANGED_KEYS_LAG_SECONDS) if self.is_full else 0.0

    def clear(self) -> None:
        """Forget the waiting keys and the unfinished call."""
        self._sizes = {}
        self._bytes = self._call_bytes = 0
        self._call_seconds = 0.0
